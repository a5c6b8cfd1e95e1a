"""Queues the uncached pages that visitors are likely to open next, if the sitemap lists them.

This matters where a site exceeds the budget or the cache. GPT-2 ranks the links of each viewed
page, and the budget decides how far down the ranking the checks get before the visitor moves on.
"""

from __future__ import annotations

from collections import deque
from itertools import filterfalse
from math import log2
from typing import TYPE_CHECKING, Final, NamedTuple

from neuro.features.learning.candidates.page_reader import COUNTED_LINKS_MAX
from neuro.features.learning.checks.queue import Check, Reason
from neuro.util.scaled_clock import get_time_scale, to_real_s, to_traffic_s

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from neuro.engine.cpu_budget import CpuBudget
    from neuro.features.learning.checks.site_checker import SiteChecker
    from neuro.features.learning.predictor import Predictor
    from neuro.native import Slab

VIEWS_MAX: Final = 8
"""A site's newest views that are ranked in one tick. The checks could not serve more."""
QUEUED_MAX: Final = 128
HALF_LIFE_S: Final = 3.0
"""Queue time that halves the priority of a link, because its visitor may have clicked already."""
PARSE_WAIT_S: Final = 1.0
DEADLINE_S: Final = 30.0
"""Queue time after which the visitor has probably moved on."""
PROBABILITY_MIN: Final = 0.01


class _View(NamedTuple):
    key_hash: int
    handle: int
    at_s: float


class ListedLinks:
    """The page views whose links have yet to be ranked."""

    def __init__(self, predictor: Predictor, slab: Slab, cpu: CpuBudget) -> None:
        self._predictor, self._slab, self._cpu = predictor, slab, cpu
        self._views: dict[SiteChecker, deque[_View]] = {}

    def __bool__(self) -> bool:
        return bool(self._views)

    def record_view(self, checker: SiteChecker, key_hash: int, handle: int, now_s: float) -> None:
        """Record a person's view of a cached page."""
        if checker.has_uncached_pages:
            views = self._views.setdefault(checker, deque(maxlen=VIEWS_MAX * get_time_scale()))
            views.append(_View(key_hash, handle, now_s))

    def queue_links(self, now_s: float) -> Iterator[None]:
        """Rank and queue the links of the pages that have been parsed, in steps."""
        by_site, self._views = self._views, {}
        for checker, views in by_site.items():
            yield from self._queue_site(
                checker, {each.handle: each for each in views}.values(), now_s
            )

    def _queue_site(
        self, checker: SiteChecker, views: Iterable[_View], now_s: float
    ) -> Iterator[None]:
        predictor, queue, found = self._predictor, checker.plan.queue, []
        with_model = not self._cpu.get_allowance().is_scarce
        for view in views:
            if (links := predictor.documents.get_links(view.handle)) is None:
                if abs(now_s - view.at_s) < PARSE_WAIT_S:
                    self.record_view(checker, *view)
                continue
            uncached = filterfalse(self._is_cached, links.list_first(COUNTED_LINKS_MAX))
            missing = {key for key in uncached if key in checker.listing.entries}
            for key in missing:  # Only known URLs are candidates.
                predictor.objects.add(key, is_document=True)
            if missing and (
                pages := predictor.navigation.predict_pages([view.key_hash], with_model)
            ):
                found.append((view.at_s, missing, pages))
            yield
        yield from predictor.model.predict_in_steps([pages for _, _, pages in found])
        deadline_s = now_s + to_real_s(DEADLINE_S)
        for viewed_s, missing, pages in found:
            # Raising the priority of newer links is equivalent to lowering that of all others.
            recency = to_traffic_s(viewed_s) / HALF_LIFE_S
            for url, p in pages.rank(PROBABILITY_MIN):
                if url.key in missing:
                    queue.add(Check(Reason.LINK, -log2(p) - recency, url.key, deadline_s))
            yield
        queue.truncate(Reason.LINK, QUEUED_MAX)
        checker.wake()

    def _is_cached(self, key: bytes) -> bool:
        if (pinned := self._slab.acquire(key, touch=False)) is not None:
            pinned.release()
        return pinned is not None
