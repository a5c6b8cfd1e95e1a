"""Requests with what the product's own predictor would have said after each.

Owns the way from a log to `Traffic`. What clients ask for does not depend on what a cache holds, so
the predictor runs once over a log, and every simulated window reads its answers.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple
from zlib import crc32

from neuro.prefetch.predictors.predictor import (
    CANDIDATES_MAX,
    CLIENTS_MIN,
    Predictor,
    PredictorOptions,
)
from neuro.stale.budget import CODE, MEDIA, PAGE

if TYPE_CHECKING:
    from collections.abc import Sequence

CHANCE_MIN: Final = 0.05
"""What is less likely is bought at no price."""
HORIZONS_S: Final = (60, 300)
"""For sites whose objects live so long, and longer; a node moves its horizon by itself."""
_CODE: Final = (".css", ".js", ".mjs", ".woff", ".woff2", ".ttf")


class Visit(NamedTuple):
    """One request of a client, as an access log has it."""

    at_s: float
    client: str
    url: str
    size_bytes: int
    is_page: bool
    is_learned: bool = True
    """Else the cache answers it, and the predictor never hears of it."""
    is_person: bool = False
    """Whether it has a cookie that may mean a login."""


class Request(NamedTuple):
    """The same with its object as a number."""

    at_s: float
    asked: int
    is_person: bool
    offers: tuple[tuple[int, float], ...]
    """Objects that may be asked for next, each with the chance that anybody does soon; the
    likeliest first."""


class Thing(NamedTuple):
    """An object."""

    url: str
    size_bytes: int
    kind: int
    """Among neuro.stale.budget.KINDS."""


class Traffic(NamedTuple):
    """Requests by time, and the objects by their numbers."""

    requests: list[Request]
    things: list[Thing]

    def cut(self, first: int, count: int) -> Traffic:
        """Some requests of it."""
        return self._replace(requests=self.requests[first : first + count])


def foresee(visits: Sequence[Visit], horizons_s: Sequence[int] = HORIZONS_S) -> dict[int, Traffic]:
    """Runs the predictor over a log, in the order of time, with each horizon; some 0.2 ms for each
    request and horizon."""
    return {horizon_s: _foresee(visits, horizon_s) for horizon_s in horizons_s}


def _foresee(visits: Sequence[Visit], horizon_s: int) -> Traffic:
    predictor = Predictor(PredictorOptions(horizon_s=horizon_s))
    traffic = Traffic([], [])
    numbers: dict[str, int] = {}
    askers: dict[str, set[int]] = {}
    for visit in visits:
        if visit.url not in numbers:
            numbers[visit.url] = len(numbers)
            traffic.things.append(Thing(visit.url, max(1, visit.size_bytes), find_kind(visit)))
        client = crc32(visit.client.encode()) + 1
        offers: tuple[tuple[int, float], ...] = ()
        if visit.is_learned and not visit.is_person:
            if len(askers.setdefault(visit.url, set())) < CLIENTS_MIN:
                askers[visit.url].add(client)
            predictor.observe(client, visit.url, visit.at_s, visit.size_bytes, visit.is_page)
            offers = tuple(
                (numbers[each.url], each.p)
                for each in predictor.candidates(client, visit.at_s, CHANCE_MIN)[:CANDIDATES_MAX]
                if len(askers[each.url]) >= CLIENTS_MIN
            )
        traffic.requests.append(Request(visit.at_s, numbers[visit.url], visit.is_person, offers))
        predictor.learn()
    return traffic


def find_kind(visit: Visit) -> int:
    """By its name, for a log has no media types."""
    if visit.is_page:
        return PAGE
    return CODE if visit.url.partition("?")[0].endswith(_CODE) else MEDIA
