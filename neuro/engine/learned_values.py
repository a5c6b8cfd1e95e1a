"""Publishes what the node has learned about URLs (zig/src/shared/learned_values.zig)."""

from __future__ import annotations

from typing import TYPE_CHECKING

from neuro.engine.abi_constants import Control, encode

if TYPE_CHECKING:
    from neuro.native import Engine


class LearnedValues:
    """The per-URL values that one engine's fetches read."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine

    def set_hit_count(self, key: bytes, hits: int, since_s: float, expires_s: float) -> None:
        """Set an object's hits in the lifetime that ends at `expires_s`. 0 removes the entry."""
        value = encode((int(expires_s), hits, int(since_s * 1_000))) if hits else b""
        self._engine.control(Control.SET_HIT_COUNT, key + value, number=len(key))

    def count_demand_fetches(self) -> int:
        """Return the number of origin requests for the cache that were not prefetches."""
        return max(0, self._engine.control(Control.COUNT_DEMAND_FETCHES))
