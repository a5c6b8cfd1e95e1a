"""Keeps this node's copies of uploaded objects in step with the replicated object table.

A new version is first *staged*: it is stored under a key that no client can request, so it survives
a restart. When the node applies the write, it deletes the old copy, and moves the staged one to the
object's key. The engine can therefore serve whatever that key has, without consulting the table.

That does not hold for the copies that a starting node finds on its disk, or after the table was
reloaded. Until all copies have been compared with the table, the engine passes every read to
Python, which compares the one copy.

A copy is deleted only if the table has seen a later write of its key. Otherwise the log was
restored or replaced, and the node writes the copy's record back. A node without peers does not use
the table, and imports its objects in the same way when it gets a peer.
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Final

from neuro import native
from neuro.abi import calls
from neuro.cluster.backends.callback_list import Signal
from neuro.cluster.metadata import object_table
from neuro.cluster.metadata.object_table import ObjectRecord
from neuro.engine.cache.key import OBJECT_PREFIX
from neuro.engine.cache.purge_rule import Purge, Selector, SelectorKind, pack_rules
from neuro.engine.storage import StoredObject
from neuro.errors import ObjectCorrupt, SlabFull
from neuro.features.objects.stored_objects import ObjectUnavailable, read_version
from neuro.util.backoff import Backoff
from neuro.util.deadlines import scale_deadline
from neuro.util.service import Service
from neuro.util.tasks import Changes, Watcher, finish_in_thread

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable

    from neuro.cluster.coordination.object_log import ObjectLog
    from neuro.cluster.coordination.rewind_alert import RewindAlert
    from neuro.cluster.metadata.object_table import ObjectTable
    from neuro.engine.storage import ObjectStore
    from neuro.native import Engine, Fill, Object

WAIT_S: Final = scale_deadline(2.0)
"""How long a request waits for this node to catch up. A peer waits a little longer for it."""
STAGED_S_MAX: Final = 30.0
"""After this time, a staged version whose write has not arrived is canceled through the log."""
STAGED_SHARE_DIVISOR: Final = 4
"""Staged versions are pinned, so no further one begins once they take 1/4 of the cache."""
KEYS_PER_STEP: Final = 256
"""Objects that are examined in one event loop iteration, which takes about 2 ms."""
RETRY_S: Final = 0.25
RETRY_S_MAX: Final = 4.0
CANCEL_POLL_S: Final = 0.5
ABANDONED_MAX: Final = 1_024
"""Abandoned writes that wait for their cancellation. Peers cancel any others after a timeout."""
_STAGED_PREFIX: Final = OBJECT_PREFIX + b"staged:"
_KEY_LIST_BYTES_MIN: Final = 1 << 20


@dataclass(slots=True)
class _Staged:
    key: bytes
    pinned: Object
    deadline_s: float


def make_staged_key(key: bytes, version: bytes) -> bytes:
    """Return the cache key under which a version of an object is staged."""
    return b"%b%b:%b" % (_STAGED_PREFIX, version, key)


class ObjectReplica(Service):
    """The local copies of a cluster's objects. Enter it before the first request is served.

    Args:
        copies: How many nodes hold an object that this node writes back.
    """

    def __init__(
        self,
        store: ObjectStore,
        engine: Engine,
        log: ObjectLog,
        alert: RewindAlert,
        *,
        is_alone: Callable[[], bool],
        copies: int,
    ) -> None:
        self._store = store
        self._engine = engine
        self._log = log
        self._alert = alert
        self._is_alone = is_alone
        self._copies = copies
        self._staged: dict[bytes, _Staged] = {}  # By version.
        self._committed: asyncio.Queue[bytes] = asyncio.Queue()  # Staged versions to move.
        self._log_changes, self._write_changes = Changes(), Changes()
        self._abandoned: set[bytes] = set()
        self._staged_bytes_max = store.arena_bytes // STAGED_SHARE_DIVISOR
        self._table = log.table  # The one to which `position` refers.
        self._changed = asyncio.Event()
        self._needs_check = asyncio.Event()
        self.gap_count = 0
        """How often the node could not follow the table write by write."""
        self.on_change: Signal[[]] = Signal()
        """Called whenever the log has changed, and when `position` or a flag has."""
        self.position = 0
        """The sequence number of the last decision that has been applied to the cache."""
        self.is_current = False
        """Whether the table has caught up with the cluster once since the start."""
        self.is_checked = False
        """Whether every copy is known to be current."""

    @property
    def is_standalone(self) -> bool:
        """Whether the node has never had a peer, so that writes bypass the table."""
        return not self._log.table.is_used and self._is_alone()

    @property
    def is_imported(self) -> bool:
        """Whether the table has all objects of this node."""
        return self.is_current and self._log.node in self._log.table.imported

    async def _lifespan(self) -> AsyncIterator[None]:
        """Follow the table, and release all pins at the end."""
        self.is_checked = self._is_alone()
        self._publish_position()
        unsubscribe = self._log.watch(self._follow)
        yield
        unsubscribe()
        self.is_current = False
        self._publish_standalone()
        while self._staged:
            self._staged.popitem()[1].pinned.release()

    async def run_checks(self) -> None:
        """Compare all copies with the table whenever that is necessary, until canceled."""
        await self._log.wait_current()
        if not self.is_current:
            self._table = self._log.table
            self.position = self._table.last_sequence
            self.is_current = True
            self._notify()
        watcher = Watcher(self._log_changes, RETRY_S)
        while (is_scanning := self._store.restore_status().is_scanning) or self.is_standalone:
            self._publish_standalone()
            await watcher.wait(is_busy=is_scanning)
        self._publish_standalone()
        backoff = Backoff(RETRY_S, RETRY_S_MAX)
        while True:
            gap_count = self.gap_count
            self._needs_check.clear()
            if not await self._check_copies():
                await backoff.wait()
            elif gap_count == self.gap_count:
                backoff.reset()
                self.is_checked = True
                self._publish_position()
                self._notify()
                await self._needs_check.wait()

    async def wait(self, condition: Callable[[], bool]) -> None:
        """Wait for a condition on this replica.

        Raises:
            ObjectUnavailable: It does not hold after `WAIT_S`.
        """
        if condition():
            return
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(WAIT_S):
                while not condition():
                    await self._changed.wait()
        if not condition():
            raise ObjectUnavailable("This node has not caught up with the cluster")

    # ------------------------------------------------------------- copies

    def acquire(self, key: bytes, *, is_access: bool = False) -> Object | None:
        """Pin and return this node's copy of the current version, if it has one."""
        if (record := self._log.table.get(key)) is not None:
            return self.acquire_version(key, record.version, is_access=is_access)
        return None if self.is_imported else self._store.slab.acquire(key, is_access)

    def acquire_version(
        self, key: bytes, version: bytes, *, is_access: bool = False
    ) -> Object | None:
        """Pin and return the copy of a version, which may be only staged."""
        slab = self._store.slab
        stored = slab.acquire(key, is_access)
        if stored is not None:
            if read_version(stored) == version:
                return stored
            stored.release()
        return slab.acquire(make_staged_key(key, version), False)

    def has_version(self, key: bytes, version: bytes) -> bool:
        """Whether this node has a copy of a version."""
        stored = self.acquire_version(key, version)
        if stored is not None:
            stored.release()
        return stored is not None

    def check_capacity(self) -> None:
        """Raise `ObjectUnavailable` if too many bytes are staged."""
        staged_bytes = sum(each.pinned.body_length or 0 for each in self._staged.values())
        if staged_bytes > self._staged_bytes_max:
            raise ObjectUnavailable("Nothing was changed: too many uploads are in progress")

    def publish(self, key: bytes, version: bytes, fill: Fill) -> bool:
        """End a complete fill under an object's key. Returns False if its version is outdated."""
        is_current = self.is_imported and self._is_current(key, version)
        if not is_current or self._has_newer_copy(key):
            fill.abort()
            return False
        fill.publish().release()
        return True

    def stage(self, key: bytes, version: bytes, fill: Fill) -> bool:
        """End a complete fill under `make_staged_key`. Returns False if it is not needed."""
        if not self.is_imported:
            fill.abort()
            return False
        self._track(key, version, fill.publish())
        return version in self._staged

    def postpone_cancellation(self, version: bytes) -> None:
        """Give a staged version another `STAGED_S_MAX`."""
        if (staged := self._staged.get(version)) is not None:
            staged.deadline_s = time.monotonic() + STAGED_S_MAX

    def abandon(self, version: bytes) -> None:
        """Free the staged copies of a version on all nodes. Its write must never be committed."""
        self._discard(version)
        if len(self._abandoned) < ABANDONED_MAX:
            self._abandoned.add(version)
            self._write_changes.notify()

    async def run_cancellations(self) -> None:
        """Cancel the writes that were abandoned or have not arrived in time, until canceled.

        A staged version cannot simply be freed: a write that arrived later would replace an object
        with one that no node has.
        """
        watcher = Watcher(self._write_changes, CANCEL_POLL_S)
        while True:
            await watcher.wait(is_busy=bool(self._staged or self._abandoned))
            now_s = time.monotonic()
            overdue = {version for version, each in self._staged.items() if each.deadline_s < now_s}
            versions = overdue | self._abandoned
            if versions and await self._log.try_commit(map(object_table.pack_cancel, versions)):
                self._abandoned -= versions
                for version in overdue:
                    self.postpone_cancellation(version)
                    self._settle(version)

    async def run_moves(self) -> None:
        """Move committed versions from their staged keys to the object keys, until canceled."""
        while True:
            version = await self._committed.get()
            try:
                await self._move(version)
            except SlabFull:
                # Python serves the staged copy until there is free space.
                self._committed.put_nowait(version)
                await asyncio.sleep(RETRY_S)

    async def _move(self, version: bytes) -> None:
        if (staged := self._staged.get(version)) is None:
            return
        if self._is_current(staged.key, version):
            if (source := self._store.slab.pin(staged.pinned.handle)) is None:
                return
            with StoredObject(source) as stored, contextlib.suppress(ObjectCorrupt):
                self.publish(staged.key, version, await self._copy(stored, staged.key))
        self._discard(version)

    async def _copy(self, source: StoredObject, key: bytes) -> Fill:
        fill = await self._store.begin_async(key, source.head, source.body_length)
        try:
            await self._store.transfers.copy(source.pinned, 0, source.body_length or 0, fill)
        except BaseException:
            fill.abort()
            raise
        return fill

    def _is_current(self, key: bytes, version: bytes | None) -> bool:
        record = self._log.table.get(key)
        return record is not None and record.version == version

    def _has_newer_copy(self, key: bytes) -> bool:
        """Whether this node has a copy whose write the table lacks."""
        stored = self._store.slab.acquire(key, False)
        if stored is None:
            return False
        version = read_version(stored)
        stored.release()
        return version is not None and self._log.table.lacks(key, version, self._log.node)

    def _track(self, key: bytes, version: bytes, pinned: Object) -> None:
        if (previous := self._staged.get(version)) is not None:
            previous.pinned.release()
        self._staged[version] = _Staged(key, pinned, time.monotonic() + STAGED_S_MAX)
        self._write_changes.notify()
        self._settle(version)

    def _settle(self, version: bytes) -> None:
        """Move or delete a staged version if its write has an outcome."""
        if (staged := self._staged.get(version)) is None:
            return
        if self._is_current(staged.key, version):
            self._committed.put_nowait(version)
        elif self._log.table.find_decision(version) is not None:
            self._discard(version)

    def _discard(self, version: bytes) -> None:
        if (staged := self._staged.pop(version, None)) is not None:
            staged.pinned.release()
            self._store.delete(make_staged_key(staged.key, version))

    # ------------------------------------------------------------- following the table

    def _follow(self) -> None:
        self._log_changes.notify()
        self._publish_standalone()
        table = self._log.table
        is_new = table is not self._table or table.last_sequence != self.position
        if self.is_current and is_new:
            self._apply_decisions(table)
        self._notify()

    def _apply_decisions(self, table: ObjectTable) -> None:
        # A reloaded table may be from a restored log, which reuses the sequence numbers.
        decisions = table.list_decisions(self.position) if table is self._table else None
        self._table = table
        self.position = table.last_sequence
        if decisions is None:
            self.gap_count += 1
            self.is_checked = False
            self._needs_check.set()
        for decision in decisions or ():
            if decision.key:
                self._delete_if_outdated(decision.key)
                if self._has_newer_copy(decision.key):
                    self._needs_check.set()
            self._settle(decision.version)
        self._publish_position()

    def _delete_if_outdated(self, key: bytes) -> None:
        if (stored := self._store.slab.acquire(key, False)) is not None:
            version = read_version(stored)
            stored.release()
            if not self._is_current(key, version) and not self._has_newer_copy(key):
                self._store.delete(key)

    def _restore_staged(self, staged_key: bytes) -> None:
        if (pinned := self._store.slab.acquire(staged_key, False)) is not None:
            version, _, key = staged_key.removeprefix(_STAGED_PREFIX).partition(b":")
            self._track(key, version, pinned)

    def _publish_position(self) -> None:
        calls.set_objects_end(self._engine, self.position + 1 if self.is_checked else 0)

    def _publish_standalone(self) -> None:
        """Let the engine respond to reads of missing objects while no peer can have them."""
        calls.set_standalone(self._engine, self.is_current and self.is_standalone)

    def _notify(self) -> None:
        self._changed.set()
        self._changed = asyncio.Event()
        self.on_change()

    async def _check_copies(self) -> bool:
        """Write newer copies back, and delete outdated ones. Returns False if a commit failed."""
        keys = await finish_in_thread(partial(_list_object_keys, self._store))
        for key in keys:
            if key.startswith(_STAGED_PREFIX):
                self._restore_staged(key)
        keys = [key for key in keys if not key.startswith(_STAGED_PREFIX)]
        for at in range(0, len(keys), KEYS_PER_STEP):
            step = keys[at : at + KEYS_PER_STEP]
            messages = [self._pack_write_back(key) for key in step if self._has_newer_copy(key)]
            if messages and self.is_imported:
                self._alert.report("uploads")
            if not await self._log.try_commit(filter(None, messages)):
                return False
            for key in step:
                self._delete_if_outdated(key)
            await asyncio.sleep(0)
        if self.is_imported:
            return True
        return await self._log.try_commit([object_table.pack_imported(self._log.node)])

    def _pack_write_back(self, key: bytes) -> bytes | None:
        stored = self._store.slab.acquire(key, False)
        if stored is None:  # The engine has evicted it meanwhile.
            return None
        try:
            version = read_version(stored) or b""
            size = stored.body_length or 0
            holders = (self._log.node,)
            record = ObjectRecord(version, stored.etag, size, stored.expires, self._copies, holders)
            return object_table.pack_write_back(key, record)
        finally:
            stored.release()


def _list_object_keys(store: ObjectStore) -> list[bytes]:
    """Return the keys of all uploaded objects in the cache. Blocks.

    This is the dry run of a purge, because an ordinary scan can miss an object that is relocated.
    """
    purge = Purge(0, 0, False, "", (Selector(SelectorKind.PREFIX, OBJECT_PREFIX),))
    rules = pack_rules([(purge, store.slab.generation() or 1)])
    sweep = partial(native.purge_sweep, store.slab, rules.text, rules.rules, rules.counts, 0, True)
    size_bytes = _KEY_LIST_BYTES_MIN
    while True:
        count, _, _, keys = sweep(size_bytes, sample_bytes=size_bytes)
        if len(keys) == count:
            return keys
        size_bytes *= 4
