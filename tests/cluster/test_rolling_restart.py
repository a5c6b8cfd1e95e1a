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

from tests.support.balancer import Balancer, LoadResults, Page, is_hit, purge, run_balanced_cluster
from tests.support.cluster import Cluster
from tests.support.node_process import wait_until

HOT = [Page(f"/hot/{number}", 2_000 + number) for number in range(20)]
CLIENT_COUNT = 4


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    with run_balanced_cluster(tmp_path) as running:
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
def test_each_node_is_changed_under_load_and_no_request_fails(cluster: Cluster) -> None:
    for served in cluster.nodes.values():
        for page in HOT:
            while not is_hit(served, page):
                pass
    pages, lock = next_pages(7), threading.Lock()

    def next_page() -> Page:
        with lock:
            return next(pages)

    balancer = Balancer(cluster, next_page)
    acknowledged: list[int] = []
    with balancer.running(CLIENT_COUNT) as seen:
        for node in cluster.ids:
            wait_for_responses(seen, 50, *cluster.ids)
            cluster.stop(node)
            purge(cluster, HOT[node])
            acknowledged.append(asyncio.run(write(cluster, node)))
            cluster.spawn(node, "--threads", "2").wait_until_ready()
            kept = [is_hit(cluster.nodes[node], page) for page in HOT if page != HOT[node]]
            assert all(kept[node:]), "it has what it had, but for what was purged"
            wait_for_responses(seen, 5, node)
        wait_until(lambda: min(seen.served.values()) > 50, "over 50 responses from each node")
    assert seen.failures == []
    assert asyncio.run(read(cluster)) == acknowledged == [1, 2, 3]
    threads = [
        node.get_json("/api/v1/config")[1]["edge.threads"] for node in cluster.nodes.values()
    ]
    assert threads == ["2", "2", "2"]


def wait_for_responses(seen: LoadResults, count: int, *nodes: int) -> None:
    """Wait until these nodes have served `count` more requests."""

    def sum_up() -> int:
        return sum(seen.served[node] for node in nodes)

    wanted = sum_up() + count
    wait_until(lambda: sum_up() >= wanted, f"{count} responses from {nodes}")


async def write(cluster: Cluster, number: int) -> int:
    """A write of the store, acknowledged while a node is away."""
    async with cluster.client(timeout_ms=30_000) as client:
        await client.put(f"rolling/{number}", str(number).encode())
    return number


async def read(cluster: Cluster) -> list[int]:
    """All that was written."""
    async with cluster.client() as client:
        return [int(item["value"]) async for item in client.scan("rolling/")]
