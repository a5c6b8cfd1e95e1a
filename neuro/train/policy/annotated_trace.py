"""Request traces annotated with the online predictor's candidates after each request.

Requests do not depend on the cache's contents, so the predictor runs once per log and all
simulations reuse its output.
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
"""Probability below which a candidate is never admitted."""
HORIZONS_S: Final = (60, 300)
"""Prediction horizons for sites with these TTLs or longer. A real node adapts its horizon."""
_CODE: Final = (".css", ".js", ".mjs", ".woff", ".woff2", ".ttf")


class Visit(NamedTuple):
    """One client request from an access log."""

    at_s: float
    client: str
    url: str
    size_bytes: int
    is_page: bool
    is_learned: bool = True
    """If False, the cache serves the request but the predictor does not see it."""
    is_person: bool = False
    """Whether the request has a session cookie."""


class Request(NamedTuple):
    """One simulated request: its time, object index and the prefetch candidates that follow."""

    at_s: float
    asked: int
    is_person: bool
    offers: tuple[tuple[int, float], ...]
    """(object index, probability of a request soon) pairs, likeliest first."""


class Thing(NamedTuple):
    """URL, size and content kind of a simulated object."""

    url: str
    size_bytes: int
    kind: int
    """Index into `neuro.stale.budget.KINDS`."""


class Traffic(NamedTuple):
    """A request trace in time order, with the objects that its requests refer to by index."""

    requests: list[Request]
    things: list[Thing]

    def cut(self, first: int, count: int) -> Traffic:
        """Return a trace with only `count` requests, starting at index `first`."""
        return self._replace(requests=self.requests[first : first + count])


def foresee(visits: Sequence[Visit], horizons_s: Sequence[int] = HORIZONS_S) -> dict[int, Traffic]:
    """Run the predictor over time-ordered requests, and return an annotated trace per horizon.

    This takes about 0.2 ms per request and horizon.
    """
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
    """Guess a request's content kind from its URL, since logs have no media types."""
    if visit.is_page:
        return PAGE
    return CODE if visit.url.partition("?")[0].endswith(_CODE) else MEDIA
