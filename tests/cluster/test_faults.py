"""Short version of `make soak`: partitions, disk faults and corruption on real processes.

Partitions use packet filters in network namespaces, or relays if namespaces are not permitted. The
test property `network` records which was used.
"""

from __future__ import annotations

import asyncio
import contextlib
import random
import subprocess
import sys
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from typing import Any

import pytest

from neuro.kvstore.client.client import Client
from neuro.kvstore.client_protocol.errors import ClientError
from tests.soak import rounds
from tests.soak.faults import FAULTS, Fault
from tests.soak.members import (
    can_mount,
    fill_disk,
    free_disk,
    get_raft_directory,
    heal,
    run_members,
    wipe,
)
from tests.support.cluster import Cluster
from tests.support.kv_history import History
from tests.support.networks import create_network
from tests.support.node_process import clean_environment
from tests.support.raft_members import (
    wait_for_leader,
    wait_until_caught_up,
    wait_until_equal,
)
from tests.support.waiting import wait_for

pytestmark = pytest.mark.slow

NODES = (1, 2, 3)
DEADLINE_S = 60.0
DISK_FAULTS = ("full disk", "failed sync", "slow disk", "wiped disk")
CALM_CALL_COUNT = 15
"""The number of calls that complete between two faults."""


@contextlib.asynccontextmanager
async def running(directory: Path, *, kind: str = "relays", **disks: Any) -> AsyncIterator[Cluster]:
    """Yield three members over TCP that have a leader."""
    network, _ = await create_network(NODES, is_udp=False, kind=kind)
    async with run_members(directory, network, **disks) as cluster:
        yield cluster


async def work_on(history: History) -> None:
    """Wait until more calls have completed."""
    done = len(history.list_completed())
    await wait_for(lambda: len(history.list_completed()) > done + CALM_CALL_COUNT)


async def cut_in_turn(cluster: Cluster, history: History) -> None:
    """Partition the leader in each way until another member leads, then heal the network."""
    is_exact = cluster.network.is_exact
    for cut in ("both ways", "deaf", "mute") if is_exact else ("deaf",):
        victim = await wait_for_leader(cluster)
        others = [node for node in NODES if node != victim]
        for other in others:
            if cut != "mute":
                cluster.network.block(victim, other)
            if cut != "deaf":
                cluster.network.block(other, victim)
        await wait_for_leader(cluster, *others)
        cluster.network.heal()
        await work_on(history)
    if is_exact:
        for node in NODES:
            cluster.network.lose(node, 20)
        await work_on(history)
    victim = await wait_for_leader(cluster)
    cluster.kill(victim)
    await wait_for_leader(cluster, *[node for node in NODES if node != victim])
    await work_on(history)
    heal(cluster)


async def test_history_is_linearizable_under_any_partition(
    tmp_path: Path, record_property: Callable[[str, object], None]
) -> None:
    async with running(tmp_path, kind="auto") as cluster:
        record_property("network", cluster.network.name)
        history = History(seed=3, pause_s_max=0.05)
        async with history.record([cluster.client(timeout_ms=4_000) for _ in range(4)]):
            await cut_in_turn(cluster, history)
        await wait_until_equal(cluster)
        history.check()


async def test_a_full_disk_rejects_puts_only_and_clears_itself(tmp_path: Path) -> None:
    if why := can_mount(tmp_path):
        pytest.skip(f"no small disk can be mounted here: {why}")
    async with running(tmp_path, small_disks=True) as cluster, cluster.client() as client:
        await client.put("kept", b"1")
        await client.put("gone", b"1")
        for node in NODES:
            fill_disk(cluster, node, 20 << 20)
        async with asyncio.timeout(DEADLINE_S):
            with pytest.raises(ClientError) as caught:
                while True:
                    await client.put("more", b"1")
                    await asyncio.sleep(0.05)
        assert caught.value.remote_code == "no_space"
        async with asyncio.timeout(DEADLINE_S):  # each member tells the others a little later
            while {a["kind"] for a in (await client.call("alarms"))["alarms"]} != {"nospace"}:
                await asyncio.sleep(0.05)
        assert (await client.get("kept"))["value"] == b"1"
        await client.delete("gone")
        for node in NODES:
            free_disk(cluster, node)
        async with asyncio.timeout(DEADLINE_S):
            # Each member looks at its disk by itself: one may begin its alarm when another ends it.
            while (await client.call("alarms"))["alarms"] or not await has_space(client):
                await asyncio.sleep(0.05)


async def has_space(client: Client) -> bool:
    try:
        await client.put("more", b"1")
    except ClientError as error:
        assert error.remote_code == "no_space"
        return False
    return True


class ShortestDurations(random.Random):
    """A random generator that gives every fault its shortest duration."""

    def uniform(self, a: float, b: float) -> float:
        return min(a, b)


async def test_a_round_of_every_disk_fault_loses_nothing(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    record_property: Callable[[str, object], None],
) -> None:
    """A round of the soak as it is, but for its choice of faults."""
    async with running(tmp_path, small_disks=not can_mount(tmp_path), slow_disks=True) as cluster:
        faults = [fault for fault in FAULTS if fault.name in DISK_FAULTS and fault.needs(cluster)]
        record_property("faults", [fault.name for fault in faults])

        async def break_disks(cluster: Cluster, chance: random.Random) -> None:
            for fault in faults:
                await fault.run(cluster, chance)

        monkeypatch.setattr(rounds, "choose_fault", lambda *_: Fault("every disk", break_disks))
        report = await rounds.run_round(cluster, 1, ShortestDurations(7), fault_s=0.1)
        assert report.faults == ["every disk"]
        assert await rounds.read_all(cluster, "round-1/") == report.final


def run_ctl(*words: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, "-m", "neuro.cli.main", "ctl", *words],
        capture_output=True,
        text=True,
        check=False,
        env=clean_environment(),
    )


def flip_a_byte(directory: Path) -> Path:
    """Damages the middle of what the log holds."""
    log = max(directory.glob("wal-0*"))
    content = log.read_bytes()
    middle = len(content.rstrip(b"\0")) // 2
    # Zeros may be what fills up a batch, and mean nothing.
    place = next(at for at in range(middle, len(content)) if content[at])
    with log.open("r+b") as file:
        file.seek(place)
        file.write(bytes([content[place] ^ 0x40]))
    return log


async def test_corrupt_member_fails_to_start_and_is_repaired_as_documented(
    tmp_path: Path,
) -> None:
    """docs/guides/cluster/cluster-operations.md, "Repair a damaged member"."""
    async with running(tmp_path) as cluster:
        async with cluster.client() as client:
            for number in range(30):
                await client.put(f"key/{number}", b"v" * 200)
        await wait_until_equal(cluster)
        leader = await wait_for_leader(cluster)
        victim = next(node for node in NODES if node != leader)
        cluster.kill(victim)
        directory = get_raft_directory(cluster, victim)
        log = flip_a_byte(directory)

        result = await asyncio.to_thread(run_ctl, "cluster", "verify", str(directory))
        assert result.returncode == 1
        assert log.name in result.stderr
        assert await asyncio.to_thread(cluster.spawn(victim).wait) == 1
        said = cluster.nodes[victim].log_file.read_text()
        assert log.name in said
        assert "move the directory away" in said

        wipe(cluster, victim)
        cluster.spawn(victim)
        await wait_until_caught_up(cluster)
        await wait_until_equal(cluster)
        async with cluster.client(victim) as client:
            assert (await client.get("key/29", local=True))["value"] == b"v" * 200
