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
from tests.support.member_snapshots import try_snapshot
from tests.support.node_process import DEADLINE_S, ServedNode, wait_until
from tests.support.ports import reserve_ports
from tests.support.recording_origin import RecordingOrigin
from tests.support.revision_cluster import running_origin

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

pytestmark = pytest.mark.slow


class Cluster:
    """Node 1 starts with only itself in `--peers`; the others are added by hand."""

    def __init__(self, directory: Path, origin: RecordingOrigin) -> None:
        self.directory = directory
        self.origin = origin
        self.ports = {node: reserve_ports(2) for node in (1, 2, 3)}
        self.dns_ports = dict(zip(self.ports, reserve_ports(3), strict=True))
        self.nodes: dict[int, ServedNode] = {}

    def spawn(self, node: int) -> ServedNode:
        place = self.directory / str(node)
        place.mkdir(exist_ok=True)
        peers = ",".join(f"{n}=127.0.0.1:{self.ports[n][0]}/{self.ports[n][1]}" for n in {1, node})
        url = self.origin.url
        words = ["--id", str(node), "--threads", "1", "--origin", url, "--peers", peers]
        words += [
            "--zone",
            "cdn.example.test",
            "--set",
            f"dns.bind=127.0.0.1:{self.dns_ports[node]}",
        ]
        self.nodes[node] = ServedNode(place, *words, *(["--join"] if node > 1 else []))
        return self.nodes[node]

    def kill(self, node: int) -> None:
        self.nodes[node].process.kill()
        self.nodes[node].wait()

    def read_store(self, node: int) -> Any:
        return self.nodes[node].get_json("/api/v1/status")[1]["store"]

    def list_dns_states(self, node: int) -> list[str]:
        dns = self.nodes[node].get_json("/api/v1/status")[1]["dns"]
        return [row["state"] for row in dns["nodes"]]

    def list_voters(self, node: int) -> list[int]:
        return [row["node"] for row in self.read_store(node)["members"] if row["kind"] == "voter"]

    def run_ctl(self, node: int, *words: str) -> int:
        endpoint = f"127.0.0.1:{self.ports[node][1]}"
        return main(["ctl", *words, "--endpoints", endpoint, "--timeout", "60s"])

    def purge(self, node: int) -> int:
        admin = str(self.nodes[node].admin)
        return main(["ctl", "purge", "--all", "--admin", admin, "--timeout", "60s"])

    def fetch_reaches_origin(self, node: int) -> bool:
        count = self.origin.request_counts["/fresh"]
        assert self.nodes[node].get("/fresh")[0] == 200
        return self.origin.request_counts["/fresh"] > count


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    cluster = Cluster(tmp_path_factory.mktemp("cluster"), running_origin())
    try:
        for node in cluster.ports:
            cluster.spawn(node)
        cluster.nodes[1].wait_until_ready()
        for node in (2, 3):
            addresses = (f"127.0.0.1:{port}" for port in cluster.ports[node])
            assert cluster.run_ctl(1, "members", "add", str(node), *addresses) == exit_codes.OK
            cluster.nodes[node].wait_until_ready()
            wait_until(lambda node=node: node in cluster.list_voters(1), "promotion")  # type: ignore[misc]
        yield cluster
    finally:
        for node in cluster.nodes:
            cluster.kill(node)
        cluster.origin.close()


def send_false_messages(cluster: Cluster) -> bool:
    """Send two messages to the leader in a follower's name. Return whether both were dropped."""
    leader = cluster.read_store(1)["leader"]
    if not leader:
        return False
    sender = 2 if leader == 3 else 3
    store = cluster.read_store(sender)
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
    with socket.create_connection(("127.0.0.1", cluster.ports[leader][0]), DEADLINE_S) as peer:
        peer.sendall(len(data).to_bytes(4, "big") + data + frame)
        peer.recv(1_024)
    dropped = {line.get("type") for line in cluster.nodes[leader].log()}
    return dropped >= {"AppendReply", "Propose"}


def test_false_messages_are_dropped_and_logged(cluster: Cluster) -> None:
    wait_until(lambda: send_false_messages(cluster), "both messages in the log")
    wait_until(lambda: cluster.purge(1) == exit_codes.OK, "a purge")
    assert not any("store_ended" in cluster.read_store(node)["reasons"] for node in cluster.nodes)


def test_the_first_node_serves_after_losing_its_raft_directory_and_rejoins(
    cluster: Cluster, capsys: pytest.CaptureFixture[str]
) -> None:
    node = cluster.nodes[1]
    wait_until(lambda: cluster.list_dns_states(1) == ["live"] * 3, "all nodes in the zone")
    wait_until(lambda: "; hit" in node.get("/fresh")[1]["cache-status"], "a hit")
    shutil.rmtree(cluster.directory / "1" / "data" / "raft")

    def has_failed() -> bool:
        # Writing a snapshot is the first operation that needs the directory.
        try_snapshot(cluster.ports[1][1])
        return bool(node.find("raft member failed") or node.process.poll())

    wait_until(has_failed, "the failure")

    readiness = node.get_json("/readyz")[1]
    # The second warning follows after 15 s.
    assert readiness.pop("warnings") in (["store_ended"], ["store_ended", "purges_lagging"])
    assert readiness == {"ready": True, "reasons": []}
    metrics = node.get("/metrics", admin=True)[2].decode()
    assert "neurocache_store_ended 1.0" in metrics and "neurocache_store_leader 0.0" in metrics
    wait_until(lambda: cluster.list_dns_states(1) == ["unready", "live", "live"], "its DNS exit")
    capsys.readouterr()
    main(["doctor", "--json", "--data", str(cluster.directory), "--admin", str(node.admin)])
    levels = {each["subject"]: each["level"] for each in json.loads(capsys.readouterr().out)}
    assert levels["node"] == "fail"
    assert cluster.purge(1) not in (exit_codes.OK, exit_codes.PARTIAL)
    assert not cluster.fetch_reaches_origin(1)
    assert node.get("/a-miss")[0] == 200
    wait_until(lambda: cluster.purge(2) == exit_codes.PARTIAL, "a purge without node 1")

    node.process.terminate()
    assert node.wait() == 0
    cluster.spawn(1).wait_until_ready()
    assert cluster.list_voters(1) == [1, 2, 3]
    assert cluster.fetch_reaches_origin(1), "it has applied the purge that it missed"
    wait_until(lambda: cluster.read_store(1)["votes"], "its vote")
