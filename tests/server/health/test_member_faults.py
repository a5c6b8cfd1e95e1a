"""Every node of a real cluster reports each kind of member fault, and the shipped alerts fire."""

from __future__ import annotations

import base64
import contextlib
import io
import json
import re
import shutil
import socketserver
import threading
from typing import TYPE_CHECKING, Any

import pytest

import neuro
from neuro.cli import exit_codes
from neuro.cli.main import main
from neuro.util.units import parse_address
from tests.server.health.alert_rules import Observation, assert_fires, observe
from tests.support.cluster import Cluster
from tests.support.etcd_server import EtcdServer
from tests.support.member_snapshots import try_snapshot
from tests.support.node_process import (
    SLOW_POLL_S,
    ServedNode,
    request,
    running_origin,
    start_ctl,
    wait_until,
)
from tests.support.ports import reserve_ports

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

pytestmark = [pytest.mark.slow, pytest.mark.needs("promtool"), pytest.mark.real_deadlines]

SITES = """
[[site]]
hosts = ["tcp.test"]
origins = ["{url}"]
[[site]]
hosts = ["local.test"]
origins = ["unix:/proc/self/cwd/origin.sock"]
"""
"""The second origin has one URL, but each node reaches it through a link in its own directory."""
LOCAL_ORIGIN = "unix:/proc/self/cwd/origin.sock"


class NoContentHandler(socketserver.BaseRequestHandler):
    """Responds to any request with 204."""

    def handle(self) -> None:
        with contextlib.suppress(ConnectionError):
            if self.request.recv(65_536):
                self.request.sendall(b"HTTP/1.1 204 No Content\r\nConnection: close\r\n\r\n")


def read_members(cluster: Cluster, node: int) -> dict[int, Any]:
    members = cluster.read_status(node)["members"]
    return {member["node"]: member for member in members}


def wait_for_states(cluster: Cluster, states: str, *, on: tuple[int, ...]) -> None:
    """Wait until each node in `on` reports these states of all members, in the order of IDs."""

    def read(node: int) -> str:
        return " ".join(member["state"] for member in read_members(cluster, node).values())

    try:
        wait_until(lambda: all(read(node) == states for node in on), states, poll_s=SLOW_POLL_S)
    except AssertionError as error:
        error.add_note(json.dumps({node: read_members(cluster, node) for node in on}))
        raise


def run(cluster: Cluster, node: int, *args: str, code: int = exit_codes.OK) -> str:
    """Run a command against a node's admin port, and return all its output."""
    is_doctor = args[0] == "doctor"
    more = ("--data", str(cluster.directory)) if is_doctor else ("--timeout", "60s")
    with contextlib.redirect_stdout(io.StringIO()) as text, contextlib.redirect_stderr(text):
        got = main([*args, "--admin", str(cluster.nodes[node].admin), *more])
    output = text.getvalue()
    assert is_doctor or got == code, output  # `doctor` also depends on this host.
    return output


def run_kv(cluster: Cluster, node: int, *args: str) -> int:
    endpoint = cluster.get_kv_address(node)
    return main(["ctl", *args, "--endpoints", endpoint, "--timeout", "60s"])


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    with contextlib.chdir(tmp_path):  # A socket path is limited to 108 bytes.
        local = socketserver.ThreadingUnixStreamServer("origin.sock", NoContentHandler)
    with running_origin() as origin, local:
        threading.Thread(target=local.serve_forever, daemon=True).start()
        (tmp_path / "sites.toml").write_text(SITES.format(url=origin.url))
        try:
            permit = ("--set", f"node.directories={LOCAL_ORIGIN.removeprefix('unix:')}")
            with Cluster(
                tmp_path, node_args=lambda node: ("--region", f"r{node}", *permit)
            ) as made:
                for node in range(1, 6):
                    (made.make_directory(node) / "origin.sock").symlink_to("../origin.sock")
                yield made
        finally:
            local.shutdown()


def spawn_on_etcd(cluster: Cluster, node: int, etcd: EtcdServer, *args: str) -> ServedNode:
    args += ("--set", f"cluster.control_plane={etcd.url}")
    return cluster.spawn(node, *args, "--config", str(cluster.directory / "sites.toml"), members=())


@pytest.fixture(scope="module", autouse=True)
def lone_voter(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ServedNode]:
    """A voter with an empty disk that reaches no peer. Its 15 s wait overlaps the other tests."""
    with Cluster(tmp_path_factory.mktemp("voter")) as cluster:
        yield cluster.spawn(3)


@pytest.fixture(scope="module", autouse=True)
def lone_etcd_node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ServedNode]:
    """A node that leaves on shutdown and cannot reach etcd. It waits like `lone_voter`."""
    etcd = f"etcd://127.0.0.1:{reserve_ports(1)[0]}"
    args = ("--set", f"cluster.control_plane={etcd}", "--set", "cluster.leave_on_shutdown=true")
    node = ServedNode(tmp_path_factory.mktemp("etcd-node"), *args)
    yield node
    node.process.kill()
    node.wait()


def test_followers_report_each_fault_of_a_raft_member(cluster: Cluster) -> None:
    members = (1, 2, 3, 4, 5)
    for node in members:
        cluster.spawn(node, "--config", "../sites.toml", members=members)
    cluster.wait_until_ready()
    wait_for_states(cluster, "up up up up up", on=members)
    with observe(*cluster.nodes.values()) as healthy:
        assert cluster.nodes[2].get_json("/readyz")[1] == {"ready": True, "reasons": []}
    check_leader_changes(cluster, healthy)
    check_drain(cluster)
    check_origin_fault(cluster, healthy)
    check_dead_members(cluster, healthy)
    check_cluster_log(cluster)
    check_lost_quorum(cluster, healthy)


def check_leader_changes(cluster: Cluster, healthy: Observation) -> None:
    with observe(*cluster.nodes.values(), is_sustained=False) as faulty:
        for node in (2, 1) * 4:
            wait_until(lambda: not run_kv(cluster, 1, "members", "transfer", str(node)), "transfer")  # noqa: B023
    assert_fires("NeuroCacheLeaderChanges", healthy=healthy, faulty=faulty)


def check_drain(cluster: Cluster) -> None:
    run(cluster, 3, "ctl", "drain")
    wait_for_states(cluster, "up up draining up up", on=(1, 2, 3))
    run(cluster, 3, "ctl", "drain", "--undo")


def check_origin_fault(cluster: Cluster, healthy: Observation) -> None:
    """Node 3 loses one of its two origins, and recovers without any further request."""
    link = cluster.directory / "3" / "origin.sock"
    with observe(*cluster.nodes.values()) as faulty:
        link.unlink()
        # A peer relays the request.
        assert request(cluster.nodes[3].edge, "POST", "/", b"", {"Host": "local.test"})[0] == 204
        wait_for_states(cluster, "up up no_origin up up", on=(1, 2, 3))
    assert_fires("NeuroCacheMemberWithoutOrigin", healthy=healthy, faulty=faulty)
    assert f"node 3 cannot reach the origin {LOCAL_ORIGIN}" in run(cluster, 2, "ctl", "status")
    assert run(cluster, 3, "ctl", "health") == "ready, but no_origin\n"
    link.symlink_to("../origin.sock")
    wait_for_states(cluster, "up up up up up", on=(1, 2, 3))


def check_dead_members(cluster: Cluster, healthy: Observation) -> None:
    with observe(*cluster.nodes.values()) as faulty:
        cluster.kill(3, 5)
        wait_for_states(cluster, "up up down up down", on=(1, 2, 4))
    assert_fires("NeuroCacheDown", "NeuroCacheMemberDown", healthy=healthy, faulty=faulty)
    for node in (1, 2, 4):
        summary = run(cluster, node, "ctl", "status")
        assert summary.startswith("degraded: 3 of 5 members up\n")
        assert "node 3 is down: last seen" in summary
        assert len(summary.splitlines()) < 25
        assert "node 5 is down" in run(cluster, node, "doctor")
        assert "member_down" in run(cluster, node, "ctl", "health")
    purged = run(cluster, 2, "ctl", "purge", "--all", code=exit_codes.PARTIAL)
    assert "of 5 nodes" in purged
    assert "not on 3, 5 (down)" in purged
    dead = read_members(cluster, 2)[3]
    assert (dead["region"], dead["version"]) == ("r3", neuro.__version__)
    assert dead["last_seen_s"] > 0
    file = cluster.directory / "new.toml"
    file.write_text("")
    rejected = run(cluster, 2, "ctl", "config", "push", str(file), code=exit_codes.USAGE)
    assert "removes: site tcp.test; site local.test" in rejected
    file.write_text(
        (cluster.directory / "sites.toml").read_text() + "[cache]\ndefault_ttl = '7s'\n"
    )
    pushed = run(cluster, 2, "ctl", "config", "push", str(file), "--canary", "0s")
    assert "active on 3 of 5 nodes" in pushed
    assert "node 3 is down" in pushed


def check_cluster_log(cluster: Cluster) -> None:
    """`ctl log` on node 2 shows one client's requests to node 1, although node 3 is down."""
    args = ("--cluster", "--client", "127.0.0.8/31", "--limit", "5", "-o", "jsonl")
    with start_ctl(cluster.nodes[2], "log", *args) as follower:

        def is_done() -> bool:
            for node, client in ((1, "127.0.0.9"), (1, "127.0.0.10"), (2, "127.0.0.10")):
                request(
                    cluster.nodes[node].edge, "GET", "/", None, {"Host": "tcp.test"}, client=client
                )
            return follower.poll() is not None

        try:
            wait_until(is_done, "five entries")
        finally:
            follower.kill()
        output, errors = follower.communicate()
    entries = [json.loads(line) for line in output.splitlines()]
    assert [(entry["node"], entry["client"]) for entry in entries] == [(1, "127.0.0.9")] * 5, errors
    # On a busy host, the interval can end before the warning arrives.
    top = ("ctl", "site", "top", "--cluster", "--once", "--interval", "1s")
    wait_until(lambda: "node 3 is not included" in run(cluster, 2, *top), "the warning")


def check_lost_quorum(cluster: Cluster, healthy: Observation) -> None:
    """The Raft member of node 2 fails, which leaves 2 of 5 votes."""

    def has_failed() -> bool:
        # Writing a snapshot is the first operation that needs the directory.
        try_snapshot(parse_address(cluster.get_kv_address(2)).port)
        return bool(cluster.nodes[2].find("raft member failed"))

    with observe(*cluster.nodes.values()) as faulty:
        shutil.rmtree(cluster.directory / "2" / "data" / "raft")
        wait_until(has_failed, "the failure")
        wait_for_states(cluster, "lagging unknown unknown unknown unknown", on=(1,))
    assert_fires(
        "NeuroCacheRaftMemberFailed",
        "NeuroCacheNoLeader",
        "NeuroCacheMemberLagging",
        "NeuroCacheClusterDegraded",
        healthy=healthy,
        faulty=faulty,
    )
    assert cluster.nodes[1].get_json("/readyz")[0] == 200


@pytest.mark.needs("etcd", "etcdctl")
def test_nodes_on_etcd_report_a_stopped_member_and_a_full_etcd(cluster: Cluster) -> None:
    with contextlib.ExitStack() as stack:
        etcd = EtcdServer(cluster.directory / "etcd", "--quota-backend-bytes", "1000000")
        etcd.start()
        stack.callback(etcd.kill)
        for node in (1, 2):
            spawn_on_etcd(cluster, node, etcd)
        cluster.wait_until_ready()
        wait_for_states(cluster, "up up", on=(1, 2))
        wait_until(lambda: read_members(cluster, 1)[2]["last_seen_s"] is not None, "a lease")
        wait_until(lambda: b'"region":"r2"' in read_values(etcd), "the record of node 2")
        assert "is running" in run(cluster, 1, "ctl", "members", "forget", "2", code=1)
        cluster.nodes[2].process.terminate()
        wait_for_states(cluster, "up down", on=(1,))

        # Without a snapshot, etcd has no trace of the lease. Only its record names the member.
        wait_until(lambda: re.search(rb'"down_since_s":[1-9]', read_values(etcd)), "the record")
        cluster.kill(1)
        spawn_on_etcd(cluster, 1, etcd).wait_until_ready()
        assert "node 2 is down: last seen" in run(cluster, 1, "ctl", "status")
        assert read_members(cluster, 1)[2]["region"] == "r2"
        run(cluster, 1, "ctl", "purge", "--all", code=exit_codes.PARTIAL)
        run(cluster, 1, "ctl", "members", "forget", "2")
        run(cluster, 1, "ctl", "purge", "--all")
        wait_for_states(cluster, "up", on=(1,))

        with observe(cluster.nodes[1]) as healthy:
            pass
        with observe(cluster.nodes[1]) as faulty:
            with contextlib.suppress(AssertionError):  # The write that exceeds the quota fails.
                for number in range(100):
                    etcd.control("put", f"filler-{number}", "x" * 100_000)
            wait_until(lambda: "etcd_read_only" in run(cluster, 1, "ctl", "health"), "the warning")
        assert_fires("NeuroCacheEtcdUnavailable", healthy=healthy, faulty=faulty)
        assert "database space exceeded" in run(cluster, 1, "ctl", "status")


def test_a_learner_that_shuts_down_is_not_a_fault_but_a_voter_is(cluster: Cluster) -> None:
    cluster.spawn(1, members=(1,)).wait_until_ready()
    args = ("--join", "--set", "cluster.leave_on_shutdown=true")
    for node, options in ((2, ()), (3, ()), (4, ("--learner",))):
        cluster.add_member(node, *options)
        cluster.spawn(node, *args, members=(1, node))
    wait_until(lambda: read_members(cluster, 1)[3]["role"] == "voter", "the promotion")
    wait_until(lambda: read_members(cluster, 1)[2]["role"] == "voter", "the promotion")
    cluster.nodes[4].wait_until_ready()
    wait_for_states(cluster, "up up up up", on=(1,))

    cluster.nodes[4].process.terminate()
    wait_for_states(cluster, "up up up", on=(1,))
    assert "applied on 3 of 3 nodes" in run(cluster, 1, "ctl", "purge", "--all")
    assert cluster.nodes[1].get_json("/readyz")[1] == {"ready": True, "reasons": []}
    assert cluster.nodes[4].wait() == 0
    wait_until(lambda: not run_kv(cluster, 1, "health", "--cluster"), "a healthy cluster")

    # After its return, a crash is a fault again.
    cluster.spawn(4, *args, members=(1, 4)).wait_until_ready()
    cluster.kill(4)
    cluster.nodes[3].process.terminate()
    wait_for_states(cluster, "up up down down", on=(1,))
    assert "is a voter" in run(cluster, 1, "ctl", "members", "forget", "3", code=1)
    run(cluster, 1, "ctl", "members", "forget", "4")
    wait_for_states(cluster, "up up down", on=(1,))
    assert "not on 3 (down)" in run(cluster, 1, "ctl", "purge", "--all", code=exit_codes.PARTIAL)


@pytest.mark.needs("etcd", "etcdctl")
def test_a_node_on_etcd_that_shuts_down_is_not_a_fault(cluster: Cluster) -> None:
    with contextlib.ExitStack() as stack:
        etcd = EtcdServer(cluster.directory / "etcd")
        etcd.start()
        stack.callback(etcd.kill)
        for node in (1, 2):
            spawn_on_etcd(cluster, node, etcd, "--set", "cluster.leave_on_shutdown=true")
        cluster.wait_until_ready()
        wait_for_states(cluster, "up up", on=(1,))
        cluster.nodes[2].process.terminate()
        wait_for_states(cluster, "up", on=(1,))
        assert "not on" not in run(cluster, 1, "ctl", "purge", "--all")


def test_a_node_that_may_have_left_stays_unready_after_the_startup_wait(
    lone_etcd_node: ServedNode,
) -> None:
    assert read_reasons_after_startup_wait(lone_etcd_node) == ["unregistered"]


def read_reasons_after_startup_wait(node: ServedNode) -> list[str]:
    wait_until(lambda: node.find("serving without the cluster"), "the end of the wait")
    status, _, body = request(parse_address((node.find("ready") or {})["admin"]), "GET", "/readyz")
    assert status == 503
    return list(json.loads(body)["reasons"])


def read_values(etcd: EtcdServer) -> bytes:
    found = json.loads(etcd.control("get", "--prefix", "/neurocache", "--write-out", "json"))
    return b"".join(base64.b64decode(item.get("value", "")) for item in found["kvs"])


def test_a_voter_that_cannot_vote_stays_unready_after_the_startup_wait(
    lone_voter: ServedNode,
) -> None:
    assert read_reasons_after_startup_wait(lone_voter) == ["store_cannot_vote"]
