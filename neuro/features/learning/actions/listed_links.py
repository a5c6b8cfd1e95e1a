"""Offers the uncached pages that visitors are likely to open next, if the sitemap lists them.

This matters where a site exceeds the budget of its checks or the cache. A link alone never permits
a request, because it may be an action. Only the node that watches a site knows its sitemap.

The links are ranked again at later views, because the sitemap, the cache or the budget may have
changed since the first one.
"""

from __future__ import annotations

from collections import deque
from functools import partial
from typing import TYPE_CHECKING, Final

from neuro.engine.access_log_feed import RECORD, RECORD_BYTES, RECORD_FLAGS_OFFSET
from neuro.engine.cache.key import primary_of
from neuro.engine.cpu_budget import Level
from neuro.features.learning.actions.owner_relay import Offer
from neuro.features.learning.candidates.page_reader import COUNTED_LINKS_MAX
from neuro.telemetry.access_records import OPEN_FLAG, PAGE_VIEW_FLAG

if TYPE_CHECKING:
    from collections.abc import Callable, Container, Iterator

    from neuro.features.learning.actions.scheduler import PrefetchScheduler
    from neuro.features.learning.candidates.page_reader import Links
    from neuro.features.learning.predictor import Predictor
    from neuro.native import Slab, Url

VIEWS_MAX: Final = 32
"""The newest views whose links are ranked in one tick."""
_VIEW_FLAGS: Final = PAGE_VIEW_FLAG | OPEN_FLAG


class ListedLinks:
    """The page views whose links have yet to be ranked."""

    def __init__(
        self,
        predictor: Predictor,
        scheduler: PrefetchScheduler,
        slab: Slab,
        find_listing: Callable[[bytes], Container[bytes] | None],
    ) -> None:
        """`find_listing` returns the sitemap of a key's site, if some of its pages are uncached."""
        self._predictor = predictor
        self._scheduler = scheduler
        self._slab = slab
        self._find_listing = find_listing
        self._views: deque[tuple[int, int]] = deque(maxlen=VIEWS_MAX)
        """The handle of each viewed page, and its client."""

    def record_accesses(self, block: bytes) -> None:
        """Record the page views in a block of access records that the predictor has read."""
        for index, flags in enumerate(block[RECORD_FLAGS_OFFSET::RECORD_BYTES]):
            if flags & _VIEW_FLAGS == _VIEW_FLAGS:
                _, _, client, _, handle, *_ = RECORD.unpack_from(block, index * RECORD_BYTES)
                self._views.append((handle, client))

    def offer_links(self) -> Iterator[None]:
        """Let GPT-2 rank the links of the viewed pages, and offer the listed ones, in steps."""
        predictor = self._predictor
        clients = dict(self._views)
        self._views.clear()
        found = []
        for handle, client in clients.items():
            yield
            page = self._find_page(handle)
            if page is None or predictor.loads.get_load(page.site).level == Level.OVERLOAD:
                continue
            if (listing := self._find_listing(page.key)) is None:
                continue
            if (links := predictor.documents.get_links(handle)) is None:
                retry = partial(self._views.append, (handle, client))
                predictor.documents.call_when_parsed(handle, retry)
                continue
            missing = self._list_missing(links, listing)
            for key in missing:  # Only known URLs are ranked.
                predictor.objects.add(key, is_document=True, is_listed=True)
            if missing and (pages := predictor.navigation.predict_pages([page.key_hash], True)):
                found.append((page, client, missing, pages))
        yield from predictor.model.predict_in_steps([pages for *_, pages in found])
        for page, client, missing, pages in found:
            headers = predictor.objects.variants.get_headers(page.variant)
            for url, p in pages.rank():
                if url.key in missing:
                    offer = Offer(url.key, p, url.size_bytes, client, "links", headers)
                    self._scheduler.consider(offer)
            yield

    def _find_page(self, handle: int) -> Url | None:
        pinned = self._slab.pin(handle) if handle else None
        if pinned is None:
            return None
        key = primary_of(pinned.key)
        pinned.release()
        return self._predictor.objects.find(key)

    def _list_missing(self, links: Links, listing: Container[bytes]) -> set[bytes]:
        uncached = (key for key in links.list_first(COUNTED_LINKS_MAX) if not self._is_cached(key))
        return {key for key in uncached if key in listing}

    def _is_cached(self, key: bytes) -> bool:
        if (pinned := self._slab.acquire(key, touch=False)) is not None:
            pinned.release()
        return pinned is not None
