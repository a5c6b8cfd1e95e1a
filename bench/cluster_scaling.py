"""CPU cost of a miss for the other cluster nodes: measured on 12 nodes, simulated for 100.

Run `python -m bench.cluster_scaling [--write] [--check] [--program OTHER]`. One client requests new
URLs from node 1 at a fixed rate. Each process's CPU time is read before and after, and its idle
usage is subtracted. The simulation uses the real announcement rules and the real metadata state
machine at full size. It takes the per-command wake-up cost from the measured cluster.
"""

from __future__ import annotations

import argparse
import asyncio
import functools
import http.client
import itertools
import json
import random
import sys
import tempfile
import time
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Final

from bench.hits.measure import cpu_time_us
from bench.results import PAGES
from bench.slab.sizes import SIZES
from neuro.cache.rendezvous_hash import rank_nodes
from neuro.cluster.control_plane.node_registration import ControlPlaneSettings, pack_counts
from neuro.cluster.kv.command_result import OK
from neuro.cluster.metadata import Op, commands, make_command
from neuro.cluster.metadata.control_plane_interfaces import hash_key
from neuro.cluster.metadata.state_machine import MetadataStateMachine
from neuro.engine.access_log_feed import DRAIN_INTERVAL_S
from neuro.peers.cache_warming import BLOCK_RECORDS_MAX
from neuro.peers.object_announcement_policy import (
    LARGE_BYTES,
    POPULAR_MAX,
    PopularKeys,
    compute_batch_interval_s,
)
from neuro.testbed.cluster import running_cluster

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Sequence

    from neuro.testbed.cluster import LocalCluster

PAGE: Final = PAGES / "cluster-scaling.md"
HOST: Final = "growth.example"
MISSES_PER_S: Final = 200
COMMANDS_PER_S: Final = 20
SITES: Final = ("nasa-http-1995", "epa-http-1995")
ZIPF_EXPONENT: Final = 0.8
NEVER: Final = 2**32 - 1
CpuUsage = tuple[list[int], float]
"""CPU microseconds used by each node, and the elapsed seconds."""
FALLBACK_MISSES_MAX = 256  # `PreviousOwners` in zig/src/shared/cluster.zig.


@dataclass(frozen=True)
class Measured:
    """CPU microseconds per miss on the requested node, the key's owner and all other nodes."""

    nodes: int
    own_key_us: tuple[float, float]
    other_key_us: tuple[float, float, float]
    command_us: float
    """CPU cost of one Raft log command per node, including the leader's share."""
    entries: int


@dataclass(frozen=True)
class Simulated:
    """Simulation results for a cluster whose caches and object directory are full."""

    nodes: int
    objects: int
    entries: int
    table_bytes: int
    commands_per_s: float
    log_bytes_per_s: float
    others_us: float
    """CPU cost per miss on all nodes other than the requested one and the key's owner."""


def measure_cpu(cluster: LocalCluster, work: Callable[[], object]) -> CpuUsage:
    """Run `work`, and return the CPU time that each node used meanwhile."""
    pids = [node.process.pid for node in cluster.state.nodes]
    before, began_s = [cpu_time_us(pid) for pid in pids], time.monotonic()
    work()
    took_s = time.monotonic() - began_s
    return [cpu_time_us(pid) - was for pid, was in zip(pids, before, strict=True)], took_s


def cpu_us_per_operation(busy: CpuUsage, idle: CpuUsage, count: int) -> list[float]:
    """Return each node's CPU microseconds per operation, after subtracting idle usage."""
    pairs = zip(busy[0], idle[0], strict=True)
    return [(spent - anyway * busy[1] / idle[1]) / count for spent, anyway in pairs]


def generate_targets(nodes: int, owner: int) -> Iterator[str]:
    """Yield new URLs whose cache keys belong to node `owner`."""
    for number in itertools.count():
        target = f"/{owner}/{number}?bytes=1024"
        if rank_nodes(f"http://{HOST}{target}".encode(), range(1, nodes + 1))[0] == owner:
            yield target


def miss(cluster: LocalCluster, targets: Sequence[str], per_s: float = MISSES_PER_S) -> None:
    """Request each target from node 1, at `per_s` requests per second."""
    link = http.client.HTTPConnection("127.0.0.1", cluster.state.nodes[0].edge, timeout=30)
    began_s = time.monotonic()
    for number, target in enumerate(targets):
        time.sleep(max(0.0, began_s + number / per_s - time.monotonic()))
        link.request("GET", target, headers={"Host": HOST})
        response = link.getresponse()
        assert (response.status, len(response.read())) == (200, 1_024)
        assert "fwd=uri-miss" in (response.getheader("Cache-Status") or "")
    link.close()


async def write(cluster: LocalCluster, count: int) -> None:
    """Commit `count` commands one at a time, without batching."""
    async with cluster.client(timeout_ms=30_000) as client:
        for _ in range(count):
            await asyncio.gather(client.put("growth", b"v"), asyncio.sleep(1 / COMMANDS_PER_S))


def measure(nodes: int, seconds: float, program: Sequence[str] = ()) -> Measured:
    """Measure the cost of a miss on a new cluster, after previous-owner fallback has ended."""
    count, command_count = int(seconds * MISSES_PER_S), int(seconds * COMMANDS_PER_S)
    with (
        tempfile.TemporaryDirectory(prefix="growth-") as directory,
        running_cluster(
            Path(directory), count=nodes, count_max=nodes, memory="32MiB", program=program
        ) as cluster,
    ):
        targets = [generate_targets(nodes, owner) for owner in (1, 2)]
        for each in targets:
            miss(cluster, list(itertools.islice(each, FALLBACK_MISSES_MAX)), float("inf"))
        time.sleep(seconds / 2)
        pause = functools.partial(time.sleep, seconds)
        idle = measure_cpu(cluster, pause)
        parts = [
            measure_cpu(cluster, functools.partial(miss, cluster, [*itertools.islice(each, count)]))
            for each in targets
        ]
        writes = measure_cpu(cluster, lambda: asyncio.run(write(cluster, command_count)))
        idle = min(idle, measure_cpu(cluster, pause), key=lambda spent: sum(spent[0]) / spent[1])
        own, other = (cpu_us_per_operation(part, idle, count) for part in parts)
        woken = cpu_us_per_operation(writes, idle, command_count)
        status = cluster.status(nodes, timeout_s=30)
        assert status is not None
    return Measured(
        nodes,
        (own[0], sum(own[1:])),
        (other[0], other[1], sum(other[2:])),
        sum(woken) / nodes,
        status["shared"]["entries"],
    )


def large_object_share() -> float:
    """Return the fraction of large objects in the size distributions of two websites."""
    mixes = json.loads(SIZES.read_text())
    counts = [(int(size), count) for site in SITES for size, count in mixes[site].items()]
    return float(sum(n for size, n in counts if size >= LARGE_BYTES) / sum(n for _, n in counts))


class SimulatedCluster:
    """A simulated cluster: one metadata replica that applies the announcements of all nodes."""

    def __init__(self, nodes: int) -> None:
        self.machine = MetadataStateMachine()
        self.commands = self.log_bytes = 0
        self.apply_s = 0.0
        for node in range(1, nodes + 1):  # Each node's epoch equals its ID.
            self.apply(Op.JOIN, node, commands.JOIN_HEAD.pack(600_000, 0, 0))

    def apply(self, op: Op, node: int, body: bytes) -> None:
        """Apply one metadata command from `node`."""
        payload = make_command(op, node, node, body)
        self.commands += 1
        self.log_bytes += len(payload)
        began_s = time.process_time()
        outcome = self.machine.apply(self.commands, 1, payload, 0)
        self.apply_s += time.process_time() - began_s
        assert outcome.code == OK, outcome

    def change(self, node: int, held: Iterable[bytes], gone: Iterable[bytes] = ()) -> None:
        """Apply one batch of added and removed objects from `node`."""
        records = [commands.DIRECTORY_ENTRY.pack(key, key * 2, 1, NEVER) for key in held]
        self.apply(Op.CHANGES, node, commands.pack_changes(records, list(gone)))


def simulate(nodes: int, objects: int, command_us: float, popular: int = POPULAR_MAX) -> Simulated:
    """Simulate one announcement interval in which each node has the most hits that it samples."""
    chance, share, settings = random.Random(1), large_object_share(), ControlPlaneSettings()
    batch_s, fleet = compute_batch_interval_s(nodes), SimulatedCluster(nodes)

    def sample() -> bytes:
        return hash_key(b"%d" % (objects * chance.random() ** (1 / (1 - ZIPF_EXPONENT))))

    lists = {node: PopularKeys(popular) for node in range(1, nodes + 1)}
    large = {
        node: [chance.randbytes(16) for _ in range(int(objects * share / nodes))] for node in lists
    }
    for node, keys in lists.items():
        while len(keys.handles) < popular:
            keys.handles[sample()] = 1
        fleet.change(node, (*large[node], *keys.handles))
    before = fleet.commands, fleet.log_bytes, fleet.apply_s
    large_count = round(MISSES_PER_S * batch_s * share)
    for node, keys in lists.items():
        for _ in range(int(batch_s * BLOCK_RECORDS_MAX / DRAIN_INTERVAL_S)):
            keys.record_hits(sample(), 1, 1)
        admitted, displaced = keys.admit_most_hit()
        fetched = [chance.randbytes(16) for _ in range(large_count)]
        held = (*fetched, *(key for key, _ in admitted))
        fleet.change(node, held, (*large[node][:large_count], *displaced))
        counted = [(key, 1) for key in itertools.islice(keys.handles, settings.counts_max)]
        for _ in range(max(1, round(batch_s / settings.counts_s))):
            fleet.apply(Op.COUNTS, node, pack_counts(counted))
    command_count = fleet.commands - before[0]
    each_node_us = command_count * command_us + (fleet.apply_s - before[2]) * 1e6
    return Simulated(
        nodes,
        objects,
        len(fleet.machine.entries),
        fleet.machine.entries.memory_bytes,
        command_count / batch_s,
        (fleet.log_bytes - before[1]) / batch_s,
        each_node_us * (nodes - 2) / (nodes * MISSES_PER_S * batch_s),
    )


def render(real: Measured, large: Simulated) -> str:
    """Render the results as a Markdown page."""
    own, other = real.own_key_us, real.other_key_us
    return f"""\
# Cluster scaling

CPU time in microseconds that one cache miss (a new 1 KiB URL) costs each part of a cluster, at
{MISSES_PER_S} misses/s, with idle CPU time subtracted. On a busy host, the subtraction makes
the last column uncertain by 100 to 200 us in either direction. Target: all other nodes together
use less CPU time than the node that receives the request.

Generated by `python -m bench.cluster_scaling --write`.

| cluster | receiving node | key owner | all other nodes |
|---|---|---|---|
| {real.nodes} real nodes, local key | {own[0]:.0f} | | {own[1]:.0f} |
| {real.nodes} real nodes, remote key | {other[0]:.0f} | {other[1]:.0f} | {other[2]:.0f} |
| {large.nodes} nodes, simulated | as above | as above | {large.others_us:.0f} |

The target excludes the key owner, which fetches and stores the object on behalf of the
receiving node. That cost does not grow with the cluster. After these misses, the replicated
object directory had {real.entries:,} entries.

The simulation has {large.objects:,} objects, of which {large_object_share():.1%} are large.
Requests follow a Zipf distribution with exponent {ZIPF_EXPONENT}. Each node handles
{MISSES_PER_S} misses/s, and its list of popular keys is full. The object directory then has
{large.entries:,} entries and uses {large.table_bytes / 1e6:.0f} MB on each node. The Raft log
grows by {large.commands_per_s:.0f} commands and {large.log_bytes_per_s / 1e3:.0f} KB per
second. Each command is applied to a real table and is charged the {real.command_us:.0f} us that
a command costs a node of the real cluster. Leases are excluded because their cost does not
depend on misses.
"""


def main() -> int:
    """Run the benchmark and print the results. With `--check`, return 1 if the target is missed."""
    parser = argparse.ArgumentParser(prog="python -m bench.cluster_scaling", description=__doc__)
    parser.add_argument(
        "--write", action="store_true", help="write the results to docs/benchmarks/"
    )
    parser.add_argument(
        "--check",
        action="store_true",
        help="exit with status 1 if a target is missed",
    )
    parser.add_argument("--program", nargs=1, default=(), help="binary to use for the real nodes")
    parser.add_argument(
        "--seconds", type=float, default=8.0, help="duration of each phase (default: 8)"
    )
    options = parser.parse_args()
    real = measure(12, options.seconds, options.program)
    large = simulate(100, 100_000_000, real.command_us)
    print(render(real, large))
    if options.write:
        PAGE.write_text(render(real, large))
    (own, rest), (requested, _, others) = real.own_key_us, real.other_key_us
    return int(options.check and (rest >= own or max(others, large.others_us) >= requested))


if __name__ == "__main__":
    sys.exit(main())
