"""Replicas of the metadata state machine that share a list of commands instead of a consensus log.

There are no sockets and no disks, so the tests can run in virtual time. The real logs are tested in
`tests/cluster/backends`.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Collection
from typing import Any, NamedTuple, cast

import msgpack

from neuro.cluster.backends.callback_list import Signal
from neuro.cluster.backends.replicated_log import unwrap_result
from neuro.cluster.coordination.member_calls import MemberCalls
from neuro.cluster.coordination.responsiveness import Responsiveness
from neuro.cluster.metadata import MetadataStateMachine, Op, make_command
from neuro.cluster.metadata.combined_state_machine import ReplicatedState
from neuro.cluster.metadata.commands import Command, pack_system_value
from neuro.cluster.metadata.system_table import ANY_REVISION
from neuro.errors import NeuroCacheError
from neuro.kvstore.state_machine import CommandResult
from neuro.kvstore.transport import MemberTransport, TransportError
from tests.support.scripted_origin import OriginRequest

INSTANT_S = 0.001
"""Less than any delay of the product."""


async def run_ready_tasks() -> None:
    """Return once all other tasks wait for a timer or an event. Requires virtual time."""
    await asyncio.sleep(INSTANT_S)


def now_s() -> float:
    return asyncio.get_running_loop().time()


class ReplicaGroup:
    """The committed commands of a cluster, and the network between its members."""

    def __init__(self) -> None:
        self.commands: list[bytes] = []
        self.logs: dict[int, ListLog] = {}
        self.transports: dict[str, DirectTransport] = {}
        self.responsiveness: dict[int, Responsiveness] = {}
        self.calls: list[Call] = []
        self.unreachable: set[int] = set()

    def add_log(self, node: int) -> ListLog:
        log = ListLog(self, node)
        self.logs[node] = log
        log.catch_up()
        return log

    def add_transport(self, node: int) -> MemberTransport:
        transport = DirectTransport(self, node)
        self.transports[transport.advertised] = transport
        return cast("MemberTransport", transport)

    def add_calls(self, node: int) -> MemberCalls:
        """Add a member's log and transport, and return its calls."""
        log = self.add_log(node)
        responsiveness = self.responsiveness[node] = Responsiveness()

        def set_leases() -> None:
            leases = log.machine.registry.leases
            responsiveness.set_leases({each: lease.epoch for each, lease in leases.items()})

        set_leases()
        log.watch(set_leases)
        return MemberCalls(log, self.add_transport(node), responsiveness)

    def commit(self, op: Op, node: int, epoch: int, body: bytes = b"") -> int:
        """Apply a command on all replicas that are not paused, and return its log index."""
        self.commands.append(make_command(op, node, epoch, body))
        for log in self.logs.values():
            if not log.is_paused:
                log.catch_up()
        return len(self.commands)

    def join(self, node: int) -> int:
        """Give a node a new lease, and return its epoch."""
        return self.commit(Op.JOIN, node, 0, f"content:{node} cluster:{node}".encode())

    def expire(self, node: int) -> None:
        current = next(log for log in self.logs.values() if not log.is_paused)
        self.commit(Op.LEAVE, node, current.machine.registry.leases[node].epoch)

    def put(self, name: str, value: bytes) -> None:
        """Write to the system table as some other node."""
        self.commit(Op.SYSTEM, 99, 0, pack_system_value(name, value, ANY_REVISION))


class ListLog:
    """The `ReplicatedLog` of one member of a `ReplicaGroup`."""

    identity = b"i" * 16
    left_nodes = ()

    def __init__(self, group: ReplicaGroup, node: int) -> None:
        self.node = node
        self.is_paused = False
        """Whether the replica applies the commands of others only before one of its own."""
        self.latency_s = 0.0
        self.errors: deque[NeuroCacheError] = deque()
        """The outcomes of the next proposals."""
        self.error: NeuroCacheError | None = None
        """The outcome of all proposals after those."""
        self.proposals: list[Command] = []
        self.compaction_indexes: list[int] = []
        self.is_current = asyncio.Event()
        self.is_current.set()
        self._group = group
        self._state = ReplicatedState()
        self._results: dict[int, CommandResult] = {}
        self._applied_index = 0
        self._on_applied: Signal[[]] = Signal()

    @property
    def machine(self) -> MetadataStateMachine:
        return self._state.metadata

    @property
    def cache_nodes(self) -> Collection[int]:
        return set(self.machine.registry.nodes)

    def catch_up(self) -> None:
        for command in self._group.commands[self._applied_index :]:
            self._applied_index += 1
            self._results[self._applied_index] = self._state.apply(self._applied_index, 1, command)
        self._on_applied()

    def restore_from(self, other: ListLog) -> None:
        """Replace the replica with a snapshot of another one."""
        self._state.restore(other._state.snapshot())
        self._applied_index = other._applied_index
        self._on_applied()

    async def propose(
        self, op: Op, epoch: int, body: bytes = b"", *, timeout_ms: int
    ) -> dict[str, Any]:
        self.proposals.append(Command(op, self.node, epoch, body))
        await asyncio.sleep(self.latency_s)
        if self.errors:
            raise self.errors.popleft()
        if self.error is not None:
            raise self.error
        index = self._group.commit(op, self.node, epoch, body)
        if self.is_paused:
            self.catch_up()
        return unwrap_result(op, self._results[index])

    async def renew(self, *, timeout_ms: int) -> None:
        self.catch_up()

    async def wait_removal(self) -> None:
        await asyncio.Event().wait()

    @property
    def has_peers(self) -> bool:
        return True

    async def wait_for_peers(self) -> None:
        pass

    async def wait_current(self) -> None:
        await self.is_current.wait()

    async def compact_history(self) -> None:
        self.compaction_indexes.append(self._applied_index)

    def is_member(self, node: int) -> bool:
        return node in self.machine.registry.nodes

    def watch(self, listener: Callable[[], None]) -> Callable[[], None]:
        return self._on_applied.watch(listener)


class Call(NamedTuple):
    sender: int
    receiver: int
    request: Any
    timeout_s: float


class DirectTransport:
    """The part of `MemberTransport` that carries calls."""

    def __init__(self, group: ReplicaGroup, node: int) -> None:
        self.advertised = f"cluster:{node}"
        self.call_handler: Callable[[int, Any], Awaitable[object]] | None = None
        self.is_private = True
        self.reset_nodes: list[int] = []
        self._group = group
        self._node = node

    def reset_calls(self, node: int) -> None:
        self.reset_nodes.append(node)

    async def call(self, node: int, address: str, request: OriginRequest, timeout_s: float) -> Any:
        self._group.calls.append(Call(self._node, node, request, timeout_s))
        receiver = self._group.transports.get(address)
        if receiver is None or receiver.call_handler is None or node in self._group.unreachable:
            raise TransportError("connection refused")
        reply = await receiver.call_handler(self._node, _transmit(request))
        return _transmit(reply)


def _transmit(message: object) -> Any:
    return msgpack.unpackb(msgpack.packb(message))
