"""Purged objects stay purged on a node that restarts in isolation or was removed."""

from __future__ import annotations

import contextlib
import json
from http import HTTPStatus
from typing import TYPE_CHECKING

import pytest

from neuro.cli.main import main
from tests.support.cluster import Cluster
from tests.support.etcd_server import EtcdServer
from tests.support.node_process import ServedNode, request, wait_until
from tests.support.recording_origin import RecordingOrigin
from tests.support.sharing import (
    get_body,
    make_sharing_cluster,
    origin,
    purge_everywhere,
    read_shared,
    run_sharing_cluster,
)

if TYPE_CHECKING:
    from pathlib import Path

__all__ = ["origin"]  # A fixture.


def serves_without(node: ServedNode, fault: str) -> None:
    """Wait until the node is ready, and check that `/readyz` names what is missing."""
    node.wait_until_ready()
    wait_until(lambda: "purges_lagging" in node.get_json("/readyz")[1]["warnings"], "the warning")
    _, readiness = node.get_json("/readyz")
    # What it knows of its dead peers depends on what it has replayed from its log.
    readiness["warnings"] = [code for code in readiness["warnings"] if "member_" not in code]
    assert readiness == {"ready": True, "reasons": [], "warnings": [fault, "purges_lagging"]}


@pytest.mark.real_deadlines
@pytest.mark.slow
def test_the_last_of_three_machines_serves_and_what_was_purged_meanwhile_stays_away(
    origin: RecordingOrigin, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    with run_sharing_cluster(tmp_path, origin) as cluster:
        held = {get_body(cluster, 2, path) for path in ("/a", "/b", "/c") for _ in "12"}
        assert held == {"/a 1", "/b 1", "/c 1"}
        cluster.kill(2)
        purge_everywhere(cluster.nodes[1], [1, 3], tags=["page-a"])
        cluster.kill(1)
        cluster.kill(3)
        cluster.spawn(2).wait_until_listening()
        serves_without(cluster.nodes[2], "store_no_leader")
        main(["doctor", "--json", "--admin", str(cluster.nodes[2].admin)])
        node = next(row for row in json.loads(capsys.readouterr().out) if row["subject"] == "node")
        assert (node["level"], "start the members" in node["fix"]) == ("warn", True), node
        assert read_shared(cluster, 2)["purge_catchup"]
        assert get_body(cluster, 2, "/a") == "/a 2"
        assert get_body(cluster, 2, "/b") == "/b 2", (
            "it may have been purged without this node knowing"
        )
        cluster.spawn(1).wait_until_listening()
        wait_until(lambda: not read_shared(cluster, 2)["purge_catchup"], "the purges are known")
        wait_until(lambda: not read_shared(cluster, 2)["purge_revalidating"], "the lag has ended")
        status, readiness = cluster.nodes[2].get_json("/readyz")
        # Node 1 may still be starting, and node 3 is unreachable until its lease ends.
        about_others = {"member_lagging", "member_down", "member_unknown"}
        assert set(readiness.pop("warnings", ())) <= about_others
        assert (status, readiness) == (200, {"ready": True, "reasons": []})
        assert get_body(cluster, 2, "/b") == "/b 2"
        assert get_body(cluster, 2, "/c") == "/c 1", "unpurged objects are restored"


@pytest.mark.slow
def test_rescued_member_serves_nothing_that_may_have_been_purged(
    origin: RecordingOrigin, tmp_path: Path
) -> None:
    args = ["cluster", "force-new", str(tmp_path / "1" / "data" / "raft"), "--yes"]
    with make_sharing_cluster(
        tmp_path, origin, "--set", "cluster.name=rescued", count=1
    ) as cluster:
        cluster.spawn(1).wait_until_ready()
        assert {get_body(cluster, 1, "/a") for _ in "12"} == {"/a 1"}
        cluster.kill(1)
        main(["ctl", *args, "--cluster-id", "other"])
        main(["ctl", *args, "--cluster-id", "rescued"])
        cluster.spawn(1).wait_until_ready()
        assert get_body(cluster, 1, "/a") == "/a 2"


@pytest.mark.slow
@pytest.mark.needs("etcd", "etcdctl")
@pytest.mark.real_deadlines
def test_a_node_starts_and_serves_while_etcd_is_down(
    origin: RecordingOrigin, tmp_path: Path
) -> None:
    server = EtcdServer(tmp_path / "etcd")
    with contextlib.ExitStack() as stack:
        stack.callback(server.kill)
        cluster = stack.enter_context(make_sharing_cluster(tmp_path, origin, etcd=server))
        cluster.spawn(1).wait_until_listening()
        serves_without(cluster.nodes[1], "etcd_unreachable")
        assert get_body(cluster, 1, "/a") == "/a 1"
        server.start()
        wait_until(lambda: not read_shared(cluster, 1)["purge_catchup"], "the purges are known")
        wait_until(lambda: not read_shared(cluster, 1)["purge_revalidating"], "the lag has ended")
        assert get_body(cluster, 1, "/a") == "/a 1"


# -- A removed member is no longer awaited and reports its removal.


def remove(cluster: Cluster, node: int, *, by: int) -> None:
    token = (cluster.directory / str(by) / "data" / "token").read_text().strip()
    order = json.dumps({"node": node}).encode()
    headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/json"}
    path = "/api/v1/members/remove"

    def is_done() -> bool:
        return request(cluster.nodes[by].admin, "POST", path, order, headers)[0] == HTTPStatus.OK

    wait_until(is_done, f"node {node} is removed")


@pytest.mark.slow
@pytest.mark.real_deadlines
def test_removed_member_is_not_awaited_and_reports_not_ready(
    origin: RecordingOrigin, tmp_path: Path
) -> None:
    with run_sharing_cluster(tmp_path, origin) as cluster:
        cluster.kill(3)
        assert purge_everywhere(cluster.nodes[1], [1, 2], all=True) != ([], [])
        remove(cluster, 3, by=1)
        assert purge_everywhere(cluster.nodes[1], [1, 2], all=True) == ([], [])
        remove(cluster, 2, by=1)
        assert purge_everywhere(cluster.nodes[1], [1], all=True) == ([], [])
        left = cluster.nodes[2]
        wait_until(lambda: left.get_json("/readyz")[0] != HTTPStatus.OK, "node 2 is unready")
        assert left.get_json("/readyz")[1]["reasons"] == ["store_removed"]
        wait_until(lambda: len(read_shared(cluster, 1)["nodes"]) == 1, "node 2 is no longer a peer")
        before = get_body(cluster, 2, "/a")
        assert purge_everywhere(cluster.nodes[1], [1], all=True) == ([], [])
        wait_until(
            lambda: get_body(cluster, 2, "/a") != before, "node 2 keeps nothing that may be purged"
        )
