"""Offers the uncached pages that visitors are likely to open next, if the sitemap lists them.

This matters where a site exceeds the budget of its checks or the cache. A link alone never permits
a request, because it may be an action. Only the node that watches a site knows its sitemap.
"""

from __future__ import annotations

from collections import deque
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple

from neuro.features.learning.actions.owner_relay import Offer
from neuro.features.learning.candidates.page_reader import COUNTED_LINKS_MAX

if TYPE_CHECKING:
    from collections.abc import Callable, Container, Iterator

    from neuro.engine.cpu_budget import CpuBudget
    from neuro.features.learning.actions.scheduler import PrefetchScheduler
    from neuro.features.learning.predictor import Predictor
    from neuro.native import Slab, Url

VIEWS_MAX: Final = 32
"""The newest views whose links are ranked in one tick."""


class _View(NamedTuple):
    page: Url
    handle: int
    client: int


class ListedLinks:
    """The page views whose links have yet to be ranked."""

    def __init__(
        self,
        predictor: Predictor,
        scheduler: PrefetchScheduler,
        slab: Slab,
        cpu: CpuBudget,
        find_listing: Callable[[bytes], Container[bytes] | None],
    ) -> None:
        """`find_listing` returns the sitemap of a key's site, if some of its pages are uncached."""
        self._predictor = predictor
        self._scheduler = scheduler
        self._slab = slab
        self._cpu = cpu
        self._find_listing = find_listing
        self._views: deque[_View] = deque(maxlen=VIEWS_MAX)

    def record_view(self, page: Url, handle: int, client: int) -> None:
        """Record the first view of a version of a page, whose parsing has been started."""
        if page.is_document and self._find_listing(page.key) is not None:
            add_view = partial(self._views.append, _View(page, handle, client))
            is_parsing = self._predictor.documents.call_when_parsed(handle, add_view)
            if not is_parsing:
                add_view()

    def offer_links(self) -> Iterator[None]:
        """Let GPT-2 rank the links of the viewed pages, and offer the listed ones, in steps."""
        predictor = self._predictor
        with_model = not self._cpu.get_allowance().is_scarce
        found = []
        for _ in range(len(self._views)):
            view = self._views.popleft()
            missing = self._list_missing(view)
            for key in missing:  # Only known URLs are ranked.
                predictor.objects.add(key, is_document=True)
            history = [view.page.key_hash]
            if missing and (pages := predictor.navigation.predict_pages(history, with_model)):
                found.append((view, missing, pages))
            yield
        yield from predictor.model.predict_in_steps([pages for _, _, pages in found])
        for view, missing, pages in found:
            headers = predictor.objects.variants.get_headers(view.page.variant)
            for url, p in pages.rank(self._scheduler.admission.probability_min):
                if url.key in missing:
                    offer = Offer(url.key, p, url.size_bytes, view.client, "links", headers)
                    self._scheduler.consider(offer)
            yield

    def _list_missing(self, view: _View) -> set[bytes]:
        links = self._predictor.documents.get_links(view.handle)
        listing = self._find_listing(view.page.key)
        if links is None or listing is None:
            return set()
        uncached = (key for key in links.list_first(COUNTED_LINKS_MAX) if not self._is_cached(key))
        return {key for key in uncached if key in listing}

    def _is_cached(self, key: bytes) -> bool:
        if (pinned := self._slab.acquire(key, touch=False)) is not None:
            pinned.release()
        return pinned is not None
