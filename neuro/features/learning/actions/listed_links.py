"""Proposes to fetch or refresh the pages that a viewed page links to, if the sitemap lists them.

This matters if the node cannot keep all pages of a sitemap cached, because the origin is too slow
or the cache too small. A link alone never permits a request, because it may be an action, such as a
logout.

A page's links are ranked again at later views, because the sitemap, the cache or the prefetch
budget may have changed since the first one. A link on which the pointer rests is proposed at once.
"""

from __future__ import annotations

from collections import deque
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple

from neuro.abi.constants import AccessFlag
from neuro.engine.access_log_feed import RECORD, RECORD_BYTES, RECORD_FLAGS_OFFSET
from neuro.engine.cache.key import primary_of
from neuro.features.learning.actions.owner_relay import Offer
from neuro.features.learning.candidates.page_reader import COUNTED_LINKS_MAX

if TYPE_CHECKING:
    from collections.abc import Generator

    from neuro.abi.records import PageView
    from neuro.engine.queries import Query
    from neuro.features.learning.freshness_interface import Freshness
    from neuro.features.learning.predictor import Predictor
    from neuro.native import Candidate, Slab, Url

VIEWS_MAX: Final = 32
"""The number of page views whose links are ranked for prefetching in one round of the prediction
loop. If there are more views, the oldest are dropped.
"""
HOVER_CLICK_SHARE: Final = 0.5
"""The assumed probability of a click on a link on which the pointer has rested."""
_VIEW_FLAGS: Final = AccessFlag.PAGE_VIEW | AccessFlag.OPEN


class _View(NamedTuple):
    page: Url
    handle: int
    client: int


class ListedLinks:
    """Collects page views, and ranks the sitemap pages that they link to."""

    def __init__(self, predictor: Predictor, slab: Slab, freshness: Freshness) -> None:
        self._predictor = predictor
        self._slab = slab
        self._freshness = freshness
        self._views: deque[_View] = deque(maxlen=VIEWS_MAX)
        """The page views whose links have yet to be ranked."""

    def record_accesses(self, block: bytes) -> None:
        """Queue the page views in a block of access log records, so that the links of those pages
        are ranked for prefetching. The predictor must have read the block first.
        """
        for index, flags in enumerate(block[RECORD_FLAGS_OFFSET::RECORD_BYTES]):
            if flags & _VIEW_FLAGS == _VIEW_FLAGS:
                _, _, client, _, handle, *_ = RECORD.unpack_from(block, index * RECORD_BYTES)
                self._record_view(handle, client)

    def _record_view(self, handle: int, client: int) -> None:
        """Queue a view once its page is parsed. Even under load, that is worthwhile at a page's
        first view, because the links of popular pages are usually cached.
        """
        documents = self._predictor.documents
        page = self._find_page(handle)
        if page is None or not self._predictor.navigation.is_viewing(client, page):
            return
        if not self._freshness.may_lack_listed_pages(page.key):
            return
        queue = partial(self._views.append, _View(page, handle, client))
        if documents.get_links(handle) is None:
            documents.parse(page, handle, was_served=False)
            if documents.call_when_parsed(handle, queue):
                return
        queue()

    def find_candidates(self) -> Generator[None, None, list[Candidate]]:
        """Return the sitemap pages that the recently viewed pages link to.

        GPT-2 gives each link its probability of a click, which the outcomes of earlier links
        correct. Yields after each step, so that other work can run.
        """
        predictor = self._predictor
        views = {view.handle: view for view in self._views}
        self._views.clear()
        found = []
        for page, handle, client in views.values():
            yield
            if (links := predictor.documents.get_links(handle)) is None:
                continue
            listed = set(self._freshness.select_listed(links.list_first(COUNTED_LINKS_MAX)))
            for key in listed:  # Only known URLs are ranked.
                predictor.objects.add(key, is_document=True, is_listed=True)
            if listed and (pages := predictor.navigation.predict_pages([page.key_hash], True)):
                found.append((page, client, listed, pages))
        yield from predictor.model.predict_in_steps([pages for *_, pages in found])
        candidates = []
        for page, client, listed, pages in found:
            estimated = predictor.navigation.estimate_links(client, page, pages)
            candidates += [each for each in estimated if each.url.key in listed]
            yield
        return candidates

    def offer_hovered(self, query: Query[PageView]) -> Offer | None:
        """Return the proposal for a declined browser prefetch, if it is of a sitemap page."""
        key, objects = query.request.key, self._predictor.objects
        if not self._freshness.select_listed([key]):
            return None
        headers = objects.variants.predict_navigation(
            objects.name_site(key), 0, query.request.headers
        )
        if headers is None:
            return None
        return Offer(key, HOVER_CLICK_SHARE, 0, query.payload.client_hash, "links", headers)

    def _find_page(self, handle: int) -> Url | None:
        pinned = self._slab.pin(handle) if handle else None
        if pinned is None:
            return None
        key = primary_of(pinned.key)
        pinned.release()
        return self._predictor.objects.find(key)
