"""Small secrets stored in the replicated log, plus a cluster-wide lock.

Every node reads its local replica, and any node may write. `neuro.tls` interprets the values.
"""

from __future__ import annotations

import contextlib
import time
from typing import TYPE_CHECKING, Final

from neuro.cluster.backends.callback_list import Signal
from neuro.cluster.backends.replicated_log import CommandRejected
from neuro.cluster.metadata import Op, commands
from neuro.cluster.metadata.tables import ANY_REVISION
from neuro.kvstore.state_machine.command_result import COMPARE_FAILED

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from neuro.cluster.backends.replicated_log import ReplicatedLog

_LOCK: Final = "lock"


class ClusterSecrets:
    """Named secrets replicated to all nodes. Any write may raise `ReplicaError`."""

    def __init__(
        self, log: ReplicatedLog, *, propose_ms: int, now_s: Callable[[], float] = time.time
    ) -> None:
        self._log = log
        self._propose_ms = propose_ms
        self._now_s = now_s
        self._on_change: Signal[[]] = Signal()
        self._seen_revision = 0

    def items(self, prefix: str) -> dict[str, bytes]:
        """Return the secrets whose names start with `prefix`, from the local replica."""
        found = self._log.machine.secrets.items(prefix)
        return {name: value for name, (_, value) in found.items()}

    def find(self, name: str) -> tuple[int, bytes]:
        """Return a secret's revision and value, or `(0, b"")` if it does not exist."""
        return self._log.machine.secrets.items(name).get(name, (0, b""))

    def find_all(self, prefix: str) -> dict[str, tuple[int, bytes]]:
        """Return the revision and value of each secret whose name starts with `prefix`."""
        return self._log.machine.secrets.items(prefix)

    async def swap(self, name: str, value: bytes, revision: int) -> bool:
        """Store a secret if it is still at `revision`, and return whether it was stored."""
        try:
            await self._propose(name, value, revision)
        except CommandRejected as error:
            if error.reason != COMPARE_FAILED:
                raise
            return False
        return True

    async def put(self, name: str, value: bytes | None) -> None:
        """Store a secret, or delete it if `value` is None. Returns once a quorum has it."""
        await self._propose(name, value or b"", ANY_REVISION)

    async def create(self, name: str, value: bytes) -> None:
        """Like `put`, but keep an existing secret."""
        try:
            await self._propose(name, value, 0)
        except CommandRejected as error:
            if error.reason != COMPARE_FAILED:
                raise

    async def import_secret(self, name: str, value: bytes, *, is_newest: bool) -> bool:
        """Copy a local secret into the cluster, overwriting an existing one only if `is_newest`.

        Returns:
            False if the cluster's secret store is full.
        """
        try:
            await self._propose(name, value, ANY_REVISION if is_newest else 0)
        except CommandRejected as error:
            return error.reason == COMPARE_FAILED
        return True

    async def forget(self, names: Iterable[str]) -> None:
        """Delete secrets, and compact this node's log so that it no longer contains them."""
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

    def watch(self, listener: Callable[[], None]) -> Callable[[], None]:
        """Call `listener` whenever a secret changes; return an unsubscribe function."""
        return self._on_change.watch(listener)

    def on_applied(self) -> None:
        """Notify listeners if newly applied commands changed a secret."""
        revision = self._log.machine.secrets.revision
        if revision != self._seen_revision:
            self._seen_revision = revision
            self._on_change()

    def _read_lock(self) -> tuple[int, int, int]:
        """Return the lock's revision, holder and Unix expiry time, or zeros if it is free."""
        revision, value = self._log.machine.secrets.items(_LOCK).get(_LOCK, (0, b"0 0"))
        node, until_s = map(int, value.split())
        return revision, node, until_s

    async def _propose(self, name: str, value: bytes, expected: int) -> None:
        body = commands.pack_secret(name, value, expected)
        await self._log.propose(Op.SECRET, 0, body, timeout_ms=self._propose_ms)
