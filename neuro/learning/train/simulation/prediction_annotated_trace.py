"""Request traces annotated with the online predictor's candidates after each request.

Requests do not depend on the cache's contents, so the predictor runs once per log and all
simulations reuse its output.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple
from zlib import crc32

from neuro.learning.prefetch.predictors import successor_table
from neuro.learning.prefetch.predictors.online_predictor import Predictor
from neuro.learning.stale.change_history import CODE, DATA, MEDIA, PAGE, CachedCopy, url_pattern

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

HORIZONS_S: Final = (60, 300)
"""Prediction horizons for sites with these TTLs or longer. A real node adapts its horizon."""
_CODE: Final = (".css", ".js", ".mjs", ".woff", ".woff2", ".ttf", ".eot")
_DOWNLOADS: Final = (".pdf", ".zip", ".gz", ".jar")


class Access(NamedTuple):
    """One client request from an access log."""

    at_s: float
    client: str
    url: str
    size_bytes: int
    is_page: bool
    is_learned: bool = True
    """If False, the cache serves the request but the predictor does not see it."""
    has_session_cookie: bool = False
    """Whether the request has a session cookie."""


class Request(NamedTuple):
    """One simulated request: its time, object index and the prefetch candidates that follow."""

    at_s: float
    object_index: int
    has_session_cookie: bool
    candidates: tuple[tuple[int, float], ...]
    """(object index, probability of a request soon) pairs, likeliest first."""


class TraceObject(NamedTuple):
    """URL, size and content kind of a simulated object."""

    url: str
    size_bytes: int
    kind: int
    """Index into `neuro.learning.stale.change_history.KINDS`."""

    def to_cached_copy(self, number: int, now_s: float, ttl_s: float) -> CachedCopy:
        """Describe a copy that is stored now. `number` is the object's index."""
        path = self.url[max(0, self.url.find("/")) :].partition("#")[0]  # Without host and variant.
        pattern = url_pattern(path.encode(errors="replace"))
        return CachedCopy(number, self.kind, now_s, now_s + ttl_s, pattern, self.size_bytes)


class Traffic(NamedTuple):
    """A request trace in time order, with the objects that its requests refer to by index."""

    requests: list[Request]
    objects: list[TraceObject]

    def cut(self, first: int, count: int) -> Traffic:
        """Return a trace with only `count` requests, starting at index `first`."""
        return self._replace(requests=self.requests[first : first + count])


def annotate(
    accesses: Sequence[Access], horizons_s: Sequence[int] = HORIZONS_S
) -> dict[int, Traffic]:
    """Attach the predictor's prefetch candidates to each request of a time-ordered access log.

    Returns one trace per horizon, which is the time in seconds within which a predicted request
    must arrive. This takes about 0.1 ms per request and horizon.
    """
    return {horizon_s: annotate_with(Predictor(horizon_s), accesses) for horizon_s in horizons_s}


def annotate_with(predictor: Predictor, accesses: Iterable[Access]) -> Traffic:
    """Attach the candidates of a given predictor, which learns from each request."""
    traffic = Traffic([], [])
    numbers: dict[str, int] = {}
    for access in accesses:
        if access.url not in numbers:
            numbers[access.url] = len(numbers)
            traffic.objects.append(
                TraceObject(access.url, max(1, access.size_bytes), guess_kind(access))
            )
        client = crc32(access.client.encode()) + 1
        candidates: tuple[tuple[int, float], ...] = ()
        if access.is_learned and not access.has_session_cookie:
            seen = successor_table.Access(
                client, access.url, access.at_s, access.size_bytes, 0, access.is_page
            )
            predictor.observe(seen)
            candidates = tuple((numbers[each.url], each.p) for each in predictor.predict(seen))
        traffic.requests.append(
            Request(access.at_s, numbers[access.url], access.has_session_cookie, candidates)
        )
    return traffic


def guess_kind(access: Access) -> int:
    """Guess a request's content kind from its URL, since logs have no media types."""
    path = access.url.partition("#")[0].partition("?")[0].lower()
    if path.endswith(_CODE):
        return CODE
    if path.endswith(_DOWNLOADS):
        return DATA
    return PAGE if access.is_page else MEDIA
