"""Bounds how long a cluster node serves content whose purge it has missed.

Each time that a node extends its lease, it also makes a linearizable read of the log. Once that has
returned and the purges before it are applied, the node has every purge that was committed before it
began the read. The time since then is the purge lag. It grows without a leader, without etcd, and
while the disk blocks a purge.

While the lag exceeds `cluster.purge_lag_max`, a revalidation round begins once per that interval.
See zig/src/slab/revalidation_rounds.zig. Requests never wait for the cluster.
"""

from __future__ import annotations

import asyncio
import logging
from typing import TYPE_CHECKING, Final, Protocol

from neuro.util.tasks import sleep_until_tick

if TYPE_CHECKING:
    from collections.abc import Callable

_log = logging.getLogger("neuro.edge")

POLL_S: Final = 0.25
SLOW_POLL_S: Final = 2.0
"""Interval while the limit is more than two such intervals away."""


class PurgeLogProgress(Protocol):
    """The part of `ClusterPurgeLog` that shows how current this node is."""

    @property
    def position(self) -> int: ...
    @property
    def last_sequence(self) -> int: ...
    @property
    def synced_at_s(self) -> float: ...


class RevalidationRounds(Protocol):
    """The part of the slab that forces revalidation."""

    def begin_revalidation_round(self) -> None: ...
    def end_revalidation_rounds(self) -> None: ...


class PurgeLagMonitor:
    """Controller that forces revalidation while this node may be missing purges.

    All times are those of the event loop's clock. A `lag_max_s` of 0 disables the monitor.
    """

    def __init__(
        self,
        log: PurgeLogProgress,
        slab: RevalidationRounds,
        has_peers: Callable[[], bool],
        *,
        lag_max_s: float,
        now_s: float,
    ) -> None:
        self._log = log
        self._slab = slab
        self._has_peers = has_peers
        self._lag_max_s = lag_max_s
        # Purge catch-up covers the purges from before the start.
        self._current_at_s = self._round_began_s = now_s
        # A fixed target, because a continuous stream of purges is never completely applied.
        self._target = (now_s, 0)
        self.is_lagging = False

    async def run(self) -> None:
        """Check the lag periodically until canceled."""
        while self._lag_max_s:
            now_s = asyncio.get_running_loop().time()
            self.check(now_s)
            left_s = self._current_at_s + self._lag_max_s - now_s
            await sleep_until_tick(SLOW_POLL_S if left_s > 2 * SLOW_POLL_S else POLL_S)

    def check(self, now_s: float) -> None:
        """Begin or end revalidation rounds according to the lag at `now_s`."""
        if not self._has_peers():
            self._current_at_s = now_s
        self._record_progress()
        lag_s = now_s - self._current_at_s
        was_lagging = self.is_lagging
        self.is_lagging = 0 < self._lag_max_s <= lag_s
        if not self.is_lagging:
            if was_lagging:
                self._slab.end_revalidation_rounds()
                _log.info("purge lag recovered")
        elif not was_lagging:
            self._begin_round(now_s)
            _log.warning("purge lag exceeded, revalidating", extra={"lag_s": round(lag_s, 1)})
        elif now_s - self._round_began_s >= self._lag_max_s:
            self._begin_round(now_s)

    def _begin_round(self, now_s: float) -> None:
        self._round_began_s = now_s
        self._slab.begin_revalidation_round()

    def _record_progress(self) -> None:
        newest = (self._log.synced_at_s, self._log.last_sequence)
        for synced_at_s, sequence in (self._target, newest):
            if self._log.position >= sequence:
                self._current_at_s = max(self._current_at_s, synced_at_s)
                self._target = newest
