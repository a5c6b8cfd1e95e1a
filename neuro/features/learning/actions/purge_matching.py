"""Finds the popular pages that purges have removed, so that they can be prefetched again.

The cache does not list what a purge has removed. The purge's URLs, prefixes and tags are therefore
compared with the pages that the predictor knows.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Final
from zlib import crc32

from neuro.engine.cache.purge_rule import SelectorKind

if TYPE_CHECKING:
    from collections.abc import Collection, Generator, Sequence

    from neuro.engine.cache.purge_rule import Selector
    from neuro.native import Navigation, Url

CLIENTS_MIN: Final = 3


class PurgeMatcher:
    """Matches pages against the URLs, URL prefixes and tags of several purges."""

    def __init__(self, selectors: Sequence[Selector]) -> None:
        self._keys = {key for each in selectors for key in each.urls()}
        self._prefixes = tuple({prefix for each in selectors for prefix in each.prefixes()})
        self._tags = {crc32(each.text) for each in selectors if each.kind is SelectorKind.TAG}

    def matches(self, key: bytes, tags: Collection[int]) -> bool:
        """Whether one of the purges applies to a page. `tags` are the CRC-32 values of its tags."""
        return (
            key in self._keys or key.startswith(self._prefixes) or not self._tags.isdisjoint(tags)
        )

    def find_popular(
        self, navigation: Navigation, now_s: float
    ) -> Generator[None, None, list[tuple[Url, float]]]:
        """Find the purged pages that several clients have requested, to prefetch them again.

        Yields after each page, so that other work can run.

        Returns:
            Each such page with the probability of a request within its TTL, the most popular first.
        """
        rates = {}
        for page in navigation.urls.list_shared(only_pages=True):
            if page.is_document and self.matches(page.key, page.tags or ()):
                clients, rate = navigation.estimate_client_rate(page, now_s)
                if clients >= CLIENTS_MIN:
                    rates[page] = rate
            yield
        return [
            (page, -math.expm1(-rates[page] * page.ttl_s))
            for page in sorted(rates, key=rates.__getitem__, reverse=True)
            if navigation.urls.find(page.key_hash) is page  # It may have been erased.
        ]
