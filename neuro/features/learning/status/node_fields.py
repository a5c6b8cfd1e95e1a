"""The fields that prediction and training add to a node's status in the admin API, and to the
dashboard's live updates.
"""

from __future__ import annotations

from typing import Annotated, NotRequired, TypedDict

from neuro.features.learning.status.policy import EvictionPolicy, Policy
from neuro.features.learning.status.prediction import PatternStats, Prediction


class StatusFields(TypedDict):
    """Fields of the status."""

    parser_error: NotRequired[Annotated[str | None, "Why pages cannot be parsed for prediction"]]


class SlabFields(TypedDict):
    """Fields of the status section `slab`."""

    eviction: EvictionPolicy


class SharedFields(TypedDict):
    """Fields of the status section `shared`."""

    patterns: PatternStats


class LiveFields(TypedDict):
    """Fields of the dashboard's event."""

    prediction: Prediction
    policy: NotRequired[Annotated[Policy | None, "Null or absent if the node runs no policy"]]
