"""Measures purges as steady traffic on three real nodes, and exits with 1 if a target is missed.

It reports the CPU time of a URL purge with empty and with full caches, the origin requests per URL
while unrelated URLs are purged, a burst of purges, and whether a node that has missed 10 minutes
of purges keeps its cache.
"""

from __future__ import annotations

import argparse
import asyncio
import itertools
import re
import sys
import tempfile
import time
from collections import Counter
from pathlib import Path
from typing import Any, Final

from bench.cpu_time import cpu_time_us
from neuro.engine.cache.entry_meta import EntryMeta
from neuro.engine.cache.http_messages import TAGGED
from neuro.native import TIME_NEVER, Slab
from neuro.util.fd_limits import raise_limit
from neuro.util.units import Address
from tests.support.cluster import Cluster
from tests.support.program import SOURCES
from tests.support.purge_client import TOKEN
from tests.support.recording_origin import RecordingOrigin, start_tagging_origin
from tests.support.sharing import (
    NODES,
    get_body,
    run_sharing_cluster,
)

CPU_RATIO_MAX: Final = 1.5
REQUESTS_PER_URL_MAX: Final = 1.1
CPU_RATE, SHARING_RATE = 20, 200
"""Purges per second. At the lower rate, purges do not share a batch."""
PHASE_S: Final = 8
BURST_COUNT, BURST_CONNECTIONS = 10_000, 1_000
MISSED_COUNT: Final = 60_000
MEMORY: Final = "768MiB"
_NUMBERS: Final = itertools.count()
HOSTS, OBJECTS_PER_TAG = 10, 1_000


def fill(slab: Slab, count: int) -> None:
    """Store `count` objects across several hosts, with 1,000 objects per tag."""
    for number in range(count):
        tag = b"t%d" % (number % max(1, count // OBJECTS_PER_TAG))
        store(slab, b"http://h%d.example/%d" % (number % HOSTS, number), tag)


def store(slab: Slab, key: bytes, tag: bytes) -> None:
    """Store one 100-byte object with the given key and tag."""
    writing = slab.begin_fill(
        key,
        status=200,
        headers=b"Content-Type: text/plain\r\n",
        headers_304=b"",
        meta=EntryMeta(tags=(tag,)).to_bytes(),
        body_length=100,
        born=1,
        expires=TIME_NEVER - 1,
        flags=TAGGED,
    )
    writing.write(b"x" * 100)
    writing.publish().release()


async def send_purges(
    edges: list[Address], count: int, rate: float, connection_count: int
) -> Counter[int]:
    """Purge `count` URLs that are not cached, one per request, and count the statuses."""
    statuses, turns, started_s = Counter[int](), iter(range(count)), time.monotonic()

    async def run_client(edge: Address) -> None:
        reader, writer = await asyncio.open_connection(edge.host, edge.port)
        for turn in turns:
            await asyncio.sleep(started_s + turn / rate - time.monotonic())
            head = f"PURGE /unrelated/{next(_NUMBERS)} HTTP/1.1\r\nHost: example.org\r\n"
            writer.write(f"{head}Authorization: Bearer {TOKEN}\r\n\r\n".encode())
            response = await reader.readuntil(b"\r\n\r\n")
            length = re.search(rb"(?i)content-length: *(\d+)", response)
            await reader.readexactly(int(length[1]) if length else 0)
            statuses[int(response[9:12])] += 1
        writer.close()

    await asyncio.gather(
        *map(run_client, itertools.islice(itertools.cycle(edges), connection_count))
    )
    return statuses


def list_edges(cluster: Cluster) -> list[Address]:
    return [node.edge for node in cluster.nodes.values()]


def measure_cpu_ms(cluster: Cluster) -> float:
    """Return the CPU milliseconds of all nodes per purge, without what they use while idle."""

    def read_cpu_ms() -> float:
        return sum(cpu_time_us(node.process.pid) for node in cluster.nodes.values()) / 1_000

    def measure_idle_ms_per_s() -> float:
        before = read_cpu_ms()
        time.sleep(2)
        return (read_cpu_ms() - before) / 2

    while (idle_ms_per_s := measure_idle_ms_per_s()) > 150:
        pass  # The nodes are still scanning and verifying the restored objects.
    before, started_s = read_cpu_ms(), time.monotonic()
    count = asyncio.run(send_purges(list_edges(cluster), CPU_RATE * PHASE_S, CPU_RATE, 6))[200]
    return (read_cpu_ms() - before - idle_ms_per_s * (time.monotonic() - started_s)) / count


def restart_with_objects(cluster: Cluster, count: int) -> None:
    """Stop each node, add objects to its cache file, and start it again."""
    for number in NODES:
        cluster.stop(number)
        file = max((cluster.directory / str(number)).rglob("*"), key=lambda f: f.stat().st_size)
        slab = Slab(file.stat().st_size, path=str(file))
        fill(slab, count)
        slab.close()
        cluster.spawn(number)
        cluster.wait_until_joined()


async def measure_sharing(cluster: Cluster, origin: RecordingOrigin) -> float:
    """Request new URLs at every node during a stream of purges; return origin requests per URL."""
    count, paths = SHARING_RATE * PHASE_S, []
    purges = asyncio.create_task(send_purges(list_edges(cluster), count, SHARING_RATE, 60))
    while not (await asyncio.wait([purges], timeout=0.01))[0]:
        paths.append(f"/page/{next(_NUMBERS)}")
        for node in NODES:
            await asyncio.to_thread(get_body, cluster, node, paths[-1])
    return sum(origin.request_counts[path] for path in paths) / len(paths)


def measure_absence(cluster: Cluster) -> tuple[bool, float]:
    """Purge while a node is down. Return whether it keeps its cache, and its start time in s."""
    cluster.kill(3)
    asyncio.run(send_purges(list_edges(cluster), MISSED_COUNT, float("inf"), BURST_CONNECTIONS))
    started_s = time.monotonic()
    node = cluster.spawn(3)
    cluster.wait_until_joined()
    is_kept = node.find("cluster purges missed, entire cache purged") is None
    return is_kept and count_objects(cluster) > 0, time.monotonic() - started_s


def count_objects(cluster: Cluster) -> float:
    return min(node.read_metric('cache_objects{state="live"}') for node in cluster.nodes.values())


def run(cluster: Cluster, origin: RecordingOrigin, count: int) -> bool:
    """Print each result, and return whether all targets are met."""
    empty_ms = measure_cpu_ms(cluster)
    restart_with_objects(cluster, count)
    full_ms = measure_cpu_ms(cluster)
    print(f"CPU per URL purge, all nodes: {empty_ms:.2f} ms with no objects,", end=" ")
    print(f"{full_ms:.2f} ms with {count_objects(cluster):,.0f} each ({full_ms / empty_ms:.2f}x)")
    per_url = asyncio.run(measure_sharing(cluster, origin))
    print(f"origin requests per URL at {SHARING_RATE} purges/s: {per_url:.3f}")
    started_s = time.monotonic()
    burst = send_purges(list_edges(cluster), BURST_COUNT, float("inf"), BURST_CONNECTIONS)
    statuses = asyncio.run(burst)
    rate = BURST_COUNT / (time.monotonic() - started_s)
    print(f"burst of {BURST_COUNT:,} purges: statuses {dict(statuses)}, {rate:,.0f} per second")
    is_kept, ready_s = measure_absence(cluster)
    print(f"after {MISSED_COUNT:,} missed purges: cache kept {is_kept}, ready in {ready_s:.1f} s")
    is_cheap = full_ms <= CPU_RATIO_MAX * empty_ms
    return is_cheap and per_url < REQUESTS_PER_URL_MAX and set(statuses) == {200} and is_kept


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--objects", type=int, default=1_000_000, help="on each node")
    parser.add_argument("--control-plane", choices=("raft", "etcd"), default="raft")
    parser.add_argument("--program", type=Path, help="a single binary instead of the sources")
    args = parser.parse_args()
    program = [str(args.program.resolve())] if args.program else SOURCES
    options: dict[str, Any] = {"memory": MEMORY, "program": program}
    raise_limit(4 * BURST_CONNECTIONS)
    with (
        tempfile.TemporaryDirectory() as directory,
        start_tagging_origin() as origin,
        run_sharing_cluster(Path(directory), origin, args.control_plane, **options) as cluster,
    ):
        return 0 if run(cluster, origin, args.objects) else 1


if __name__ == "__main__":
    sys.exit(main())
