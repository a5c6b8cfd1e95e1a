"""Tracks which origins are in use, so that periodic work skips the idle ones."""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING, Protocol
from weakref import WeakKeyDictionary

from neuro.abi import calls

if TYPE_CHECKING:
    from collections.abc import Mapping

    from neuro.engine.settings import OriginSettings
    from neuro.native import Engine
    from neuro.telemetry.schemas.counters import PoolStats


class CountedPool(Protocol):
    """The part of a connection pool that has its counters."""

    settings: OriginSettings
    is_peer: bool

    def read_stats(self) -> PoolStats: ...


class OriginActivity:
    """The connection pools whose counters have changed recently, and the totals of all pools."""

    def __init__(self, engine: Engine, pools: Mapping[int, CountedPool]) -> None:
        self._engine, self._pools = engine, pools
        self._current: set[CountedPool] = set()
        # The engine reports a pool before it counts, so each is read in two periods.
        self._previous: set[CountedPool] = set()
        self._counted: WeakKeyDictionary[CountedPool, dict[str, int]] = WeakKeyDictionary()
        self._totals = Counter[str]()

    def add(self, pool: CountedPool) -> None:
        """Record a change of a pool's counters or health that the engine does not report."""
        self._current.add(pool)

    def read_totals(self) -> Counter[str]:
        """Return the sums since startup. Only `client_responses` includes the peers."""
        while number := calls.take_active_origin(self._engine):
            if (pool := self._pools.get(number)) is not None:
                self._current.add(pool)
        for pool in self._current | self._previous:
            self._totals.subtract(self._counted.get(pool, {}))
            self._counted[pool] = counts = _read_counts(pool)
            self._totals.update(counts)
        return self._totals

    def end_period(self) -> tuple[Counter[str], set[str]]:
        """Return the totals, and the URLs of the origins that may have changed in this period."""
        totals = self.read_totals()
        urls = {pool.settings.url for pool in self._current | self._previous}
        self._previous, self._current = self._current, set()
        return totals, urls


def _read_counts(pool: CountedPool) -> dict[str, int]:
    stats = pool.read_stats()
    if pool.is_peer:
        return {"client_responses": stats["client_responses"]}
    return {
        "client_responses": stats["client_responses"],
        "requests": stats["requests"],
        "background_requests": stats["background_requests"],
        "bytes_received": stats["bytes_received"],
        "responses": sum(stats["first_byte"]),
        "first_byte_sum_us": stats["first_byte_sum_us"],
    }
