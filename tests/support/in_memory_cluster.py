"""Raft members on one event loop with in-memory disks and network, for tests and benchmarks.

Provides a transport whose links can be cut and a minimal state machine. Callers synchronize by
polling with a deadline (`wait_for`), not by sleeping.
"""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING

from neuro.kvstore.driver.raft_driver import Driver
from neuro.kvstore.driver.settings import DriverSettings
from neuro.kvstore.log.filesystem_interface import Disk, RealDisk
from neuro.kvstore.log.storage import BootstrapOptions
from neuro.kvstore.replica.feature_versions import VERSION
from neuro.kvstore.replica.interfaces import ReplicaError
from neuro.kvstore.replica.transport_interfaces import MemberReceiver, SnapshotSource
from neuro.kvstore.state_machine import CommandResult, KvStateMachine
from neuro.raft import Configuration, LogIndex, Message, NodeId, Options, Role, Term
from neuro.util.service import cancel_tasks
from tests.support.lifecycle import enter_service, exit_service
from tests.support.steady_loop import LoopClock
from tests.support.waiting import wait_for

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

FAST = Options(
    heartbeat_ms=20,
    election_timeout_ms_min=600,
    election_timeout_ms_max=1_200,
    disk_stall_ms_max=120_000,
)
DEADLINE_S = 25.0
"""Shorter than the Raft core's 30 s retry interval, so that no test can rely on a retry."""
PART_BYTES = 1 << 16


class ListMachine:
    """Keeps every payload in order; the result is the payload and how many there are."""

    def __init__(self) -> None:
        self.items: list[bytes] = []
        self._hash = hashlib.sha256()
        self.restores = 0

    @property
    def state_hash(self) -> bytes:
        return self._hash.digest()

    def corrupt_state(self) -> None:
        """Simulate memory corruption of the state."""
        self._hash.update(b"x")

    def apply(self, index: LogIndex, term: Term, payload: bytes) -> tuple[bytes, int]:
        self.items.append(payload)
        self._hash.update(len(payload).to_bytes(4, "big") + payload)
        return payload, len(self.items)

    def snapshot(self) -> Iterator[bytes]:
        frozen = tuple(self.items)
        return (len(item).to_bytes(4, "big") + item for item in frozen)

    def verify(self, chunks: Iterable[bytes]) -> None:
        for _ in chunks:
            pass

    def restore(self, chunks: Iterable[bytes]) -> None:
        data = b"".join(chunks)
        ListMachine.__init__(self)
        self.restores += 1
        offset = 0
        while offset < len(data):
            size = int.from_bytes(data[offset : offset + 4], "big")
            self.apply(0, 0, data[offset + 4 : offset + 4 + size])
            offset += 4 + size


class Network:
    """Links between members; `cut` holds the pairs that hear nothing of each other."""

    def __init__(self) -> None:
        self.receivers: dict[NodeId, MemberReceiver] = {}
        self.cut: set[tuple[NodeId, NodeId]] = set()
        self.interrupt_snapshot_at = 0
        self.snapshot_part_s = 0.0
        self.holds_snapshots = False
        self.offsets_requested: list[int] = []
        self.damage_snapshots = False
        self.loses: Callable[[Message], bool] = lambda _: False
        self.incarnations: Counter[NodeId] = Counter()
        self.met: dict[tuple[NodeId, NodeId], int] = {}
        """For each pair, the last incarnation of the second member that the first has seen."""

    def isolate(self, node: NodeId) -> None:
        self.cut |= {(a, b) for a in range(1, 8) for b in range(1, 8) if (a == node) != (b == node)}

    def heal(self) -> None:
        self.cut.clear()


class MemoryTransport:
    """One member's end of the network."""

    def __init__(self, network: Network, node: NodeId, version: int = VERSION) -> None:
        self._network = network
        self._version = version
        self._node = node
        self._tasks: set[asyncio.Task[None]] = set()
        self.peers: dict[NodeId, str] = {}

    @contextlib.asynccontextmanager
    async def serve(self, receiver: MemberReceiver) -> AsyncIterator[None]:
        self._network.receivers[self._node] = receiver
        self._network.incarnations[self._node] += 1
        yield
        self._network.receivers.pop(self._node, None)
        await cancel_tasks(*self._tasks)

    def set_peers(self, addresses: Mapping[NodeId, str], group: str = "") -> None:
        self.peers = dict(addresses)

    def send(self, messages: Sequence[Message]) -> None:
        for message in messages:
            asyncio.get_running_loop().call_soon(self._deliver, message)

    def _deliver(self, message: Message) -> None:
        receiver = self._reach(message.to)
        if self._network.loses(message):
            return
        own = self._network.receivers.get(self._node)
        if receiver is not None:
            self._meet(message.to, receiver)
            receiver.receive((message,), self._version)
        elif own is not None and message.to not in self._network.receivers:
            own.report_unreachable(message.to)

    def _meet(self, peer: NodeId, receiver: MemberReceiver) -> None:
        pair, incarnation = (peer, self._node), self._network.incarnations[self._node]
        if self._network.met.get(pair, incarnation) < incarnation:
            receiver.report_restarted(self._node)
        self._network.met[pair] = incarnation

    def _reach(self, peer: NodeId) -> MemberReceiver | None:
        if (self._node, peer) in self._network.cut:
            return None
        return self._network.receivers.get(peer)

    def send_snapshot(self, source: SnapshotSource) -> None:
        task = asyncio.get_running_loop().create_task(self._send_snapshot(source))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _send_snapshot(self, source: SnapshotSource) -> None:
        offer = source.offer
        is_delivered = False
        try:
            is_delivered = await self._copy(source)
        except ReplicaError:
            pass
        finally:
            source.close()
        own = self._network.receivers.get(self._node)
        if own is not None:
            own.report_snapshot(offer.message.to, is_delivered)

    async def _copy(self, source: SnapshotSource) -> bool:
        offer = source.offer
        first = self._reach(offer.message.to)
        if first is None:
            return False
        offset = first.begin_snapshot(offer)
        self._network.offsets_requested.append(offset)
        while offset < offer.size_bytes:
            await asyncio.sleep(self._network.snapshot_part_s)
            if self._network.holds_snapshots:
                continue
            receiver = self._reach(offer.message.to)
            limit = self._network.interrupt_snapshot_at
            if receiver is None or (limit and offset >= limit):
                self._network.interrupt_snapshot_at = 0
                return False
            part = source.read(offset, PART_BYTES)
            if self._network.damage_snapshots:
                part = bytes([part[0] ^ 1]) + part[1:]
            receiver.write_snapshot(offer, offset, part)
            held = receiver.write_snapshot(offer, offset, part)
            receiver.write_snapshot(offer, held + 1, b"past a gap")
            offset = held
        await first.finish_snapshot(offer)
        return True


Member = Driver[tuple[bytes, int]]


class InMemoryCluster:
    """Initial members 1..n, each with a disk that survives restarts."""

    def __init__(
        self,
        count: int,
        make_disk: Callable[[NodeId], Disk],
        *,
        settings: DriverSettings | None = None,
        options: Options = FAST,
        segment_bytes: int = 1 << 16,
    ) -> None:
        self.make_disk = make_disk
        self.options = options
        self.settings = settings or DriverSettings(space_reserve_bytes=0, housekeeping_ms=50)
        self.segment_bytes = segment_bytes
        self.cluster_id = "test"
        self.network = Network()
        self.initial_members = Configuration(
            voters=tuple(range(1, count + 1)),
            addresses=tuple((node, f"node-{node}") for node in range(1, count + 1)),
        )
        self.members: dict[NodeId, Member] = {}
        self.make_machine: Callable[[], ListMachine] = ListMachine

    async def start(self, node: NodeId, *, joins: bool = False, version: int = VERSION) -> Member:
        bootstrap = BootstrapOptions(
            self.cluster_id, node, None if joins else self.initial_members, ListMachine().snapshot
        )
        member = await Driver.open(
            self.make_disk(node),
            bootstrap,
            self.make_machine(),
            MemoryTransport(self.network, node, version),
            options=self.options,
            clock=LoopClock(),
            settings=replace(self.settings, version=version),
            seeds=dict(self.initial_members.addresses),
            segment_bytes=self.segment_bytes,
        )
        await enter_service(member)
        self.members[node] = member
        return member

    async def start_all(self) -> None:
        for node in self.initial_members.voters:
            await self.start(node)

    async def stop(self, node: NodeId) -> None:
        await exit_service(self.members.pop(node))

    async def close(self) -> None:
        for node in tuple(self.members):
            await self.stop(node)

    async def leader(self) -> Member:
        """The leader that a quorum follows, once it has committed an entry in its term."""

        def find() -> Member | None:
            for member in self.members.values():
                status = None if member.is_over else member.status()
                if status is not None and status.role == 3 and not member.node.is_change_pending:
                    others = [m for m in self.members.values() if m.node.leader == member.node.id]
                    if len(others) > len(self.initial_members.voters) // 2:
                        return member
            return None

        return await wait_for(find)

    async def settled_leader(self) -> Member:
        """Return the leader once it has recorded member versions and has no entries left to
        propose.
        """
        leader = await self.leader()
        await wait_for(lambda: len(leader.status().versions) == len(self.members))
        return leader

    def items(self, node: NodeId) -> list[bytes]:
        machine = self.members[node].applier.machine
        assert isinstance(machine, ListMachine)
        return machine.items


@contextlib.asynccontextmanager
async def run_driver(
    directory: Path,
) -> AsyncIterator[tuple[Driver[CommandResult], KvStateMachine]]:
    machine = KvStateMachine()
    initial_members = Configuration(voters=(1,), addresses=((1, "127.0.0.1:7001"),))
    driver = await Driver.open(
        RealDisk(directory),
        BootstrapOptions("test", 1, initial_members, KvStateMachine().snapshot),
        machine,
        MemoryTransport(Network(), 1),
        options=FAST,
        settings=DriverSettings(space_reserve_bytes=0),
        clock=LoopClock(),
    )
    async with driver:
        async with asyncio.timeout(60):
            while driver.status().role is not Role.LEADER:
                await asyncio.sleep(0.01)
        # A new leader accepts changes once an entry of its term is committed.
        await driver.read_barrier()
        yield driver, machine
