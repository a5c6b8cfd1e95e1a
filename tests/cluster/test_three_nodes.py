"""Tests of a three-process cluster on both transports: bootstrap, kills, partitions, joins."""

from __future__ import annotations

import asyncio
import shutil
import signal
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from neuro.cluster.pki.cert_renewal import renew
from neuro.kvstore.client_protocol.errors import ClientError
from neuro.kvstore.replica.interfaces import format_member_address
from neuro.testbed.checks.faults import History
from tests.support.cluster_processes import DEADLINE_S, NODES, ProcessCluster, running_cluster


@pytest.fixture(params=[pytest.param("tcp", marks=pytest.mark.slow), "quic"])
async def group(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[ProcessCluster]:
    """Three members with certificates."""
    async with running_cluster(tmp_path, request.param) as group:
        yield group


async def test_acknowledged_writes_survive_kill_9_of_the_leader(group: ProcessCluster) -> None:
    leader = await group.wait_for_leader()
    others = [node for node in NODES if node != leader]
    async with group.client() as client:
        for number in range(20):
            await client.put(f"before/{number}", str(number).encode())
        group.kill(leader)
        for number in range(20):
            await client.put(f"after/{number}", str(number).encode())
    assert await group.wait_for_leader(*others) != leader
    async with group.client(*others) as client:
        found = {item["key"]: item["value"] async for item in client.scan()}
    assert found == {
        f"{when}/{number}": str(number).encode()
        for when in ("before", "after")
        for number in range(20)
    }
    group.spawn(leader)
    await group.wait_until_equal(*NODES)
    async with group.client(leader) as client:
        assert (await client.get("after/19"))["value"] == b"19"


@pytest.mark.slow
async def test_the_history_is_linearizable_while_members_fail(group: ProcessCluster) -> None:
    """Kill -9 of the leader, a pause of the next, a one-way cut of the third, all under load."""
    history = History(seed=20_11)
    clients = [group.client(timeout_ms=4_000) for _ in range(4)]
    workers = [
        asyncio.create_task(history.run_client(client, number))
        for number, client in enumerate(clients)
    ]
    try:
        await asyncio.sleep(0.5)
        victim = await group.wait_for_leader()
        group.kill(victim)
        await group.wait_for_leader(*[node for node in NODES if node != victim])
        group.spawn(victim)

        paused = await group.wait_for_leader()
        group.signal(paused, signal.SIGSTOP)
        await group.wait_for_leader(*[node for node in NODES if node != paused])
        group.signal(paused, signal.SIGCONT)

        deaf = await group.wait_for_leader()
        group.relays[deaf].cut()
        await group.wait_for_leader(*[node for node in NODES if node != deaf])
        group.relays[deaf].heal()
        await group.wait_until_caught_up(*NODES)
        async with asyncio.timeout(DEADLINE_S):  # a slow disk lets few through in the meantime
            while sum(op.end < 1 << 62 for op in history.operations) <= 100:
                await asyncio.sleep(0.1)
    finally:
        history.stop()
        await asyncio.gather(*workers)
        for client in clients:
            await client.close()
    await group.wait_until_equal(*NODES)
    history.check()


@pytest.mark.parametrize("group", ["quic"], indirect=True)
@pytest.mark.slow
async def test_certificates_can_be_rotated_while_the_cluster_runs(
    group: ProcessCluster,
) -> None:
    async with group.client() as client:
        await client.put("k", b"old")
        for node in NODES:
            renew(group.directory / "ca", [group.directory / "ca" / f"node-{node}.pem"])
            async with asyncio.timeout(DEADLINE_S):
                while "cluster certificates reloaded" not in group.log_of(node):
                    await client.put("k", b"meanwhile")
                    await asyncio.sleep(0.1)
        # All connections to and from this member are reestablished.
        group.kill(3)
        group.spawn(3)
        await client.put("k", b"new")
    await group.wait_until_equal(*NODES)


@pytest.mark.parametrize("group", ["tcp"], indirect=True)
@pytest.mark.slow
async def test_minority_and_untrusted_client_are_not_served(group: ProcessCluster) -> None:
    files, group.client_tls = group.client_tls, None
    async with group.client(timeout_ms=1_500) as client:
        with pytest.raises(ClientError):
            await client.get("k")
    group.client_tls = files
    leader = await group.wait_for_leader()
    for node in NODES:
        if node != leader:
            group.kill(node)
    async with group.client(leader, timeout_ms=3_000) as client:
        with pytest.raises(ClientError):
            await client.put("k", b"lost")
        with pytest.raises(ClientError):
            await client.get("k")
    for node in NODES:
        if node != leader:
            group.spawn(node)
    await group.wait_for_leader()
    async with group.client() as client:
        await client.put("k", b"kept")
        assert (await client.get("k"))["value"] == b"kept"


@pytest.mark.parametrize("group", ["quic"], indirect=True)
@pytest.mark.slow
async def test_a_fourth_member_joins_through_a_follower_and_catches_up(
    group: ProcessCluster,
) -> None:
    """Only the leader takes a change of members: a follower sends the client there."""
    leader = await group.wait_for_leader()
    follower = next(node for node in NODES if node != leader)
    async with asyncio.timeout(DEADLINE_S):  # it hears of an election after the one who won it
        while not (status := await group.status(follower)) or not status["leader_address"]:
            await asyncio.sleep(0.05)
    assert status["leader_address"] == group.endpoint(leader)
    async with group.client(follower) as client:
        for number in range(50):
            await client.put(f"key/{number}", bytes(1_000))
        group.spawn(4, is_joining=True)
        address = format_member_address(group.relays[4].address, group.endpoint(4))
        change = {"kind": "add_voter", "node": 4, "address": address}
        await client.call("member_change", changes=[change])
        await client.put("last", b"1")
    await group.wait_until_equal(*NODES, 4)
    async with group.client(4) as client:
        assert (await client.get("last", local=True))["value"] == b"1"


@pytest.mark.parametrize("group", ["tcp"], indirect=True)
@pytest.mark.slow
async def test_a_node_with_a_store_of_its_own_is_no_member_until_it_is_emptied(
    group: ProcessCluster,
) -> None:
    """A node started without `--join` has no peers, so its Raft port is closed."""
    group.spawn(4, is_standalone=True)
    await group.wait_for_leader(4)
    async with group.client(4) as client:
        for number in range(30):
            await client.put(f"own/{number}", b"1")
    address = format_member_address(group.relays[4].address, group.endpoint(4))
    async with group.client() as client:
        await client.put("theirs", b"1")
        change = {"kind": "add_learner", "node": 4, "address": address}
        await client.call("member_change", changes=[change])
        for _ in range(20):
            await client.put("theirs", b"2")
            await asyncio.sleep(0.05)
        async with group.client(4) as foreign:
            assert (await foreign.get("own/29"))["value"] == b"1"
            with pytest.raises(ClientError):
                await foreign.get("theirs")
        group.kill(4)
        shutil.rmtree(group.directory / "node-4" / "data" / "raft")
        group.spawn(4, is_joining=True)
        await client.put("last", b"1")
    await group.wait_until_equal(*NODES, 4)
