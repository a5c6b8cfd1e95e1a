"""Tells the other nodes what this one holds, as the slab's changes say it.

Owns the way from the slab's ring of changes to announcements: the hash of each body, taken on a
thread, and the walk through everything when a new epoch begins. Never decides what is stored, and
never looks at a request: whatever stores or removes an object, the slab tells of it.

Left out are Vary markers and parts (206), which are no representations a peer could be asked for.
"""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import logging
from concurrent.futures import ThreadPoolExecutor
from itertools import islice
from typing import TYPE_CHECKING, Final, TypeVar

from neuro import native
from neuro.cache.peers.metadata import Holding, hash_key
from neuro.errors import NativeError, SlabError
from neuro.tasks import keep_running

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from neuro.cache.peers.metadata import Membership, Metadata
    from neuro.native import Object
    from neuro.store import ObjectStore

_log = logging.getLogger("neuro.edge")

POLL_S: Final = 0.05
RING_COUNT: Final = 65_536
"""2 MiB: more objects than a node stores or evicts between two polls."""
BUSY_COUNT: Final = 512
"""So many changes in one poll: the next one follows at once."""
UNHASHED_MAX: Final = 65_536
HASHED_AT_ONCE: Final = 256
SCAN_STEP: Final = 512
ATTACH_POLL_S: Final = 0.05
PARTIAL: Final = 206
ArgumentT = TypeVar("ArgumentT")
ResultT = TypeVar("ResultT")
Task = tuple[bytes, int]
"""Key hash and handle."""


class Announcer:
    """One node's announcements; `start` once, then `stop`."""

    def __init__(self, store: ObjectStore, metadata: Metadata, membership: Membership) -> None:
        self._store = store
        self._metadata = metadata
        self._membership = membership
        self._unhashed: dict[bytes, int] = {}
        self._hashing: set[bytes] = set()
        self._wakes_hasher = asyncio.Event()
        self._wakes_scan = asyncio.Event()
        self._leave: Callable[[], None] | None = None
        self._tasks: list[asyncio.Task[None]] = []
        self._thread = ThreadPoolExecutor(1, thread_name_prefix="announce")
        self._is_ending = False
        self.announced = 0
        self.overflows = 0
        self.scans = 0

    def start(self) -> None:
        """Begins when the objects of an earlier process are all there."""
        self._tasks = [
            keep_running(self._run_poller, "announce changes"),
            keep_running(self._run_hasher, "announce hashes"),
            keep_running(self._run_scan, "announce everything"),
        ]

    async def stop(self) -> None:
        """Ends; every pin is given back. Idempotent."""
        if self._leave is not None:
            self._leave()
            self._leave = None
        tasks, self._tasks = self._tasks, []
        for task in tasks:
            task.cancel()
        if tasks:
            await asyncio.wait(tasks)
            self._is_ending = True
            await asyncio.to_thread(self._thread.shutdown, wait=True)
            with contextlib.suppress(SlabError):
                native.watch_changes(self._store.slab, 0)

    def stats(self) -> dict[str, int]:
        """Counters."""
        return {
            "announced": self.announced,
            "unhashed": len(self._unhashed),
            "overflows": self.overflows,
            "scans": self.scans,
        }

    # ------------------------------------------------------------- tasks

    async def _run_poller(self) -> None:
        while self._store.attachment().is_scanning:
            await asyncio.sleep(ATTACH_POLL_S)
        native.watch_changes(self._store.slab, RING_COUNT)
        if self._leave is not None:
            self._leave()  # of a run that failed
        self._leave = self._membership.watch_epoch(self._note_epoch)
        while True:
            changes, dropped = native.poll_changes(self._store.slab)
            for kind, key, handle in changes:
                self._take(kind, key, handle)
            if dropped:
                # Removals may be among them: what was said is void, and all is said again.
                self.overflows += 1
                _log.warning("changes of the slab were missed", extra={"count": dropped})
                self._membership.begin_anew()
            # Many at a time: to poll and to wake the hashing thread costs more than one change.
            await asyncio.sleep(POLL_S if len(changes) < BUSY_COUNT else 0)

    def _note_epoch(self, _epoch: int) -> None:
        self._wakes_scan.set()

    def _take(self, kind: int, key: bytes, handle: int) -> None:
        if kind == native.CHANGE_REMOVED:
            self._unhashed.pop(key, None)
            self._hashing.discard(key)
            self._metadata.withdraw(key)
        elif kind == native.CHANGE_STORED:
            self._queue(key, handle)
        elif key not in self._unhashed and key not in self._hashing:
            self._announce_refreshed(key, handle)

    def _queue(self, key: bytes, handle: int) -> None:
        self._hashing.discard(key)
        self._unhashed.pop(key, None)
        self._unhashed[key] = handle
        if len(self._unhashed) > UNHASHED_MAX:
            # Announced by the next walk, if it is still there; until then peers ask the origin.
            del self._unhashed[next(iter(self._unhashed))]
        self._wakes_hasher.set()

    def _announce_refreshed(self, key: bytes, handle: int) -> None:
        entry, own = self._metadata.find(key), self._membership.own
        if entry is None or own is None or own.id not in entry.nodes:
            self._queue(key, handle)
            return
        pinned = self._store.slab.pin(handle)
        if pinned is not None:
            expires = pinned.expires
            pinned.release()
            self._metadata.announce(Holding(key, entry.content_hash, entry.size_bytes, expires))

    async def _run_hasher(self) -> None:
        self._hashing.clear()
        while True:
            await self._wakes_hasher.wait()
            taken = list(islice(self._unhashed.items(), HASHED_AT_ONCE))
            if not taken:
                self._wakes_hasher.clear()
                continue
            for key, _ in taken:
                del self._unhashed[key]
                self._hashing.add(key)
            for holding in await self._run(self._hash, taken):
                # Removed or replaced meanwhile: then another change tells of it.
                if holding.key_hash in self._hashing:
                    self._metadata.announce(holding)
                    self.announced += 1
            self._hashing.clear()

    async def _run_scan(self) -> None:
        while True:
            await self._wakes_scan.wait()
            self._wakes_scan.clear()
            self.scans += 1
            cursor: int | None = 0
            while cursor is not None:
                found, cursor = await self._run(self._scan, cursor)
                for key, handle in found:
                    if key not in self._unhashed:
                        self._queue(key, handle)
                while len(self._unhashed) > UNHASHED_MAX // 2:
                    await asyncio.sleep(POLL_S)

    # ------------------------------------------------------------- thread

    def _run(
        self, work: Callable[[ArgumentT], ResultT], argument: ArgumentT
    ) -> asyncio.Future[ResultT]:
        return asyncio.get_running_loop().run_in_executor(self._thread, work, argument)

    def _scan(self, cursor: int) -> tuple[list[Task], int | None]:
        """So many objects more, and where to go on; None at the end."""
        found: list[Task] = []
        try:
            while len(found) < SCAN_STEP:
                pinned, cursor = self._store.slab.scan(cursor)
                if pinned is None:
                    return found, None
                found.append((hash_key(pinned.key), pinned.handle))
                pinned.release()
        except SlabError:  # closed meanwhile
            return [], None
        return found, cursor

    def _hash(self, tasks: Sequence[Task]) -> list[Holding]:
        found = []
        for key, handle in tasks:
            if self._is_ending:
                break
            try:
                pinned = self._store.slab.pin(handle)
                if pinned is None:
                    continue
                try:
                    if (holding := _describe(key, pinned)) is not None:
                        found.append(holding)
                finally:
                    pinned.release()
            except (SlabError, NativeError) as error:
                _log.debug("an object is not announced: %s", error)
        return found


def _describe(key: bytes, pinned: Object) -> Holding | None:
    if pinned.flags & native.VARIANTS or pinned.status == PARTIAL:
        return None
    digest = hashlib.sha256()
    size = 0
    while len(view := pinned.chunk(size)) != 0:
        pinned.load(size, len(view))  # as part of the cache's memory, and in one read
        digest.update(view)
        size += len(view)
    return Holding(key, digest.digest(), size, pinned.expires)
