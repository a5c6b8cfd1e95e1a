"""Selection of the popular pages to fetch again after a purge.

A purge removes objects without listing them, so this module matches it against the URLs and tags in
the table of counts. Popularity is the rate of distinct clients, so that one client cannot make a
page popular. The scheduler treats the result like any prediction, with the same budgets and the
same single fetch per cluster.
"""

from __future__ import annotations

import heapq
import math
from typing import TYPE_CHECKING, Final
from zlib import crc32

from neuro.engine.cache.purge_rule import INVALIDATION_ACTOR, SelectorKind

if TYPE_CHECKING:
    from collections.abc import Iterator

    from neuro.engine.cache.purge_rule import Purge, Selector
    from neuro.native import Navigation, Url

CLIENTS_MIN: Final = 3
SELECTORS_MAX: Final = 1_024
"""Selectors matched at once. Those of further purges within `DELAY_S` are ignored."""
DELAY_S: Final = 1.0
"""Time from a purge to the first fetch, because applications send several purges for one edit."""
REFETCHED_MAX: Final = 100
"""Purged pages that wait for their fetch. Less popular ones are left to the clients."""
_PROBABILITY_MAX: Final = 0.95


class PurgedPages:
    """The queue of popular pages that were purged."""

    def __init__(self, navigation: Navigation) -> None:
        self._navigation = navigation
        self._selectors: list[Selector] = []
        self._purged_s = 0.0
        self._purged: list[Url] = []  # The most popular page is last.

    @property
    def is_pending(self) -> bool:
        """Whether `pop_due` may return a page without a further purge."""
        return bool(self._selectors or self._purged)

    def record_purge(self, purge: Purge, now_s: float) -> None:
        """Record a purge that has taken effect, unless it is from a POST, which anyone can send."""
        if purge.actor != INVALIDATION_ACTOR:
            self._purged_s = self._purged_s if self._selectors else now_s
            self._selectors += purge.selectors[: SELECTORS_MAX - len(self._selectors)]

    def pop_due(self, now_s: float) -> tuple[Url, float] | None:
        """Remove the most popular purged page from the queue, or return None if there is none.

        Returns:
            The page, and the probability of a request within its TTL.
        """
        while self._purged:
            page = self._purged.pop()
            if self._navigation.urls.find(page.key_hash) is page:  # It may have been erased.
                _, rate = self._navigation.estimate_client_rate(page, now_s)
                return page, min(-math.expm1(-rate * page.ttl_s), _PROBABILITY_MAX)
        return None

    def match(self, now_s: float) -> Iterator[None]:
        """Queue the popular pages that recent purges have removed, in one step per page."""
        if not self._selectors or abs(now_s - self._purged_s) < DELAY_S:
            return
        selectors, self._selectors = self._selectors, []
        keys = {key for each in selectors for key in each.urls()}
        keys.update(page.key for page in self._purged)
        prefixes = tuple({prefix for each in selectors for prefix in each.prefixes()})
        tags = {crc32(each.text) for each in selectors if each.kind is SelectorKind.TAG}
        rates = {}
        for page in self._navigation.urls.list_shared(only_pages=True):
            is_tagged = page.tags is not None and not tags.isdisjoint(page.tags)
            if page.is_document and (
                is_tagged or page.key in keys or page.key.startswith(prefixes)
            ):
                clients, rate = self._navigation.estimate_client_rate(page, now_s)
                if clients >= CLIENTS_MIN:
                    rates[page] = rate
            yield
        self._purged = heapq.nlargest(REFETCHED_MAX, rates, key=rates.__getitem__)[::-1]
