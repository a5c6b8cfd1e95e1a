"""Schemas of `GET /api/v1/learning`, which reports each cluster node's common click paths, recent
predictions and learned policies.
"""

from __future__ import annotations

from typing import Annotated, TypedDict

from neuro.features.learning.status.policy import DecisionSavings
from neuro.features.learning.status.prediction import Accuracy
from neuro.telemetry.schemas.request_history import HistoryGap


class NavigationLink(TypedDict):
    """A click from one page of a site to another, with how often visitors make it. Only clicks that
    at least two clients have made are reported, so that no single visitor's path is revealed.
    """

    source: str
    target: str
    clicks: Annotated[int, "Older clicks have less weight. Several nodes may count the same click"]
    share: Annotated[float, "Share of the clicks on the source page, 0 to 1"]


class RecentPrediction(TypedDict):
    """The page that GPT-2 expected a visitor to open next, and the page that the visitor then
    opened.
    """

    at_s: Annotated[float, "Unix time of the click"]
    page: Annotated[str, "The page that the client was viewing"]
    predicted: Annotated[str, "The likeliest next page"]
    probability: Annotated[float, "Probability of the predicted page, 0 to 1"]
    opened: Annotated[str, "The actual next page; empty unless several clients have requested it"]
    rank: Annotated[int, "Position of the opened page among those that GPT-2 selected, or else 0"]


class NodeLearning(TypedDict):
    """What one node has learned since it started: the accuracy of its next-page prediction,
    visitors' most common click paths, and the waiting time that its learned caching policies have
    saved.
    """

    node: int
    accuracy: Annotated[Accuracy | None, "Null if next-page prediction is disabled"]
    starts: Annotated[list[str], "Front pages, or else popular pages; the first is the default"]
    links: Annotated[list[NavigationLink], "The most common steps within 4 clicks of the start"]
    predictions: Annotated[list[RecentPrediction], "At most 32, oldest first"]
    decisions: list[DecisionSavings]


class LearningReport(TypedDict):
    """The results of next-page prediction and of the learned caching policies, for each node of the
    cluster that responded. `gaps` lists the nodes whose report is missing.
    """

    nodes: list[NodeLearning]
    gaps: list[HistoryGap]
