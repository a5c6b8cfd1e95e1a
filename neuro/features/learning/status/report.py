"""Schemas of `GET /api/v1/learning`, which reports each cluster node's common click paths, recent
predictions and learned policies.
"""

from __future__ import annotations

from typing import Annotated, TypedDict

from neuro.features.learning.status.policy import DecisionSavings
from neuro.features.learning.status.prediction import Accuracy
from neuro.telemetry.schemas.request_history import HistoryGap


class NavigationLink(TypedDict):
    """A step from one page to another that at least two clients have made."""

    source: str
    target: str
    clicks: Annotated[int, "Older clicks have less weight. Several nodes may count the same click"]
    share: Annotated[float, "Share of the clicks on the source page, 0 to 1"]


class RecentPrediction(TypedDict):
    """A prediction of GPT-2, and the click that followed it."""

    at_s: Annotated[float, "Unix time of the click"]
    page: Annotated[str, "The page that the client was viewing"]
    predicted: Annotated[str, "The likeliest next page"]
    probability: Annotated[float, "Its probability, 0 to 1"]
    opened: Annotated[str, "The actual next page; empty unless several clients have requested it"]
    rank: Annotated[int, "Its position among the pages that GPT-2 selected, or else 0"]


class NodeLearning(TypedDict):
    """The models of one node, and their results since it started."""

    node: int
    accuracy: Annotated[Accuracy | None, "Null if next-page prediction is disabled"]
    starts: Annotated[list[str], "Front pages, or else popular pages; the first is the default"]
    links: Annotated[list[NavigationLink], "The most common steps within 4 clicks of the start"]
    predictions: Annotated[list[RecentPrediction], "At most 32, oldest first"]
    decisions: list[DecisionSavings]


class LearningReport(TypedDict):
    """The models of the members that respond."""

    nodes: list[NodeLearning]
    gaps: list[HistoryGap]
