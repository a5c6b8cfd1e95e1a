"""Rotation of TLS session ticket keys, which let returning clients skip the full handshake.

A leaked key exposes the TLS 1.2 sessions of its period, so keys are rotated every 12 hours and
discarded a day later. All threads and all nodes of a cluster share them. They survive a restart, to
avoid a burst of full handshakes. When a member is removed, or on demand, the cluster announces a
new generation, and all keys are replaced at once.

Source: RFC 5077 section 5.5; RFC 8446 section 4.6.1.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import secrets
import struct
import time
from typing import TYPE_CHECKING, Final

from neuro.cluster.metadata import owners
from neuro.errors import NeuroCacheError
from neuro.util.backoff import Backoff
from neuro.util.service import run_tasks

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable, Sequence

    from neuro.cluster.system.cluster_table import ClusterTable
    from neuro.cluster.system.table import SystemTable
    from neuro.engine.settings import TlsEngine

KEY_BYTES: Final = 48
ROTATE_S: Final = 12 * 3_600
RETRY_INTERVAL_S: Final = 5.0
RETRY_INTERVAL_S_MAX: Final = 30.0
KEY_COUNT: Final = 3
"""Keys retained. The newest encrypts and all decrypt, so a ticket is valid for at least a day."""
_NAME: Final = "tickets"
_GENERATION_NAME: Final = "tickets-generation"
"""The generation of the cluster's secrets that the stored keys belong to."""
_RECORD: Final = struct.Struct(f"<Q{KEY_BYTES}s")  # Creation time in seconds, and the key.
_log = logging.getLogger("neuro.server")


class TicketKeys:
    """Background service that rotates TLS session ticket keys and installs them in the engine.

    The optional `share` callback also receives the stored keys; the proof-of-work challenge uses
    them for its cookies.
    """

    def __init__(
        self,
        table: SystemTable,
        engine: TlsEngine,
        share: Callable[[Sequence[bytes]], None] = lambda _keys: None,
    ) -> None:
        self._share = share
        self._table = table
        self._engine = engine
        self._records: list[tuple[int, bytes]] = []  # As in the system table.
        self._spare: tuple[int, bytes] | None = None  # Generated but not yet stored.
        self._installed: list[bytes] = []  # As installed in the engine.
        self._cluster: ClusterTable | None = None
        self._has_changed = asyncio.Event()

    def install_initial(self) -> None:
        """Install the stored ticket keys in the engine, or a new one if there are none.

        Call this before installing certificates, because a key change makes the engine reload them.
        """
        self._on_store_change()
        if not self._records:
            # Until the cluster is reachable, this node can at least resume its own sessions.
            self._install([self._get_spare(_now_s())[1]])

    @contextlib.asynccontextmanager
    async def rotate(
        self, table: SystemTable | None = None, cluster: ClusterTable | None = None
    ) -> AsyncIterator[None]:
        """Rotate the ticket keys, and install those that other nodes store, until the exit.

        If `table` is given, it replaces the one in which the keys are kept. `cluster` announces
        new generations.
        """
        self._table, self._cluster = table or self._table, cluster
        with contextlib.ExitStack() as stack:
            stack.callback(self._table.watch(owners.TICKET_KEYS, lambda _: self._on_store_change()))
            if cluster is not None:
                for owner in (owners.GENERATION, owners.TICKET_KEYS):
                    stack.callback(cluster.watch(owner, lambda _: self._has_changed.set()))
            self._on_store_change()
            async with run_tasks(self._run):
                yield

    def _on_store_change(self) -> None:
        stored = self._table.get(_NAME)
        records = list(_RECORD.iter_unpack(stored)) if len(stored) % _RECORD.size == 0 else []
        if records and records != self._records:
            self._records = records
            self._install([key for _, key in records])
            self._share([key for _, key in records])

    def _install(self, keys: list[bytes]) -> None:
        if keys != self._installed:
            self._engine.set_ticket_keys(keys)
            self._installed = keys

    async def _run(self) -> None:
        self.install_initial()
        # Catch up first, so that this node does not overwrite the cluster's keys.
        await self._table.wait_current()
        backoff = Backoff(RETRY_INTERVAL_S, RETRY_INTERVAL_S_MAX)
        while True:
            now_s = _now_s()
            # After a backward clock step, a key from the future also counts as old.
            age_s = abs(now_s - self._records[0][0]) if self._records else ROTATE_S
            self._has_changed.clear()
            generation = self._find_new_generation()
            if age_s < ROTATE_S and generation is None:
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(ROTATE_S - age_s):
                        await self._has_changed.wait()
            elif await self._rotate(now_s, generation):
                backoff.reset()
            else:
                await backoff.wait()

    def _find_new_generation(self) -> bytes | None:
        """Return the cluster's generation if the stored keys are from another one."""
        wanted = self._cluster.get(owners.GENERATION.prefix) if self._cluster is not None else b""
        stored = self._table.get(_GENERATION_NAME)
        return wanted if wanted and wanted != stored else None

    async def _rotate(self, now_s: int, generation: bytes | None) -> bool:
        """Store a new key, and return whether that succeeded. A new `generation` keeps no other.

        If two nodes rotate at once, one key is lost, and its clients need a full handshake.
        """
        if generation is not None:
            self._spare = None  # A failed write may still have replicated it.
        records = [self._get_spare(now_s), *self._records][: 1 if generation else KEY_COUNT]
        # All nodes of a new cluster make a first key at once. A late one must not replace the key
        # that has already signed cookies.
        is_first = generation is None and not self._table.get(_NAME)
        write = self._table.create if is_first else self._table.put
        try:
            await write(_NAME, b"".join(_RECORD.pack(*each) for each in records))
            if generation is not None:
                await self._table.put(_GENERATION_NAME, generation)
        except (OSError, NeuroCacheError) as error:
            # The cluster has no leader. The nodes converge once it has one.
            _log.debug("ticket keys not stored yet", extra={"reason": str(error)})
            return False
        self._spare = None
        self._on_store_change()
        return True

    def _get_spare(self, now_s: int) -> tuple[int, bytes]:
        if self._spare is None:
            self._spare = (now_s, secrets.token_bytes(KEY_BYTES))
        return self._spare


def _now_s() -> int:
    return int(time.time())
