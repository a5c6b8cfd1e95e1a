"""The lines before origins that have more to do than they can."""

from __future__ import annotations

from typing import Annotated, Literal, TypedDict


class OverloadCounts(TypedDict):
    """Requests of clients since the start, of the times when the origin suffered."""

    requests: Annotated[int, "came to the line; hits never do"]
    queued: Annotated[int, "got a place after a wait"]
    waiting_page: Annotated[int, "got the page that comes back by itself"]
    retried: Annotated[int, "clients that did, programs too"]
    shed: Annotated[int, "got 503 without a page: of programs, and what belongs to pages"]
    returning: Annotated[int, "of clients that were here before"]
    returning_delayed: Annotated[int, "of these: waited for more than a second, or got 503"]
    would_shed: Annotated[int, "where the line only watches: new visitors without a place"]


class OriginOverload(TypedDict):
    """Before one origin."""

    url: str
    mode: Literal["auto", "dry-run", "off"]
    overloaded_for_s: Annotated[float | None, "null: it does not"]
    is_active: bool
    baseline_latency_s: Annotated[
        float | None, "until an answer begins on a quiet day; null: not known yet"
    ]
    latency_s: Annotated[float | None, "the same of late"]
    responses_per_s: float
    concurrency_limit: Annotated[
        int | None, "requests that it gets at once; null: no line is in force"
    ]
    in_flight: int
    waiting: int
    counts: OverloadCounts


class Overload(TypedDict):
    """Of one node."""

    returning: Annotated[int, "clients that it knows from quiet times"]
    origins: list[OriginOverload]
