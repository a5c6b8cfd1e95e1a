"""Real nodes with a cluster configuration, in front of an origin that serves only some paths."""

from __future__ import annotations

import contextlib
from typing import TYPE_CHECKING, Any

from neuro.cli.admin_client import request_json
from neuro.cli.main import main
from tests.support.node_process import DEADLINE_S, ServedNode, request, wait_until
from tests.support.ports import reserve_ports
from tests.support.recording_origin import (
    RecordedRequest,
    RecordingOrigin,
)

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

HOST = "www.site.test"
STATUSES = {b"/wrong": b"404 Not Found", b"/crash": b"500 Internal Server Error"}
"""Response status by path prefix."""


def site_table(origin: RecordingOrigin, more: str = "", host: str = HOST) -> str:
    """Return the `[[site]]` table for an origin."""
    return f'[[site]]\nhosts = ["{host}"]\norigins = ["{origin.url}"]\n{more}'


def running_origin() -> RecordingOrigin:
    """Start an origin that echoes the request path with a one-hour TTL, except below `/private`."""

    def respond(request: RecordedRequest) -> None:
        directive = b"private" if request.target.startswith(b"/private") else b"max-age=3600"
        status = STATUSES.get(request.target[:6], b"200 OK")
        request.respond(request.target, b"Cache-Control: " + directive, status=status)

    origin = RecordingOrigin()
    origin.default = respond
    return origin


class RevisionCluster:
    """Cluster in which node 1 supplies the first revision and the others have only a local file."""

    def __init__(self, directory: Path, origin: RecordingOrigin, count: int, *words: str) -> None:
        self.directory = directory
        self.origin = origin
        self.nodes: dict[int, ServedNode] = {}
        self._ports = {node: reserve_ports(2) for node in range(1, count + 1)}
        self._words = words

    def spawn(self, node: int, own: str = "", *words: str) -> ServedNode:
        """Starts one, or starts it again; `own` is written behind `[cluster]` in its file."""
        place = self.directory / str(node)
        place.mkdir(exist_ok=True)
        (place / "neurocache.toml").write_text(f"[cluster]\nshared_config = true\n{own}")
        peers = ",".join(
            f"{n}=127.0.0.1:{raft}/{client_port}" for n, (raft, client_port) in self._ports.items()
        )
        words += ("--id", str(node), "--threads", "1")
        self.nodes[node] = ServedNode(place, *words, *(self._words or ("--peers", peers)))
        return self.nodes[node]

    def start(self, first: str) -> None:
        """Returns when all are there, and run the first revision."""
        (self.directory / "initial.toml").write_text(first)
        for node in self._ports:
            self.spawn(node, 'initial_config = "../initial.toml"\n' if node == 1 else "")
        for running in self.nodes.values():
            running.wait_until_ready()
        self.wait_for(1)

    def wait_for(self, number: int) -> None:
        """Until each living node knows that each runs this revision."""
        wanted = [(node, number) for node in sorted(self.nodes)]
        for node in self.nodes:
            wait_until(
                lambda: [(n["node"], n["revision"]) for n in self.history(node)["nodes"]] == wanted,  # noqa: B023
                f"revision {number} on all",
            )

    def get_kv_address(self, node: int) -> str:
        """Return the node's KV client address."""
        return f"127.0.0.1:{self._ports[node][1]}"

    def kill(self, node: int) -> None:
        """kill -9."""
        process = self.nodes.pop(node).process
        process.kill()
        process.wait()

    def call_admin(self, node: int, path: str, body: bytes | None = None) -> dict[str, Any]:
        """Send a request to the node's admin API, below `/api/v1/config/`."""
        address, timeout_ms = self.nodes[node].admin, int(DEADLINE_S * 1_000)
        return request_json(
            address, f"/api/v1/config/{path}", timeout_ms=timeout_ms, body=body, token=None
        )

    def history(self, node: int) -> dict[str, Any]:
        """Return the revision history as this node sees it."""
        return self.call_admin(node, "history")

    def ctl(self, node: int, *words: str) -> int:
        """`neurocache ctl config ...` at a node."""
        admin = str(self.nodes[node].admin)
        return main(["ctl", "config", *words, "--admin", admin, "--timeout", "60s"])

    def push(self, node: int, text: str, *words: str) -> int:
        """`ctl config push`."""
        file = self.directory / "site.toml"
        file.write_text(text)
        return self.ctl(node, "push", str(file), "--yes", *words)

    def get(self, node: int, path: str, host: str = HOST) -> tuple[int, str]:
        """Return the status and body."""
        status, _, body = request(self.nodes[node].edge, "GET", path, headers={"Host": host})
        return status, body.decode()


@contextlib.contextmanager
def revision_cluster(directory: Path, count: int, *words: str) -> Iterator[RevisionCluster]:
    """Yield a cluster that is not started yet, and stop it afterwards."""
    with running_origin() as origin:
        group = RevisionCluster(directory, origin, count, *words)
        try:
            yield group
        finally:
            for node in list(group.nodes):
                group.kill(node)
