"""Two real nodes share access patterns, but never private URLs."""

from __future__ import annotations

import json
import subprocess
import sys
from typing import TYPE_CHECKING, Any

import pytest

from tests.support.cluster import Cluster
from tests.support.node_process import ServedNode, clean_environment, request, wait_until
from tests.support.recording_origin import start_tagging_origin

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

NODES = (1, 2)
BROWSER = {"Host": "example.org", "User-Agent": "Mozilla/5.0 (X11; Linux x86_64)"}
CLIENTS = ("127.0.1.1", "127.0.1.2", "127.0.1.3")
TOUR = ("/start", "/products", "/products/7")
TOKEN = "Zk3vQ9xT2mN8pL5rW7yB"


def get(node: ServedNode, path: str, client: str, **headers: str) -> None:
    status, _, _ = request(node.edge, "GET", path, headers=BROWSER | headers, client=client)
    assert status == 200


def patterns_at(node: ServedNode) -> list[dict[str, Any]]:
    """Return the output of `ctl predict patterns` on that node."""
    command = [sys.executable, "-m", "neuro.cli.main", "ctl", "predict", "patterns", "-o", "json"]
    done = subprocess.run(
        [*command, "--limit", "1000", "--admin", str(node.admin), "--timeout=60s"],
        capture_output=True,
        env=clean_environment(),
        check=True,
    )
    found: list[dict[str, Any]] = json.loads(done.stdout)
    return found


@pytest.fixture
def nodes(tmp_path: Path) -> Iterator[dict[int, ServedNode]]:
    with (
        start_tagging_origin() as origin,
        Cluster(tmp_path, "--origin", origin.url, count=len(NODES), time_scale=450) as cluster,
    ):
        cluster.start()
        yield cluster.nodes


@pytest.mark.slow
def test_sequences_of_one_node_are_read_at_the_other_and_private_urls_are_nowhere(
    nodes: dict[int, ServedNode], tmp_path: Path
) -> None:
    one, other = nodes[1], nodes[2]
    secrets = {
        "by-cookie": {"Cookie": "session=1"},
        "by-login": {"Authorization": "Basic YTpi"},
        "by-robot": {"User-Agent": "Mozilla/5.0 (compatible; Somebot/1.0)"},
    }
    private = (f"/by-token?token={TOKEN}", f"/by-path/{TOKEN}")
    for path in (*TOUR, *private, *(f"/{name}" for name in secrets)) * 3:
        request(one.edge, "GET", path, headers={"Host": "example.org"})  # now all are stored here
    for client in CLIENTS:
        for path in TOUR:
            for open_path in (path, *private):
                get(one, open_path, client)
            for name, headers in secrets.items():
                get(one, f"/{name}", client, **headers)
        get(one, f"/by-one/{client[-1]}", client)
    wait_until(lambda: len(patterns_at(other)) == len(CLIENTS), "sessions at the other node")
    sessions = patterns_at(other)
    wait_until(lambda: patterns_at(one) == sessions, "the same at the node that has told them")
    for session in sessions:
        urls = [step["url"] for step in session["steps"]]
        assert urls == [f"http://example.org{path}" for path in TOUR]
    assert len({session["client"] for session in sessions}) == len(CLIENTS)
    for node in nodes.values():
        _, document = node.get_json("/api/v1/status")
        assert document["shared"]["patterns"]["bytes"] > 0
        node.process.terminate()
        assert node.wait() == 0
    stored = {
        file: file.read_bytes()
        for file in tmp_path.rglob("*")
        if file.is_file() and "raft" in file.parts
    }
    assert all(
        any(b"/products/7" in data for file, data in stored.items() if str(node) in file.parts)
        for node in NODES
    ), "the log has public URLs in plaintext, so the search below would find private ones"
    for name in (TOKEN, "by-", *CLIENTS):
        assert not [file for file, data in stored.items() if name.encode() in data], name
