"""Finds the pages that purges have removed, which the slab does not list."""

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
    """The selectors of several purges."""

    def __init__(self, selectors: Sequence[Selector]) -> None:
        self._keys = {key for each in selectors for key in each.urls()}
        self._prefixes = tuple({prefix for each in selectors for prefix in each.prefixes()})
        self._tags = {crc32(each.text) for each in selectors if each.kind is SelectorKind.TAG}

    def matches(self, key: bytes, tags: Collection[int]) -> bool:
        """Whether a page is purged. `tags` are the CRC-32 values of its tags."""
        return (
            key in self._keys or key.startswith(self._prefixes) or not self._tags.isdisjoint(tags)
        )

    def find_popular(
        self, navigation: Navigation, now_s: float
    ) -> Generator[None, None, list[tuple[Url, float]]]:
        """Find the purged pages that several clients have requested, in one step per page.

        Returns:
            Each one with the probability of a request within its TTL, the most popular first.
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
