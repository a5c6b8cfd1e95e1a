"""Clients behind a simulated load balancer that follows `/readyz`.

Requests are not retried, and anything but a complete, correct response counts as a failure.
"""

from __future__ import annotations

import contextlib
import http.client
import itertools
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from neuro.testbed.demo.origin import make_body, make_response
from neuro.testbed.http_client import fetch, fetch_json
from tests.support.cluster import Cluster
from tests.support.node_process import ServedNode
from tests.support.recording_origin import RecordedRequest, RecordingOrigin
from tests.support.sharing import make_sharing_cluster, purge_everywhere

PROBE_S = 0.1
"""Interval between `/readyz` checks. Nodes drain for several intervals."""
PAUSE_S = 0.02
"""Pause between two requests of a client, which leaves CPU time for starting nodes."""
DRAIN_DELAY = "2s"
"""How long a node serves after it reports not ready. Checks are much rarer on a busy host."""
TIMEOUT_S = 30.0
HOST = "rolling.example"


@dataclass(frozen=True)
class Page:
    """A path of the demo origin, and the size of its body."""

    path: str
    size_bytes: int
    query: str = ""

    @property
    def target(self) -> str:
        """The request target."""
        return f"{self.path}?bytes={self.size_bytes}{self.query}"

    def is_right(self, status: int, body: bytes) -> bool:
        """Whether the response matches the origin's."""
        return status == http.HTTPStatus.OK and body == make_body(self.path, self.size_bytes)


@dataclass
class LoadResults:
    """Results of all clients."""

    served: Counter[int] = field(default_factory=Counter)
    hits: Counter[int] = field(default_factory=Counter)
    failures: list[str] = field(default_factory=list)
    longest_s: float = 0.0


class Balancer:
    """Client threads, plus one thread that tracks the ready nodes."""

    def __init__(self, cluster: Cluster, next_page: Callable[[], Page]) -> None:
        self._nodes = dict(cluster.nodes)  # A restarted node keeps its addresses.
        self._next_page = next_page
        self._stop = threading.Event()
        self._turn = itertools.count()
        self.ready: tuple[int, ...] = tuple(self._nodes)
        self.seen = LoadResults()

    @contextlib.contextmanager
    def running(self, client_count: int) -> Iterator[LoadResults]:
        """Generate load until the block ends."""
        threads = [threading.Thread(target=self._probe)]
        threads += [threading.Thread(target=self._work) for _ in range(client_count)]
        for thread in threads:
            thread.start()
        try:
            yield self.seen
        finally:
            self._stop.set()
            for thread in threads:
                thread.join()

    def _probe(self) -> None:
        while not self._stop.wait(PROBE_S):
            documents = {
                n: fetch_json(node.admin.port, "/readyz") for n, node in self._nodes.items()
            }
            self.ready = tuple(
                node for node, found in documents.items() if found is not None and found["ready"]
            )

    def _work(self) -> None:
        """Run one client, which reuses connections only to ready nodes."""
        connections: dict[int, http.client.HTTPConnection] = {}
        while not self._stop.wait(PAUSE_S):
            ready = self.ready
            for node in [node for node in connections if node not in ready]:
                connections.pop(node).close()
            if not ready:
                self.seen.failures.append("no node is ready")
                time.sleep(PROBE_S)
                continue
            node = ready[next(self._turn) % len(ready)]
            if node not in connections:
                connections[node] = http.client.HTTPConnection(
                    "127.0.0.1", self._nodes[node].edge.port, timeout=TIMEOUT_S
                )
            if not self._send_request(node, connections[node], self._next_page()):
                connections.pop(node).close()
        for connection in connections.values():
            connection.close()

    def _send_request(self, node: int, connection: http.client.HTTPConnection, page: Page) -> bool:
        started_s = time.monotonic()
        try:
            connection.request("GET", page.target, headers={"Host": HOST})
            response = connection.getresponse()
            body = response.read()
        except (OSError, http.client.HTTPException) as error:
            self.seen.failures.append(f"node {node}, {page.target}: {error!r}")
            return False
        took_s = time.monotonic() - started_s
        self.seen.longest_s = max(self.seen.longest_s, took_s)
        self.seen.served[node] += 1
        self.seen.hits[node] += "; hit" in (response.getheader("Cache-Status") or "")
        if not page.is_right(response.status, body):
            told = f"node {node}, {page.target}: {response.status}, {len(body)} bytes"
            self.seen.failures.append(told)
        return True


def is_hit(node: ServedNode, page: Page) -> bool:
    """Request an object from a node and return whether it was a hit."""
    return fetch(node.edge.port, page.target, headers={"Host": HOST}).is_hit


def purge(cluster: Cluster, page: Page) -> None:
    """Purge a page, and wait until all running nodes have applied the purge."""
    nodes = sorted(cluster.nodes)
    purge_everywhere(cluster.nodes[nodes[0]], nodes, urls=[f"http://{HOST}{page.target}"])


@contextlib.contextmanager
def run_balanced_cluster(directory: Path, *args: str, **options: Any) -> Iterator[Cluster]:
    """Run three nodes that drain before they stop, in front of an origin that serves `Page`s."""

    def respond(request: RecordedRequest) -> None:
        head, body, delay_ms = make_response(request.target.decode())
        time.sleep(delay_ms / 1_000)
        request.send(head + body)

    args += ("--set", f"node.drain_delay={DRAIN_DELAY}")
    with (
        RecordingOrigin() as origin,
        make_sharing_cluster(directory, origin, *args, memory="32MiB", **options) as cluster,
    ):
        origin.default = respond
        cluster.start()
        cluster.wait_until_joined()
        yield cluster
