"""Cluster-wide purge log, ordered and made durable by the replicated log.

It tracks how far this node and its peers have applied purges. The cache applies them itself and
reports its progress with `mark_applied`.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from dataclasses import replace
from hashlib import blake2b
from typing import TYPE_CHECKING, Final

from neuro.cluster.backends.callback_list import Signal
from neuro.cluster.backends.replicated_log import CommandRejected
from neuro.cluster.coordination.command_batcher import CommandBatcher
from neuro.cluster.metadata import Op, commands
from neuro.cluster.metadata.control_plane_interfaces import (
    PurgeProgress,
    PurgeRejected,
    PurgeUncertain,
    Replay,
)
from neuro.engine.cache.purge_rule import Purge, PurgeInvalid
from neuro.errors import NeuroCacheError
from neuro.kvstore.replica.interfaces import OutcomeUnknown
from neuro.util.service import Service, run_tasks

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable

    from neuro.cluster.backends.replicated_log import ReplicatedLog
    from neuro.cluster.coordination.node_registration import ControlPlaneSettings, NodeRegistration
    from neuro.cluster.metadata.node_registry import NodeRegistry

_log = logging.getLogger("neuro.cluster")

REPLAY_MAX: Final = 512
"""Purges per call of `replay`. Applying them occupies the event loop for about 20 ms."""


class ClusterPurgeLog(Service):
    """Implementation of `SharedPurgeLog` that stores purges in the replicated log."""

    def __init__(
        self, log: ReplicatedLog, member: NodeRegistration, settings: ControlPlaneSettings
    ) -> None:
        self._log = log
        self._member = member
        self._settings = settings
        self._batcher = CommandBatcher(log, Op.PURGE, settings)
        self.position = 0
        self.is_current = False
        self.has_left = False
        self._log_identity = self._identity = log.identity
        self._seen_sequence = 0
        self._seen: tuple[NodeRegistry, int] | None = None
        self._on_purges: Signal[[]] = Signal()
        self._on_position: Signal[[]] = Signal()
        self._position_changed = asyncio.Event()
        self._registry_changed = asyncio.Event()

    async def _lifespan(self) -> AsyncIterator[None]:
        unsubscribe = self._member.on_epoch.watch(lambda _: self._position_changed.set())
        async with (
            run_tasks(self._become_current, self._report_position, self._detect_removal),
            self._batcher,
        ):
            yield
            unsubscribe()

    @property
    def identity(self) -> bytes:
        """ID of the purge log. Sequence numbers are comparable only under the same ID."""
        return self._identity

    @property
    def last_sequence(self) -> int:
        """Sequence number of the newest purge in the local replica."""
        return self._log.machine.purges.last_sequence

    @property
    def synced_at_s(self) -> float:
        """Event loop time up to which all committed purges are known to be in the local replica."""
        return self._member.renewed_at_s

    async def append(self, purge: Purge) -> int:
        """Commit a purge to the cluster and return its sequence number."""
        message = purge.to_bytes()
        try:
            result, later_count = await self._batcher.submit(message)
        except CommandRejected as error:
            raise PurgeInvalid(f"the cluster rejected the purge: {error.message}") from error
        except OutcomeUnknown as error:
            raise PurgeUncertain(
                f"the purge may or may not have been committed ({error.message}): send it again"
            ) from error
        except NeuroCacheError as error:
            raise PurgeRejected(f"nothing was purged: {error.message}") from error
        return int(result["sequence"]) - later_count

    def replay(self, after: int) -> Replay:
        """Return the next `REPLAY_MAX` purges with a sequence number above `after`, in order.

        The result is marked incomplete if some of them are no longer retained or cannot be decoded.
        """
        messages, is_complete = self._log.machine.purges.after(after, REPLAY_MAX)
        found = []
        for sequence, message in messages:
            try:
                found.append(replace(Purge.from_bytes(message), sequence=sequence))
            except PurgeInvalid as error:
                # An unreadable purge could have matched any object.
                _log.error(
                    "unreadable purge log entry",
                    extra={"sequence": sequence, "reason": error.message},
                )
                is_complete = False
        return Replay(tuple(found), is_complete)

    def mark_applied(self, sequence: int) -> None:
        """Record that this node's cache has applied all purges up to `sequence`."""
        if sequence > self.position:
            self.position = sequence
            self._on_position()
            self._position_changed.set()

    async def wait_applied(self, sequence: int, timeout_s: float) -> PurgeProgress:
        """Wait until all live nodes have applied a purge or time runs out; return the progress."""
        if not (progress := self._compute_progress(sequence)).pending:
            return progress
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                while self._compute_progress(sequence).pending:
                    await self._registry_changed.wait()
        return self._compute_progress(sequence)

    def watch_purges(self, listener: Callable[[], None]) -> Callable[[], None]:
        """Call `listener` whenever the purge log changes; return an unsubscribe function."""
        return self._on_purges.watch(listener)

    def watch_position(self, listener: Callable[[], None]) -> Callable[[], None]:
        """Call `listener` whenever `position` advances; return an unsubscribe function."""
        return self._on_position.watch(listener)

    def on_applied(self) -> None:
        """Notify waiters and listeners after the local replica has applied commands."""
        machine = self._log.machine
        seen = machine.registry, machine.registry.version
        if self._seen != seen:
            self._seen = seen
            self._registry_changed.set()
            self._registry_changed = asyncio.Event()
        last = machine.purges.last_sequence
        is_other = self._log.identity != self._log_identity
        if is_other:
            self._set_identity(self._log.identity)
        elif last < self._seen_sequence:
            self._reset_positions()
        if is_other or last != self._seen_sequence:
            self._seen_sequence = last
            self._on_purges()

    # ------------------------------------------------------------- helpers

    def _set_identity(self, identity: bytes) -> None:
        """Switch to a different log, in which the old position is meaningless."""
        self._log_identity = self._identity = identity
        self.position = 0

    def _reset_positions(self) -> None:
        """Change the log ID to force a full replay after the log has lost purges.

        After a restore from backup, sequence numbers are reused for different purges.
        """
        _log.warning("purge log rewound, replaying all purges")
        self._identity = blake2b(self._identity, digest_size=len(self._identity)).digest()
        self.position = 0

    def _compute_progress(self, sequence: int) -> PurgeProgress:
        applied: list[int] = []
        pending: list[int] = []
        down: list[int] = []
        for node, reported in self._list_positions().items():
            position = self.position if node == self._log.node else reported
            (down if position is None else applied if position >= sequence else pending).append(
                node
            )
        return PurgeProgress(tuple(applied), tuple(pending), tuple(down))

    def _list_positions(self) -> dict[int, int | None]:
        """Return the position that each node has reported, or None if it is down, sorted by ID."""
        live = {record.node: record.position for record in self._log.machine.registry.live()}
        return {node: live.get(node) for node in sorted({self._log.node, *self._log.cache_nodes})}

    async def _become_current(self) -> None:
        await self._log.wait_current()
        self.on_applied()  # Makes the identity final before `is_current` is set.
        if self.position > self.last_sequence:
            self._reset_positions()
        self.is_current = True
        self._on_purges()

    async def _detect_removal(self) -> None:
        await self._log.wait_removal()
        self.has_left = True
        self._on_purges()

    async def _report_position(self) -> None:
        while True:
            await self._position_changed.wait()
            self._position_changed.clear()
            epoch, position = self._member.epoch, self.position
            if not epoch:
                continue  # The position is sent when the node registers.
            try:
                await self._log.propose(
                    Op.APPLIED,
                    epoch,
                    commands.POSITION.pack(position),
                    timeout_ms=self._settings.propose_ms,
                )
            except NeuroCacheError as error:
                _log.debug("reporting purge position failed", extra={"reason": error.message})
                await asyncio.sleep(self._settings.retry_s)
                self._position_changed.set()
