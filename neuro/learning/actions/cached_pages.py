"""Checks which URLs are public HTML pages that a given browser would get from the cache.

Only such pages may appear in speculation rules. Any other link may be an action, such as a logout,
which a browser must not request before the click.
"""

from __future__ import annotations

from http import HTTPStatus
from typing import TYPE_CHECKING, Final

from neuro.learning.sessions.object_reader import is_html

if TYPE_CHECKING:
    from neuro.engine.http.headers import Headers
    from neuro.learning.actions.fetcher import PrefetchFetcher
    from neuro.native import Slab

REUSE_S: Final = 60
"""How long a page that stays in the cache is not checked again. A reload of the sites ends this."""
RESULTS_MAX: Final = 16_384


class CachedPages:
    """The check, with its recent positive results."""

    def __init__(self, slab: Slab, fetcher: PrefetchFetcher) -> None:
        self._slab = slab
        self._fetcher = fetcher
        self._sites: object = None
        self._results: dict[tuple[bytes, int], tuple[int, float]] = {}
        self._headers: Headers | None = None
        self._variant = 0

    def forget(self) -> None:
        """Check every page again, for example after a purge."""
        self._results.clear()

    def find(self, key: bytes, headers: Headers, now_s: float) -> int:
        """Return the handle of the page that a navigation with these headers would get, or 0."""
        if (primary := self._slab.acquire(key, touch=False)) is None:
            return 0
        primary.release()
        if headers is not self._headers:
            self._headers, self._variant = headers, hash(headers)
        if (sites := self._fetcher.get_sites()) is not self._sites:
            self._sites, self._results = sites, {}
        handle, until_s = self._results.get((key, self._variant), (0, 0.0))
        if 0 < until_s - now_s <= REUSE_S and (pinned := self._slab.pin(handle)) is not None:
            is_live = pinned.state == "live"
            pinned.release()
            if is_live:
                return handle
        return self._check(key, headers, now_s)

    def _check(self, key: bytes, headers: Headers, now_s: float) -> int:
        if (pinned := self._fetcher.pin_public_hit(key, headers)) is None:
            return 0
        is_page = pinned.status == HTTPStatus.OK and is_html(pinned.headers)
        handle, until_s = pinned.handle, min(pinned.expires, now_s + REUSE_S)
        pinned.release()
        if not is_page:
            return 0
        if len(self._results) >= RESULTS_MAX:
            self._results.clear()
        self._results[key, self._variant] = handle, until_s
        return handle
