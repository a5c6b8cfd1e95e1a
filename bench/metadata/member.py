"""A metadata-only cluster member, without an edge, for `bench.metadata.cluster`.

    python -m bench.metadata.member NODE DATA PEERS VOTERS

It reads commands from standard input and responds to each with a line of JSON.
`announce FIRST LAST RATE` announces the objects with these numbers at RATE per second (0 for
unlimited). `count` reports what the member knows.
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
from neuro.cluster.control_plane.raft_backend import RaftLog
from neuro.cluster.kv import CommandResult
from neuro.cluster.log.filesystem_interface import RealDisk
from neuro.cluster.log.storage import BootstrapOptions
from neuro.cluster.member.clock_tick_proposer import TickProposer
from neuro.cluster.member.combined_state_machine import ReplicatedState
from neuro.cluster.member.raft_driver import Driver
from neuro.cluster.metadata.control_plane_interfaces import Announcement
from neuro.cluster.replica_interfaces import format_member_address
from neuro.cluster.transport import Member, TransportSettings, make_transport
from neuro.config.value_types import PEERS
from neuro.raft import Configuration
from neuro.server.lifecycle import GC_THRESHOLDS

CLUSTER = "bench"
STEP_S = 0.02
PENDING_MAX = 20_000
"""Maximum pending announcements, far below the limit at which a node would resynchronize."""


async def start(
    node: int, data: Path, peers_text: str, voters: int
) -> tuple[Driver[CommandResult], Any]:
    """Start the member, and return its Raft driver and its metadata control plane."""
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
    """Announce the objects numbered `first` to `last`, at `rate` per second."""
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
    """Process commands until standard input closes."""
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
