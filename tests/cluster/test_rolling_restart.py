"""Rolling restart of three nodes behind a load balancer, under client load.

Each node drains, stops, restarts with other flags and rejoins. No request may fail and no
acknowledged write may be lost.
"""

from __future__ import annotations

import asyncio
import itertools
import random
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from neuro.testbed.cluster import LocalCluster, running_cluster
from neuro.testbed.http_client import fetch
from tests.support.balancer import Balancer, LoadResults, Page, is_hit
from tests.support.cluster_processes import purge
from tests.support.node_process import wait_until

HOT = [Page(f"/hot/{number}", 2_000 + number) for number in range(20)]
CLIENT_COUNT = 4
DRAIN_DELAY = "2s"
"""How long a node keeps serving after it reports not ready. The load balancer checks every 50 ms,
but much less often on a busy host.
"""


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[LocalCluster]:
    extra = ("--set", f"node.drain_delay={DRAIN_DELAY}")
    with running_cluster(tmp_path, count=3, memory="32MiB", extra=extra) as running:
        yield running


def next_pages(seed: int) -> Iterator[Page]:
    """Yield mostly cached URLs, and some misses: fast, slow and with a chunked body."""
    chance = random.Random(seed)
    for number in itertools.count():
        kind = chance.random()
        if kind < 0.7:
            yield chance.choice(HOT)
        elif kind < 0.85:
            yield Page(f"/cold/{number}", 5_000)
        elif kind < 0.95:
            yield Page(f"/slow/{number}", 5_000, "&delay=150")
        else:
            yield Page(f"/big/{number}", 1_500_000)


@pytest.mark.slow
def test_each_node_is_changed_under_load_and_no_request_fails(cluster: LocalCluster) -> None:
    nodes = cluster.state.nodes
    for node in nodes:
        for page in HOT:
            while not is_hit(node, page):
                pass
    pages, lock = next_pages(7), threading.Lock()

    def next_page() -> Page:
        with lock:
            return next(pages)

    balancer = Balancer(nodes, next_page)
    acknowledged: list[int] = []
    with balancer.running(CLIENT_COUNT) as seen:
        for node in nodes:
            wait_for_responses(seen, 50, *(each.id for each in nodes))
            assert cluster.stop_node(node.id), "it ended by itself"
            others = [each for each in nodes if each.id != node.id]
            purged = HOT[node.id]
            purge(cluster, purged, *others)
            acknowledged.append(asyncio.run(write(cluster, node.id)))
            at = node.command.index("--threads")
            changed = [*node.command[: at + 1], "2", *node.command[at + 2 :]]
            cluster.spawn_node(node.id, changed)
            cluster.wait_until_ready(node.id)
            kept = [is_hit(node, page) for page in HOT if page != purged]
            assert all(kept[node.id :]), "it has what it had, but for what was purged"
            wait_for_responses(seen, 5, node.id)
    assert seen.failures == []
    assert min(seen.served.values()) > 50
    assert asyncio.run(read(cluster)) == acknowledged == [1, 2, 3]
    threads = [fetch(node.admin, "/api/v1/config").json()["edge.threads"] for node in nodes]
    assert threads == ["2", "2", "2"]


def wait_for_responses(seen: LoadResults, count: int, *nodes: int) -> None:
    """Wait until these nodes have served `count` more requests."""

    def sum_up() -> int:
        return sum(seen.served[node] for node in nodes)

    wanted = sum_up() + count
    wait_until(lambda: sum_up() >= wanted, f"{count} responses from {nodes}")


async def write(cluster: LocalCluster, number: int) -> int:
    """A write of the store, acknowledged while a node is away."""
    async with cluster.client(timeout_ms=30_000) as client:
        await client.put(f"rolling/{number}", str(number).encode())
    return number


async def read(cluster: LocalCluster) -> list[int]:
    """All that was written."""
    async with cluster.client() as client:
        return [int(item["value"]) async for item in client.scan("rolling/")]
