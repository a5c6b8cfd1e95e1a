"""The system table in the replicated log. Every node reads its replica, and any node may write."""

from __future__ import annotations

import contextlib
import logging
import time
from typing import TYPE_CHECKING, Final

from neuro.cluster.backends.replicated_log import CommandRejected
from neuro.cluster.metadata import Op, commands, owners
from neuro.cluster.metadata.system_table import ANY_REVISION
from neuro.cluster.system.table import SystemTable
from neuro.kvstore.state_machine.command_result import COMPARE_FAILED

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from neuro.cluster.backends.replicated_log import ReplicatedLog

_LOCK: Final = owners.ACME_LOCK.prefix
_log = logging.getLogger("neuro.cluster")


class ClusterTable(SystemTable):
    """`SystemTable` that is replicated to all nodes. Any write may raise `ReplicaError`."""

    def __init__(
        self, log: ReplicatedLog, *, propose_ms: int, now_s: Callable[[], float] = time.time
    ) -> None:
        super().__init__()
        self._log = log
        self._propose_ms = propose_ms
        self._now_s = now_s
        self._replica = log.machine.system
        self._logged_full: list[owners.Owner] = []

    @property
    def log_identity(self) -> bytes:
        """ID of the log that has the table."""
        return self._log.identity

    def get(self, name: str) -> bytes:
        return self.find(name)[1]

    def items(self, prefix: str) -> dict[str, bytes]:
        return {name: value for name, (_, value) in self.find_all(prefix).items()}

    def fits(self, name: str, value: bytes) -> bool:
        """Whether the owner's quota permits this write, according to the local replica."""
        return self._log.machine.system.fits(name, value)

    def list_full(self) -> list[owners.Owner]:
        """Return the owners whose quota may not permit another entry."""
        return self._log.machine.system.list_full()

    def find(self, name: str) -> tuple[int, bytes]:
        """Return an entry's revision and value, or `(0, b"")` if it does not exist."""
        return self._log.machine.system.find(name)

    def find_all(self, prefix: str) -> dict[str, tuple[int, bytes]]:
        """Return the revision and value of each entry whose name starts with `prefix`."""
        return self._log.machine.system.items(prefix)

    async def swap(self, name: str, value: bytes, revision: int) -> bool:
        """Store an entry if it is still at `revision`, and return whether it was stored."""
        try:
            await self._propose(name, value, revision)
        except CommandRejected as error:
            if error.reason != COMPARE_FAILED:
                raise
            return False
        return True

    async def replace(self, name: str, old: bytes, new: bytes) -> bool:
        """Store an entry if its value is still `old`, and return whether it was stored."""
        revision, current = self.find(name)
        return current == old and await self.swap(name, new, revision)

    async def put(self, name: str, value: bytes | None) -> None:
        """Store an entry, or delete it if `value` is None. Returns once a quorum has it."""
        await self._propose(name, value or b"", ANY_REVISION)

    async def create(self, name: str, value: bytes) -> None:
        await self.swap(name, value, 0)

    async def discard(self, name: str, value: bytes) -> None:
        revision, current = self.find(name)
        if current == value:
            await self.swap(name, b"", revision)

    async def forget(self, names: Iterable[str]) -> None:
        """Delete entries, and compact this node's log so that it no longer contains them."""
        for name in names:
            await self.put(name, None)
        await self._log.compact_history()

    async def try_lock(self, seconds: int) -> bool:
        """Try to acquire the cluster-wide lock for `seconds`, and return whether it is held.

        The lock ends with its holder's lease, or by wall clock. If clocks differ by minutes, two
        nodes may hold it at once.
        """
        revision, node, until_s = self._read_lock()
        now_s = int(self._now_s())
        if node != self._log.node and now_s < until_s <= now_s + seconds:
            holder = self._log.machine.registry.nodes.get(node)
            # A holder that is not in the registry may still be registering.
            if holder is None or holder.is_alive:
                return False
        try:
            await self._propose(_LOCK, b"%d %d" % (self._log.node, now_s + seconds), revision)
        except CommandRejected:
            return False
        return True

    async def unlock(self) -> None:
        """Release the cluster-wide lock if this node holds it."""
        revision, node, _ = self._read_lock()
        if node == self._log.node:
            with contextlib.suppress(CommandRejected):
                await self._propose(_LOCK, b"", revision)

    async def wait_current(self) -> None:
        """Wait until the local replica has caught up once since startup."""
        await self._log.wait_current()

    def on_applied(self) -> None:
        """Notify the owners of the entries that new commands or a snapshot have changed."""
        old = self._replica
        self._replica = self._log.machine.system
        names = self._replica.pop_changed()
        if old is not self._replica:
            names.update(old.items(""))
            names = {name for name in names if old.find(name) != self.find(name)}
            names.update(old.pop_changed())
        if names:
            full = self.list_full()
            for owner in set(full).difference(self._logged_full):
                _log.warning("system table quota reached", extra={"prefix": owner.prefix})
            self._logged_full = full
            self._notify(names)

    def _read_lock(self) -> tuple[int, int, int]:
        """Return the lock's revision, holder and Unix expiry time, or zeros if it is free."""
        revision, value = self.find(_LOCK)
        node, until_s = map(int, (value or b"0 0").split())
        return revision, node, until_s

    async def _propose(self, name: str, value: bytes, expected: int) -> None:
        body = commands.pack_system_value(name, value, expected)
        await self._log.propose(Op.SYSTEM, 0, body, timeout_ms=self._propose_ms)
