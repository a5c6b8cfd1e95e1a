"""`ReplicatedLog` backend on the built-in Raft.

Metadata commands share the Raft log with KV commands. Reads use the local replica and never wait.
"""

from __future__ import annotations

import asyncio
from hashlib import blake2b
from typing import TYPE_CHECKING, Any

from neuro.cluster.backends.callback_list import Signal
from neuro.cluster.backends.replicated_log import LogUnavailable, unwrap_result
from neuro.cluster.metadata import Op, make_command
from neuro.cluster.metadata.member_reports import MemberReports
from neuro.errors import NeuroCacheError
from neuro.raft import NotLeader
from neuro.util.tasks import Changes, Watcher

if TYPE_CHECKING:
    from collections.abc import Callable, Collection

    from neuro.cluster.metadata import MetadataStateMachine
    from neuro.cluster.metadata.combined_state_machine import ReplicatedState
    from neuro.cluster.metadata.node_registry import NodeRegistry
    from neuro.kvstore.replica.interfaces import Replica
    from neuro.kvstore.state_machine import CommandResult

_IDENTITY_BYTES = 16
MEMBERSHIP_POLL_S = 1.0
CURRENT_RETRY_S = 0.05
_NEEDS_SPACE = (Op.CHANGES, Op.PATTERNS)
"""Commands that are rejected while a disk is full."""


class RaftLog:
    """Adapter from one Raft member to `ReplicatedLog`. Call `close` when done."""

    def __init__(self, replica: Replica[CommandResult], state: ReplicatedState) -> None:
        self._replica = replica
        self._state = state
        status = replica.status()
        self.node = status.node
        self._cluster_id = status.cluster_id
        self._bootstrap_id = ""
        self._reports = MemberReports()
        self._on_applied: Signal[[]] = Signal()
        self._log_changes, self._leader_changes = Changes(), Changes()
        self._seen: tuple[bytes, NodeRegistry, int] | None = None
        self.close = replica.subscribe(self)

    @property
    def machine(self) -> MetadataStateMachine:
        """The metadata state machine of the local replica."""
        return self._state.metadata

    @property
    def identity(self) -> bytes:
        """16-byte ID of the log, derived from the cluster's name and its bootstrap ID.

        The name alone is not unique, because it has a default. The bootstrap ID is assigned when
        the cluster is created. A joining node learns it with its first configuration, and then
        discards log positions that it saved in any other cluster.
        """
        if not self._bootstrap_id:
            self._bootstrap_id = self._replica.configuration().bootstrap_id
        name = self._cluster_id + self._bootstrap_id
        return blake2b(name.encode(), digest_size=_IDENTITY_BYTES).digest()

    @property
    def cache_nodes(self) -> Collection[int]:
        """IDs of the members that have ever registered, except learners that have left."""
        configuration = self._replica.configuration()
        left = self._reports.list_forgotten(self.machine).intersection(configuration.learners)
        return (self.machine.registry.nodes.keys() & configuration.members()) - left

    async def wait_removal(self) -> None:
        """Wait until this node has been removed from the cluster."""
        watcher = Watcher(self._leader_changes, MEMBERSHIP_POLL_S)
        while not (status := self._replica.status()).is_removed:
            # A member learns of its removal only while it has no leader.
            await watcher.wait(is_busy=not status.leader.node)

    async def wait_for_peers(self) -> None:
        """Wait until the cluster has a second member.

        The node registers only then, so that a single node does not fill its log with lease
        renewals.
        """
        watcher = Watcher(self._log_changes, MEMBERSHIP_POLL_S)
        while len(self._replica.configuration().members()) < 2:
            await watcher.wait()

    async def wait_current(self) -> None:
        """Wait until a read barrier succeeds, so the local replica is up to date."""
        while True:
            try:
                await self._replica.read_barrier()
            except NeuroCacheError:
                await asyncio.sleep(CURRENT_RETRY_S)
            else:
                return

    async def propose(
        self, op: Op, epoch: int, body: bytes = b"", *, timeout_ms: int
    ) -> dict[str, Any]:
        """Commit a metadata command through Raft and return its result; see `ReplicatedLog`."""
        payload = make_command(op, self.node, epoch, body)
        try:
            applied = await self._replica.propose(
                payload, frees_space=op not in _NEEDS_SPACE, timeout_ms=timeout_ms
            )
        except NotLeader as error:
            raise LogUnavailable(error.message) from error
        return unwrap_result(op, applied.result)

    async def compact_history(self) -> None:
        """Take a snapshot and discard all log entries that it covers."""
        await self._replica.take_snapshot(keeps_tail=False)

    def watch(self, listener: Callable[[], None]) -> Callable[[], None]:
        """Call `listener` whenever the metadata changes; return an unsubscribe function."""
        return self._on_applied.watch(listener)

    def on_applied(self, _index: int) -> None:
        """Notify listeners if the metadata changed. Most applied entries are KV commands."""
        self._log_changes.notify()
        machine = self._state.metadata
        registry = machine.registry
        # Every command changes the hash chain, and only the node registry changes with time.
        seen = machine.chain, registry, registry.version
        if seen != self._seen:
            self._seen = seen
            self._on_applied()

    def on_restored(self, _index: int) -> None:
        """Notify listeners that a snapshot has replaced the state."""
        self._log_changes.notify()
        self._on_applied()

    def on_leadership(self, _term: int, _leader: int, _is_leader: bool) -> None:
        """Wake the wait for this node's removal."""
        self._leader_changes.notify()
