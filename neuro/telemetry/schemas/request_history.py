"""Schemas for the request history."""

from __future__ import annotations

from typing import Annotated, NotRequired, TypedDict


class Estimate(TypedDict):
    """A number of requests that is derived from samples."""

    requests: int
    is_minimum: NotRequired[
        Annotated[bool, "Set if there are too few samples for an estimate: `requests` counts them"]
    ]


class HistoryCount(Estimate):
    """The estimated number of requests that have a value in common."""

    value: str


class MissGroup(Estimate):
    """The misses that have the same reason and causes."""

    reason: str
    causes: Annotated[list[str], "Names of the headers and cookies behind the reason"]
    url: Annotated[str, "A frequent example, without its query string"]
    explanation: str
    fix: Annotated[str, "What to change, or when `setting` is safe"]
    setting: Annotated[list[str], "TOML lines to add to the site"]


class HistoryGap(TypedDict):
    """A member whose history is missing or incomplete."""

    node: int
    error: str


class Latency(TypedDict):
    """Response time percentiles, within 6.25% of the exact values; null without requests."""

    p50_s: float | None
    p99_s: float | None
    gaps: list[HistoryGap]


class RequestSummary(Estimate):
    """The most frequent values among past requests. Counts are estimated from a sample."""

    hours: Annotated[list[HistoryCount], "By the Unix time at which the hour starts"]
    clients: list[HistoryCount]
    agents: list[HistoryCount]
    urls: list[HistoryCount]
    statuses: Annotated[list[HistoryCount], "With the reason, if the node generated the error"]
    misses: Annotated[list[MissGroup], "Only for the kind `misses`"]
    gaps: list[HistoryGap]
