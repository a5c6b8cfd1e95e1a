"""Publishes this node's large and popular objects in the cluster's object directory.

The announcer polls the slab's change ring, hashes bodies on a worker thread and sends batches. It
rescans the whole cache when a new epoch begins.

Cached responses are listed according to `object_announcement_policy`. Vary markers and partial
responses (206) are never listed, since peers cannot request them, and uploaded objects have their
own table.
"""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import logging
import time
from concurrent.futures import ThreadPoolExecutor
from itertools import islice
from typing import TYPE_CHECKING, Final, TypeVar

from neuro import native
from neuro.cluster.metadata.control_plane_interfaces import Announcement, hash_key
from neuro.edge.peers.object_announcement_policy import (
    LARGE_BYTES,
    PopularKeys,
    compute_batch_interval_s,
)
from neuro.engine.cache.key import OBJECT_PREFIX
from neuro.errors import NativeError, SlabError
from neuro.util.bounded_table import BoundedTable
from neuro.util.service import Service, run_tasks
from neuro.util.tasks import Changes, Watcher, run_in_slices

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable, Iterator, Sequence

    from neuro.cluster.metadata.control_plane_interfaces import Membership, Metadata
    from neuro.engine.storage import ObjectStore
    from neuro.native import Object

_log = logging.getLogger("neuro.edge")

POLL_S: Final = 0.25
IDLE_POLL_S: Final = 1.0
"""Interval without requests, when only background work changes the cache."""
RING_COUNT: Final = 65_536
"""Entries in the change ring (2 MiB): more than a node stores or evicts between two polls."""
BUSY_COUNT: Final = 512
"""Number of changes in one poll from which the next poll follows immediately."""
UNHASHED_MAX: Final = 65_536
HASHED_AT_ONCE: Final = 256
SCAN_STEP: Final = 512
ATTACH_POLL_S: Final = 0.05
PARTIAL: Final = 206
ArgumentT = TypeVar("ArgumentT")
ResultT = TypeVar("ResultT")
HashTask = tuple[bytes, int]
"""Key hash and object handle."""


class Announcer(Service):
    """Background service that publishes this node's cached objects in the object directory."""

    def __init__(
        self, store: ObjectStore, metadata: Metadata, membership: Membership, activity: Changes
    ) -> None:
        self._watcher = Watcher(activity, POLL_S, IDLE_POLL_S)
        self._has_epoch = asyncio.Event()
        self._store = store
        self._metadata = metadata
        self._membership = membership
        self._popular = PopularKeys()
        self._listed: set[bytes] = set()
        self._gone: set[bytes] = set()  # This and `_refreshed` wait for the next batch.
        self._refreshed: dict[bytes, int] = {}
        self._unhashed: BoundedTable[bytes, int] = BoundedTable(UNHASHED_MAX)
        self._hashing: set[bytes] = set()
        self._wakes_hasher = asyncio.Event()
        self._wakes_scan = asyncio.Event()
        self._unsubscribe: Callable[[], None] | None = None
        self._thread = ThreadPoolExecutor(1, thread_name_prefix="announce")
        self._is_ending = False
        self.announced = 0
        self.overflows = 0
        self.scans = 0

    async def _lifespan(self) -> AsyncIterator[None]:
        """Announce once the recovery scan has finished, and release all pins at the end."""
        async with run_tasks(self._run_poller, self._run_hasher, self._run_scan):
            yield
            if self._unsubscribe is not None:
                self._unsubscribe()
        self._is_ending = True
        await asyncio.to_thread(self._thread.shutdown, wait=True)
        with contextlib.suppress(SlabError):
            native.watch_changes(self._store.slab, 0)

    def record_hits(self, key_hash: bytes, handle: int, count: int) -> None:
        """Record sampled hits on an object, which may get it announced as popular."""
        if key_hash in self._popular.handles or key_hash not in self._listed:
            self._popular.record_hits(key_hash, handle, count)

    def stats(self) -> dict[str, int]:
        """Return announcement counters and queue sizes by name."""
        return {
            "announced": self.announced,
            "listed": len(self._listed),
            "unhashed": len(self._unhashed),
            "overflows": self.overflows,
            "scans": self.scans,
        }

    # ------------------------------------------------------------- tasks

    async def _run_poller(self) -> None:
        while self._store.restore_status().is_scanning:
            await asyncio.sleep(ATTACH_POLL_S)
        if self._unsubscribe is not None:
            self._unsubscribe()  # Unsubscribe the watcher of an earlier, failed run.
        self._unsubscribe = self._membership.watch_epoch(self._on_epoch)
        await self._has_epoch.wait()
        sent_s = time.monotonic()
        while True:
            changes, dropped = native.poll_changes(self._store.slab)
            for kind, key, handle in native.filter_changes(
                self._store.slab, changes, (self._listed, self._gone), LARGE_BYTES
            ):
                self._handle_change(kind, key, handle)
            if dropped:
                # Removals may have been lost, so start a new epoch and announce everything again.
                self.overflows += 1
                _log.warning(
                    "cache change events dropped before they were announced",
                    extra={"count": dropped},
                )
                self._membership.register_again()
            if time.monotonic() >= sent_s + compute_batch_interval_s(len(self._metadata.nodes())):
                sent_s = time.monotonic()
                await run_in_slices(self._send_batch())
            # Batch changes: polling and waking the hash thread costs more than one change.
            if len(changes) < BUSY_COUNT:
                pending = changes or self._gone or self._refreshed or self._unhashed
                await self._watcher.wait(is_busy=bool(pending))
            else:
                await asyncio.sleep(0)

    def _on_epoch(self, _epoch: int) -> None:
        if not self.scans:  # A node without peers has no epoch, and needs no record of changes.
            native.watch_changes(self._store.slab, RING_COUNT)
        self._has_epoch.set()
        self._wakes_scan.set()

    def _handle_change(self, kind: int, key: bytes, handle: int) -> None:
        """Handle the change of an object that is listed, was listed or may have to be."""
        if kind == native.CHANGE_REFRESHED:
            if key in self._listed:
                self._refreshed[key] = handle
            return
        if key in self._listed:
            self._unlist(key)
        if kind == native.CHANGE_REMOVED or (pinned := self._store.slab.pin(handle)) is None:
            return
        try:
            if key in self._gone:
                self._withdraw_if_alike(key, pinned)
            if _is_always_listed(pinned):
                self._list(key, handle)
        finally:
            pinned.release()

    def _withdraw_if_alike(self, key: bytes, pinned: Object) -> None:
        """Withdraw an entry that peers would confuse with its replacement and find corrupt."""
        entry = self._metadata.find(key)
        if entry and (entry.size_bytes, entry.expires_at) == (pinned.body_length, pinned.expires):
            self._metadata.withdraw(key)

    def _list(self, key: bytes, handle: int) -> None:
        if not self.scans:
            return  # A node without peers has no epoch. Its first scan lists the object.
        self._listed.add(key)
        self._queue(key, handle)

    def _unlist(self, key: bytes) -> None:
        self._popular.handles.pop(key, None)
        self._refreshed.pop(key, None)
        self._unhashed.pop(key, None)
        self._hashing.discard(key)
        self._listed.discard(key)
        self._gone.add(key)

    def _queue(self, key: bytes, handle: int) -> None:
        self._hashing.discard(key)
        # If this evicts an object, the next scan announces it. Until then, peers query its owner.
        self._unhashed[key] = handle

    def _send_batch(self) -> Iterator[None]:
        admitted, displaced = self._popular.admit_most_hit()
        for key in displaced:
            self._unlist(key)
        for key, handle in admitted:
            if self._is_small_and_live(handle):
                self._list(key, handle)
            else:
                self._popular.handles.pop(key, None)
        gone, self._gone = self._gone, set()
        for key in gone:
            self._metadata.withdraw(key)
        while self._refreshed:
            key, handle = self._refreshed.popitem()
            if key not in self._unhashed and key not in self._hashing:
                self._announce_refreshed(key, handle)
            yield
        if self._unhashed:
            self._wakes_hasher.set()

    def _is_small_and_live(self, handle: int) -> bool:
        pinned = self._store.slab.pin(handle)
        if pinned is None:
            return False
        try:
            return pinned.state == "live" and not _is_always_listed(pinned)
        finally:
            pinned.release()

    def _announce_refreshed(self, key: bytes, handle: int) -> None:
        entry, own = self._metadata.find(key), self._membership.own
        if entry is None or own is None or own.id not in entry.nodes:
            self._queue(key, handle)
            return
        pinned = self._store.slab.pin(handle)
        if pinned is not None:
            expires = pinned.expires
            pinned.release()
            self._metadata.announce(
                Announcement(key, entry.content_hash, entry.size_bytes, expires)
            )

    async def _run_hasher(self) -> None:
        self._hashing.clear()
        while True:
            await self._wakes_hasher.wait()
            batch = list(islice(self._unhashed.items(), HASHED_AT_ONCE))
            if not batch:
                self._wakes_hasher.clear()
                continue
            for key, _ in batch:
                del self._unhashed[key]
                self._hashing.add(key)
            for directory_entry in await self._run(self._hash, batch):
                # Skip objects removed or replaced meanwhile; a later change covers them.
                if directory_entry.key_hash in self._hashing:
                    self._gone.discard(directory_entry.key_hash)
                    self._metadata.announce(directory_entry)
                    self.announced += 1
            self._hashing.clear()

    async def _run_scan(self) -> None:
        while True:
            await self._wakes_scan.wait()
            self._wakes_scan.clear()
            self.scans += 1
            self._listed.clear()
            for key, handle in self._popular.handles.items():
                self._list(key, handle)
            cursor: int | None = 0
            while cursor is not None:
                found, cursor = await self._run(self._scan, cursor)
                for listing in found:
                    if listing[0] not in self._listed:
                        self._list(*listing)
                while len(self._unhashed) > UNHASHED_MAX // 2:
                    await asyncio.sleep(POLL_S)

    # ------------------------------------------------------------- thread

    def _run(
        self, work: Callable[[ArgumentT], ResultT], argument: ArgumentT
    ) -> asyncio.Future[ResultT]:
        return asyncio.get_running_loop().run_in_executor(self._thread, work, argument)

    def _scan(self, cursor: int) -> tuple[list[HashTask], int | None]:
        """Scan `SCAN_STEP` objects. Return those to list and the next cursor (None at the end)."""
        found: list[HashTask] = []
        try:
            for _ in range(SCAN_STEP):
                pinned, cursor = self._store.slab.scan(cursor)
                if pinned is None:
                    return found, None
                if _is_always_listed(pinned):
                    found.append((hash_key(pinned.key), pinned.handle))
                pinned.release()
        except SlabError:  # The slab was closed.
            return [], None
        return found, cursor

    def _hash(self, tasks: Sequence[HashTask]) -> list[Announcement]:
        found = []
        for key, handle in tasks:
            if self._is_ending:
                break
            try:
                pinned = self._store.slab.pin(handle)
                if pinned is None:
                    continue
                try:
                    if (directory_entry := _describe(key, pinned)) is not None:
                        found.append(directory_entry)
                finally:
                    pinned.release()
            except (SlabError, NativeError) as error:
                _log.debug("object not announced to peers", extra={"reason": str(error)})
        return found


def _is_always_listed(pinned: Object) -> bool:
    if pinned.key.startswith(OBJECT_PREFIX):
        return False
    return (pinned.body_length or 0) >= LARGE_BYTES and pinned.status != PARTIAL


def _describe(key: bytes, pinned: Object) -> Announcement | None:
    if pinned.flags & native.VARIANTS or pinned.status == PARTIAL:
        return None
    digest = hashlib.sha256()
    size = 0
    while len(view := pinned.chunk(size)) != 0:
        pinned.load(size, len(view))  # as part of the cache's memory, and in one read
        digest.update(view)
        size += len(view)
    return Announcement(key, digest.digest(), size, pinned.expires)
