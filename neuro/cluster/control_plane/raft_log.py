"""The group's log as our own Raft keeps it: commands are entries beside those of the store.

Owns the translation between a replica and `GroupLog`. Never waits for Raft to read: the state is
this member's replica.
"""

from __future__ import annotations

import asyncio
from hashlib import blake2b
from typing import TYPE_CHECKING, Any

from neuro.cluster.control_plane.listeners import Signal
from neuro.cluster.control_plane.replicated_log import LogUnavailable, take_facts
from neuro.cluster.metadata import Op, make_command
from neuro.errors import NeuroCacheError
from neuro.raft import NotLeader

if TYPE_CHECKING:
    from collections.abc import Callable, Collection

    from neuro.cluster.kv import Outcome
    from neuro.cluster.member.replicated_state import ReplicatedState
    from neuro.cluster.metadata import MetadataMachine
    from neuro.cluster.metadata.node_registry import Registry
    from neuro.cluster.replica import Replica

_IDENTITY_BYTES = 16
GROUP_POLL_S = 1.0
CURRENT_RETRY_S = 0.05
_TAKE_SPACE = (Op.CHANGES, Op.PATTERNS)
"""What nodes say on a full disk only once there is room again."""


class RaftLog:
    """A `GroupLog` over one member; `close` when nobody uses it any more."""

    def __init__(self, replica: Replica[Outcome], state: ReplicatedState) -> None:
        self._replica = replica
        self._state = state
        status = replica.status()
        self.node = status.node
        self._cluster_id = status.cluster_id
        self._group = ""
        self._on_applied: Signal[[]] = Signal()
        self._seen: tuple[bytes, Registry, int] | None = None
        self.close = replica.subscribe(self)

    @property
    def machine(self) -> MetadataMachine:
        """See `GroupLog`."""
        return self._state.metadata

    @property
    def identity(self) -> bytes:
        """See `GroupLog`. A cluster's name has a default; whoever joins learns his group's own name
        with its first configuration, and so forgets positions in another group's log."""
        if not self._group:
            self._group = self._replica.status().configuration.group
        name = self._cluster_id + self._group
        return blake2b(name.encode(), digest_size=_IDENTITY_BYTES).digest()

    @property
    def removed(self) -> Collection[int]:
        """See `GroupLog`."""
        return self._replica.status().configuration.removed

    async def wait_removal(self) -> None:
        """See `GroupLog`."""
        while not self._replica.status().is_removed:
            await asyncio.sleep(GROUP_POLL_S)

    async def wait_company(self) -> None:
        """A member alone has nobody to tell, and its log should not grow for a lease."""
        while len(self._replica.status().configuration.members()) < 2:
            await asyncio.sleep(GROUP_POLL_S)

    async def wait_current(self) -> None:
        """See `GroupLog`."""
        while True:
            try:
                await self._replica.read_barrier()
            except NeuroCacheError:
                await asyncio.sleep(CURRENT_RETRY_S)
            else:
                return

    async def say(
        self, op: Op, epoch: int, body: bytes = b"", *, timeout_ms: int
    ) -> dict[str, Any]:
        """See `GroupLog`."""
        payload = make_command(op, self.node, epoch, body)
        try:
            applied = await self._replica.propose(
                payload, frees_space=op not in _TAKE_SPACE, timeout_ms=timeout_ms
            )
        except NotLeader as error:
            raise LogUnavailable(error.message) from error
        return take_facts(op, applied.result)

    async def forget_past(self) -> None:
        """See `GroupLog`."""
        await self._replica.take_snapshot(keeps_tail=False)

    def watch(self, listener: Callable[[], None]) -> Callable[[], None]:
        """See `GroupLog`."""
        return self._on_applied.watch(listener)

    def on_applied(self, _index: int) -> None:
        """Tells of metadata only: most of what a group applies are keys."""
        machine = self._state.metadata
        registry = machine.registry
        # Every command moves the chain, and only nodes change with time.
        seen = machine.chain, registry, registry.version
        if seen != self._seen:
            self._seen = seen
            self._on_applied()

    def on_restored(self, _index: int) -> None:
        """See `ReplicaListener`."""
        self._on_applied()

    def on_leadership(self, term: int, leader: int, is_leader: bool) -> None:
        """See `ReplicaListener`."""
