"""The fields that prediction and training add to a node's status in the admin API, and to the
dashboard's live updates.
"""

from __future__ import annotations

from typing import Annotated, NotRequired, TypedDict

from neuro.features.learning.status.policy import EvictionPolicy, Policy
from neuro.features.learning.status.prediction import PatternStats, Prediction


class StatusFields(TypedDict):
    """The field that next-page prediction adds at the top level of a node's status report."""

    parser_error: NotRequired[Annotated[str | None, "Why pages cannot be parsed for prediction"]]


class SlabFields(TypedDict):
    """The eviction policy's part of a node's status report. It appears in the section `slab`, which
    describes the cache's storage.
    """

    eviction: EvictionPolicy


class SharedFields(TypedDict):
    """Statistics on the recorded browsing sessions from which GPT-2 is trained. They appear in the
    section `shared` of a node's status report, which describes what the cluster's nodes share.
    """

    patterns: PatternStats


class LiveFields(TypedDict):
    """The prefetch results and the state of the learned policies, as part of the live update that
    the dashboard receives from a node every second.
    """

    prediction: Prediction
    policy: NotRequired[Annotated[Policy | None, "Null or absent if the node runs no policy"]]
