"""Secret store that uses local files on a single node and the replicated log in a cluster.

A single node keeps secrets only in files, out of reach of KV clients. When a second member appears,
they are uploaded to the log, where all nodes then read and write them. The files remain as a copy,
because clients connect before there is a quorum and because the log may be lost. If a single node
finds secrets in its log, from a former cluster or a backup, it moves them back to files.
"""

from __future__ import annotations

import asyncio
import logging
from typing import TYPE_CHECKING, Final

from neuro.cluster.backends.callback_list import Signal
from neuro.cluster.backends.replicated_log import CommandRejected
from neuro.errors import NeuroCacheError
from neuro.util.tasks import keep_running

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Mapping

    from neuro.cluster.secrets.cluster_secrets import ClusterSecrets
    from neuro.cluster.secrets.local_store import LocalSecretStore

KEPT: Final = ("account/", "certificate/", "failure/", "tickets")
"""Prefixes of secrets that are also kept in files and never deleted. ACME challenge responses are
not, since they are valid for only a minute.
"""
_IGNORED_PREFIXES: Final = ("config/", "dns/")
"""Prefixes that other components use. They change often and are ignored here."""
_WAIT_S: Final = 5.0
"""Seconds that a write waits for the cluster before it fails."""
_UPLOAD_LOCK_S: Final = 60
"""Seconds to hold the ACME lock during an upload. Thousands of certificates take a few seconds."""
_BOOTSTRAP_WAIT_S: Final = 2.0
"""Seconds to wait in an empty cluster, in case another initial member uploads its secrets."""
_RETRY_S: Final = 1.0
_log = logging.getLogger("neuro.server")


class ReplicatedSecretStore:
    """`SecretStore` that shares secrets through the cluster and keeps a copy in local files."""

    def __init__(
        self, local: LocalSecretStore, cluster: ClusterSecrets, company: asyncio.Event | None
    ) -> None:
        """Create the store. `company` is set once there are other nodes; None assumes there are."""
        self._local = local
        self._cluster = cluster
        self._company = company or asyncio.Event()
        if company is None:
            self._company.set()
        self._is_newest = self._is_standalone  # Other nodes' files are from an earlier cluster.
        self._lock_s = 0  # Duration of the lock taken while standalone.
        self._known: dict[str, bytes] = {}
        self._left_out: set[str] = set()  # Names that do not fit in the cluster.
        self._is_settled = asyncio.Event()  # Standalone, and the files are complete.
        self._is_joined = asyncio.Event()
        self._has_changed = asyncio.Event()
        self._on_change: Signal[[]] = Signal()
        self._unsubscribe = [
            local.watch(self._on_local_change),
            cluster.watch(self._on_cluster_change),
        ]
        self._task: asyncio.Task[None] | None = None

    def start(self) -> None:
        """Start the task that synchronizes the local files with the cluster."""
        self._task = keep_running(self._run, "secret replication")

    async def close(self) -> None:
        """Stop synchronizing. Secrets remain readable."""
        for unsubscribe in self._unsubscribe:
            unsubscribe()
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)

    def items(self, prefix: str) -> dict[str, bytes]:
        """Return the secrets whose names start with `prefix`, preferring the cluster's values."""
        local = self._local.items(prefix)
        if not self._is_joined.is_set():
            return local
        kept = {name: value for name, value in local.items() if name.startswith(KEPT)}
        return kept | self._cluster.items(prefix)

    async def put(self, name: str, value: bytes | None) -> None:
        """Store or delete a secret in the cluster, or in a file if standalone or it is full."""
        if value is None:
            await self._local.put(name, None)
        backend = await self._get_backend()
        try:
            await backend.put(name, value)
        except CommandRejected:
            # The cluster's store is full. An older value there would shadow a local one.
            if not name.startswith(KEPT) or self._cluster.items(name).get(name):
                raise
            self._leave_out(name)
            await self._local.put(name, value)
            self._on_change()

    async def create(self, name: str, value: bytes) -> None:
        """Like `put`, but keep an existing secret."""
        try:
            await (await self._get_backend()).create(name, value)
        except CommandRejected:  # The cluster's store is full.
            await self.put(name, value)

    async def try_lock(self, seconds: int) -> bool:
        """Try to lock ACME issuance to this node for `seconds`; return whether that worked."""
        backend = await self._get_backend()
        self._lock_s = seconds
        return await backend.try_lock(seconds)

    async def unlock(self) -> None:
        """Release the ACME issuance lock if this node holds it."""
        self._lock_s = 0
        await (await self._get_backend()).unlock()

    async def wait_current(self) -> None:
        """Wait until the local files and the cluster have been synchronized once."""
        await (self._is_settled if self._is_standalone else self._is_joined).wait()

    def watch(self, listener: Callable[[], None]) -> Callable[[], None]:
        """Call `listener` whenever a secret changes; return an unsubscribe function."""
        return self._on_change.watch(listener)

    @property
    def _is_standalone(self) -> bool:
        return not self._company.is_set()

    async def _get_backend(self) -> LocalSecretStore | ClusterSecrets:
        """Return the store that writes currently go to.

        Raises:
            TimeoutError: The log is not readable yet, for example for lack of a quorum.
        """
        backend = self._local if self._is_standalone else self._cluster
        async with asyncio.timeout(_WAIT_S):
            await self.wait_current()
        return backend

    def _on_local_change(self) -> None:
        if self._is_settled.is_set() and not self._is_joined.is_set():
            self._on_change()

    def _on_cluster_change(self) -> None:
        """Notify listeners of cluster changes, except while the replica replays old entries."""
        known = self._read_ours()
        is_new, self._known = known != self._known, known
        if is_new and self._is_joined.is_set():
            self._has_changed.set()
            self._on_change()

    def _read_ours(self) -> dict[str, bytes]:
        found = self._cluster.items("")
        return {
            name: value for name, value in found.items() if not name.startswith(_IGNORED_PREFIXES)
        }

    async def _run(self) -> None:
        await self._cluster.wait_current()
        if self._is_newest:
            await _retry_forever(self._settle)
            await self._company.wait()
            await self._cluster.wait_current()
        while True:
            self._has_changed.clear()
            await _retry_forever(self._upload)
            if not self._is_joined.is_set():
                if not self._read_ours():
                    await asyncio.sleep(_BOOTSTRAP_WAIT_S)
                self._is_joined.set()
                self._on_change()
            await self._save_locally(self._cluster.items(""))
            await self._has_changed.wait()

    async def _settle(self) -> None:
        """Move secrets from the log to files, so that future members cannot read them there.

        If both have a value, the file wins, because it may have changed since the cluster ended.
        """
        local, left = self._local.items(""), self._cluster.items("")
        missing = {name: value for name, value in left.items() if name not in local}
        is_complete = await self._save_locally(missing)
        self._is_settled.set()
        self._on_change()
        kept = [name for name in left if name.startswith(KEPT)]
        if is_complete and kept:
            await self._cluster.forget(kept)

    async def _upload(self) -> None:
        """Upload the secrets that only this node has, as after standalone use or a lost log."""
        known, local = self._cluster.items(""), self._local.items("")
        if self._is_newest:
            missing = [name for name, value in local.items() if known.get(name) != value]
        else:
            missing = [name for name in local if name.startswith(KEPT) and name not in known]
        missing = [name for name in missing if name not in self._left_out]
        needs_lock = not self._is_joined.is_set() and bool(missing or self._lock_s)
        if needs_lock:
            await self._cluster.try_lock(self._lock_s or _UPLOAD_LOCK_S)
        for name in missing:
            if not await self._cluster.import_secret(name, local[name], is_newest=self._is_newest):
                self._leave_out(name)
        if needs_lock and not self._lock_s:
            await self._cluster.unlock()
        self._is_newest = False

    def _leave_out(self, name: str) -> None:
        """Stop uploading a secret that does not fit, since each attempt costs a log entry."""
        if not self._left_out:
            _log.warning(
                "cluster secret store full",
                extra={"effect": "each node stores further secrets locally"},
            )
        self._left_out.add(name)

    async def _save_locally(self, values: Mapping[str, bytes]) -> bool:
        """Save secrets to local files, and return whether all were written."""
        local = self._local.items("")
        for name, value in values.items():
            if name.startswith(KEPT) and local.get(name) != value:
                try:
                    await self._local.put(name, value)
                except OSError as error:
                    reason = error.strerror
                    _log.warning("saving cluster secret to disk failed", extra={"reason": reason})
                    return False
                await asyncio.sleep(0)  # Each write blocks on the disk, so yield between them.
        return True


async def _retry_forever(work: Callable[[], Awaitable[None]]) -> None:
    """Retry `work` until the cluster accepts it."""
    while True:
        try:
            return await work()
        except NeuroCacheError as error:
            _log.debug("secret not replicated yet", extra={"reason": error.message})
            await asyncio.sleep(_RETRY_S)
