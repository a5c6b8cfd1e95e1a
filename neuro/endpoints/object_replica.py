"""Keeps this node's copies of uploaded objects in step with the replicated object table.

A new version is first *staged*: it is complete in the cache, but not indexed. When the node applies
the write, it publishes the staged copy in place of the old one, or else deletes the old one. The
engine can therefore serve whatever is indexed, without consulting the table.

That does not hold for the copies that a starting node finds on its disk, or after a node has missed
more writes than the table retains. Until all copies have been compared with the table, the engine
passes every read to Python, which compares the one copy.

A node without peers does not use the table. It imports its objects once, when it gets a peer.
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Final

from neuro import native
from neuro.cluster.metadata import object_table
from neuro.cluster.metadata.object_table import ObjectRecord, Preconditions
from neuro.endpoints.stored_objects import ObjectUnavailable, read_version
from neuro.engine.abi_constants import Control
from neuro.engine.cache.key import OBJECT_PREFIX, is_blob_key
from neuro.engine.cache.purge_rule import Purge, Selector, SelectorKind, pack_rules
from neuro.util.tasks import finish_in_thread

if TYPE_CHECKING:
    from collections.abc import Callable

    from neuro.cluster.control_plane.object_log import ObjectLog
    from neuro.cluster.metadata.object_table import ObjectTable
    from neuro.engine.storage import ObjectStore
    from neuro.native import Engine, Fill, Object

WAIT_S: Final = 2.0
"""How long a request waits for this node to catch up. A peer waits a little longer for it."""
STAGED_S_MAX: Final = 30.0
"""After this time, a staged version whose write has not arrived is canceled through the log."""
STAGED_SHARE_DIVISOR: Final = 4
"""Staged versions cannot be evicted, so no further one begins once they take 1/4 of the cache."""
KEYS_PER_STEP: Final = 256
"""Objects that are examined in one event loop iteration, which takes about 2 ms."""
RETRY_S: Final = 0.25
_KEY_LIST_BYTES_MIN: Final = 1 << 20


@dataclass(slots=True)
class _Staged:
    key: bytes
    fill: Fill
    deadline_s: float


class ObjectReplica:
    """The local copies of a cluster's objects. Call `start` before the first request is served.

    Args:
        copies: How many nodes hold an object that this node imports.
    """

    def __init__(
        self,
        store: ObjectStore,
        engine: Engine,
        log: ObjectLog,
        *,
        is_alone: Callable[[], bool],
        copies: int,
    ) -> None:
        self._store = store
        self._control = engine.control
        self._log = log
        self._is_alone = is_alone
        self._copies = copies
        self._staged: dict[bytes, _Staged] = {}  # By version.
        self._staged_bytes_max = store.arena_bytes // STAGED_SHARE_DIVISOR
        self._identity = b""
        self._gap_count = 0
        self._changed = asyncio.Event()
        self._needs_check = asyncio.Event()
        self._unsubscribe: Callable[[], None] = lambda: None
        self.position = 0
        """The sequence number of the last decision that has been applied to the cache."""
        self.is_current = False
        """Whether the table has caught up with the cluster once since the start."""
        self.is_checked = False
        """Whether every indexed copy is known to be current."""

    @property
    def is_standalone(self) -> bool:
        """Whether the node has never had a peer, so that writes bypass the table."""
        return not self._log.table.is_used and self._is_alone()

    @property
    def is_imported(self) -> bool:
        """Whether the table has all objects of this node."""
        return self.is_current and self._log.node in self._log.table.imported

    def start(self) -> None:
        """Begin to follow the table. The caller also runs `run`."""
        self.is_checked = self._is_alone()
        self._publish_position()
        self._unsubscribe = self._log.watch(self._follow)

    def stop(self) -> None:
        """Stop following the table, and discard the staged versions. Idempotent."""
        self._unsubscribe()
        self._unsubscribe = lambda: None
        self.is_current = False
        for version in list(self._staged):
            self.discard(version)

    async def run(self) -> None:
        """Compare all copies with the table whenever that is necessary, until canceled."""
        await self._log.wait_current()
        if not self.is_current:
            self.position, self._identity = self._log.table.last_sequence, self._log.identity
            self.is_current = True
            self._notify()
        while self.is_standalone or self._store.restore_status().is_scanning:
            await asyncio.sleep(RETRY_S)
        while True:
            gap_count = self._gap_count
            self._needs_check.clear()
            if not await self._check_copies():
                await asyncio.sleep(RETRY_S)
            elif gap_count == self._gap_count:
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

    def is_valid(self, stored: Object) -> bool:
        """Whether a copy may be served."""
        record = self._log.table.get(stored.key)
        return read_version(stored) == record.version if record else not self.is_imported

    def find_version(self, key: bytes) -> bytes | None:
        """Return the version of the indexed copy, or None if there is none."""
        stored = self._store.slab.acquire(key, False)
        if stored is None:
            return None
        try:
            return read_version(stored) or b""
        finally:
            stored.release()

    def pin(self, key: bytes, version: bytes) -> Object | None:
        """Return the staged or indexed copy of a version. The caller must release it."""
        if (staged := self._staged.get(version)) is not None:
            return self._store.slab.pin(staged.fill.handle)
        return self._store.slab.acquire(key, False) if self.find_version(key) == version else None

    def check_capacity(self) -> None:
        """Raise `ObjectUnavailable` if too many bytes are staged."""
        if sum(each.fill.filled for each in self._staged.values()) > self._staged_bytes_max:
            raise ObjectUnavailable("Too many uploads are waiting for the cluster")

    def add(self, key: bytes, version: bytes, fill: Fill, *, may_stage: bool) -> bool:
        """Take over a complete fill, and return whether the node now has that version.

        A current version is published. One without an outcome is staged if `may_stage` is set.
        """
        table = self._log.table
        record = table.get(key)
        if self.is_imported and record is not None and record.version == version:
            fill.publish().release()
        elif self.is_imported and may_stage and table.find_decision(version) is None:
            self.discard(version)
            self._staged[version] = _Staged(key, fill, time.monotonic() + STAGED_S_MAX)
        else:
            fill.abort()
            return False
        return True

    def postpone_cancellation(self, version: bytes) -> None:
        """Give a staged version another `STAGED_S_MAX`."""
        if (staged := self._staged.get(version)) is not None:
            staged.deadline_s = time.monotonic() + STAGED_S_MAX

    def discard(self, version: bytes) -> None:
        """Free a staged version, if there is one."""
        if (staged := self._staged.pop(version, None)) is not None:
            staged.fill.abort()

    async def cancel_overdue(self) -> None:
        """Cancel the staged versions whose write has not arrived.

        They cannot simply be freed: a write that arrived later would replace an object with one
        that no node has.
        """
        now_s = time.monotonic()
        overdue = [version for version, staged in self._staged.items() if staged.deadline_s < now_s]
        if await self._log.try_commit(map(object_table.pack_cancel, overdue)):
            for version in overdue:
                self.discard(version)

    # ------------------------------------------------------------- following the table

    def _follow(self) -> None:
        table, identity = self._log.table, self._log.identity
        is_new = table.last_sequence != self.position or identity != self._identity
        if self.is_current and is_new:
            self._apply_decisions(table, identity)
        self._notify()

    def _apply_decisions(self, table: ObjectTable, identity: bytes) -> None:
        decisions = table.list_decisions(self.position) if identity == self._identity else None
        self.position, self._identity = table.last_sequence, identity
        if decisions is None:
            self._gap_count += 1
            self.is_checked = False
            self._needs_check.set()
            for staged in list(self._staged.values()):
                self._update_copy(staged.key)
        for decision in decisions or ():
            if decision.key:
                self._update_copy(decision.key)
            self.discard(decision.version)
        self._publish_position()

    def _update_copy(self, key: bytes) -> None:
        """Publish the current version of a key if it is staged, and delete any other copy."""
        record = self._log.table.get(key)
        version = None if record is None else record.version
        if version in self._staged:
            self._staged.pop(version).fill.publish().release()
        elif self.find_version(key) not in (None, version):
            self._store.delete(key)

    def _publish_position(self) -> None:
        self._control(Control.SET_OBJECTS_END, number=self.position + 1 if self.is_checked else 0)

    def _notify(self) -> None:
        self._changed.set()
        self._changed = asyncio.Event()

    async def _check_copies(self) -> bool:
        """Delete the copies that are not current. Returns False if the import has failed."""
        keys = await finish_in_thread(partial(_list_object_keys, self._store))
        steps = [keys[at : at + KEYS_PER_STEP] for at in range(0, len(keys), KEYS_PER_STEP)]
        if not self.is_imported:
            for step in steps:
                if not await self._log.try_commit(filter(None, map(self._pack_import, step))):
                    return False
            if not await self._log.try_commit([object_table.pack_imported(self._log.node)]):
                return False
        for step in steps:
            for key in step:
                self._update_copy(key)
            await asyncio.sleep(0)
        return True

    def _pack_import(self, key: bytes) -> bytes | None:
        stored = self._store.slab.acquire(key, False)
        if stored is None:
            return None
        try:
            version, size = read_version(stored), stored.body_length or 0
            if version is None:
                return None
            holders = (self._log.node,)
            record = ObjectRecord(version, stored.etag, size, stored.expires, self._copies, holders)
            return object_table.pack_write(key, version, record, Preconditions(None, [b"*"]), 0)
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
            return [key for key in keys if not is_blob_key(key)]
        size_bytes *= 4
