"""Request traces annotated with the online predictor's candidates after each request.

Requests do not depend on the cache's contents, so the predictor runs once per log and all
simulations reuse its output.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple
from zlib import crc32

from neuro import native
from neuro.engine.cache.change_rates import (
    CODE,
    DATA,
    MEDIA,
    PAGE,
    CachedCopy,
    url_pattern,
)
from neuro.features.learning.gpt.inference import OnnxModel
from neuro.features.learning.gpt.model_file import read_pretrained
from neuro.features.learning.sessions.object_reader import is_page
from neuro.util.ml_runtime_loader import MlUnavailable

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

HORIZONS_S: Final = (60, 300)
"""Prediction horizons for sites with these TTLs or longer. A real node adapts its horizon."""
TABLE_BYTES: Final = 256 << 20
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
    is_bot: bool = False
    """Whether a node would take the client for a bot."""
    is_view: bool = False
    """Whether a person views a page. Only the results depend on it."""
    client: str = ""
    is_crawl: bool = False
    """Whether it counts as a crawler's request for a page. Only the results depend on it."""


class TraceObject(NamedTuple):
    """URL, size and content kind of a simulated object."""

    url: str
    size_bytes: int
    kind: int
    """Index into `neuro.engine.cache.change_rates.KINDS`."""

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
    try:
        model = OnnxModel(read_pretrained())
    except MlUnavailable:  # A node would use the hand rule too.
        model = None
    return {horizon_s: annotate_with(model, accesses, horizon_s) for horizon_s in horizons_s}


def annotate_with(model: OnnxModel | None, accesses: Iterable[Access], horizon_s: float) -> Traffic:
    """Attach the candidates of a given model, or of the hand rule, for one horizon."""
    traffic, navigation = Traffic([], []), native.Navigation(TABLE_BYTES, horizon_s)
    numbers: dict[str, int] = {}
    for access in accesses:
        if (number := numbers.setdefault(access.url, len(numbers))) == len(traffic.objects):
            size_bytes = max(1, access.size_bytes)
            traffic.objects.append(TraceObject(access.url, size_bytes, guess_kind(access)))
        if access.is_learned and not access.has_session_cookie:
            key = b"http://-" + access.url.removeprefix("http://").encode(errors="replace")
            url = navigation.urls.add(
                number, key, "", is_document=access.is_page, is_page=is_page(key)
            )
            navigation.record(crc32(access.client.encode()) + 1, url, access.at_s)
            page_views = navigation.pop_page_views()
            if model is not None:
                model.predict(page_views)
            navigation.use_predictions(page_views)
        found = sorted(navigation.prefetch.pop_all(), key=lambda each: -each.p)
        candidates = tuple((each.url.key_hash, each.p) for each in found)
        traffic.requests.append(Request(access.at_s, number, access.has_session_cookie, candidates))
    return traffic


def guess_kind(access: Access) -> int:
    """Guess a request's content kind from its URL, since logs have no media types."""
    path = access.url.partition("#")[0].partition("?")[0].lower()
    if path.endswith(_CODE):
        return CODE
    if path.endswith(_DOWNLOADS):
        return DATA
    return PAGE if access.is_page else MEDIA
