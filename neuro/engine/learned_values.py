"""Publishes what the node has learned about URLs (zig/src/shared/learned_values.zig)."""

from __future__ import annotations

from typing import TYPE_CHECKING

from neuro.abi import calls
from neuro.abi.encoding import encode
from neuro.abi.records import HitCount, ImageList

if TYPE_CHECKING:
    from neuro.native import Engine


class LearnedValues:
    """The per-URL values that one engine's fetches read."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self.rule_file_version = 0
        """The version with which the engine keeps a file of speculation rules."""

    def set_hit_count(self, key: bytes, hits: int, since_s: float, expires_s: float) -> None:
        """Set an object's hits in the lifetime that ends at `expires_s`. 0 removes the entry."""
        count = HitCount(int(expires_s), hits, int(since_s * 1_000)) if hits else None
        calls.set_hit_count(self._engine, key, count)

    def discard_page_files(self) -> None:
        """Discard the engine's image lists and rule files, also those that are on their way."""
        self.rule_file_version += 1
        calls.reset_page_files(self._engine, self.rule_file_version)

    def set_image_list(self, page_hash: int, images: ImageList) -> None:
        """Set the images that the page with this hash of its own key preloads."""
        calls.set_image_list(self._engine, page_hash, encode(images) if images.links else None)

    def set_prefetch_budget(self, visitor_id: int, full_at_s: float) -> None:
        """Set the Unix time at which a visitor's budget for unused prefetches is full again."""
        calls.set_prefetch_budget(self._engine, visitor_id, int(full_at_s))

    def count_demand_fetches(self) -> int:
        """Return the number of origin requests for the cache that were not prefetches."""
        return calls.count_demand_fetches(self._engine) or 0
