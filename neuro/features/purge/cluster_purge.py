"""Applies the cluster's replicated purges on this node, in order.

The node's position in the replicated log is stored in the local purge journal together with the
purges, so the two cannot disagree.

A starting node may have missed purges. During purge catch-up, its older objects are hidden but not
removed, until its replica is current and all purges are applied. Newly fetched objects are served.
Without a quorum this can take long, which costs origin requests but never serves purged content.

A node skips the purges of pages that a check has replaced in its own cache.

If the log lacks the node's position, it was wiped or restored. The purges that it has lost could
have matched anything, so the entire cache is purged. A restored log keeps its identity, and a node
that has applied none of the lost purges cannot notice the loss. The others therefore commit that
purge of everything to the log.

A node that has never had a peer writes purges only to its local journal, which halves their disk
writes. One purge of everything per start represents them in the replicated log. A node that joins
later applies that placeholder to whatever it has cached until then. Its author skips it only while
it has no peer, and records a position after it only once it has one. An older copy of the data
directory, which may lack any of those purges, thus applies the placeholder under any node ID.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import time
from typing import TYPE_CHECKING, Final, Protocol

from neuro.cluster.metadata.control_plane_interfaces import PurgeRejected, PurgeUncertain
from neuro.engine.cache.purge_rule import (
    Purge,
    PurgePosition,
    Selector,
    SelectorKind,
    make_replacement_actor,
)
from neuro.util.bounded_table import BoundedTable
from neuro.util.deadlines import scale_deadline
from neuro.util.service import Service, run_tasks
from neuro.util.tasks import sleep_until_tick

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable, Sequence

    from neuro.cluster.coordination.rewind_alert import RewindAlert
    from neuro.cluster.metadata.control_plane_interfaces import PurgeProgress, SharedPurgeLog
    from neuro.features.purge.log import LocalPurgeLog, PurgeJob

_log = logging.getLogger("neuro.edge")

APPLIED_WAIT_S: Final = scale_deadline(2.0)
"""Maximum wait for other live nodes to apply a purge. On one host they need about 20 ms."""
JOBS_KEPT: Final = 2_048
RETRY_S: Final = 1.0
FIRST_PEER_POLL_S: Final = 0.5
_EVERYTHING: Final = (Selector(SelectorKind.ALL, b""),)


class PurgeTarget(Protocol):
    """Interface for applying purges to the local cache and hiding objects during catch-up."""

    def hide(self) -> None: ...
    def show(self) -> None: ...
    def enqueue(self, purge: Purge, shared: PurgePosition | None = None) -> PurgeJob: ...
    async def record_position(self, shared: PurgePosition) -> None: ...
    async def wait_for_recovery_scan(self) -> None: ...


class ClusterPurges(Service):
    """Background service that applies the cluster's purge log to this node's cache."""

    def __init__(
        self,
        purger: PurgeTarget,
        local: LocalPurgeLog,
        shared: SharedPurgeLog,
        has_had_peers: Callable[[], bool],
        alert: RewindAlert,
        *,
        node: int,
        may_have_missed: bool,
    ) -> None:
        self.has_had_peers = has_had_peers
        self._placeholder = Purge(0, 0, False, f"node {node} before it had peers", _EVERYTHING)
        self._replacement_actor = make_replacement_actor(node)
        self._placeholder_lock = asyncio.Lock()
        self._placeholder_sequence = 0
        self._purger = purger
        self._local = local
        self._shared = shared
        self._alert = alert
        self._applied = local.shared_position
        self._reported_loss: PurgePosition | None = None
        self._jobs: BoundedTable[int, PurgeJob] = BoundedTable(JOBS_KEPT)
        self._has_updates = asyncio.Event()
        self._moved = asyncio.Condition()
        self._failure: OSError | None = None
        self._is_running = False
        self.is_catching_up = may_have_missed
        """Whether purge catch-up is active, so that objects from before the start are not served.
        """

    @property
    def position(self) -> int:
        """Sequence number up to which all cluster purges are durably in effect on this node."""
        return self._find_sequence(self._applied)

    async def _lifespan(self) -> AsyncIterator[None]:
        """Apply the cluster's purges. Those still pending at the end follow the next start."""
        self._shared.mark_applied(self.position)
        if self.is_catching_up:
            self._purger.hide()
        unsubscribe = self._shared.watch_purges(self._has_updates.set)
        self._has_updates.set()
        async with run_tasks(self._run, self._wake_at_first_peer):
            self._is_running = True
            yield
            self._is_running = False
            unsubscribe()
        async with self._moved:
            self._moved.notify_all()

    async def submit(self, purge: Purge) -> tuple[int, PurgeJob | None]:
        """Append a purge to the cluster's log, and wait until it is in effect on this node.

        Returns:
            Its sequence number, and its local job if that is still known.

        Raises:
            PurgeRejected, PurgeUncertain: There is no quorum, or the log has lost the purge.
            OSError: The local disk write failed. Other nodes still apply the purge.
        """
        sequence = await self._shared.append(purge)
        position = self._shared.locate(sequence)

        def is_decided() -> bool:
            return self.position >= sequence or self._is_stuck or self._shared.has_lost(position)

        async with self._moved:
            self._failure = None  # Clear an earlier failure, so that the disk is retried.
            self._has_updates.set()
            await self._moved.wait_for(is_decided)
        if self._shared.has_lost(position):
            raise PurgeUncertain("the cluster's log was restored or replaced: send the purge again")
        if self.position < sequence and self._failure is not None:
            raise self._failure
        return sequence, self._jobs.get(sequence)

    async def submit_batched(self, purge: Purge) -> None:
        """Append a purge together with those of other nodes, and wait only for its commit."""
        await self._shared.append_batched(purge)

    async def submit_now(self, purge: Purge) -> None:
        """Append a purge, and wait only for its commit."""
        await self._shared.append(purge)

    async def submit_placeholder(self) -> None:
        """Record in the cluster's log that it lacks some purges. Raises the errors of `submit`."""
        async with self._placeholder_lock:
            # A copy of this node would not apply a placeholder at or before its recorded position.
            while (
                self._placeholder_sequence <= self._recorded_position and not self.has_had_peers()
            ):
                self._placeholder_sequence, _ = await self.submit(self._placeholder)

    @property
    def _recorded_position(self) -> int:
        return self._find_sequence(self._local.shared_position)

    def _find_sequence(self, position: PurgePosition) -> int:
        """Return the sequence number of a position, or 0 if the current log does not have it."""
        if position.identity != self._shared.identity or self._shared.has_lost(position):
            return 0
        return position.sequence

    @property
    def _is_stuck(self) -> bool:
        return not self._is_running or self._failure is not None

    async def wait_applied(self, sequence: int) -> PurgeProgress:
        """Wait up to `APPLIED_WAIT_S` for live nodes to apply a purge, and return the progress."""
        return await self._shared.wait_applied(sequence, APPLIED_WAIT_S)

    async def _wake_at_first_peer(self) -> None:
        """Have the position recorded then, so that the next start does not apply a placeholder."""
        while not self.has_had_peers():
            await sleep_until_tick(FIRST_PEER_POLL_S)
        self._has_updates.set()

    async def _run(self) -> None:
        while True:
            await self._has_updates.wait()
            self._has_updates.clear()
            # Read this first: a current replica already contains all earlier purges.
            is_current = self._shared.is_current
            try:
                await self._apply_known_purges(is_current=is_current)
            except OSError as error:
                await self._report_failure(error)
                await self._wait_before_retry()
                continue
            except PurgeRejected, PurgeUncertain:
                await self._wait_before_retry()
                continue
            if self._shared.has_left:
                await self._hide_forever()
            if self.is_catching_up and is_current:
                self.is_catching_up = False
                self._purger.show()
                _log.info("purge catch-up finished", extra={"position": self.position})

    async def _apply_known_purges(self, *, is_current: bool) -> None:
        """Apply at least the purges that the local replica has now."""
        target = self._shared.last_sequence
        while True:
            has_applied = await self._apply_next(is_current=is_current)
            if not has_applied or self.position >= target:
                return
            # Until the scan ends, every purge is a rule, and each batch encodes all rules.
            await self._purger.wait_for_recovery_scan()

    async def _report_failure(self, error: OSError) -> None:
        """Log a disk error, and fail the calls of `submit` that are waiting."""
        _log.error("cannot write cluster purges to disk", extra={"reason": str(error)})
        async with self._moved:
            self._failure = error
            self._moved.notify_all()

    async def _wait_before_retry(self) -> None:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(RETRY_S):
                await self._has_updates.wait()
        self._has_updates.set()

    async def _hide_forever(self) -> None:
        """Hide all cached objects repeatedly until the node stops, since it gets no purges."""
        _log.error(
            "node removed from the cluster no longer receives purges",
            extra={"fix": "stop this node"},
        )
        self.is_catching_up = True
        while True:
            self._purger.hide()
            await asyncio.sleep(RETRY_S)

    async def _apply_next(self, *, is_current: bool) -> bool:
        """Apply the next batch of purges, and return whether there was one."""
        self._shared.mark_applied(self.position)
        purges = await self._read_next()
        is_alone = not self.has_had_peers()
        if not purges:
            if is_current:
                await self._record_position(0 if is_alone else self.position)
            return False
        last = self._shared.locate(purges[-1].sequence)
        skipped = {self._replacement_actor}
        if is_alone:
            skipped.add(self._placeholder.actor)
        await self._apply([purge for purge in purges if purge.actor not in skipped])
        if purges[-1].actor == self._replacement_actor and not is_alone:
            await self._purger.record_position(last)
        async with self._moved:
            self._failure = None
            self._applied = last
            self._reported_loss = None
            self._shared.mark_applied(self.position)  # The log may have changed meanwhile.
            self._moved.notify_all()
        return True

    async def _read_next(self) -> Sequence[Purge]:
        """Return the next purges, or one of everything in place of those that the log lacks."""
        if self._shared.has_lost(self._applied):
            await self._report_loss()
            reason = "the log was replaced"
        elif (replay := self._shared.replay(self.position)).is_complete:
            return replay.purges
        else:
            reason = "the log no longer has them"
        _log.warning("cluster purges missed, entire cache purged", extra={"reason": reason})
        return [Purge(self._shared.last_sequence, 0, False, "missed purges", _EVERYTHING)]

    async def _report_loss(self) -> None:
        """Raise the alert, and after a restore have all nodes purge everything.

        Raises:
            PurgeRejected, PurgeUncertain: There is no quorum.
        """
        if self._applied == self._reported_loss:  # Only the write to the local disk has failed.
            return
        self._alert.report("purges")
        self._jobs.clear()
        if self._applied.identity == self._shared.identity:
            await self._shared.append(Purge(0, int(time.time()), False, "lost purges", _EVERYTHING))
        self._reported_loss = self._applied

    async def _record_position(self, sequence: int) -> None:
        """Record a position that no purge has recorded, if it is the first or a later one."""
        position = self._shared.locate(sequence)
        if self._local.shared_position == PurgePosition():
            self._applied = self._shared.locate(self.position)
            await self._purger.record_position(position)
        elif sequence > self._recorded_position:
            await self._purger.record_position(position)

    async def _apply(self, purges: Sequence[Purge]) -> None:
        locate = self._shared.locate
        jobs = [self._purger.enqueue(purge, locate(purge.sequence)) for purge in purges]
        for purge, job in zip(purges, jobs, strict=True):
            self._jobs[purge.sequence] = job
        await asyncio.gather(*(asyncio.shield(job.in_effect) for job in jobs))
