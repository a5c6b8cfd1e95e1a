"""Bounds how long a cluster node serves content whose purge it has missed.

Each time that a node extends its lease, it also makes a linearizable read of the log. Once that has
returned and the purges before it are applied, the node has every purge that was committed before it
began the read. The time since then is the purge lag. It grows without a leader, without etcd, and
while the disk blocks a purge.

The engine's purge deadline is `cluster.purge_lag_max` after that time. This module only extends
it: the engine revalidates by itself once it has passed, even if this thread does not run. See
zig/src/slab/revalidation_rounds.zig. Requests never wait for the cluster.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Final, Protocol

from neuro.util.clock import read_boot_time_s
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
    def synced_at_boot_s(self) -> float: ...


class PurgeDeadline(Protocol):
    """The part of the slab that forces revalidation."""

    def set_purge_deadline(self, deadline_s: float, interval_s: float) -> None: ...
    def clear_purge_deadline(self) -> None: ...
    @property
    def is_revalidating(self) -> bool: ...


class PurgeLagMonitor:
    """Extends the engine's purge deadline while this node has all purges.

    All times are those of `read_boot_time_s`. A `lag_max_s` of 0 disables the deadline.
    """

    def __init__(
        self,
        log: PurgeLogProgress,
        slab: PurgeDeadline,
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
        self._current_at_s = now_s
        # A fixed target, because a continuous stream of purges is never completely applied.
        self._target = (now_s, 0)
        self._has_logged_lag = False

    async def run(self) -> None:
        """Extend the deadline periodically until canceled."""
        while self._lag_max_s:
            now_s = read_boot_time_s()
            self.update_deadline(now_s)
            self._log_change(now_s)
            left_s = self._current_at_s + self._lag_max_s - now_s
            await sleep_until_tick(SLOW_POLL_S if left_s > 2 * SLOW_POLL_S else POLL_S)

    def update_deadline(self, now_s: float) -> None:
        """Pass the deadline to the engine. A node without peers has none."""
        if self._has_peers():
            self._record_progress()
            self._slab.set_purge_deadline(self._current_at_s + self._lag_max_s, self._lag_max_s)
        else:
            self._current_at_s = now_s
            self._slab.clear_purge_deadline()

    def _record_progress(self) -> None:
        newest = (self._log.synced_at_boot_s, self._log.last_sequence)
        for synced_at_s, sequence in (self._target, newest):
            if self._log.position >= sequence:
                self._current_at_s = max(self._current_at_s, synced_at_s)
                self._target = newest

    def _log_change(self, now_s: float) -> None:
        is_lagging = self._slab.is_revalidating
        if is_lagging == self._has_logged_lag:
            return
        self._has_logged_lag = is_lagging
        if is_lagging:
            lag_s = round(now_s - self._current_at_s, 1)
            _log.warning("purge lag exceeded, revalidating", extra={"lag_s": lag_s})
        else:
            _log.info("purge lag recovered")
