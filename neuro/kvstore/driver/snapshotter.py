"""Takes, receives and restores the snapshots of a running member.

Snapshots do not block proposals: the state is captured in one short call, then written and verified
on a worker thread.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING, Final

from neuro.kvstore.driver.periodic_health_checks import RECLAIM_PAUSE_MS
from neuro.kvstore.log.filesystem_interface import SYNC_CHUNK_BYTES, DiskFull
from neuro.kvstore.log.snapshot_format import SnapshotCorrupt
from neuro.kvstore.log.snapshots import StoredSnapshot
from neuro.kvstore.replica.interfaces import NoSpace, ReplicaError, ReplicaStopped, StateCorrupt
from neuro.kvstore.replica.transport_interfaces import SnapshotOffer
from neuro.util.invariants import check
from neuro.util.service import Service

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

    from neuro.kvstore.driver.driver_callbacks import MemberHost

CORRUPT_DELAY_FACTOR: Final = 8
"""Factor by which a corrupt member delays snapshots, since a restart from the last good one may
repair it. Beyond that, bounding memory matters more, and the corruption is persisted.
"""

VERIFY_PAUSE_MS: Final = 60_000
"""Minimum interval between verifications of a snapshot that could not be sent to a peer."""
_ENTRY_OBJECT_BYTES: Final = 200
"""Memory of the Python objects of a log entry."""
_log = logging.getLogger("neuro.kvstore")


class Snapshotter(Service):
    """Schedules a member's snapshots and log compaction. Use from its event loop only."""

    def __init__(self, driver: MemberHost) -> None:
        self._driver = driver
        self._store = driver.storage.snapshots
        self._worker = ThreadPoolExecutor(1, thread_name_prefix="snapshot")
        self._task: asyncio.Task[StoredSnapshot] | None = None
        self._restoring: asyncio.Task[None] | None = None
        self._verifying: asyncio.Task[None] | None = None
        self._verify_ms = self._begun_ms = driver.now_ms
        self._resume_ms = driver.now_ms
        """No snapshot is due before this time, because the last one failed."""
        self._syncing: asyncio.Task[None] | None = None
        self._held_bytes = self._synced_bytes = 0
        """Bytes of the incoming snapshot that were received, and that were submitted for a sync."""

    async def _lifespan(self) -> AsyncIterator[None]:
        """On exit, wait for all snapshot work in progress to finish."""
        yield
        await asyncio.to_thread(self._worker.shutdown, wait=True)
        for task in (self._task, self._restoring, self._syncing, self._verifying):
            if task is not None:
                await asyncio.gather(task, return_exceptions=True)

    # -- local snapshots

    def is_due(self) -> bool:
        """Whether to take a snapshot now.

        One is due if the entries or bytes applied since the last one reach the thresholds in
        `DriverSettings`, and none is in progress.
        """
        driver, settings = self._driver, self._driver.settings
        latest = self._store.latest
        since = driver.applier.applied_index - (latest.meta.index if latest else 0)
        factor = CORRUPT_DELAY_FACTOR if driver.is_corrupt else 1
        is_much = (
            since >= factor * settings.snapshot_entry_count
            or driver.applier.bytes_since_snapshot >= factor * settings.snapshot_log_bytes
        )
        if not driver.is_corrupt and driver.now_ms - self._begun_ms >= settings.quiet_snapshot_ms:
            memory_bytes = driver.applier.bytes_since_snapshot + since * _ENTRY_OBJECT_BYTES
            is_much |= memory_bytes >= self._choose_quiet_bytes(latest)
        if not is_much or self._task is not None or driver.node.is_installing:
            return False
        return driver.now_ms >= self._resume_ms

    def _choose_quiet_bytes(self, snapshot: StoredSnapshot | None) -> int:
        return max(self._driver.settings.quiet_log_bytes, snapshot.size_bytes if snapshot else 0)

    def begin(
        self, *, is_urgent: bool = False, is_requested: bool = False
    ) -> asyncio.Task[StoredSnapshot]:
        """Capture the state and start writing it as a snapshot. A disk failure stops the member.

        Args:
            is_urgent: Compact the log immediately and keep no tail, because space is low or the old
                entries must not be readable. May use the disk space reserve.
            is_requested: An operator requested the snapshot. May also use the reserve.
        """
        applier, self._begun_ms = self._driver.applier, self._driver.now_ms
        meta = self._driver.node.make_snapshot_meta(applier.applied_index)
        control, chunks = applier.freeze()
        store, verify = self._store.write, applier.machine.verify
        may_use_reserve = is_urgent or is_requested
        reserve_bytes = 0 if may_use_reserve else self._driver.settings.space_reserve_bytes

        async def write() -> StoredSnapshot:
            try:
                stored = await self._driver.loop.run_in_executor(
                    self._worker, store, meta, control, chunks, reserve_bytes, verify
                )
            except DiskFull:
                self._resume_ms = self._driver.now_ms + RECLAIM_PAUSE_MS
                raise
            except SnapshotCorrupt as error:
                # The previous snapshot and the log are kept, so the member can still restart.
                self._resume_ms = self._driver.now_ms + VERIFY_PAUSE_MS
                _log.error("new snapshot failed verification", extra={"reason": str(error)})
                raise
            except Exception as error:
                self._driver.fail(error)
                raise
            self._compact(stored, is_urgent=is_urgent)
            return stored

        self._task = self._driver.loop.create_task(write())
        self._task.add_done_callback(self._on_done)
        return self._task

    def reclaim(self) -> None:
        """Free disk space by taking a snapshot and discarding all applied log entries."""
        driver = self._driver
        is_possible = driver.applier.applied_index > 0 and not driver.node.is_installing
        if self._task is None and is_possible and not driver.is_over:
            self.begin(is_urgent=True)

    def repair(self) -> None:
        """Check the latest snapshot file after sending it to a peer failed; replace it if bad.

        It is bad if it is corrupt, or older than a `force-new` recovery of the cluster. Otherwise
        every peer would receive the same bad file, and an idle cluster may take no new snapshot for
        hours.
        """
        now_ms, latest = self._driver.now_ms, self._store.latest
        if not self._store.is_suspect or latest is None or now_ms < self._verify_ms:
            return
        self._store.is_suspect = False
        self._verify_ms = now_ms + VERIFY_PAUSE_MS
        self._verifying = self._driver.loop.create_task(self._repair(latest))

    async def _repair(self, latest: StoredSnapshot) -> None:
        driver = self._driver
        if latest.meta.configuration.bootstrap_id == driver.node.configuration.bootstrap_id:
            try:
                if await driver.loop.run_in_executor(self._worker, self._store.verify, latest):
                    return
            except FileNotFoundError:
                return  # A newer snapshot has replaced it.
            except OSError as error:
                driver.fail(error)
                return
            _log.error("stored snapshot corrupt, replacing it", extra={"file": latest.name})
        is_possible = not (driver.is_over or driver.is_corrupt or driver.node.is_installing)
        if self._task is None and is_possible:
            self.begin()

    async def take_snapshot(self, *, keeps_tail: bool = True) -> StoredSnapshot:
        """Take a snapshot of the current state and wait until it is durable.

        Raises:
            NoSpace, ReplicaStopped: The disk is full or failed.
            StateCorrupt, ReplicaError: The state is corrupt or not available yet.
        """
        while self._task is not None:
            await asyncio.wait([self._task])
        driver = self._driver
        if driver.is_over:
            raise ReplicaStopped("the Raft member has stopped")
        if driver.applier.applied_index == 0 or driver.node.is_installing:
            raise ReplicaError(
                "cannot take a snapshot yet: no entries are applied, or a snapshot is being "
                "installed"
            )
        if driver.is_corrupt:
            raise StateCorrupt(
                "cannot take a snapshot: this member's state is corrupt", nodes=(driver.node.id,)
            )
        try:
            return await asyncio.shield(self.begin(is_urgent=not keeps_tail, is_requested=True))
        except DiskFull as full:
            raise NoSpace("not enough disk space for a snapshot", nodes=(driver.node.id,)) from full
        except SnapshotCorrupt as error:
            raise ReplicaError(f"the new snapshot failed verification ({error})") from error
        except OSError as error:
            raise ReplicaStopped(f"disk I/O failed ({error})") from error

    def _compact(self, stored: StoredSnapshot, *, is_urgent: bool) -> None:
        driver = self._driver
        if driver.is_over or driver.node.is_installing:
            return
        driver.node.set_snapshot(stored.meta)
        entry_count_kept = catch_up_bytes = 0
        if not is_urgent:
            fitting_count = driver.node.count_last_applied(self._choose_quiet_bytes(stored))
            entry_count_kept = min(driver.settings.entry_count_kept, fitting_count)
            # Beyond this size, sending the snapshot is faster than sending the log.
            catch_up_bytes = max(driver.settings.snapshot_log_bytes, stored.size_bytes)
        kept = driver.node.suggest_compaction(entry_count_kept, catch_up_bytes)
        driver.writer.compact(driver.node.compact(kept), is_urgent=is_urgent)

    def _on_done(self, task: asyncio.Task[StoredSnapshot]) -> None:
        self._task = None
        if not task.cancelled():
            task.exception()

    def restore(self, end: Callable[[StoredSnapshot], None]) -> None:
        """Load the latest snapshot into the state machine on a worker thread, then call `end`.

        No entries are applied in the meantime, because the core has not been advanced.
        """
        latest = self._store.latest
        check(latest is not None, "a snapshot was installed")
        if latest is None:
            return
        machine, driver = self._driver.applier.machine, self._driver

        async def read() -> None:
            try:
                chunks = self._store.read(latest)
                await driver.loop.run_in_executor(self._worker, machine.restore, chunks)
                end(latest)
            except Exception as error:  # noqa: BLE001  (an invalid snapshot stops the member)
                driver.fail(error)

        self._restoring = driver.loop.create_task(read())

    # -- snapshots from the leader

    def begin_incoming(self, offer: SnapshotOffer) -> int:
        """Prepare to receive a snapshot and return the offset to resume from."""
        held = self._translate_errors(lambda: self._store.begin_incoming(offer))
        self._held_bytes = self._synced_bytes = held
        return held

    def write_incoming(self, offer: SnapshotOffer, offset: int, data: bytes) -> int:
        """Store a chunk of an incoming snapshot and return the contiguous bytes received."""
        held = self._translate_errors(lambda: self._store.write_incoming(offer, offset, data))
        self._held_bytes = held
        if held - self._synced_bytes >= SYNC_CHUNK_BYTES and self._syncing is None:
            self._syncing = self._driver.loop.create_task(self._sync_incoming(offer))
        return held

    async def _sync_incoming(self, offer: SnapshotOffer) -> None:
        run, sync = self._driver.loop.run_in_executor, self._store.sync_incoming
        try:
            while self._held_bytes - self._synced_bytes >= SYNC_CHUNK_BYTES:
                self._synced_bytes = self._held_bytes
                await run(self._worker, sync, offer)
        except OSError as error:
            self._driver.fail(error)
        finally:
            self._syncing = None

    async def finish_incoming(self, offer: SnapshotOffer) -> None:
        """Verify a fully received snapshot and pass its message to the Raft core."""
        driver = self._driver
        verify = driver.applier.machine.verify
        try:
            await driver.loop.run_in_executor(
                self._worker, self._store.verify_incoming, offer, verify
            )
        except SnapshotCorrupt as damage:
            raise ReplicaError(f"the received snapshot is corrupt ({damage})") from damage
        except OSError as error:
            driver.fail(error)
        if driver.is_over:
            raise ReplicaStopped("the Raft member has stopped")
        if not self._store.is_verified(offer):
            raise ReplicaError("the incoming snapshot was superseded by another one")
        driver.incoming[offer.message.snapshot] = offer
        try:
            driver.router.step(offer.message, driver.now_ms)
        except Exception as error:  # noqa: BLE001  (a broken invariant ends the member, loudly)
            driver.fail(error)
        driver.wake()
        if not driver.node.is_installing:
            # The core ignored the snapshot as outdated, so it will not be installed.
            driver.incoming.clear()
            self._store.discard_verified()

    def _translate_errors(self, action: Callable[[], int]) -> int:
        try:
            return action()
        except DiskFull as full:
            nodes = (self._driver.node.id,)
            raise NoSpace("not enough disk space for an incoming snapshot", nodes=nodes) from full
        except OSError as error:
            self._driver.fail(error)
            raise ReplicaStopped(f"disk I/O failed ({error})") from error
