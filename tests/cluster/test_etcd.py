"""Tests of real nodes that use an external etcd as their control plane."""

from __future__ import annotations

import functools
import json
import shutil
from typing import TYPE_CHECKING

import pytest

from neuro.cli.main import main
from neuro.cluster.pki import ca
from tests.support.cluster import Cluster
from tests.support.etcd_server import EtcdServer
from tests.support.node_process import request, wait_until
from tests.support.purge_client import purge
from tests.support.recording_origin import RecordingOrigin, start_tagging_origin
from tests.support.sharing import (
    get_body,
    make_sharing_cluster,
    purge_everywhere,
    read_shared,
    wait_until_listed,
)

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

pytestmark = [pytest.mark.needs("etcd", "etcdctl"), pytest.mark.real_deadlines]
NODES = (1, 2)


@pytest.fixture
def server(tmp_path: Path) -> Iterator[EtcdServer]:
    made = EtcdServer(tmp_path / "etcd")
    made.start()
    yield made
    made.kill()


@pytest.fixture
def origin() -> Iterator[RecordingOrigin]:
    running = start_tagging_origin()
    yield running
    running.close()


@pytest.fixture
def group(server: EtcdServer, origin: RecordingOrigin, tmp_path: Path) -> Iterator[Cluster]:
    with make_sharing_cluster(tmp_path, origin, count=2, etcd=server) as made:
        made.start()
        made.wait_until_joined()
        yield made


@pytest.mark.slow
def test_nodes_share_and_purge_through_etcd_and_serve_on_without_it(
    group: Cluster, origin: RecordingOrigin, server: EtcdServer
) -> None:
    assert {get_body(group, node, path) for node in NODES for path in ("/a", "/c")} == {
        "/a 1",
        "/c 1",
    }
    assert origin.request_counts == {"/a": 1, "/c": 1}, "a miss was served by the other node"
    wait_until_listed(group, 2, *((node, path) for node in NODES for path in ("/a", "/c")))
    group.kill(2)
    pending, down = purge_everywhere(group.nodes[1], [1], tags=["page-a"])
    assert pending + down == [2]
    assert get_body(group, 1, "/a") == "/a 2"
    back = group.spawn(2)
    wait_until(functools.partial(back.find, "ready"), "node 2 has started again")
    back.wait_until_ready()
    assert number_of(get_body(group, 2, "/a")) >= 2, "not what it held when it went down"
    wait_until(lambda: len(read_shared(group, 1)["nodes"]) == 2, "all nodes")
    purge_and_look(group, origin)
    held = {node: get_body(group, node, "/a") for node in NODES}  # the second request leaves a copy

    server.kill()
    wait_until(lambda: not read_shared(group, 1)["control_plane"]["following"], "etcd is missed")
    assert {node: get_body(group, node, "/a") for node in NODES} == held
    assert get_body(group, 1, "/new") == "/new 1"
    status, response = purge(group.nodes[1], tags=["page-a"])
    assert (status, response["code"]) == (503, "purge_no_quorum")
    assert group.nodes[1].get_json("/readyz")[0] == 200

    server.start()
    wait_until(
        lambda: all(read_shared(group, n)["control_plane"]["following"] for n in NODES), "back"
    )
    purge_and_look(group, origin)


@pytest.mark.slow
def test_a_purge_that_a_node_missed_holds_after_etcd_is_wiped(
    group: Cluster, server: EtcdServer, tmp_path: Path
) -> None:
    def is_hit(node: int) -> bool:
        headers = request(group.nodes[node].edge, "GET", "/a", headers={"Host": "example.org"})[1]
        return "; hit" in headers["cache-status"]

    wait_until(lambda: is_hit(2), "a copy on node 2")
    group.kill(2)
    purge_everywhere(group.nodes[1], [1], tags=["page-a"])
    server.kill()
    shutil.rmtree(tmp_path / "etcd")
    server.start()
    group.spawn(2).wait_until_ready()
    wait_until(lambda: not read_shared(group, 2)["purge_catchup"], "the end of the catch-up")
    assert number_of(get_body(group, 2, "/a")) > 1

    wait_until(lambda: is_hit(2), "a new copy")
    group.kill(2)
    group.spawn(2).wait_until_ready()
    wait_until(lambda: not read_shared(group, 2)["purge_catchup"], "the end of the catch-up")
    assert is_hit(2), "the cache is purged only once"


def number_of(page: str) -> int:
    """Return the serial number of the origin response."""
    return int(page.split()[1])


def purge_and_look(group: Cluster, origin: RecordingOrigin) -> None:
    """Purge, and check that no node serves the old response. A slow peer causes an origin fetch."""
    before = origin.request_counts["/a"]
    assert purge_everywhere(group.nodes[2], [1, 2], tags=["page-a"]) == ([], [])
    assert all(number_of(get_body(group, node, "/a")) > before for node in NODES)


@pytest.mark.slow
def test_status_and_metrics_report_etcd_and_no_store(
    group: Cluster, capsys: pytest.CaptureFixture[str]
) -> None:
    node = group.nodes[1]
    _, document = node.get_json("/api/v1/status")
    assert document["store"] is None
    assert document["shared"]["control_plane"]["kind"] == "etcd"
    _, _, metrics = request(node.admin, "GET", "/metrics")
    assert b"\nneurocache_etcd_following 1.0\n" in metrics
    assert json.dumps(document)

    def list_reported_states() -> list[str]:
        return [each["state"] for each in group.read_status(1)["members"] if each["version"]]

    wait_until(lambda: list_reported_states() == ["up", "up"], "the report of node 2")
    assert main(["ctl", "status", "--admin", str(node.admin), "-o", "table", "--timeout=60s"]) == 0
    assert capsys.readouterr().out.splitlines()[0].endswith(": 2 of 2 members up")


@pytest.mark.slow
def test_new_etcd_ca_is_trusted_without_a_restart(origin: RecordingOrigin, tmp_path: Path) -> None:
    used = tmp_path / "used"
    copy_new_certificates(tmp_path / "first", used)
    server = EtcdServer(
        tmp_path / "etcd",
        *("--cert-file", str(used / "node-1.pem"), "--key-file", str(used / "node-1.key")),
        *("--client-cert-auth", "--trusted-ca-file", str(used / "ca.pem")),
        scheme="https",
    )
    server.start()
    words = [
        "--set",
        f"etcd.tls_ca_file={used / 'ca.pem'}",
        "--set",
        f"etcd.tls_certificate_file={used / 'client-edge.pem'}",
    ]
    words += ["--set", f"etcd.tls_key_file={used / 'client-edge.key'}"]
    group = make_sharing_cluster(tmp_path, origin, *words, etcd=server)
    try:
        node = group.spawn(1)
        node.wait_until_ready()
        wait_until(lambda: read_shared(group, 1)["control_plane"]["following"], "etcd is followed")
        files = [row["file"] for row in node.get_json("/api/v1/status")[1]["certificates"]]
        assert files == [str(used / "ca.pem"), str(used / "client-edge.pem")]
        server.kill()
        copy_new_certificates(tmp_path / "second", used)
        wait_until(lambda: node.find("cluster certificates reloaded"), "new certificates")
        wait_until(
            lambda: not read_shared(group, 1)["control_plane"]["following"], "etcd is missed"
        )
        server.start()
        wait_until(lambda: read_shared(group, 1)["control_plane"]["following"], "back")
    finally:
        group.kill(1)
        server.kill()


def copy_new_certificates(authority: Path, to: Path) -> None:
    """Install certificates from a new CA, for etcd and for its client."""
    ca.init_ca(authority)
    ca.issue_node(authority, 1, hosts=["127.0.0.1"])
    ca.issue_client(authority, "edge")
    shutil.copytree(authority, to, dirs_exist_ok=True)
