"""Supplies the refresh policy with the times of requests and with the cache's eviction rate."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from neuro import native
from neuro.engine.cache.key import primary_of

if TYPE_CHECKING:
    from neuro.engine.cpu_budget import CpuBudget
    from neuro.learning.actions.refresh_ahead import RefreshAhead

SCARCE_SHARE: Final = 1 / 16
"""Share of the URLs that are observed once the CPU budget has nothing to spare."""
TURNOVER_INTERVAL_S: Final = 30.0
SHARE_ALL: Final = 1 << 32
"""A share of 1, in the unit of `native.pick_objects`."""
_US_PER_S: Final = 1_000_000


class RefreshPolicyFeed:
    """Reader of access records. Under load, it passes on all requests for a sample of the URLs."""

    def __init__(self, refresh_ahead: RefreshAhead, slab: native.Slab, cpu: CpuBudget) -> None:
        self._cpu = cpu
        self._refresh_ahead = refresh_ahead
        self._policy = refresh_ahead.policy
        self._policy.is_observed = self._is_sampled
        self._slab = slab
        self._measured_s = 0.0
        self._evicted_bytes = 0

    def record(self, block: bytes, quota: native.ClientQuota, now_s: float) -> None:
        """Record the requests in a block of access records."""
        if not self._policy.needs_requests:
            return
        picked = native.pick_objects(block, int(self._share * SHARE_ALL), quota)
        for handle, (count, wait_us) in picked.items():
            self._refresh_ahead.record_requests(handle, count, wait_us / _US_PER_S, now_s)
        if (passed_s := abs(now_s - self._measured_s)) >= TURNOVER_INTERVAL_S:
            stats = self._slab.stats()
            evicted_bytes = stats["evicted_bytes"] - self._evicted_bytes
            self._policy.turnover_per_s = evicted_bytes / stats["arena_bytes"] / passed_s
            self._measured_s, self._evicted_bytes = now_s, stats["evicted_bytes"]

    @property
    def _share(self) -> float:
        has_spare, _, share = self._cpu.get_allowance()
        return 1 if has_spare else SCARCE_SHARE * share

    def _is_sampled(self, key: bytes) -> bool:
        return self._slab.hash(primary_of(key))[0] >> 32 < self._share * SHARE_ALL
