"""Rolling upgrade: a cluster runs an older build and this one side by side, node by node.

By default the older build is this one, announcing an older protocol version. `make soak NAME=upgrade`
uses the real previous version. Run it after changing anything that is stored or sent between nodes.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import os
import random
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

from neuro.engine.cache.rendezvous_hash import rank_nodes
from neuro.kvstore.replica.feature_versions import FIRST_VERSION, VARIABLE, VERSION
from neuro.peers.settings import SharingRules
from neuro.testbed.cluster import LocalCluster, running_cluster
from neuro.testbed.cluster_state import NodeState
from neuro.testbed.detached_processes import program_command
from neuro.testbed.http_client import fetch
from tests.support.balancer import HOST, Balancer, Page, is_hit
from tests.support.cluster_processes import purge
from tests.support.node_process import wait_until

if TYPE_CHECKING:
    from neuro.telemetry.schemas.kv_stats import Store
    from neuro.telemetry.schemas.status import Status

OLD_PROGRAM = os.environ.get("NEUROCACHE_OLD_PROGRAM", "")
OLDER = [OLD_PROGRAM] if OLD_PROGRAM else ["env", f"{VARIABLE}={VERSION - 1}", *program_command()]
PAUSE_S = 0.02
"""Pause between writes, which leaves CPU time for starting nodes."""
WRITES_COMPARED = 1_100
"""The number of writes after which members have run a hash check."""
RARE_COUNT = 8
HOT = [Page(f"/hot/{number}", 2_000 + number) for number in range(20)]

# Both builds run with the same file and flags.
# The site rules are part of the rules digest, so sharing works only if the digests match.
CONFIG = """\
[policy]
origin_cost = "high"
online_learning = false

[site.key]
ignored_headers = ["X-App-*"]
ignored_cookies = ["theme"]

[site.cache]
profile = "strict"
set_cookie = "no-store"

[[site.client]]
user_agents = ["BlockedBot"]
action = "deny"
applies_to = "misses"

[site.overload]
mode = "dry-run"
priority_paths = ["/checkout*"]
"""


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[LocalCluster]:
    config = tmp_path / "old.toml"
    config.write_text(CONFIG, encoding="utf-8")
    extra = ("--set", "node.drain_delay=2s", "--config", str(config))
    with running_cluster(tmp_path, count=3, memory="32MiB", extra=extra, program=OLDER) as running:
        yield running


class Writer:
    """Writes numbers to the store from a thread of its own, and keeps what was acknowledged."""

    def __init__(self, cluster: LocalCluster) -> None:
        self._cluster = cluster
        self._stop = threading.Event()
        self.count = 0

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        """Until the block ends."""
        thread = threading.Thread(target=lambda: asyncio.run(self._write()))
        thread.start()
        try:
            yield
        finally:
            self._stop.set()
            thread.join()

    async def _write(self) -> None:
        async with self._cluster.client(timeout_ms=30_000) as client:
            while not self._stop.is_set():
                await asyncio.gather(
                    *(client.put(f"upgrade/{self.count + more}", b"v") for more in range(20))
                )
                self.count += 20
                await asyncio.sleep(PAUSE_S)

    def wait_until_compared(self) -> None:
        """Returns when members have compared their states once more."""
        wanted = self.count + WRITES_COMPARED
        wait_until(lambda: self.count >= wanted, "writes")


@pytest.mark.slow
def test_each_node_is_upgraded_and_one_goes_back_under_load(cluster: LocalCluster) -> None:
    nodes, chance = cluster.state.nodes, random.Random(3)
    cold = (Page(f"/cold/{number}", 5_000) for number in itertools.count())
    lock = threading.Lock()

    def next_page() -> Page:
        with lock:
            return next(cold) if chance.random() < 0.2 else chance.choice(HOT)

    for node, page in itertools.product(nodes, HOT):
        while not is_hit(node, page):
            pass
    writer, balancer = Writer(cluster), Balancer(nodes, next_page)
    with balancer.running(2) as seen, writer.running():
        for node in nodes:
            rare = upgrade(cluster, node)
            check_inherited(node, rare)
            purge(cluster, HOT[node.id], *nodes)
            assert all(is_hit(node, page) for page in HOT[4:]), "it has what it had"
            check_sharing(nodes, f"/shared/{node.id}")
            writer.wait_until_compared()
            assert find_alarms(cluster) == []
        wait_until(lambda: find_versions(cluster) == {1: VERSION, 2: VERSION, 3: VERSION}, "told")
        restart(cluster, nodes[1], OLDER)
        writer.wait_until_compared()
        assert find_alarms(cluster) == []
    assert seen.failures == []
    assert asyncio.run(count_written(cluster)) == writer.count
    versions = cluster.status(1)
    assert versions is not None
    assert get_store(versions)["version"] == FIRST_VERSION, "nothing newer was used"


def restart(cluster: LocalCluster, node: NodeState, program: list[str]) -> None:
    """Ends a node and starts another build on its data."""
    assert cluster.stop_node(node.id), "it ended by itself"
    node.program = program
    cluster.spawn_node(node.id)
    cluster.wait_until_ready(node.id)


def upgrade(cluster: LocalCluster, node: NodeState) -> list[str]:
    """Restart the node on this build, and return URLs it owns that were requested while it was
    down.
    """
    nodes = [each.id for each in cluster.state.nodes]
    others = [each for each in cluster.state.nodes if each is not node]
    pages = (f"/rare/{number}?bytes=700" for number in itertools.count())
    own = (
        page for page in pages if rank_nodes(f"http://{HOST}{page}".encode(), nodes)[0] == node.id
    )
    rare = list(itertools.islice(own, RARE_COUNT + 4))
    assert cluster.stop_node(node.id), "it ended by itself"
    wait_until(lambda: all(count_live(cluster, each) == len(others) for each in others), "it left")
    for page, other in zip(rare, itertools.cycle(others)):
        assert fetch(other.edge, page, headers={"Host": HOST}).status == 200
    node.program = []
    cluster.spawn_node(node.id)
    cluster.wait_until_ready(node.id)
    wait_until(lambda: count_live(cluster, node) == len(nodes), "it is back")
    return rare


def check_inherited(node: NodeState, pages: list[str]) -> None:
    """Check that the node fetches these URLs from their previous owner. Delayed fetches are
    ignored.
    """
    told = []
    for page in pages:
        began_s = time.monotonic()
        status = fetch(node.edge, page, headers={"Host": HOST}).headers["cache-status"]
        if (
            "detail=peer-" in status
            or time.monotonic() - began_s < SharingRules().lookup_timeout_ms / 1_000
        ):
            told.append(status)
    assert len(told) >= RARE_COUNT and all("detail=peer-" in status for status in told), told


def count_live(cluster: LocalCluster, node: NodeState) -> int:
    """Return the number of live peers as this node sees it."""
    document = cluster.status(node.id)
    shared = document["shared"] if document else None
    return len(shared["nodes"]) if shared and shared["epoch"] else 0


def check_sharing(nodes: list[NodeState], path: str) -> None:
    """The nodes get a page from each other."""
    responses = [fetch(node.edge, f"{path}?bytes=900", headers={"Host": HOST}) for node in nodes]
    told = [response.headers.get("cache-status", "") for response in responses]
    assert sum("detail=peer-" in status for status in told) == len(nodes) - 1, told


def get_store(status: Status) -> Store:
    assert status["store"] is not None
    return status["store"]


def find_alarms(cluster: LocalCluster) -> list[object]:
    """Return the alarms of all nodes."""
    documents = [cluster.status(node.id) for node in cluster.state.nodes]
    return [alarm for found in documents if found for alarm in get_store(found)["alarms"]]


def find_versions(cluster: LocalCluster) -> dict[int, int]:
    """Return each member's protocol version as the first node sees it."""
    document = cluster.status(1)
    members = get_store(document)["members"] if document else ()
    return {member["node"]: member["version"] for member in members}


async def count_written(cluster: LocalCluster) -> int:
    """How many keys there are."""
    async with cluster.client() as client:
        return len([item async for item in client.scan("upgrade/")])
