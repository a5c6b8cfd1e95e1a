"""The lines before origins that have more to do than they can."""

from __future__ import annotations

from typing import Annotated, Literal, TypedDict


class LineCounts(TypedDict):
    """Requests of clients since the start, of the times when the origin suffered."""

    asked: Annotated[int, "came to the line; hits never do"]
    waited: Annotated[int, "got a place after a wait"]
    sent_away: Annotated[int, "got the page that comes back by itself"]
    came_back: Annotated[int, "clients that did, programs too"]
    refused: Annotated[int, "got 503 without a page: of programs, and what belongs to pages"]
    regulars: Annotated[int, "of clients that were here before"]
    regulars_noticed: Annotated[int, "of these: waited for more than a second, or got 503"]
    would_send_away: Annotated[int, "where the line only watches: new visitors without a place"]


class OriginLine(TypedDict):
    """Before one origin."""

    url: str
    mode: Literal["auto", "watch", "off"]
    suffers_for_s: Annotated[float | None, "null: it does not"]
    is_in_force: bool
    quiet_s: Annotated[float | None, "until an answer begins on a quiet day; null: not known yet"]
    latency_s: Annotated[float | None, "the same of late"]
    answers_per_s: float
    places: Annotated[int | None, "requests that it gets at once; null: no line is in force"]
    in_flight: int
    waiting: int
    counts: LineCounts


class Lines(TypedDict):
    """Of one node."""

    regulars: Annotated[int, "clients that it knows from quiet times"]
    origins: list[OriginLine]
