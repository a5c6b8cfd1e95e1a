"""`ReplicatedLog` backend on the built-in Raft.

Metadata commands share the Raft log with KV commands. Reads use the local replica and never wait.

A member's replies to Raft heartbeats keep its lease. The leader ends the lease of a silent member,
so only the beginning and the end of a lease are in the log.
"""

from __future__ import annotations

import contextlib
from hashlib import blake2b
from typing import TYPE_CHECKING, Any

from neuro.cluster.backends.callback_list import Signal
from neuro.cluster.backends.replicated_log import LogUnavailable, unwrap_result
from neuro.cluster.metadata import NodeRecord, Op, make_command
from neuro.cluster.metadata.member_reports import MemberRecords
from neuro.errors import NeuroCacheError
from neuro.raft import NotLeader
from neuro.util.backoff import Backoff
from neuro.util.service import Service, run_tasks
from neuro.util.tasks import Changes, Watcher

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable, Collection

    from neuro.cluster.metadata import MetadataStateMachine
    from neuro.cluster.metadata.combined_state_machine import ReplicatedState
    from neuro.kvstore.replica.interfaces import Replica
    from neuro.kvstore.state_machine import CommandResult

_IDENTITY_BYTES = 16
MEMBERSHIP_POLL_S = 1.0
CURRENT_RETRY_S = 0.05
CURRENT_RETRY_S_MAX = 0.2
EXPIRY_CHECKS = 20
"""How often the leader looks for silent members during the TTL of a lease."""
_NEEDS_SPACE = (Op.CHANGES, Op.PATTERNS)
"""Commands that are rejected while a disk is full."""


class RaftLog(Service):
    """Adapter from one Raft member to `ReplicatedLog`."""

    def __init__(
        self, replica: Replica[CommandResult], state: ReplicatedState, *, lease_ttl_ms: int
    ) -> None:
        self._lease_ttl_ms = lease_ttl_ms
        self._has_joined = False
        self._replica = replica
        self._state = state
        status = replica.status()
        self.node = status.node
        self._cluster_id = status.cluster_id
        self._bootstrap_id = ""
        self._records = MemberRecords()
        self._on_applied: Signal[[]] = Signal()
        self._log_changes = Changes()
        self._leader_changes = Changes()
        self._seen_chain = b""

    async def _lifespan(self) -> AsyncIterator[None]:
        unsubscribe = self._replica.subscribe(self)
        async with run_tasks(self._expire_leases):
            yield
        unsubscribe()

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
        members = self._replica.configuration().members()
        return (self.machine.registry.nodes.keys() & members) - self.list_forgotten()

    @property
    def left_nodes(self) -> Collection[int]:
        """IDs of the learners that have left at their shutdown."""
        learners = self._replica.configuration().learners
        return self._records.list_left(self.machine).intersection(learners)

    @property
    def has_peers(self) -> bool:
        """Whether the cluster has a second member. A single node needs no lease."""
        return len(self._replica.configuration().members()) > 1

    def list_forgotten(self) -> set[int]:
        """Return the learners that have left or were forgotten, and have not registered again."""
        learners = self._replica.configuration().learners
        return self._records.list_forgotten(self.machine).intersection(learners)

    async def wait_removal(self) -> None:
        """Wait until this node has been removed from the cluster."""
        watcher = Watcher(self._leader_changes, MEMBERSHIP_POLL_S)
        while True:
            status = self._replica.status()
            if status.is_removed:
                return
            # A member learns of its removal only while it has no leader.
            await watcher.wait(is_busy=not status.leader.node)

    async def wait_for_peers(self) -> None:
        """Wait until the cluster has a second member."""
        watcher = Watcher(self._log_changes, MEMBERSHIP_POLL_S)
        while not self.has_peers:
            await watcher.wait()

    async def wait_current(self) -> None:
        """Wait until a read barrier succeeds, so the local replica is up to date."""
        backoff = Backoff(CURRENT_RETRY_S, CURRENT_RETRY_S_MAX)
        while True:
            try:
                await self._replica.read_barrier()
            except NeuroCacheError:
                await backoff.wait()
            else:
                return

    async def propose(
        self, op: Op, epoch: int, body: bytes = b"", *, timeout_ms: int
    ) -> dict[str, Any]:
        """Commit a metadata command through Raft and return its result; see `ReplicatedLog`."""
        if op is Op.JOIN:
            self._has_joined = True
        payload = make_command(op, self.node, epoch, body)
        try:
            applied = await self._replica.propose(
                payload, frees_space=op not in _NEEDS_SPACE, timeout_ms=timeout_ms
            )
        except NotLeader as error:
            raise LogUnavailable(error.message) from error
        return unwrap_result(op, applied.result)

    async def renew(self, *, timeout_ms: int) -> None:
        """Wait for a read barrier. The end of this node's lease arrives through the log."""
        await self._replica.read_barrier(timeout_ms=timeout_ms)

    def is_member(self, node: int) -> bool:
        """Whether a node is a voter or a learner."""
        return node in self._replica.configuration().members()

    async def _expire_leases(self) -> None:
        tick_s = self._lease_ttl_ms / 1_000 / EXPIRY_CHECKS
        watcher = Watcher(self._leader_changes, tick_s)
        suspects: set[NodeRecord] = set()
        while True:
            silent = self._find_silent()
            # The second check lets a leader that was stalled read the replies that are waiting.
            for record in suspects.intersection(silent or ()):
                with contextlib.suppress(NeuroCacheError):  # Retried at the next check.
                    command = make_command(Op.LEAVE, record.node, record.epoch)
                    await self._replica.propose(command, frees_space=True)
            suspects = silent or set()
            await watcher.wait(is_busy=silent is not None)

    def _find_silent(self) -> set[NodeRecord] | None:
        """Return the leases that should end, or None if this member has none to check."""
        leases = self.machine.registry.leases
        if not leases:
            return None
        status = self._replica.status()
        if status.leader.node != self.node:
            return None
        heard = {peer.node for peer in status.peers if peer.silent_ms < self._lease_ttl_ms}
        if self._has_joined:  # Otherwise, its lease is that of an earlier process.
            heard.add(self.node)
        return {record for node, record in leases.items() if node not in heard}

    async def compact_history(self) -> None:
        """Take a snapshot and discard all log entries that it covers."""
        await self._replica.take_snapshot(keeps_tail=False)

    def watch(self, listener: Callable[[], None]) -> Callable[[], None]:
        """Call `listener` whenever the metadata changes; return an unsubscribe function."""
        return self._on_applied.watch(listener)

    def on_applied(self, _index: int) -> None:
        """Notify listeners if the metadata changed. Most applied entries are KV commands."""
        self._log_changes.notify()
        if self.machine.chain != self._seen_chain:
            self._seen_chain = self.machine.chain
            self._on_applied()

    def on_restored(self, _index: int) -> None:
        """Notify listeners that a snapshot has replaced the state."""
        self._log_changes.notify()
        self._on_applied()

    def on_leadership(self, _term: int, _leader: int, _is_leader: bool) -> None:
        """Wake the wait for this node's removal, and the expiry of leases."""
        self._leader_changes.notify()
