"""Faults for a real cluster, each with its own duration and recovery.

At most a minority fails permanently at a time, except when all members are killed together. The
only guarantee then is that no acknowledged write is lost.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import random
import signal
from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from neuro.kvstore.client_protocol.errors import ClientError
from tests.soak.members import (
    fill_disk,
    free_disk,
    has_slow_disks,
    has_small_disks,
    heal,
    set_sync_faults,
    wait_until_served,
    wipe,
)
from tests.support.cluster import Cluster
from tests.support.networks import NamespaceNetwork
from tests.support.raft_members import (
    find_leader,
    wait_for_leader,
    wait_until_caught_up,
)

SLOW_SYNC_US = 150_000


@dataclass(frozen=True)
class Fault:
    """A fault. `run` injects it, and either heals it or leaves that to the end of the round."""

    name: str
    run: Callable[[Cluster, random.Random], Awaitable[None]]
    needs: Callable[[Cluster], bool] = lambda _: True


async def _pick_victim(cluster: Cluster, chance: random.Random) -> int:
    """Pick a member, the leader half of the time."""
    if chance.random() < 0.5:
        leader = await find_leader(cluster)
        if leader:
            return leader
    return chance.choice(cluster.ids)


async def _last(chance: random.Random, low_s: float, high_s: float) -> None:
    await asyncio.sleep(chance.uniform(low_s, high_s))


async def kill_one(cluster: Cluster, chance: random.Random) -> None:
    node = await _pick_victim(cluster, chance)
    cluster.kill(node)
    await _last(chance, 0.0, 4.0)
    cluster.spawn(node)


async def kill_all(cluster: Cluster, chance: random.Random) -> None:
    for node in cluster.ids:
        cluster.kill(node)
    for node in chance.sample(cluster.ids, len(cluster.ids)):
        await _last(chance, 0.0, 0.5)
        cluster.spawn(node)
    await (wait_until_served if cluster.etcd else wait_for_leader)(cluster)


async def pause_one(cluster: Cluster, chance: random.Random) -> None:
    node = await _pick_victim(cluster, chance)
    cluster.nodes[node].signal(signal.SIGSTOP)
    await _last(chance, 0.2, 6.0)
    cluster.nodes[node].signal(signal.SIGCONT)


async def isolate_one(cluster: Cluster, chance: random.Random) -> None:
    node = await _pick_victim(cluster, chance)
    for other in cluster.ids:
        if other != node:
            cluster.network.block(node, other)
            cluster.network.block(other, node)
    await _last(chance, 0.5, 8.0)
    cluster.network.heal()


async def deafen_one(cluster: Cluster, chance: random.Random) -> None:
    """Drop all packets to one member."""
    node = await _pick_victim(cluster, chance)
    for other in cluster.ids:
        if other != node:
            cluster.network.block(node, other)
    await _last(chance, 0.5, 8.0)
    cluster.network.heal()


async def silence_one(cluster: Cluster, chance: random.Random) -> None:
    """Drop all packets from one member."""
    node = await _pick_victim(cluster, chance)
    for other in cluster.ids:
        if other != node:
            cluster.network.block(other, node)
    await _last(chance, 0.5, 8.0)
    cluster.network.heal()


async def cut_one_direction(cluster: Cluster, chance: random.Random) -> None:
    hearer, speaker = chance.sample(cluster.ids, 2)
    cluster.network.block(hearer, speaker)
    await _last(chance, 0.5, 8.0)
    cluster.network.heal()


async def bridge(cluster: Cluster, chance: random.Random) -> None:
    """Two members do not hear each other; the rest hears both."""
    one, other = chance.sample(cluster.ids, 2)
    cluster.network.block(one, other)
    cluster.network.block(other, one)
    await _last(chance, 0.5, 8.0)
    cluster.network.heal()


async def lose_packets(cluster: Cluster, chance: random.Random) -> None:
    for node in chance.sample(cluster.ids, chance.randint(1, len(cluster.ids))):
        cluster.network.lose(node, chance.choice((5, 20, 40)))
    await _last(chance, 1.0, 6.0)
    cluster.network.heal()


async def fill_disks(cluster: Cluster, chance: random.Random) -> None:
    count = chance.choice((1, 1, len(cluster.ids)))
    victims = chance.sample(cluster.ids, count)
    for node in victims:
        fill_disk(cluster, node, chance.choice((0, 1 << 20, 40 << 20)))
    await _last(chance, 2.0, 8.0)
    for node in victims:
        free_disk(cluster, node)


async def slow_disk(cluster: Cluster, chance: random.Random) -> None:
    node = await _pick_victim(cluster, chance)
    set_sync_faults(cluster, node, chance.choice((20_000, SLOW_SYNC_US, 2_000_000)))
    await _last(chance, 1.0, 7.0)
    set_sync_faults(cluster, node, 0)


async def fail_sync(cluster: Cluster, chance: random.Random) -> None:
    """The next sync fails: the member must end itself rather than try again."""
    node = await _pick_victim(cluster, chance)
    failure_count = cluster.nodes[node].log_file.read_text().count("raft member failed")
    set_sync_faults(cluster, node, 0, next_errno=errno.EIO)
    for _ in range(100):
        if cluster.nodes[node].log_file.read_text().count("raft member failed") > failure_count:
            break
        await asyncio.sleep(0.1)
    else:
        raise AssertionError(f"node {node} went on after a failed sync")
    assert cluster.nodes[node].process.poll() is None, f"node {node} exited with its Raft member"
    cluster.kill(node)
    set_sync_faults(cluster, node, 0)
    await _last(chance, 0.0, 2.0)
    cluster.spawn(node)


async def wipe_one(cluster: Cluster, chance: random.Random) -> None:
    """Replace one member's disk while all others are healthy."""
    heal(cluster)
    await wait_until_caught_up(cluster)
    node = await _pick_victim(cluster, chance)
    wipe(cluster, node)
    cluster.spawn(node)
    await wait_until_caught_up(cluster)


async def take_snapshot(cluster: Cluster, chance: random.Random) -> None:
    async with cluster.client(chance.choice(cluster.ids), timeout_ms=4_000) as client:
        with contextlib.suppress(ClientError):
            await client.call("snapshot_take")


async def transfer(cluster: Cluster, chance: random.Random) -> None:
    async with cluster.client(timeout_ms=4_000) as client:
        with contextlib.suppress(ClientError):
            await client.call("transfer", target=chance.choice(cluster.ids))


async def kill_etcd(cluster: Cluster, chance: random.Random) -> None:
    assert cluster.etcd is not None
    cluster.etcd.kill()
    await _last(chance, 0.0, 4.0)
    await asyncio.to_thread(cluster.etcd.start)


async def pause_etcd(cluster: Cluster, chance: random.Random) -> None:
    assert cluster.etcd is not None
    cluster.etcd.pause()
    await _last(chance, 0.2, 6.0)
    cluster.etcd.resume()


async def cut_off_etcd(cluster: Cluster, chance: random.Random) -> None:
    """Drop etcd's responses to one node, whose writes then have an unknown outcome."""
    assert isinstance(cluster.network, NamespaceNetwork)
    cluster.network.block_servers(chance.choice(cluster.ids))
    await _last(chance, 0.5, 8.0)
    cluster.network.heal()


def _has_raft(cluster: Cluster) -> bool:
    return cluster.etcd is None


def _has_etcd(cluster: Cluster) -> bool:
    return cluster.etcd is not None


def _is_exact(cluster: Cluster) -> bool:
    return cluster.network.is_exact


FAULTS = (
    Fault("kill -9", kill_one),
    Fault("kill -9 all", kill_all),
    Fault("SIGSTOP", pause_one),
    Fault("isolation", isolate_one, _is_exact),
    Fault("deaf", deafen_one),
    Fault("mute", silence_one, _is_exact),
    Fault("one-way cut", cut_one_direction, _is_exact),
    Fault("bridge", bridge, _is_exact),
    Fault("packet loss", lose_packets, _is_exact),
    Fault("full disk", fill_disks, has_small_disks),
    Fault("slow disk", slow_disk, has_slow_disks),
    Fault("failed sync", fail_sync, has_slow_disks),
    Fault("wiped disk", wipe_one, _has_raft),
    Fault("snapshot", take_snapshot, _has_raft),
    Fault("transfer", transfer, _has_raft),
    Fault("kill -9 etcd", kill_etcd, _has_etcd),
    Fault("SIGSTOP etcd", pause_etcd, _has_etcd),
    Fault("cut from etcd", cut_off_etcd, lambda cluster: _has_etcd(cluster) and _is_exact(cluster)),
)


def choose_fault(cluster: Cluster, chance: random.Random) -> Fault:
    """One of those that are possible here."""
    return chance.choice([fault for fault in FAULTS if fault.needs(cluster)])
