"""Fault injection at every disk operation of a member: no acknowledged write is lost."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from random import Random
from unittest.mock import patch

import pytest

from neuro.errors import NeuroCacheError
from neuro.kvstore.driver.settings import DriverSettings
from neuro.kvstore.log.filesystem_interface import Disk
from neuro.kvstore.replica.interfaces import OutcomeUnknown, ReplicaError
from neuro.raft import NodeId, Options
from neuro.util.invariants import check
from tests.kvstore.log.fault_disk import FaultDisk
from tests.support.in_memory_cluster import DEADLINE_S, InMemoryCluster
from tests.support.waiting import wait_for

QUICK = Options(
    heartbeat_ms=2,
    election_timeout_ms_min=10,
    election_timeout_ms_max=20,
    disk_stall_ms_max=120_000,
)
COMMAND_COUNT = 40
FAULT_COUNT = 6
CLIENT_COUNT = 4


def group_on(disk: FaultDisk) -> InMemoryCluster:
    def make_disk(_: NodeId) -> Disk:
        return disk

    settings = DriverSettings(
        snapshot_entry_count=10, entry_count_kept=3, space_reserve_bytes=0, housekeeping_ms=50
    )
    return InMemoryCluster(1, make_disk, settings=settings, options=QUICK, segment_bytes=2048)


async def write_until_failure(group: InMemoryCluster) -> list[bytes]:
    """Write until the member fails, and return the acknowledged payloads in order."""
    acknowledged: list[bytes] = []
    try:
        member = await group.start(1)
        await wait_for(lambda: member.node.leader == 1 or member.is_over)
        for number in range(COMMAND_COUNT):
            applied = await member.propose(b"%d" % number + b"x" * 200)
            acknowledged.append(applied.result[0])
        await member.take_snapshot()
    except OSError, NeuroCacheError:
        pass
    return acknowledged


@pytest.mark.slow
async def test_acknowledged_writes_survive_a_failure_at_any_operation() -> None:
    failing = 0
    ended = 0
    while True:
        failing += 1 + failing // 12
        disk = FaultDisk()
        group = group_on(disk)
        await group.start(1)
        await group.stop(1)
        disk.operation_count, disk.fail_at = 0, failing
        acknowledged = await write_until_failure(group)
        reached = disk.operation_count
        if 1 in group.members:
            ended += group.members[1].is_over
            await group.stop(1)
        disk.lose_power(Random(failing))
        member = await group.start(1)
        await wait_for(lambda member=member: member.node.leader == 1)  # type: ignore[misc]
        await member.read_barrier()
        items = group.items(1)
        assert items[: len(acknowledged)] == acknowledged, failing
        assert len(items) <= len(acknowledged) + 1
        await group.stop(1)
        if reached < failing:
            break
    assert ended > 10


async def test_failed_member_serves_nothing_and_closes_cleanly() -> None:
    disk = FaultDisk()
    group = group_on(disk)
    member = await group.start(1)
    await wait_for(lambda: member.node.leader == 1)
    tasks = [asyncio.create_task(member.propose(b"%d" % n)) for n in range(50)]
    disk.is_frozen = True
    results = await asyncio.gather(*tasks, return_exceptions=True)
    assert any(isinstance(each, NeuroCacheError) for each in results)
    await group.stop(1)
    await asyncio.wait_for(asyncio.shield(member.ended), DEADLINE_S)


async def test_a_broken_invariant_in_a_tick_ends_the_member() -> None:
    """Without its timer, the member would remain leader but send no heartbeats."""
    group = group_on(FaultDisk())
    member = await group.start(1)
    await wait_for(lambda: member.node.leader == 1)

    def tick(_now: int) -> None:
        check(False, "something can not be")

    setattr(member.node, "tick", tick)  # noqa: B010  (a broken core)
    async with asyncio.timeout(DEADLINE_S):
        assert "something can not be" in await member.ended
    await group.stop(1)


async def test_unreadable_snapshot_only_costs_disk_space() -> None:
    disk = FaultDisk()
    group = group_on(disk)
    member = await group.start(1)
    await wait_for(lambda: member.node.leader == 1)
    await member.propose(b"first")
    before = await member.take_snapshot()
    machine = member.applier.machine

    def refuse(_: Iterable[bytes]) -> None:
        raise ValueError("a row is too long")

    with patch.object(type(machine), "verify", staticmethod(refuse)):
        for number in range(COMMAND_COUNT):
            await member.propose(b"%d" % number)
        with pytest.raises(ReplicaError, match="failed verification"):
            await member.take_snapshot()
        stored = member.status().snapshot
        assert stored is not None
        assert stored.index == before.index
        await group.stop(1)
    again = await group.start(1)
    await wait_for(lambda: again.node.leader == 1)
    await again.read_barrier()
    assert group.items(1) == [b"first", *(b"%d" % number for number in range(COMMAND_COUNT))]
    await group.close()


# -- Three members under power loss and isolation, with clients that record every response. Timers
# and threads are real, so a seed reproduces the faults but not the order of events. The simulator
# in `tests/kvstore/sim` is the deterministic counterpart.


class Clients:
    """Writers of commands that never repeat; each command is sent once."""

    def __init__(self, group: InMemoryCluster, random: Random) -> None:
        self.group = group
        self.random = random
        self.acknowledged: set[bytes] = set()
        self.unknown: set[bytes] = set()
        self.refused: set[bytes] = set()
        self.is_over = False

    async def run(self, client: int) -> None:
        number = 0
        while not self.is_over:
            await asyncio.sleep(0.002)
            members = [each for each in self.group.members.values() if not each.is_over]
            if not members:
                continue
            number += 1
            command = b"client %d command %d" % (client, number)
            try:
                await self.random.choice(members).propose(command, timeout_ms=500)
                self.acknowledged.add(command)
            except OutcomeUnknown:
                self.unknown.add(command)
            except NeuroCacheError:
                self.refused.add(command)


async def cut_power(group: InMemoryCluster, disk: FaultDisk, node: NodeId, random: Random) -> None:
    disk.is_frozen = True
    await asyncio.sleep(random.random() * 0.05)
    await group.stop(node)
    disk.is_frozen = False
    disk.lose_power(random)
    await asyncio.sleep(random.random() * 0.3)
    await group.start(node)


@pytest.mark.slow
@pytest.mark.parametrize("seed", [1, 2])
async def test_acknowledged_commands_survive_power_cuts_and_isolation(seed: int) -> None:
    random = Random(seed)
    disks = {node: FaultDisk() for node in (1, 2, 3)}
    settings = DriverSettings(
        snapshot_entry_count=60, entry_count_kept=10, space_reserve_bytes=0, housekeeping_ms=50
    )
    group = InMemoryCluster(3, disks.__getitem__, settings=settings, segment_bytes=4096)
    await group.start_all()
    await group.leader()
    clients = Clients(group, random)
    tasks = [asyncio.create_task(clients.run(client)) for client in range(CLIENT_COUNT)]
    for fault in range(FAULT_COUNT):
        enough = len(clients.acknowledged) + 40
        await wait_for(lambda enough=enough: len(clients.acknowledged) > enough)  # type: ignore[misc]
        node = random.choice((1, 2, 3))
        if fault % 3 == 2:
            group.network.isolate(node)
            await asyncio.sleep(0.4)
            group.network.heal()
        else:
            await cut_power(group, disks[node], node, random)
    clients.is_over = True
    await asyncio.gather(*tasks)
    leader = await group.leader()
    await leader.propose(b"end")
    for node, member in group.members.items():
        await wait_for(lambda node=node: group.items(node)[-1:] == [b"end"])  # type: ignore[misc]
        await member.read_barrier()
    items = group.items(1)
    assert group.items(2) == items
    assert group.items(3) == items
    assert len(items) == len(set(items))
    assert clients.acknowledged <= set(items)
    assert not clients.refused & set(items)
    assert set(items) <= clients.acknowledged | clients.unknown | {b"end"}
    assert not any(member.alarms() for member in group.members.values())
    await group.close()
