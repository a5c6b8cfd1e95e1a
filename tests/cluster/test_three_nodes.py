"""Tests of a three-process cluster on both transports: bootstrap, kills, partitions, joins."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import shutil
import signal
from collections.abc import AsyncIterator, Sequence
from pathlib import Path
from typing import Any

import pytest

from neuro.cluster.pki.cert_renewal import renew
from neuro.kvstore.client_protocol.errors import ClientError
from neuro.kvstore.replica.interfaces import format_member_address
from tests.soak.members import (
    heal,
)
from tests.support.cluster import Cluster
from tests.support.kv_history import History
from tests.support.networks import RelayNetwork
from tests.support.node_process import DEADLINE_S, running_origin
from tests.support.raft_members import (
    read_member_status,
    wait_for_leader,
    wait_until_caught_up,
    wait_until_equal,
)
from tests.support.waiting import wait_for

NODES = (1, 2, 3)


@pytest.fixture(params=["tcp", "quic"])
async def group(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[Cluster]:
    """Three members with certificates, which reach each other and node 4 through relays."""
    await (relays := RelayNetwork()).start((*NODES, 4), is_udp=request.param == "quic")
    options: dict[str, Any] = {
        "network": relays,
        "transport": request.param,
        "has_tls": True,
        "memory": "8MiB",
    }
    async with contextlib.AsyncExitStack() as stack:
        stack.push_async_callback(relays.close)
        origin = stack.enter_context(running_origin(ttl_s=3_600))
        group = stack.enter_context(Cluster(tmp_path, "--origin", origin.url, **options))
        for node in NODES:
            group.spawn(node)
        await wait_for_leader(group)
        yield group


@pytest.mark.parametrize("group", ["quic"], indirect=True)
async def test_acknowledged_writes_survive_kill_9_of_the_leader(group: Cluster) -> None:
    leader = await wait_for_leader(group)
    others = [node for node in NODES if node != leader]
    async with group.client() as client:
        for number in range(20):
            await client.put(f"before/{number}", str(number).encode())
        group.kill(leader)
        for number in range(20):
            await client.put(f"after/{number}", str(number).encode())
    assert await wait_for_leader(group, *others) != leader
    async with group.client(*others) as client:
        found = {item["key"]: item["value"] async for item in client.scan()}
    assert found == {
        f"{when}/{number}": str(number).encode()
        for when in ("before", "after")
        for number in range(20)
    }
    group.spawn(leader)
    await wait_until_equal(group)
    async with group.client(leader) as client:
        assert (await client.get("after/19"))["value"] == b"19"


async def write_sequence(group: Cluster, acknowledged: list[str]) -> None:
    """Write new keys until canceled, and record the acknowledged ones."""
    async with group.client(timeout_ms=4_000) as client:
        for key in (f"sequence/{number}" for number in itertools.count()):
            with contextlib.suppress(ClientError):
                await client.put(key, b"1")
                acknowledged.append(key)
            await asyncio.sleep(0.02)


async def fail_leaders(group: Cluster) -> None:
    """Kill, pause, cut off and stop the leader in turn. The other nodes must keep serving."""

    def assert_served(nodes: Sequence[int]) -> None:
        for node in nodes:
            assert group.nodes[node].get("/hot")[::2] == (200, b"hello from the origin")

    for fault in ("kill", "pause", "cut", "stop"):
        await asyncio.to_thread(group.wait_until_ready)
        await asyncio.to_thread(assert_served, NODES * 3)
        leader = await wait_for_leader(group)
        others = [node for node in NODES if node != leader]
        if fault == "pause":
            group.nodes[leader].signal(signal.SIGSTOP)
        elif fault == "cut":
            group.network.block(leader, others[0])
        else:
            await asyncio.to_thread(group.kill if fault == "kill" else group.stop, leader)
        await asyncio.to_thread(assert_served, NODES if fault == "cut" else others)
        await wait_for_leader(group, *others)
        await asyncio.to_thread(assert_served, NODES if fault == "cut" else others)
        heal(group)
        await wait_until_caught_up(group)


@pytest.mark.slow
async def test_history_is_linearizable_and_edges_serve_while_leaders_fail(group: Cluster) -> None:
    history, acknowledged = History(seed=20_11), list[str]()
    writer = asyncio.create_task(write_sequence(group, acknowledged))
    try:
        async with history.record([group.client(timeout_ms=4_000) for _ in range(4)]):
            await fail_leaders(group)
            await wait_for(lambda: acknowledged and len(history.list_completed()) > 100)
    finally:
        writer.cancel()
        await asyncio.gather(writer, return_exceptions=True)
    await wait_until_equal(group)
    async with group.client() as client:
        found = {item["key"]: item["value"].decode() async for item in client.scan()}
    assert found.keys() >= set(acknowledged)
    history.record_final_values(found)
    history.check()


@pytest.mark.parametrize("group", ["quic"], indirect=True)
@pytest.mark.slow
async def test_certificates_can_be_rotated_while_the_cluster_runs(
    group: Cluster,
) -> None:
    async with group.client() as client:
        await client.put("k", b"old")
        for node in NODES:
            renew(group.directory / "ca", [group.directory / "ca" / f"node-{node}.pem"])
        for node in NODES:  # Each node polls its files on its own timer, so these waits overlap.
            async with asyncio.timeout(DEADLINE_S):
                while "cluster certificates reloaded" not in group.nodes[node].log_file.read_text():
                    await client.put("k", b"meanwhile")
                    await asyncio.sleep(0.1)
        # All connections to and from this member are reestablished.
        group.kill(3)
        group.spawn(3)
        await client.put("k", b"new")
    await wait_until_equal(group)


@pytest.mark.parametrize("group", ["tcp"], indirect=True)
async def test_minority_and_untrusted_client_are_not_served(group: Cluster) -> None:
    files, group.client_tls = group.client_tls, None
    async with group.client(timeout_ms=1_500) as client:
        with pytest.raises(ClientError):
            await client.get("k")
    group.client_tls = files
    leader = await wait_for_leader(group)
    for node in NODES:
        if node != leader:
            group.kill(node)
    async with (
        group.client(leader, timeout_ms=3_000) as writer,
        group.client(leader, timeout_ms=3_000) as reader,
    ):
        results = await asyncio.gather(
            writer.put("k", b"lost"), reader.get("k"), return_exceptions=True
        )
    assert all(isinstance(result, ClientError) for result in results), results
    for node in NODES:
        if node != leader:
            group.spawn(node)
    await wait_for_leader(group)
    async with group.client() as client:
        await client.put("k", b"kept")
        assert (await client.get("k"))["value"] == b"kept"


@pytest.mark.parametrize("group", ["quic"], indirect=True)
@pytest.mark.slow
async def test_a_fourth_member_joins_through_a_follower_and_catches_up(
    group: Cluster,
) -> None:
    """Only the leader takes a change of members: a follower sends the client there."""
    leader = await wait_for_leader(group)
    follower = next(node for node in NODES if node != leader)
    async with asyncio.timeout(DEADLINE_S):  # it hears of an election after the one who won it
        while (
            not (status := await read_member_status(group, follower))
            or not status["leader_address"]
        ):
            await asyncio.sleep(0.05)
    assert status["leader_address"] == group.get_kv_address(leader)
    async with group.client(follower) as client:
        for number in range(50):
            await client.put(f"key/{number}", bytes(1_000))
        group.spawn(4, "--join", members=(*NODES, 4))
        address = format_member_address(group.network.address(4), group.get_kv_address(4))
        change = {"kind": "add_voter", "node": 4, "address": address}
        await client.call("member_change", changes=[change])
        await client.put("last", b"1")
    await wait_until_equal(group)
    async with group.client(4) as client:
        assert (await client.get("last", local=True))["value"] == b"1"


@pytest.mark.parametrize("group", ["tcp"], indirect=True)
@pytest.mark.slow
async def test_node_with_its_own_store_joins_only_after_it_is_emptied(
    group: Cluster,
) -> None:
    """A node started without `--join` has no peers, so its Raft port is closed."""
    group.spawn(4, members=(4,))
    await wait_for_leader(group, 4)
    async with group.client(4) as client:
        for number in range(30):
            await client.put(f"own/{number}", b"1")
    address = format_member_address(group.network.address(4), group.get_kv_address(4))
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
        shutil.rmtree(group.directory / "4" / "data" / "raft")
        group.spawn(4, "--join", members=(*NODES, 4))
        await client.put("last", b"1")
    await wait_until_equal(group)
