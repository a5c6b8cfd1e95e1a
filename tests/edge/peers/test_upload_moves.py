"""Uploads while nodes leave or are unreachable."""

from __future__ import annotations

import shutil
from functools import partial
from pathlib import Path

import pytest

from neuro.cli.main import main
from tests.support.cluster import Cluster
from tests.support.node_process import request, wait_until


def upload(cluster: Cluster, node: int, key: str) -> None:
    put = partial(request, cluster.nodes[node].edge, "PUT", f"/cache/{key}", key.encode())
    wait_until(lambda: put()[0] in (201, 204), f"{key} is uploaded")


def wait_until_readable(cluster: Cluster, key: str) -> None:
    get = partial(request, cluster.nodes[1].edge, "GET", f"/cache/{key}")
    wait_until(lambda: get()[::2] == (200, key.encode()), f"{key} is readable")


def ctl(cluster: Cluster, *args: str) -> int:
    return main(["ctl", *args, f"--endpoints={cluster.get_kv_address(1)}", "--timeout=60s"])


@pytest.mark.real_deadlines
@pytest.mark.slow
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
