"""Queues the uncached pages that visitors are likely to open next, if the sitemap lists them.

This matters where a site exceeds the budget or the cache. GPT-2 ranks the links of each viewed
page, and the budget decides how far down the ranking the checks get before the visitor moves on.
"""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Final

from neuro.learning.candidates.page_reader import COUNTED_LINKS_MAX
from neuro.learning.checks.queue import Check, Reason

if TYPE_CHECKING:
    from collections.abc import Iterator

    from neuro.learning.checks.site_checker import SiteChecker
    from neuro.learning.predictor import Predictor
    from neuro.native import Slab

VIEWS_MAX: Final = 256
QUEUED_MAX: Final = 512
PARSE_WAIT_S: Final = 1.0
DEADLINE_S: Final = 30.0
"""Queue time after which the visitor has probably moved on."""
PROBABILITY_MIN: Final = 0.01


class ListedLinks:
    """The page views whose links have yet to be ranked."""

    def __init__(self, predictor: Predictor, slab: Slab, time_scale: int) -> None:
        self._predictor, self._slab, self._deadline_s = predictor, slab, DEADLINE_S / time_scale
        self._views: deque[tuple[SiteChecker, int, int, float]] = deque(maxlen=VIEWS_MAX)

    def __bool__(self) -> bool:
        return bool(self._views)

    def record_view(self, checker: SiteChecker, key_hash: int, handle: int, now_s: float) -> None:
        """Record a person's view of a cached page."""
        if checker.has_uncached_pages and checker.plan.queue.count(Reason.LINK) < QUEUED_MAX:
            self._views.append((checker, key_hash, handle, now_s))

    def queue_links(self, now_s: float) -> Iterator[None]:
        """Rank and queue the links of the pages that have been parsed, in steps."""
        predictor, found = self._predictor, []
        views = {view[2]: view for view in self._views}.values()
        self._views.clear()
        for checker, key_hash, handle, viewed_s in views:
            if (links := predictor.documents.get_links(handle)) is None:
                if abs(now_s - viewed_s) < PARSE_WAIT_S:
                    self._views.append((checker, key_hash, handle, viewed_s))
                continue
            listed = filter(
                checker.listing.entries.__contains__, links.list_first(COUNTED_LINKS_MAX)
            )
            missing = {key for key in listed if not self._is_cached(key)}
            for key in missing:  # Only known URLs are candidates.
                predictor.objects.add(key, is_document=True)
            if missing and (pages := predictor.navigation.predict_pages([key_hash], True)):
                found.append((checker, missing, pages))
            yield
        yield from predictor.model.predict_in_steps([pages for _, _, pages in found])
        for checker, missing, pages in found:
            for url, p in pages.rank(PROBABILITY_MIN):
                if url.key in missing:
                    checker.plan.queue.add(
                        Check(Reason.LINK, -p, url.key, now_s + self._deadline_s)
                    )
            yield
        for checker in {checker for checker, _, _ in found}:
            checker.wake()

    def _is_cached(self, key: bytes) -> bool:
        if (pinned := self._slab.acquire(key, touch=False)) is not None:
            pinned.release()
        return pinned is not None
