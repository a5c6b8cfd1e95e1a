"""Group commit for the WAL: makes Readies durable in order, off the event loop.

Readies that arrive during one commit share the next sync. A failed sync is never retried. On a full
disk nothing was written, so the writer retries, and to its peers the member only looks slow.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from queue import SimpleQueue
from threading import Thread
from typing import Final

from neuro import native
from neuro.kvstore.log.filesystem_interface import DiskFull
from neuro.kvstore.log.storage import Storage
from neuro.kvstore.log.wal_format import Base, Record, Reset
from neuro.kvstore.replica.transport_interfaces import SnapshotOffer
from neuro.raft import HardState, Message, Ready, SnapshotMeta
from neuro.raft.messages import AppendReply

FULL_RETRY_S: Final = 0.25
Action = Callable[[], None]
Callback = Callable[[BaseException | None], None]
WriteCallback = Callable[[OSError | None, int], None]


class WalWriter:
    """Group commit queue that writes Raft output batches (`Ready`) to the write-ahead log.

    Use from the event loop only.
    """

    def __init__(
        self,
        storage: Storage,
        on_durable: Callable[[list[Ready]], None],
        on_failed: Callable[[BaseException], None],
        pop_offer: Callable[[SnapshotMeta], SnapshotOffer],
        reserve_bytes: int,
    ) -> None:
        """Create an idle writer.

        Args:
            on_durable: Called with Readies, in order, once they are durable.
            on_failed: Called once on a disk failure. Nothing is written afterward.
            pop_offer: Returns the verified incoming snapshot that a Ready installs.
            reserve_bytes: Free space that only urgent writes may use.
        """
        self._storage = storage
        self._on_durable = on_durable
        self._on_failed = on_failed
        self._pop_offer = pop_offer
        self._reserve_bytes = reserve_bytes
        self._loop = asyncio.get_running_loop()
        self._disk_thread = DiskThread(self._loop)
        self._background = ThreadPoolExecutor(1, thread_name_prefix="wal-spare")
        self._queue: list[Ready] = []
        self._hint: HardState | None = None
        self._base: SnapshotMeta | None = None
        self._is_base_urgent = False
        self._is_writing = False
        self._is_syncing = False
        self._is_preparing = False
        self._is_over = False
        self.is_full = False
        """Whether a commit is waiting for disk space."""
        self.is_low_on_space = False
        """Whether preallocating the next segment would use the space reserve."""

    @property
    def is_writing(self) -> bool:
        """Whether a commit that requires a sync is in progress."""
        return self._is_syncing

    @property
    def is_idle(self) -> bool:
        """Whether no Ready is queued or being written."""
        return not self._is_writing and not self._queue

    def add(self, ready: Ready) -> None:
        """Queue a Ready to be made durable."""
        if self._queue and not ready.entries and ready.snapshot is None:
            # Merge to bound the queue: a disk may hang or be full for hours while messages arrive.
            ready = _merge(self._queue.pop(), ready)
        self._queue.append(ready)
        self._start()

    def try_skip_write(self, ready: Ready) -> bool:
        """Skip the disk write for a Raft `Ready` if it needs no sync and the writer is idle.

        Only its commit index can have changed, which is written with the next sync.

        Returns:
            True if the Ready counts as durable now, or False if it must be passed to `add`.
        """
        if ready.must_sync or not self.is_idle or self._is_over:
            return False
        self._hint = ready.hard_state or self._hint
        return True

    def compact(self, base: SnapshotMeta, *, is_urgent: bool = False) -> None:
        """Compact the log up to `base` with the next commit, or right away if `is_urgent`."""
        self._base = base
        self._is_base_urgent = is_urgent
        self._start()

    def _start(self) -> None:
        is_urgent = self._base is not None and self._is_base_urgent
        if self._is_writing or self._is_over or not (self._queue or is_urgent):
            return
        readies, self._queue = self._queue, []
        for ready in readies:
            self._hint = ready.hard_state or self._hint
        if not is_urgent and not any(ready.must_sync for ready in readies):
            # Only the commit index changed. It is written with the next sync.
            self._is_writing = True
            self._loop.call_soon(self._finish, readies)
            return
        records, installs = self._collect(readies)
        self._is_writing = self._is_syncing = True
        self._submit(readies, records, installs)

    def _collect(self, readies: list[Ready]) -> tuple[list[Record], list[SnapshotOffer]]:
        records: list[Record] = []
        installs: list[SnapshotOffer] = []
        for ready in readies:
            if ready.snapshot is not None:
                installs.append(self._pop_offer(ready.snapshot))
                records.append(Reset(ready.snapshot))
                self._base = None
            records.extend(ready.entries)
        if self._hint is not None:
            records.append(self._hint)
            self._hint = None
        if self._base is not None:
            records.append(Base(self._base))
            self._base = None
            self._is_base_urgent = False
        return records, installs

    def _submit(
        self, readies: list[Ready], records: list[Record], installs: list[SnapshotOffer]
    ) -> None:
        if self._is_over:
            return
        wal = self._storage.wal
        # Commits that also delete files go to the Python thread.
        is_plain = not installs and not isinstance(records[-1], Base)
        plan = wal.plan(records) if is_plain else None

        def finish(error: BaseException | None) -> None:
            if self._is_over:
                return
            if error is None:
                self.is_full = False
                self._finish(readies)
            elif isinstance(error, DiskFull):
                self.is_full = True
                self._loop.call_later(FULL_RETRY_S, self._submit, readies, records, installs)
            else:
                self._is_over = True
                self._on_failed(error)

        if plan is None:
            self._disk_thread.start(partial(self._storage.commit, records, installs), finish)
            return

        def finish_write(error: OSError | None, sync_us: int) -> None:
            if error is None:
                wal.record_written(plan, records, sync_us)
            else:
                wal.record_failure(error)
            finish(error)

        self._disk_thread.write(plan.descriptor, plan.offset, plan.data, finish_write)

    def _finish(self, readies: list[Ready]) -> None:
        self._is_writing = self._is_syncing = False
        if self._is_over:
            return
        if readies:
            self._on_durable(readies)
        self._start()
        self._prepare_spare()

    def _prepare_spare(self) -> None:
        """Preallocate the next segment in the background, unless that would use the reserve."""
        if self._is_over or self._is_preparing or not self._storage.wal.needs_spare:
            return
        self._is_preparing = True
        spare = self._loop.run_in_executor(self._background, self._make_spare)
        spare.add_done_callback(self._on_spare_done)

    def _make_spare(self) -> None:
        if self._storage.disk.free_bytes() < self._reserve_bytes:
            raise DiskFull("free disk space is below the reserve")
        self._storage.wal.prepare_spare()

    def _on_spare_done(self, done: asyncio.Future[None]) -> None:
        if self._is_over or done.cancelled():
            return
        error = done.exception()
        self.is_low_on_space = isinstance(error, DiskFull)
        if error is None:
            self._is_preparing = False
        elif self.is_low_on_space:
            self._loop.call_later(FULL_RETRY_S, self._retry_spare)
        else:
            self._is_over = True
            self._on_failed(error)

    def _retry_spare(self) -> None:
        self._is_preparing = False
        self._prepare_spare()

    async def run(self, action: Callable[[], None]) -> None:
        """Run `action` on the WAL thread, in order with the commits; propagate its errors."""
        done: asyncio.Future[None] = self._loop.create_future()

        def finish(error: BaseException | None) -> None:
            if done.cancelled():
                return
            if error is None:
                done.set_result(None)
            else:
                done.set_exception(error)

        self._disk_thread.start(action, finish)
        await done

    async def close(self) -> None:
        """Wait for the commit in progress and drop the queued Readies."""
        self._is_over = True
        await self._disk_thread.close()
        await asyncio.to_thread(self._background.shutdown, wait=True, cancel_futures=True)


def _merge(first: Ready, second: Ready) -> Ready:
    """Merge two Readies, the second without entries, keeping what the writer and `advance` need.

    One commit would cover both anyway.
    """
    later = second.messages_after_persist
    messages = first.messages_after_persist
    if messages and later:
        messages = tuple([message for message in messages if not _is_outdated(message, later)])
    return Ready(
        second.number,
        None,
        second.hard_state or first.hard_state,
        first.must_sync or second.must_sync,
        first.snapshot,
        first.entries,
        (),
        messages + later,
        (),
        (),
        (),
    )


def _is_outdated(message: Message, later: tuple[Message, ...]) -> bool:
    """Whether a message in `later` to the same peer supersedes `message`."""
    for other in later:
        if type(other) is not type(message) or other.to != message.to:
            continue
        if not isinstance(message, AppendReply) or not isinstance(other, AppendReply):
            return True
        if (other.term, other.match_index) >= (message.term, message.match_index):
            return True
    return False


# -- Disk threads, which keep blocking I/O off the event loop. One runs Python actions in order. The
# other only writes and syncs, in native code, because every client write waits for that and a
# Python thread would also wait for the GIL.


class DiskThread:
    """Runs blocking disk operations in order and reports each completion on the event loop."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._queue: SimpleQueue[tuple[Action, Callback] | None] = SimpleQueue()
        self.is_closing = False
        self._worker = Thread(target=self._run, name="wal", daemon=True)
        self._worker.start()
        self._native = native.SyncThread()
        self._write_callback: WriteCallback | None = None
        loop.add_reader(self._native.fileno(), self._end_write)

    def write(self, descriptor: int, offset: int, data: bytes, callback: WriteCallback) -> None:
        """Write `data` at `offset` and sync the file in the background, one call at a time.

        Args:
            callback: Called on the event loop with the error or None, and the sync time in
                microseconds. Never called after `close`.
        """
        self._write_callback = callback
        self._native.start(descriptor, offset, data)

    def _end_write(self) -> None:
        ended, callback = self._native.finish(), self._write_callback
        if ended is None or callback is None:
            return
        self._write_callback = None
        number, sync_us = ended
        callback(OSError(number, os.strerror(number)) if number else None, sync_us)

    def start(self, action: Action, callback: Callback) -> None:
        """Queue a blocking action for the disk thread.

        Args:
            action: Called on the disk thread.
            callback: Called on the event loop with the action's exception or None. Not called for
                actions that `close` drops.
        """
        self._queue.put((action, callback))

    async def close(self) -> None:
        """Wait for the operation in progress and drop the queued ones."""
        self.is_closing = True
        self._loop.remove_reader(self._native.fileno())
        self._queue.put(None)
        await asyncio.to_thread(self._worker.join)
        await asyncio.to_thread(self._native.close)

    def _run(self) -> None:
        while (item := self._queue.get()) is not None and not self.is_closing:
            action, callback = item
            error: BaseException | None = None
            try:
                action()
            except BaseException as raised:  # noqa: BLE001  (handled by the callback on the event loop)
                error = raised
            # The event loop may already be closed.
            with contextlib.suppress(RuntimeError):
                self._loop.call_soon_threadsafe(callback, error)
