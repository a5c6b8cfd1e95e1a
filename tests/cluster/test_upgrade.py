"""Rolling upgrade: a cluster runs an older build and this one side by side, node by node.

By default the older build is this one, announcing an older protocol version. `make soak NAME=upgrade`
uses the previous release. Run it after changing anything that is stored or sent between nodes.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import os
import random
import threading
import time
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

from neuro.edge.peers.settings import SHARING_RULES
from neuro.engine.cache.rendezvous_hash import rank_nodes
from neuro.kvstore.replica.feature_versions import FIRST_VERSION, VARIABLE, VERSION
from neuro.testbed.http_client import fetch
from tests.support.balancer import HOST, Balancer, Page, is_hit, purge, run_balanced_cluster
from tests.support.node_process import SLOW_POLL_S, ServedNode, wait_until
from tests.support.program import SOURCES, make_previous_program

if TYPE_CHECKING:
    from collections.abc import Iterator

    from tests.support.cluster import Cluster

pytestmark = pytest.mark.real_deadlines

PREVIOUS_TREE = os.environ.get("PREVIOUS_TREE")
OLDER = (
    make_previous_program(Path(PREVIOUS_TREE))
    if PREVIOUS_TREE
    else ["env", f"{VARIABLE}={VERSION - 1}", *SOURCES]
)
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
"""


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    config = tmp_path / "old.toml"
    config.write_text(CONFIG, encoding="utf-8")
    with run_balanced_cluster(tmp_path, "--config", str(config), program=OLDER) as running:
        yield running


class Writer:
    """Writes numbers to the store from a thread of its own, and keeps what was acknowledged."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._stop = threading.Event()
        self._wanted_count = 0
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
                size = 50 if self.count < self._wanted_count else 1
                await asyncio.gather(
                    *(client.put(f"upgrade/{self.count + more}", b"v") for more in range(size))
                )
                self.count += size
                await asyncio.sleep(PAUSE_S)

    def wait_until_compared(self) -> None:
        """Write in large batches until members have compared their states once more."""
        self._wanted_count = self.count + WRITES_COMPARED
        wait_until(lambda: self.count >= self._wanted_count, "writes")


@pytest.mark.slow
def test_each_node_is_upgraded_and_one_goes_back_under_load(cluster: Cluster) -> None:
    nodes, chance = cluster.nodes, random.Random(3)
    cold = (Page(f"/cold/{number}", 5_000) for number in itertools.count())
    lock = threading.Lock()

    def next_page() -> Page:
        with lock:
            return next(cold) if chance.random() < 0.2 else chance.choice(HOT)

    for served, page in itertools.product(nodes.values(), HOT):
        while not is_hit(served, page):
            pass
    writer, balancer = Writer(cluster), Balancer(cluster, next_page)
    with balancer.running(2) as seen, writer.running():
        for node in cluster.ids:
            rare = upgrade(cluster, node)
            if not PREVIOUS_TREE:  # The first start after 0.8 outdates all earlier copies.
                check_inherited(nodes[node], rare)
                assert all(is_hit(nodes[node], page) for page in HOT[4:]), "it has what it had"
            purge(cluster, HOT[node])
            wait_until_used(cluster, node)
            check_sharing(list(nodes.values()), f"/shared/{node}")
            writer.wait_until_compared()
            assert find_alarms(cluster) == []
        wait_until(lambda: find_versions(cluster) == {1: VERSION, 2: VERSION, 3: VERSION}, "told")
        cluster.stop(2)
        cluster.spawn(2).wait_until_ready()  # The cluster's own program is the older one.
        writer.wait_until_compared()
        assert find_alarms(cluster) == []
    assert seen.failures == []
    assert asyncio.run(count_written(cluster)) == writer.count
    assert cluster.read_status(1)["store"]["version"] == FIRST_VERSION, "nothing newer was used"


def upgrade(cluster: Cluster, node: int) -> list[str]:
    """Restart the node on this build, and return URLs it owns that were requested while it was
    down.
    """
    nodes = list(cluster.ids)
    others = [each for each in nodes if each != node]
    pages = (f"/rare/{number}?bytes=700" for number in itertools.count())
    own = (page for page in pages if rank_nodes(f"http://{HOST}{page}".encode(), nodes)[0] == node)
    rare = list(itertools.islice(own, RARE_COUNT + 4))
    cluster.stop(node)
    wait_until(
        lambda: all(count_live(cluster, each) == len(others) for each in others),
        "it left",
        poll_s=SLOW_POLL_S,
    )
    for page, other in zip(rare, itertools.cycle(others)):
        assert fetch(cluster.nodes[other].edge.port, page, headers={"Host": HOST}).status == 200
    cluster.spawn(node, program=SOURCES).wait_until_ready()
    wait_until(lambda: count_live(cluster, node) == len(nodes), "it is back")
    return rare


def check_inherited(node: ServedNode, pages: list[str]) -> None:
    """Check that the node fetches these URLs from their previous owner. Delayed fetches are
    ignored.
    """
    told = []
    for page in pages:
        began_s = time.monotonic()
        status = fetch(node.edge.port, page, headers={"Host": HOST}).headers["cache-status"]
        if (
            "detail=peer-" in status
            or time.monotonic() - began_s < SHARING_RULES.lookup_timeout_ms / 1_000
        ):
            told.append(status)
    assert len(told) >= RARE_COUNT and all("detail=peer-" in status for status in told), told


def count_live(cluster: Cluster, node: int) -> int:
    """Return the number of live peers as this node sees it."""
    shared = cluster.read_status(node)["shared"]
    return len(shared["nodes"]) if shared and shared["epoch"] else 0


def wait_until_used(cluster: Cluster, node: int) -> None:
    """Wait until the others fetch from a node again. They avoid it after failed connections."""
    ids, pages = list(cluster.ids), (f"/used/{number}?bytes=700" for number in itertools.count())
    own = (page for page in pages if rank_nodes(f"http://{HOST}{page}".encode(), ids)[0] == node)

    def is_used_by(other: int) -> bool:
        response = fetch(cluster.nodes[other].edge.port, next(own), headers={"Host": HOST})
        return f"detail=peer-{node}" in response.headers["cache-status"]

    wait_until(lambda: all(map(is_used_by, {*ids} - {node})), "it is used", poll_s=SLOW_POLL_S)


def check_sharing(nodes: list[ServedNode], path: str) -> None:
    """The nodes get a page from each other."""
    responses = [
        fetch(node.edge.port, f"{path}?bytes=900", headers={"Host": HOST}) for node in nodes
    ]
    told = [response.headers.get("cache-status", "") for response in responses]
    assert sum("detail=peer-" in status for status in told) == len(nodes) - 1, told


def find_alarms(cluster: Cluster) -> list[object]:
    """Return the alarms of all nodes."""
    return [alarm for node in cluster.ids for alarm in cluster.read_status(node)["store"]["alarms"]]


def find_versions(cluster: Cluster) -> dict[int, int]:
    """Return each member's protocol version as the first node sees it."""
    members = cluster.read_status(1)["store"]["members"]
    return {member["node"]: member["version"] for member in members}


async def count_written(cluster: Cluster) -> int:
    """How many keys there are."""
    async with cluster.client() as client:
        return len([item async for item in client.scan("upgrade/")])
