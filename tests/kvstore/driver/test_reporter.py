"""Tests of logging leader changes, alarms and removals, and of lease expiry."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator

import pytest

from neuro.kvstore.driver.clock_tick_proposer import TickProposer
from neuro.kvstore.driver.settings import DriverSettings
from neuro.kvstore.driver.status_reporter import StatusReporter
from neuro.kvstore.replica.interfaces import Alarm, AlarmKind
from neuro.raft import Change, ChangeKind, NodeId
from tests.kvstore.log.fault_disk import FaultDisk
from tests.kvstore.server.api_harness import InMemoryServers, make_client, serve
from tests.support.in_memory_cluster import InMemoryCluster
from tests.support.lifecycle import enter_service, exit_service
from tests.support.steady_loop import LoopClock
from tests.support.waiting import wait_for

SETTINGS = DriverSettings(space_reserve_bytes=0, housekeeping_ms=50)
Disks = dict[NodeId, FaultDisk]


@pytest.fixture
def disks() -> Disks:
    return {node: FaultDisk() for node in range(1, 4)}


@pytest.fixture
async def three(disks: Disks, caplog: pytest.LogCaptureFixture) -> AsyncIterator[InMemoryCluster]:
    caplog.set_level(logging.INFO)
    group = InMemoryCluster(3, disks.__getitem__, settings=SETTINGS)
    await group.start_all()
    yield group
    await group.close()


def find_members(caplog: pytest.LogCaptureFixture, event: str) -> list[int]:
    """Return the `member` field of each record of this event."""
    return [vars(record)["member"] for record in caplog.records if record.msg == event]


@pytest.mark.slow
async def test_leader_change_and_quorum_loss_are_logged_once(
    three: InMemoryCluster, caplog: pytest.LogCaptureFixture
) -> None:
    leader = await three.leader()
    await wait_for(lambda: caplog.text.count("raft leader elected") == 3)
    caplog.clear()
    for node in (1, 2, 3):
        if node != leader.node.id:
            await three.stop(node)
    await wait_for(lambda: "no raft leader" in caplog.text)
    await asyncio.sleep(10 * SETTINGS.housekeeping_ms / 1_000)
    assert caplog.text.count("no raft leader") == 1
    assert "raft leader elected" not in caplog.text


async def test_alarm_is_logged_when_raised_and_cleared(
    three: InMemoryCluster, caplog: pytest.LogCaptureFixture
) -> None:
    leader = await three.leader()
    alarms, reporter = leader.applier.control.alarms, StatusReporter(leader)
    alarms.add(Alarm(9, AlarmKind.NO_SPACE))
    caplog.clear()
    for _ in range(3):
        reporter.poll()
    assert find_members(caplog, "alarm raised") == [9]
    alarms.clear()
    for _ in range(3):
        reporter.poll()
    assert find_members(caplog, "alarm cleared") == [9]


@pytest.mark.parametrize("joins", [True, False])
async def test_a_removed_id_with_an_empty_directory_is_reported(
    three: InMemoryCluster, disks: Disks, caplog: pytest.LogCaptureFixture, joins: bool
) -> None:
    leader = await three.leader()
    await leader.propose(b"x")
    gone = next(node for node in (1, 2, 3) if node != leader.node.id)
    await three.stop(gone)
    await leader.change_members([Change(ChangeKind.REMOVE, gone)])
    disks[gone] = FaultDisk()
    back = await three.start(gone, joins=joins)
    await wait_for(lambda: gone in find_members(caplog, "node removed from cluster"))
    assert back.status().is_removed
    assert back.status().is_voteless
    assert "cannot vote" not in caplog.text
    await leader.propose(b"undisturbed")


# -- The leader drives lease expiry through the log.


class SteadyClock(LoopClock):
    """The wall clock may step either way: no lease depends on it."""

    def wall_ms(self) -> int:
        raise AssertionError("the wall clock was read")

    wall_s = wall_ms


async def start_clocks(cluster: InMemoryServers) -> list[TickProposer]:
    clocks = [TickProposer(item, item.machine, SteadyClock()) for item in cluster.group.replicas]
    for clock in clocks:
        await enter_service(clock)
    return clocks


@pytest.mark.slow
async def test_an_unkept_lease_ends_on_all_members_and_never_early() -> None:
    async with serve(2) as cluster, make_client(cluster.endpoints) as client:
        loop = asyncio.get_running_loop()
        requested_s = loop.time()
        lease = (await client.call("lease_grant", ttl_ms=1_000))["lease"]
        await client.call("put", key="k", value=b"", lease=lease)
        clocks = await start_clocks(cluster)  # Until now, the lease could not expire.
        async with asyncio.timeout(30):
            async for change in client.watch("k", from_revision=2):
                assert change["kind"] == "delete"
                break
        assert loop.time() - requested_s >= 1.0
        await wait_for(lambda: not any(item.machine.lease_count for item in cluster.group.replicas))
        await asyncio.gather(*(exit_service(clock) for clock in clocks))


@pytest.mark.slow
async def test_lease_time_stops_without_a_leader() -> None:
    async with serve() as cluster, make_client(cluster.endpoints) as client:
        (clock,) = await start_clocks(cluster)
        replica = cluster.group.replicas[0]
        await client.call("lease_grant", ttl_ms=1_000)
        async with asyncio.timeout(30):
            while not replica.machine.time_ms:
                await asyncio.sleep(0.01)
            before_ms = replica.machine.time_ms
            cluster.group.leader = 0
            rejections = replica.rejection_count
            while replica.rejection_count < rejections + 2:
                await asyncio.sleep(0.01)
        assert replica.machine.time_ms == before_ms
        assert replica.machine.lease_count == 1
        await exit_service(clock)
