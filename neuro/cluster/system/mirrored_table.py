"""The system table for private keys: local files on a single node, and the log in a cluster.

A single node keeps them only in files, out of its snapshots. When a second member appears, they are
copied to the log, where all nodes then read and write them. For owners with `is_copied_to_files`,
the files remain as a copy, because clients connect before there is a quorum and because the log may
be lost. If a single node finds such entries in its log, from a former cluster or a backup, it moves
them back to files.

If the log lacks a file, a node adds it, unless the node considers the entry obsolete. A deletion
therefore lasts only if all nodes agree. An entry that exceeds its owner's quota stays in its file,
and is added when there is space. If the log has an older value than a file, because it was
restored or replaced, the node uses the file and writes it to the log.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from typing import TYPE_CHECKING, Final

from neuro.cluster.backends.replicated_log import CommandRejected
from neuro.cluster.metadata.owners import ACME_CHALLENGES, ACME_LOCK, OWNERS, get_owner
from neuro.cluster.system.table import SystemTable
from neuro.errors import NeuroCacheError
from neuro.util.backoff import Backoff
from neuro.util.deadlines import scale_deadline
from neuro.util.service import Service, run_tasks

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Awaitable, Callable

    from neuro.cluster.system.cluster_table import ClusterTable
    from neuro.cluster.system.local_table import LocalTable

_WAIT_S: Final = scale_deadline(5.0)
"""Seconds that a write waits for the cluster before it fails."""
_COPY_LOCK_S: Final = 60
"""Seconds to hold the ACME lock while files are copied to the log. Thousands of certificates take a
few seconds.
"""
_BOOTSTRAP_WAIT_S: Final = 2.0
"""Seconds to wait in an empty cluster, in case another initial member adds its files to the log."""
_RETRY_S: Final = 1.0
_RETRY_S_MAX: Final = 8.0
_log = logging.getLogger("neuro.server")


class MirroredTable(SystemTable, Service):
    """`SystemTable` that shares entries through the cluster and keeps a copy in local files.

    Args:
        company: Set once there are other nodes. None assumes that there are.
        is_obsolete: Whether this node has no more use for an entry, given its name and value.
        is_newer: Whether the first of two values of a named entry has replaced the second.
        on_write_back: Called when a file replaces an older value in the log.
    """

    def __init__(
        self,
        local: LocalTable,
        cluster: ClusterTable,
        company: asyncio.Event | None,
        is_obsolete: Callable[[str, bytes], bool] = lambda _name, _value: False,
        *,
        is_newer: Callable[[str, bytes, bytes], bool] = lambda _name, _one, _other: False,
        on_write_back: Callable[[], None] = lambda: None,
    ) -> None:
        super().__init__()
        self._local = local
        self._cluster = cluster
        self._is_obsolete = is_obsolete
        self._is_newer = is_newer
        self._on_write_back = on_write_back
        self._company = company or asyncio.Event()
        if company is None:
            self._company.set()
        self._is_newest = self._is_standalone  # Other nodes' files are from an earlier cluster.
        self._lock_s = 0  # Duration of the lock taken while standalone.
        self._pending: set[str] = set()  # Names whose file may differ from the log.
        self._left_out: set[str] = set()  # Names that exceed their owner's quota.
        self._is_settled = asyncio.Event()  # Standalone, and the files are complete.
        self._is_joined = asyncio.Event()
        self._has_changed = asyncio.Event()

    async def _lifespan(self) -> AsyncIterator[None]:
        with contextlib.ExitStack() as stack:
            for owner in OWNERS:
                stack.callback(self._local.watch(owner, self._on_local_change))
                stack.callback(self._cluster.watch(owner, self._on_cluster_change))
            async with run_tasks(self._run):
                yield

    def get(self, name: str) -> bytes:
        if not self._is_joined.is_set():
            return self._local.get(name)
        value = self._cluster.get(name)
        if _is_copied(name) and (not value or self._has_newer_file(name)):
            return self._local.get(name)
        return value

    def items(self, prefix: str) -> dict[str, bytes]:
        local = self._local.items(prefix)
        if not self._is_joined.is_set():
            return local
        copies = {name: self.get(name) for name in local if _is_copied(name)}
        return self._cluster.items(prefix) | copies

    async def put(self, name: str, value: bytes | None) -> None:
        if value is None:
            await self._local.put(name, None)
        backend = await self._get_backend()
        try:
            await backend.put(name, value)
        except CommandRejected:
            # The quota is used up. An older value in the log would shadow a local one.
            if not _is_copied(name) or self._cluster.get(name):
                raise
            await self._local.put(name, value)
            self._on_cluster_change([name])

    async def create(self, name: str, value: bytes) -> None:
        backend = await self._get_backend()
        try:
            await backend.create(name, value)
        except CommandRejected:  # The quota is used up.
            await self.put(name, value)

    async def discard(self, name: str, value: bytes) -> None:
        backend = await self._get_backend()
        await backend.discard(name, value)
        await self._local.discard(name, value)

    async def try_lock(self, seconds: int) -> bool:
        backend = await self._get_backend()
        self._lock_s = seconds
        return await backend.try_lock(seconds)

    async def unlock(self) -> None:
        self._lock_s = 0
        backend = await self._get_backend()
        await backend.unlock()

    async def wait_current(self) -> None:
        """Wait until the local files and the cluster have been synchronized once."""
        if self._is_standalone:
            await self._is_settled.wait()
        else:
            await self._is_joined.wait()

    @property
    def _is_standalone(self) -> bool:
        return not self._company.is_set()

    def _has_newer_file(self, name: str) -> bool:
        own = self._local.get(name)
        shared = self._cluster.get(name)
        return bool(own) and own != shared and self._is_newer(name, own, shared)

    async def _get_backend(self) -> SystemTable:
        """Return the table that writes currently go to.

        Raises:
            TimeoutError: The log is not readable yet, for example for lack of a quorum.
        """
        backend = self._local if self._is_standalone else self._cluster
        async with asyncio.timeout(_WAIT_S):
            await self.wait_current()
        return backend

    def _on_local_change(self, names: list[str]) -> None:
        if self._is_settled.is_set() and not self._is_joined.is_set():
            self._notify(names)

    def _on_cluster_change(self, names: list[str]) -> None:
        if not self._is_joined.is_set():  # The replica may be replaying old entries.
            return
        copied = set(filter(_is_copied, names))
        if copied:
            self._pending.update(copied)
            is_space_freed = any(not self._cluster.get(name) for name in copied)
            if is_space_freed:
                self._pending.update(self._left_out)
            self._has_changed.set()
        self._notify(names)

    async def _run(self) -> None:
        await self._cluster.wait_current()
        if self._is_newest:
            await _retry_forever(self._settle)
            await self._company.wait()
            await self._cluster.wait_current()
        if not self._is_joined.is_set():
            await _retry_forever(self._copy_all_to_log)
            if not (self._list_copied() or self._cluster.get(ACME_LOCK.prefix)):
                await self._wait_for_copies_of_others()
            self._is_joined.set()
        all_entries = self._local.items("") | self._cluster.items("")
        self._on_cluster_change(list(all_entries))
        while True:
            await self._has_changed.wait()
            self._has_changed.clear()
            await _retry_forever(self._sync_pending)

    async def _wait_for_copies_of_others(self) -> None:
        """Give the other initial members time to copy their files to the log.

        A challenge ends the wait, because the ACME server may request it from this node.
        """
        has_challenge = asyncio.Event()
        unwatch = self._cluster.watch(ACME_CHALLENGES, lambda _: has_challenge.set())
        try:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(_BOOTSTRAP_WAIT_S):
                    await has_challenge.wait()
        finally:
            unwatch()

    def _list_copied(self) -> list[str]:
        return list(filter(_is_copied, self._cluster.items("")))

    async def _settle(self) -> None:
        """Move entries from the log to files, so that future members cannot read them there.

        If both have a value, the file wins, because it may have changed since the cluster ended.
        """
        names = self._list_copied()
        is_complete = True
        for name in names:
            if is_complete and not self._local.get(name):
                is_complete = await self._save(name, self._cluster.get(name))
        self._is_settled.set()
        self._notify(names)
        if is_complete and names:
            await self._cluster.forget(names)

    async def _copy_all_to_log(self) -> None:
        """Add the entries that only this node has to the log, as after standalone use or a lost
        log.
        """
        local = self._local.items("")
        if self._is_newest:
            missing = [name for name, value in local.items() if self._cluster.get(name) != value]
        else:
            missing = [name for name in local if _is_copied(name) and not self._cluster.get(name)]
        if missing or self._lock_s:
            await self._cluster.try_lock(self._lock_s or _COPY_LOCK_S)
            for name in missing:
                await self._copy_to_log(name)
            if not self._lock_s:
                await self._cluster.unlock()
        self._is_newest = False

    async def _sync_pending(self) -> None:
        """Make the files and the log agree. A failed file is retried with the next change."""
        is_writable = True
        for name in list(self._pending):
            value = self._cluster.get(name)
            if not value:
                await self._copy_to_log(name)
            elif self._has_newer_file(name):
                await self._write_back(name)
            elif is_writable and value != self._local.get(name):
                is_writable = await self._save(name, value)
            if self._cluster.get(name) == self._local.get(name):
                self._left_out.discard(name)
                self._pending.discard(name)

    async def _copy_to_log(self, name: str) -> None:
        """Copy a file to the log if it fits there, or delete it if it is obsolete."""
        await asyncio.sleep(0)  # There may be thousands, and not all of them wait for the log.
        value = self._local.get(name)
        if not value:
            return
        if self._cluster.fits(name, value):  # A rejected attempt would cost a log entry.
            if self._is_obsolete(name, value):
                await self._save(name, None)
                return
            with contextlib.suppress(CommandRejected):
                if self._is_newest:
                    await self._cluster.put(name, value)
                else:
                    await self._cluster.create(name, value)
                return
        self._left_out.add(name)
        self._pending.discard(name)

    async def _write_back(self, name: str) -> None:
        """Replace an older value in the log by the file, unless another node changes it first."""
        self._on_write_back()
        revision, _ = self._cluster.find(name)
        try:
            await self._cluster.swap(name, self._local.get(name), revision)
        except CommandRejected:  # The quota is used up.
            self._left_out.add(name)
            self._pending.discard(name)

    async def _save(self, name: str, value: bytes | None) -> bool:
        """Write or delete a local file, and return whether that worked."""
        try:
            await self._local.put(name, value)
        except OSError as error:
            _log.warning("saving cluster secret to disk failed", extra={"reason": error.strerror})
            return False
        await asyncio.sleep(0)  # Each write blocks on the disk, so yield between them.
        return True


def _is_copied(name: str) -> bool:
    return get_owner(name).is_copied_to_files


async def _retry_forever(work: Callable[[], Awaitable[None]]) -> None:
    """Retry `work` until the cluster accepts it."""
    backoff = Backoff(_RETRY_S, _RETRY_S_MAX)
    while True:
        try:
            return await work()
        except NeuroCacheError as error:
            _log.debug("secret not replicated yet", extra={"reason": error.message})
            await backoff.wait()
