"""Real purge logs on a scripted replicated log and network, for tests in virtual time."""

from __future__ import annotations

import asyncio
import contextlib
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from neuro.cluster.backends.callback_list import Signal
from neuro.cluster.backends.replicated_log import NO_IDENTITY, LogUnavailable
from neuro.cluster.coordination.member_calls import MemberCalls
from neuro.cluster.coordination.node_registration import ControlPlaneSettings
from neuro.cluster.coordination.purge_log import ClusterPurgeLog
from neuro.cluster.coordination.responsiveness import Responsiveness
from neuro.cluster.metadata import MetadataStateMachine, Op
from neuro.cluster.metadata.commands import split_messages
from neuro.cluster.metadata.node_registry import NodeRecord
from neuro.engine.cache.purge_rule import Purge, parse_selector
from neuro.kvstore.transport import TransportError
from neuro.util.clock import read_boot_time_s

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Awaitable, Callable

SETTINGS: Final = ControlPlaneSettings()
IDENTITY: Final = b"A" * 16
OTHER_IDENTITY: Final = b"B" * 16
MOMENT_S: Final = 0.001
"""Shorter than every interval of the code under test."""
TEST_S_MAX: Final = 1_000.0
"""Virtual time after which a test is considered to hang."""


def now_s() -> float:
    return asyncio.get_running_loop().time()


async def settle() -> None:
    """Let all tasks run until they wait for a timer or an event."""
    await asyncio.sleep(MOMENT_S)


def make_purge(name: str, kind: str = "url") -> Purge:
    return Purge(0, 0, False, "test", (parse_selector(kind, f"http://site.test/{name}"),))


class Call(NamedTuple):
    at_s: float
    node: int


class Member:
    """One process's replica, lease and transport. It receives nothing before `connect`."""

    def __init__(self, cluster: PurgeCluster, node: int) -> None:
        self.cluster = cluster
        self.node = node
        self.identity = NO_IDENTITY
        self.machine = MetadataStateMachine(entry_count_max=64)
        self.is_connected = False
        self.is_reachable = True
        """Whether the calls of other members arrive."""
        self.propose_error: Exception | None = None
        self.has_caught_up = asyncio.Event()
        self.has_lease = asyncio.Event()
        self.is_removed = asyncio.Event()
        self.sent_calls: list[Call] = []
        self.call_handler: Callable[[int, Any], Awaitable[object]]
        self._synced_at_s = 0.0
        parts: Any = self
        calls = MemberCalls(parts, parts, Responsiveness())
        self.purges = ClusterPurgeLog(parts, parts, calls, SETTINGS)

    def connect(self) -> None:
        """Follow the cluster's log from now on, and take a lease."""
        self.is_connected = True
        self.cluster.set_lease(self.node, is_live=True)
        self.has_caught_up.set()
        self.has_lease.set()

    def disconnect(self) -> None:
        self._synced_at_s = now_s()
        self.is_connected = False

    def receive(self) -> None:
        """Apply what the cluster has committed, and notify as the control plane does."""
        self.identity = self.cluster.identity
        table = self.machine.purges
        for message in self.cluster.messages[table.last_sequence :]:
            table.append(message)
        self.purges.on_applied()
        registry = self.machine.registry
        if list(registry.leases) != self.cluster.leases:
            registry.leases = {n: NodeRecord(n, 1, n, "", "") for n in self.cluster.leases}
            self.purges.confirmations.on_members_changed()

    # -- The replicated log.

    @property
    def cache_nodes(self) -> set[int]:
        return self.cluster.cache_nodes

    @property
    def has_peers(self) -> bool:
        return len(self.cluster.members) > 1

    def is_member(self, node: int) -> bool:
        return node in self.cluster.members

    async def wait_current(self) -> None:
        await self.has_caught_up.wait()

    async def wait_removal(self) -> None:
        await self.is_removed.wait()

    async def propose(self, op: Op, epoch: int, body: bytes, *, timeout_ms: int) -> dict[str, int]:
        assert op is Op.PURGE
        await asyncio.sleep(0)
        if self.propose_error is not None:
            raise self.propose_error
        if not self.is_connected:
            raise LogUnavailable("no quorum")
        self.cluster.commit_times_s.append(now_s())
        self.cluster.messages += split_messages(body)
        self.cluster.replicate()
        return {"sequence": len(self.cluster.messages)}

    # -- The registration.

    @property
    def renewed_at_s(self) -> float:
        return now_s() if self.is_connected else self._synced_at_s

    @property
    def renewed_at_boot_s(self) -> float:
        return read_boot_time_s() - (now_s() - self.renewed_at_s)

    async def wait_for_lease(self) -> bool:
        return await self.has_lease.wait()

    # -- The transport.

    async def call(self, node: int, address: str, request: object, timeout_s: float) -> object:
        self.sent_calls.append(Call(now_s(), node))
        await asyncio.sleep(0)
        peer = self.cluster.members[node]
        if not peer.is_reachable:
            raise TransportError("connection refused")
        return await peer.call_handler(self.node, request)


class PurgeCluster:
    """The committed state of a cluster, and its members."""

    def __init__(self) -> None:
        self.identity = IDENTITY
        self.messages: list[bytes] = []
        self.commit_times_s: list[float] = []
        """When each log entry that a member proposed was committed."""
        self.leases: list[int] = []
        self.system: dict[str, bytes] = {}
        self.system_write_count = 0
        self.on_change: Signal[[]] = Signal()
        """Fires when the leases or the system table change."""
        self.cache_nodes: set[int] = set()
        self.members: dict[int, Member] = {}
        self.exits = contextlib.AsyncExitStack()

    def add(self, node: int) -> Member:
        """Create a member, or replace it as a restart does. The caller enters its purge log."""
        self.cache_nodes.add(node)
        self.members[node] = Member(self, node)
        return self.members[node]

    async def start(self, count: int) -> list[Member]:
        """Start the connected members 1 to `count`."""
        members = [self.add(node) for node in range(1, count + 1)]
        for member in members:
            await self.exits.enter_async_context(member.purges)
            member.connect()
        await settle()
        return members

    def commit(self, *purges: Purge) -> None:
        self.messages += [purge.to_bytes() for purge in purges]
        self.replicate()

    def set_lease(self, node: int, *, is_live: bool) -> None:
        if not is_live:
            self.leases.remove(node)
        elif node not in self.leases:
            self.leases.append(node)
        self.replicate()
        self.on_change()

    def replicate(self) -> None:
        for member in self.members.values():
            if member.is_connected:
                member.receive()


def _cancel_all_tasks() -> None:
    for task in asyncio.all_tasks():
        task.cancel("the test hangs")


@contextlib.asynccontextmanager
async def run_purge_cluster() -> AsyncIterator[PurgeCluster]:
    """Provide an empty cluster, and fail the test if it hangs while virtual time passes."""
    watchdog = asyncio.get_running_loop().call_later(TEST_S_MAX, _cancel_all_tasks)
    cluster = PurgeCluster()
    async with cluster.exits:
        yield cluster
    watchdog.cancel()
