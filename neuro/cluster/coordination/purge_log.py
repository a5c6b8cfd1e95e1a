"""Cluster-wide purge log, ordered and made durable by the replicated log.

It tracks how far this node and its peers have applied purges. The cache applies them itself and
reports its progress with `mark_applied`.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from dataclasses import replace
from typing import TYPE_CHECKING, Final

from neuro.cluster.backends.callback_list import Signal
from neuro.cluster.backends.replicated_log import NO_IDENTITY, CommandRejected
from neuro.cluster.coordination.command_batcher import CommandBatcher
from neuro.cluster.coordination.confirmations import Confirmations, declare_confirmation
from neuro.cluster.coordination.member_calls import CallFailed, Procedure
from neuro.cluster.metadata import Op
from neuro.cluster.metadata.control_plane_interfaces import (
    PurgeProgress,
    PurgeRejected,
    PurgeUncertain,
    Replay,
)
from neuro.engine.cache.purge_rule import Purge, PurgeInvalid, PurgePosition, SelectorKind
from neuro.errors import NeuroCacheError
from neuro.kvstore.replica.interfaces import OutcomeUnknown
from neuro.util.service import Service, cancel_tasks, run_tasks

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable

    from neuro.cluster.backends.replicated_log import ReplicatedLog
    from neuro.cluster.coordination.member_calls import MemberCalls
    from neuro.cluster.coordination.node_registration import ControlPlaneSettings, NodeRegistration

_log = logging.getLogger("neuro.cluster")

REPLAY_MAX: Final = 512
"""Purges per call of `replay`. Applying them occupies the event loop for about 20 ms."""
BATCH_INTERVAL_S: Final = 0.25
"""Least time between the log entries that `append_batched` causes in the entire cluster."""
CONFIRM_PURGE: Final = declare_confirmation("confirm-purge")
BATCH_PURGE: Final[Procedure[bytes, int]] = Procedure("batch-purge", bytes, int, BATCH_INTERVAL_S)


class ClusterPurgeLog(Service):
    """Implementation of `SharedPurgeLog` that stores purges in the replicated log."""

    def __init__(
        self,
        log: ReplicatedLog,
        member: NodeRegistration,
        calls: MemberCalls,
        settings: ControlPlaneSettings,
    ) -> None:
        self._log = log
        self._member = member
        self._settings = settings
        self._batcher = CommandBatcher(log, Op.PURGE, settings)
        self._calls = calls
        self._next_batch: asyncio.Task[None] | None = None
        self._batch_due_s = 0.0
        self.confirmations = Confirmations(
            calls,
            CONFIRM_PURGE,
            list_live=lambda: log.machine.registry.leases,
            get_position=lambda: self.position,
            get_digest=lambda sequence: log.machine.purges.digest(sequence),  # noqa: PLW0108  (a snapshot replaces the table)
        )
        self.position = 0
        self.is_current = False
        self.has_left = False
        self.has_uncommitted = False
        self._identity = log.identity
        self._seen_sequence = 0
        self._seen_table = log.machine.purges
        self._on_purges: Signal[[]] = Signal()
        self._on_position: Signal[[]] = Signal()

    async def _lifespan(self) -> AsyncIterator[None]:
        tasks = run_tasks(self._become_current, self._detect_removal)
        async with tasks, self._batcher, self.confirmations:
            with self._calls.offer(BATCH_PURGE, self._append_to_batch):
                yield
            await cancel_tasks(self._next_batch)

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

    @property
    def synced_at_boot_s(self) -> float:
        """`synced_at_s` by `read_boot_time_s`, which also counts a suspend of the host."""
        return self._member.renewed_at_boot_s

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

    async def append_batched(self, purge: Purge) -> None:
        """Commit a purge of URLs through the node with the oldest lease, or else directly."""
        node = self._log.machine.registry.oldest
        message = purge.to_bytes()
        if node == self._log.node:
            await self._append_to_batch(message)
            return
        wait_s = self._settings.purge_attempt_ms / 1_000
        with contextlib.suppress(TimeoutError, CallFailed):
            async with asyncio.timeout(wait_s):
                await self._calls.call(node, BATCH_PURGE, message)
                return
        await self.append(purge)

    async def _append_to_batch(self, message: bytes) -> int:
        purge = Purge.from_bytes(message)
        if any(selector.kind is not SelectorKind.URL for selector in purge.selectors):
            raise PurgeInvalid("a batched purge can name only URLs")
        if self._next_batch is None or self._next_batch.done():
            self._next_batch = asyncio.create_task(self._wait_for_batch())
        await asyncio.shield(self._next_batch)
        return await self.append(purge)

    async def _wait_for_batch(self) -> None:
        loop = asyncio.get_running_loop()
        await asyncio.sleep(self._batch_due_s - loop.time())
        self._batch_due_s = loop.time() + BATCH_INTERVAL_S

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

    def locate(self, sequence: int) -> PurgePosition:
        """Return the position of the purge with this number in the local replica."""
        digest = self._log.machine.purges.digest(sequence)
        if digest is None:
            return PurgePosition(self._identity, sequence)
        return PurgePosition(self._identity, sequence, digest)

    def has_lost(self, position: PurgePosition) -> bool:
        """Whether the log is known to lack a position, because it was restored or replaced."""
        if position.identity == NO_IDENTITY:
            return False
        if position.identity != self._identity:
            # The identity is provisional until the replica has received anything from the cluster.
            return self.is_current or self.last_sequence > 0
        if position.sequence > self.last_sequence:
            return self.is_current
        return self._log.machine.purges.digest(position.sequence) not in (None, position.digest)

    def set_uncommitted(self, *, has_uncommitted: bool) -> None:
        """Record whether this node has applied a purge that the log lacks."""
        if has_uncommitted != self.has_uncommitted:
            self.has_uncommitted = has_uncommitted
            self._on_position()

    def mark_applied(self, sequence: int) -> None:
        """Record that this node's cache has applied all purges up to `sequence`."""
        if sequence > self.position:
            self.position = sequence
            self._on_position()
            self.confirmations.on_position_changed()

    async def wait_applied(self, sequence: int, timeout_s: float) -> PurgeProgress:
        """Wait until all live nodes have applied a purge or time runs out; return the progress."""
        applied = await self.confirmations.collect(sequence, timeout_s)
        own = self._log.node
        members = {own, *self._log.cache_nodes}
        live = members & {own, *self._log.machine.registry.leases}
        return PurgeProgress(
            applied=tuple(sorted(live & applied)),
            pending=tuple(sorted(live - applied)),
            down=tuple(sorted(members - live)),
        )

    def watch_purges(self, listener: Callable[[], None]) -> Callable[[], None]:
        """Call `listener` whenever the purge log changes; return an unsubscribe function."""
        return self._on_purges.watch(listener)

    def watch_position(self, listener: Callable[[], None]) -> Callable[[], None]:
        """Call `listener` whenever `position` advances; return an unsubscribe function."""
        return self._on_position.watch(listener)

    def on_applied(self) -> None:
        """Notify waiters and listeners after the local replica has applied commands."""
        old_table = self._seen_table
        table = self._log.machine.purges  # A snapshot replaces the table.
        self._seen_table = table
        is_continued = table is old_table or table.continues(old_table)
        if self._log.identity != self._identity or not is_continued:
            self._identity = self._log.identity
            self.position = 0  # The numbers now belong to other purges.
        elif table.last_sequence == self._seen_sequence:
            return
        self._seen_sequence = table.last_sequence
        self._on_purges()

    # ------------------------------------------------------------- helpers

    async def _become_current(self) -> None:
        await self._log.wait_current()
        if self._log.has_peers:
            await self._member.wait_for_lease()  # Until then, purges do not wait for this node.
        self.on_applied()  # Makes the identity final before `is_current` is set.
        if self.position > self.last_sequence:
            self.position = 0
        self.is_current = True
        self._on_purges()

    async def _detect_removal(self) -> None:
        await self._log.wait_removal()
        self.has_left = True
        self._on_purges()
