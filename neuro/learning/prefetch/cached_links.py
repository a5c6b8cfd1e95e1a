"""Finds the links of a cached page that lead to other public, cached pages.

Only such pages may appear in speculation rules. Any other link may be an action, such as a logout,
which a browser must not request before the click. The links come from the page's public version, so
they reveal nothing about other visitors.
"""

from __future__ import annotations

from collections import OrderedDict
from http import HTTPStatus
from itertools import islice
from typing import TYPE_CHECKING, Final

from neuro.engine.http.headers import Headers
from neuro.engine.storage.async_slab_io import is_resident
from neuro.learning.prefetch.content_decoding import decode_start
from neuro.learning.prefetch.predictors.subresource_extraction import find_anchors, to_reference
from neuro.learning.prefetch.url_eligibility import read_start

if TYPE_CHECKING:
    from neuro.engine.work_budget import WorkBudget
    from neuro.learning.prefetch.fetcher import PrefetchFetcher
    from neuro.native import Slab
    from neuro.util.clock import Clock

HTML_BYTES_MAX: Final = 256 << 10
"""Bytes of HTML scanned. Inline styles often fill the first 64 KiB of a page."""
ANCHORS_MAX: Final = 256
LIST_BYTES_MAX: Final = 2_048
"""Limit on the links of one page, which the browser downloads for each view."""
PAGES_MAX: Final = 1_024
"""Pages whose links are remembered: about 5 MB."""
REUSE_S: Final = 60
"""How long a busy node uses the links of a page without checking them again."""
PAGE_COST: Final = 8
"""Decoding and scanning a page takes about as long as checking this many links."""


class CachedLinks:
    """Checks which pages are public and cached, and remembers recent results for a busy node."""

    def __init__(
        self, slab: Slab, fetcher: PrefetchFetcher, work: WorkBudget, clock: Clock
    ) -> None:
        self._slab = slab
        self._fetcher = fetcher
        self._work = work
        self._clock = clock
        self._recent: OrderedDict[bytes, tuple[int, list[str]]] = OrderedDict()

    def is_cached_page(self, key: bytes) -> bool:
        """Whether any browser would get an HTML page with status 200 from the cache."""
        if (pinned := self._fetcher.pin_public_hit(key)) is None:
            return False
        status, headers = pinned.status, Headers.from_bytes(pinned.headers)
        pinned.release()
        media_type = (headers.get(b"content-type") or b"").lower()
        return status == HTTPStatus.OK and media_type.startswith(b"text/html")

    def find(self, page: bytes, scheme: bytes) -> list[str]:
        """Return the links of a page that lead to cached pages, as references in document order.

        Args:
            page: The cache key of the page.
            scheme: The visitor's scheme. The key has `http` if both schemes share it.
        """
        now_s = self._clock.wall_s()
        checked_s, links = self._recent.get(page, (0, []))
        if self._work.is_scarce and abs(now_s - checked_s) < REUSE_S:
            return links
        if not self._work.has_spare or not (html := self._read(page)):
            return []
        url = (scheme + page[page.index(b"://") :]).decode("latin-1")
        anchors = list(islice(find_anchors(url, html), ANCHORS_MAX))
        self._work.take(PAGE_COST + len(anchors))
        links, size_bytes = [], 0
        for target in dict.fromkeys(each for each in anchors if each and each != url):
            # A link is looked up as it is written. An ignored parameter might make it an action.
            key = page[: page.index(b"://")] + target[len(scheme) :].encode("latin-1")
            if self._is_stored(key) and self.is_cached_page(key):
                reference = to_reference(target)
                if (size_bytes := size_bytes + len(reference)) > LIST_BYTES_MAX:
                    break
                links.append(reference)
        self._recent[page] = now_s, links
        self._recent.move_to_end(page)
        if len(self._recent) > PAGES_MAX:
            self._recent.popitem(last=False)
        return links

    def _is_stored(self, key: bytes) -> bool:
        if (pinned := self._slab.acquire(key, touch=False)) is not None:
            pinned.release()
        return pinned is not None

    def _read(self, page: bytes) -> bytes:
        """Return the start of a public page, or nothing if it is not in memory."""
        if (pinned := self._fetcher.pin_public_hit(page)) is None:
            return b""
        try:
            if not is_resident(pinned, 0, HTML_BYTES_MAX):
                return b""
            coding = Headers.from_bytes(pinned.headers).get(b"content-encoding")
            return decode_start(read_start(pinned, HTML_BYTES_MAX), coding, HTML_BYTES_MAX)
        finally:
            pinned.release()
