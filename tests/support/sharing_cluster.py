"""A cluster of real nodes that share their caches."""

from __future__ import annotations

import contextlib
import functools
import signal
from collections.abc import Iterator
from http import HTTPStatus
from pathlib import Path
from typing import Any

import pytest

from tests.support.etcd_server import EtcdServer
from tests.support.node_process import ServedNode, request, wait_until
from tests.support.ports import reserve_port
from tests.support.purge_client import TOKEN, purge
from tests.support.recording_origin import RecordingOrigin, start_tagging_origin

NODES = (1, 2, 3)


def bootstrap_args(*nodes: int) -> tuple[str, str]:
    """Return the arguments that bootstrap a cluster of these nodes."""
    ports = {node: (reserve_port(), reserve_port()) for node in nodes}
    peers = (f"{node}=127.0.0.1:{raft}/{client}" for node, (raft, client) in ports.items())
    return "--peers", ",".join(peers)


class SharingCluster:
    """Node processes by ID."""

    def __init__(self, directory: Path, origin: RecordingOrigin, *cluster: str) -> None:
        """`cluster` holds the discovery arguments. Without it, the nodes bootstrap a cluster."""
        token = directory / "purge.token"
        token.write_text(TOKEN)
        self.directory = directory
        self._words = [
            *(cluster or bootstrap_args(*NODES)),
            "--origin",
            origin.url,
            "--threads",
            "1",
        ]
        self._words += ["--set", f"admin.purge_token_file={token}", "--local-writes"]
        self.nodes: dict[int, ServedNode] = {}
        self.etcd: EtcdServer | None = None

    def spawn(self, node: int, *args: str, **options: Any) -> ServedNode:
        directory = self.directory / str(node)
        directory.mkdir(exist_ok=True)
        self.nodes[node] = ServedNode(directory, "--id", str(node), *self._words, *args, **options)
        return self.nodes[node]

    def kill(self, node: int) -> None:
        process = self.nodes.pop(node).process
        process.send_signal(signal.SIGKILL)
        process.wait()

    def get(self, node: int, path: str) -> str:
        status, _, body = request(
            self.nodes[node].edge, "GET", path, headers={"Host": "example.org"}
        )
        assert status == 200
        return body.decode()

    def shared(self, node: int) -> dict[str, Any]:
        _, document = self.nodes[node].get_json("/api/v1/status")
        found: dict[str, Any] = document["shared"]
        return found

    def wait_until_listed(self, count: int, *pages: tuple[int, str]) -> None:
        """Make objects popular on these nodes until every directory has `count` entries."""

        def are_listed() -> bool:
            for node, path in pages * 3:  # Pass-through, then a copy, then a hit.
                self.get(node, path)
            return all(self.shared(node)["entries"] == count for node in self.nodes)

        wait_until(are_listed, f"{count} entries on all")


def purge_everywhere(
    taker: ServedNode, applied: list[int], **document: Any
) -> tuple[list[int], list[int]]:
    """Purge until these nodes have applied it, and return the pending and the down nodes.

    Retries are needed: a node that stalls for 2 s counts as pending, and the leader may have just
    failed.
    """
    nodes: dict[str, list[int]] = {}

    def is_applied() -> bool:
        status, response = purge(taker, **document)
        nodes.update(response["nodes"] if status == HTTPStatus.OK else {})
        return nodes.get("applied") == applied

    wait_until(is_applied, f"a purge on {applied}")
    return nodes["pending"], nodes["down"]


@pytest.fixture
def origin() -> Iterator[RecordingOrigin]:
    running = start_tagging_origin()
    yield running
    running.close()


def start(cluster: SharingCluster, *nodes: int) -> None:
    """Start the nodes in sequence, so that each has its own deadline on a busy host."""
    for node in nodes:
        wait_until(functools.partial(cluster.spawn(node).find, "ready"), f"node {node} has started")


@contextlib.contextmanager
def running_cluster(
    directory: Path, origin: RecordingOrigin, control_plane: str, **options: Any
) -> Iterator[SharingCluster]:
    """Run three nodes that know each other, on the control plane `raft` or `etcd`."""
    with contextlib.ExitStack() as stack:
        server = None
        args: tuple[str, ...] = ()
        if control_plane == "etcd":
            server = EtcdServer(directory / "etcd")
            stack.callback(server.kill)
            server.start()
            args = ("--set", f"cluster.control_plane={server.url}", "--client-bind", "127.0.0.1:0")
        cluster = SharingCluster(directory, origin, *args)
        cluster.etcd = server

        @stack.callback
        def kill_nodes() -> None:
            for node in list(cluster.nodes):
                cluster.kill(node)

        for node in NODES:
            cluster.spawn(node, **options)
        wait_until_joined(cluster)
        yield cluster


def wait_until_joined(cluster: SharingCluster) -> None:
    """Wait until the running nodes are ready, and each has a lease that the others know."""
    for node in cluster.nodes.values():
        node.wait_until_ready()

    def knows_all(node: int) -> bool:
        return {each["node"] for each in cluster.shared(node)["nodes"]} >= cluster.nodes.keys()

    wait_until(lambda: all(map(knows_all, cluster.nodes)), "all nodes")
