"""Real nodes survive false Raft messages, a failed Raft member and a lost Raft directory."""

from __future__ import annotations

import json
import shutil
import socket
from typing import TYPE_CHECKING, Any

import pytest

from neuro.cli import exit_codes
from neuro.cli.main import main
from neuro.kvstore.replica.system_state import encode_version
from neuro.kvstore.transport.codec import encode_message
from neuro.kvstore.transport.frames import PROTOCOL_VERSION, FrameWriter, Member
from neuro.raft import messages as m
from neuro.util.units import parse_address
from tests.support.cluster import Cluster
from tests.support.member_snapshots import try_snapshot
from tests.support.node_process import DEADLINE_S, wait_until
from tests.support.ports import reserve_ports
from tests.support.revisions import running_origin

if TYPE_CHECKING:
    from collections.abc import Iterator

pytestmark = [pytest.mark.slow, pytest.mark.real_deadlines]


def read_store(cluster: Cluster, node: int) -> Any:
    return cluster.read_status(node)["store"]


def list_dns_states(cluster: Cluster, node: int) -> list[str]:
    dns = cluster.read_status(node)["dns"]
    return [row["state"] for row in dns["nodes"]]


def list_voters(cluster: Cluster, node: int) -> list[int]:
    return [row["node"] for row in read_store(cluster, node)["members"] if row["kind"] == "voter"]


def purge(cluster: Cluster, node: int) -> int:
    admin = str(cluster.nodes[node].admin)
    return main(["ctl", "purge", "--all", "--admin", admin, "--timeout", "60s"])


def fetch_reaches_origin(cluster: Cluster, node: int) -> bool:
    count = cluster.origin.request_counts["/fresh"]
    assert cluster.nodes[node].get("/fresh")[0] == 200
    return cluster.origin.request_counts["/fresh"] > count


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Node 1 starts with only itself in `--peers`, and the others are added by hand."""
    dns_ports = reserve_ports(3)
    with (
        running_origin() as origin,
        Cluster(
            tmp_path_factory.mktemp("cluster"),
            *("--origin", origin.url, "--zone", "cdn.example.test"),
            count=1,
            node_args=lambda node: ("--set", f"dns.bind=127.0.0.1:{dns_ports[node - 1]}"),
            origin=origin,
        ) as cluster,
    ):
        cluster.spawn(1)
        for node in (2, 3):
            cluster.spawn(node, "--join", members=(1, node))
        cluster.nodes[1].wait_until_ready()
        for node in (2, 3):
            cluster.add_member(node)
            cluster.nodes[node].wait_until_ready()
            wait_until(lambda node=node: node in list_voters(cluster, 1), "promotion")  # type: ignore[misc]
        yield cluster


def send_false_messages(cluster: Cluster) -> bool:
    """Send two messages to the leader in a follower's name. Return whether both were dropped."""
    leader = read_store(cluster, 1)["leader"]
    if not leader:
        return False
    sender = 2 if leader == 3 else 3
    store = read_store(cluster, sender)
    member = Member(store["cluster_id"], sender, store["incarnation"])
    hello = [
        PROTOCOL_VERSION,
        member.cluster_id,
        sender,
        member.incarnation,
        leader,
        "messages",
        "",
        "",
    ]
    data = json.dumps({"hello": hello}).encode()
    messages = (
        m.AppendReply(sender, leader, store["term"], match_index=10**9, round=0),
        m.Propose(sender, leader, store["term"], 1, (encode_version(10**6),)),
    )
    frame = FrameWriter(member).messages([encode_message(message) for message in messages])
    with socket.create_connection(
        parse_address(cluster.network.address(leader)), DEADLINE_S
    ) as peer:
        peer.sendall(len(data).to_bytes(4, "big") + data + frame)
        peer.recv(1_024)
    dropped = {line.get("type") for line in cluster.nodes[leader].log()}
    return dropped >= {"AppendReply", "Propose"}


def test_false_messages_are_dropped_and_logged(cluster: Cluster) -> None:
    wait_until(lambda: send_false_messages(cluster), "both messages in the log")
    wait_until(lambda: purge(cluster, 1) == exit_codes.OK, "a purge")
    assert not any("store_ended" in read_store(cluster, node)["reasons"] for node in cluster.nodes)


def test_the_first_node_serves_after_losing_its_raft_directory_and_rejoins(
    cluster: Cluster, capsys: pytest.CaptureFixture[str]
) -> None:
    node = cluster.nodes[1]
    wait_until(lambda: list_dns_states(cluster, 1) == ["live"] * 3, "all nodes in the zone")
    wait_until(lambda: "; hit" in node.get("/fresh")[1]["cache-status"], "a hit")
    shutil.rmtree(cluster.directory / "1" / "data" / "raft")

    def has_failed() -> bool:
        # Writing a snapshot is the first operation that needs the directory.
        try_snapshot(parse_address(cluster.get_kv_address(1)).port)
        return bool(node.find("raft member failed") or node.process.poll())

    wait_until(has_failed, "the failure")

    readiness = node.get_json("/readyz")[1]
    # `purges_lagging` follows after 15 s.
    assert set(readiness.pop("warnings")) - {"purges_lagging"} == {"store_ended", "member_unknown"}
    assert readiness == {"ready": True, "reasons": []}
    metrics = node.get("/metrics", admin=True)[2].decode()
    assert "neurocache_store_ended 1.0" in metrics and "neurocache_store_leader 0.0" in metrics
    wait_until(lambda: list_dns_states(cluster, 1) == ["unready", "live", "live"], "its DNS exit")
    capsys.readouterr()
    main(["doctor", "--json", "--data", str(cluster.directory), "--admin", str(node.admin)])
    levels = {each["subject"]: each["level"] for each in json.loads(capsys.readouterr().out)}
    assert levels["node"] == "fail"
    assert purge(cluster, 1) not in (exit_codes.OK, exit_codes.PARTIAL)
    assert not fetch_reaches_origin(cluster, 1)
    assert node.get("/a-miss")[0] == 200
    wait_until(lambda: purge(cluster, 2) == exit_codes.PARTIAL, "a purge without node 1")

    cluster.stop(1)
    cluster.spawn(1).wait_until_ready()
    assert list_voters(cluster, 1) == [1, 2, 3]
    assert fetch_reaches_origin(cluster, 1), "it has applied the purge that it missed"
    wait_until(lambda: read_store(cluster, 1)["votes"], "its vote")
