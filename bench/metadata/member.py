"""A node that holds metadata in `bench.metadata.cluster`: a member of the group, without edge.

    python -m bench.metadata.member NODE DATA PEERS VOTERS

Owns the composition, and the orders it takes on standard input: a line `announce FIRST LAST RATE`
makes it hold the objects with these numbers (RATE a second; 0: as fast as they are taken), `count`
asks for what it knows. Each is answered with a line of JSON. Never measures.
"""

from __future__ import annotations

import asyncio
import gc
import json
import sys
import time
from pathlib import Path
from typing import Any

import uvloop

from bench.metadata.cluster import EXPIRES_AT, SIZE_BYTES, key_of
from neuro.clock import SystemClock
from neuro.cluster.control_plane.control_plane import ClusterControlPlane
from neuro.cluster.control_plane.raft_log import RaftLog
from neuro.cluster.kv import CommandResult
from neuro.cluster.log.disk import RealDisk
from neuro.cluster.log.storage import BootstrapOptions
from neuro.cluster.member.driver import Driver
from neuro.cluster.member.replicated_state import ReplicatedState
from neuro.cluster.member.tick_proposer import TickProposer
from neuro.cluster.metadata.directory_api import Announcement
from neuro.cluster.replica import format_member_address
from neuro.cluster.transport import Member, TransportSettings, make_transport
from neuro.config.value_types import PEERS
from neuro.raft import Configuration
from neuro.server.lifecycle import GC_THRESHOLDS

CLUSTER = "bench"
STEP_S = 0.02
PENDING_MAX = 20_000
"""Of a node's words on their way; far below the bound at which it would begin anew."""


async def start(
    node: int, data: Path, peers_text: str, voters: int
) -> tuple[Driver[CommandResult], Any]:
    """The member, and its plane with the state behind it."""
    peers = PEERS.parse(peers_text)
    addresses = {peer.node: format_member_address(str(peer.raft), "") for peer in peers}
    own = next(peer for peer in peers if peer.node == node)
    ids = sorted(addresses)
    initial_members = Configuration(
        voters=tuple(ids[:voters]),
        learners=tuple(ids[voters:]),
        addresses=tuple(sorted(addresses.items())),
    )
    state = ReplicatedState()
    transport = make_transport(
        TransportSettings(Member(CLUSTER, node, 1), own.raft, is_insecure=True)
    )
    driver = await Driver.start(
        RealDisk(data),
        BootstrapOptions(CLUSTER, node, initial_members, ReplicatedState().snapshot),
        state,
        transport,
        seeds={peer: address for peer, address in addresses.items() if peer != node},
    )
    TickProposer(driver, state, SystemClock()).start()
    plane = ClusterControlPlane(RaftLog(driver, state), f"127.0.0.1:{node}")
    plane.start()
    return driver, plane


async def announce(plane: ClusterControlPlane, first: int, last: int, rate: int) -> None:
    """Holds these objects, as evenly as told."""
    began, told = time.monotonic(), first
    while told < last:
        due = last
        if rate:
            due = min(last, first + int((time.monotonic() - began) * rate))
        capacity = PENDING_MAX - len(plane.member.pending)
        for number in range(told, min(due, told + capacity)):
            key = key_of(number)
            plane.announce(Announcement(key, key * 2, SIZE_BYTES, EXPIRES_AT))
            told = number + 1
        await asyncio.sleep(STEP_S)


async def main(node: int, data: Path, peers_text: str, voters: int) -> None:
    """Runs until standard input ends."""
    driver, plane = await start(node, data, peers_text, voters)
    gc.collect()
    gc.freeze()
    gc.set_threshold(*GC_THRESHOLDS)
    reader = asyncio.StreamReader()
    loop = asyncio.get_running_loop()
    await loop.connect_read_pipe(lambda: asyncio.StreamReaderProtocol(reader), sys.stdin)
    while line := await reader.readline():
        word, *numbers = line.decode("ascii").split()
        if word == "announce":
            await announce(plane, *map(int, numbers))
        response = {
            "nodes": len(plane.nodes()),
            "entries": plane.entry_count,
            "table_bytes": plane.memory_bytes,
            "pending": len(plane.member.pending),
            "dropped": plane.member.pending.dropped,
        }
        sys.stdout.write(json.dumps(response) + "\n")
        sys.stdout.flush()
    await plane.stop()
    await driver.close()


if __name__ == "__main__":
    _, number, directory, group, voter_count = sys.argv
    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        runner.run(main(int(number), Path(directory), group, int(voter_count)))
