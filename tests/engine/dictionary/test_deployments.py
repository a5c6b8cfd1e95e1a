"""Deltas while a site is deployed and purged, and its nodes restart."""

from __future__ import annotations

import http.client
import random
import signal
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.engine.dictionary.dictionary_site import FRESH, SCRIPT, Site, make_body, run_site
from tests.support.node_process import wait_until
from tests.support.recording_origin import RecordedRequest

pytestmark = pytest.mark.slow
SIZES = {"/small.js": 5_000, "/streamed.js": 300_000}


class Deployment:
    """An origin whose version changes, and clients that check every response against it."""

    def __init__(self, site: Site) -> None:
        self.site, self.version, self.unpurged_version = site, 0, 0
        self.has_ended = threading.Event()
        self.pause_s = 0.0
        self.deltas: set[tuple[int, int]] = set()
        """The nodes and versions of the deltas so far."""
        site.origin.default = self._respond

    def _respond(self, request: RecordedRequest) -> None:
        version = self.version
        body = make_body(str(version), SIZES[request.target.decode()])
        request.respond(body, FRESH, SCRIPT, b"X-Version: %d" % version)

    def browse(self, number: int) -> None:
        rng = random.Random(number)
        while not self.has_ended.wait(self.pause_s):
            (path, size), oldest = rng.choice(list(SIZES.items())), self.unpurged_version
            node, held = rng.choice(list(self.site.cluster.nodes)), oldest - rng.randrange(3)
            try:
                response = self.site.get(path, make_body(str(held), size), node=node)
            except (ConnectionError, http.client.HTTPException):
                continue  # A worker was killed.
            version = int(response.headers["x-version"])
            assert version >= oldest
            assert response.body == make_body(str(version), size)
            if response.coding == "dcz":
                self.deltas.add((node, version))


@pytest.mark.usefixtures("crashes_expected")
@pytest.mark.parametrize("node_count", [1, 3])
def test_every_delta_decodes_to_an_unpurged_version(tmp_path: Path, node_count: int) -> None:
    with run_site(tmp_path, node_count) as site, ThreadPoolExecutor() as threads:
        deployment, nodes = Deployment(site), site.cluster.nodes
        clients = [threads.submit(deployment.browse, number) for number in range(3)]

        def is_deployed() -> bool:
            wanted = {(node, deployment.version) for node in nodes}
            return wanted <= deployment.deltas or any(client.done() for client in clients)

        try:
            for restart in (None, None, signal.SIGUSR2, None, None, signal.SIGKILL, None, None):
                deployment.version += 1
                if restart:
                    deployment.pause_s = 0.03  # Leaves CPU time for the new worker.
                    nodes[node_count].replace_worker(restart)
                    nodes[node_count].wait_until_ready()
                    deployment.pause_s = 0.0
                site.cluster.purge(is_soft=False)
                deployment.unpurged_version = deployment.version
                wait_until(is_deployed, "deltas from all nodes")
        finally:
            deployment.has_ended.set()
        for client in clients:
            client.result()
        assert sum(len(node.find_all("worker crashed")) for node in nodes.values()) == 1


def test_cached_bundle_becomes_a_dictionary_again_after_a_restart(tmp_path: Path) -> None:
    with run_site(tmp_path, 1) as site:
        old = site.add_dictionary("/app.1.js", size_bytes=300_000)
        name = site.get("/app.1.js").headers["use-as-dictionary"].partition("id=")[2]
        site.cluster.restart()
        new = site.publish("/app.2.js", size_bytes=300_000)
        wait_until(
            lambda: site.get("/app.2.js", old, dictionary_id=name).coding == "dcz", "a delta"
        )
        assert site.get("/app.2.js", old).body == new
        assert site.origin.request_counts["/app.1.js"] == 1
