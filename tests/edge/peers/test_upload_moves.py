"""Uploads while nodes leave or are unreachable, and the cost of confirming a write."""

from __future__ import annotations

import io
import shutil
from collections import Counter
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from neuro.cli.main import main
from neuro.features.objects import peer_reachability
from neuro.features.objects.confirmation_tree import FAN_OUT, collect_confirmations
from neuro.util.service import run_tasks
from tests.support.cluster import Cluster
from tests.support.node_process import request, wait_until
from tests.support.waiting import wait_for


async def confirm(node_count: int, dead: set[int]) -> tuple[list[int], Counter[int]]:
    """Return the nodes that confirm a write of node 0, and the requests that each node sends."""
    sent: Counter[int] = Counter()

    async def delegate(sender: int, node: int, others: Sequence[int]) -> list[int] | None:
        sent[sender] += 1
        return (
            None if node in dead else await collect_confirmations(others, partial(delegate, node))
        )

    return sorted(await collect_confirmations(range(1, node_count), partial(delegate, 0))), sent


@pytest.mark.parametrize("node_count", [3, 21, 300])
async def test_requests_per_node_do_not_grow_with_the_cluster(node_count: int) -> None:
    confirmed, sent = await confirm(node_count, set())
    assert confirmed == list(range(1, node_count))
    assert sent.total() == node_count - 1
    assert max(sent.values()) <= FAN_OUT


async def test_dead_node_hides_no_confirmation_of_its_group() -> None:
    dead = set(range(1, 100, 3))
    assert (await confirm(100, dead))[0] == sorted(set(range(1, 100)) - dead)


async def test_peer_is_unreachable_until_it_responds_or_loses_its_lease(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(peer_reachability, "POLL_S", 0.01)
    monkeypatch.setattr(peer_reachability, "FAILING_S_MIN", 0)
    members, blocked = {2, 3, 4}, {2, 3}

    async def send(node: int, *_: object) -> io.BytesIO | None:
        return None if node in blocked else io.BytesIO()

    topology = SimpleNamespace(list_silent=lambda: {2})
    peers: Any = SimpleNamespace(
        handlers={}, topology=topology, request=send, list_members=members.copy
    )
    reachability = peer_reachability.PeerReachability(peers)
    for node in 3, 4:
        reachability.record(node, has_responded=False)
    async with run_tasks(reachability.run):
        await wait_for(lambda: reachability.list_unreachable() == [2, 3])
        members.remove(2)
        assert reachability.list_unreachable() == [3]
        blocked.remove(3)
        await wait_for(lambda: not reachability.unreachable)


def upload(cluster: Cluster, node: int, key: str) -> None:
    put = partial(request, cluster.nodes[node].edge, "PUT", f"/cache/{key}", key.encode())
    wait_until(lambda: put()[0] in (201, 204), f"{key} is uploaded")


def wait_until_readable(cluster: Cluster, key: str) -> None:
    get = partial(request, cluster.nodes[1].edge, "GET", f"/cache/{key}")
    wait_until(lambda: get()[::2] == (200, key.encode()), f"{key} is readable")


def ctl(cluster: Cluster, *args: str) -> int:
    return main(["ctl", *args, f"--endpoints={cluster.get_kv_address(1)}", "--timeout=60s"])


@pytest.mark.real_deadlines
def test_only_copy_survives_a_removal_and_a_drain(tmp_path: Path) -> None:
    with Cluster(tmp_path, "--set", "objects.copies=1") as cluster:
        cluster.start()
        cluster.wait_until_joined()
        upload(cluster, 3, "removed")

        def is_removed() -> bool:
            ctl(cluster, "members", "remove", "3")  # An election can interrupt this.
            return len(cluster.read_status(1)["members"]) == 2

        wait_until(is_removed, "node 3 is removed")
        cluster.kill(3)
        upload(cluster, 2, "drained")
        drain = ["ctl", "drain", "--move-uploads", f"--admin={cluster.nodes[2].admin}"]
        drain += [f"--token-file={tmp_path}/2/data/token", "--timeout=60s"]
        wait_until(lambda: main(drain) == 0, "node 2 is drained")
        cluster.kill(2)
        wait_until_readable(cluster, "removed")
        wait_until_readable(cluster, "drained")


@pytest.mark.slow
@pytest.mark.real_deadlines
def test_missing_copies_are_reported_until_they_are_restored(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    with Cluster(tmp_path, "--set", "objects.copies=3") as cluster:
        cluster.start()
        cluster.wait_until_joined()
        upload(cluster, 1, "key")
        cluster.stop(3)

        def is_reported() -> bool:
            return (
                b"uploads_underreplicated 1"
                in request(cluster.nodes[1].admin, "GET", "/metrics")[2]
                and "uploads_underreplicated" in cluster.nodes[1].get_json("/readyz")[1]["warnings"]
                and ctl(cluster, "health", "--cluster") != 0
                and "uploads with too few copies: 1" in capsys.readouterr().out
            )

        wait_until(is_reported, "a report of the missing copy")
        shutil.rmtree(tmp_path / "3" / "data")
        cluster.spawn(3).wait_until_ready()
        wait_until(lambda: ctl(cluster, "health", "--cluster") == 0, "a healthy cluster")
