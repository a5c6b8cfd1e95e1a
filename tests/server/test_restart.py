"""Tests of which cached objects survive a stop, a kill or a configuration change."""

from __future__ import annotations

import contextlib
import http.client
import os
import signal
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.support.node_process import ServedNode, running_origin, wait_until
from tests.support.recording_origin import RecordingOrigin

BODY = b"hello from the origin"


@contextlib.contextmanager
def running(
    directory: Path, origin: RecordingOrigin, name: str, *words: str
) -> Iterator[ServedNode]:
    """A node over the same data directory as the one before, with logs of its own."""
    directory.joinpath(name).mkdir()
    data = ["--data", str(directory / "data")]
    node = ServedNode(directory / name, "--origin", origin.url, "--local-writes", *data, *words)
    try:
        node.wait_until_ready()
        yield node
    finally:
        node.process.kill()
        node.process.wait(60)


def fetch(node: ServedNode) -> tuple[int, bytes]:
    """The same URL whatever the node's port is: the key of the cache has the host in it."""
    return request(node, "GET", "/fresh")


def request(
    node: ServedNode, method: str, path: str, body: bytes | None = None
) -> tuple[int, bytes]:
    connection = http.client.HTTPConnection(node.edge.host, node.edge.port, timeout=60)
    try:
        connection.request(method, path, body=body, headers={"Host": "localhost"})
        response = connection.getresponse()
        return response.status, response.read()
    finally:
        connection.close()


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGKILL])
def test_hits_go_on_and_removed_objects_stay_away(tmp_path: Path, number: signal.Signals) -> None:
    with running_origin() as origin:
        with running(tmp_path, origin, "first") as node:
            assert fetch(node) == (200, BODY)
            for name in ("kept", "removed", "replaced"):
                assert request(node, "PUT", f"/cache/{name}", b"one")[0] == 201
            assert request(node, "DELETE", "/cache/removed")[0] == 204
            assert request(node, "PUT", "/cache/replaced", b"two")[0] == 204
            requested = len(origin.requests)
            node.signal(number)
            node.wait()
        with running(tmp_path, origin, "second") as node:
            line = wait_for_line(node, "cache restored")
            assert line["objects"] == 3
            assert line["previous_shutdown"] == ("clean" if number == signal.SIGTERM else "killed")
            assert fetch(node) == (200, BODY)
            assert len(origin.requests) == requested
            assert request(node, "GET", "/cache/kept") == (200, b"one")
            assert request(node, "GET", "/cache/replaced") == (200, b"two")
            assert request(node, "GET", "/cache/removed")[0] == 404


@pytest.mark.slow
def test_a_byte_that_changed_in_memory_is_not_served_but_fetched_again(tmp_path: Path) -> None:
    with running_origin() as origin, running(tmp_path, origin, "only") as node:
        assert fetch(node) == (200, BODY)
        assert fetch(node) == (200, BODY)
        assert len(origin.requests) == 1
        change_in_memory(tmp_path, BODY)
        assert fetch(node) == (200, BODY)
        assert len(origin.requests) == 2
        assert fetch(node) == (200, BODY)
        assert len(origin.requests) == 2
        _, _, metrics = node.get("/metrics", admin=True)
        assert b"objects_corrupt_total 1" in metrics


@pytest.mark.slow
def test_a_longer_body_that_changed_in_memory_is_not_served_for_long(tmp_path: Path) -> None:
    body = b"".join(b"%d, " % number for number in range(20_000))
    with running_origin() as origin, running(tmp_path, origin, "only", "--threads", "1") as node:
        assert request(node, "PUT", "/cache/long", body)[0] == 201
        assert request(node, "GET", "/cache/long") == (200, body)
        change_in_memory(tmp_path, body[:1_000])
        responses = [request(node, "GET", "/cache/long")[0] for _ in range(64)]
        assert set(responses[32:]) == {404}


def change_in_memory(directory: Path, needle: bytes) -> None:
    """The mapping is shared, so this is what a broken memory cell does."""
    with (directory / "data" / "arena").open("r+b", buffering=0) as arena:
        os.pwrite(arena.fileno(), b"J", arena.read().index(needle))


@pytest.mark.slow
def test_another_origin_discards_responses_and_another_size_keeps_them(tmp_path: Path) -> None:
    with running_origin() as origin, running_origin() as other:
        with running(tmp_path, origin, "first") as node:
            assert fetch(node) == (200, BODY)
            assert request(node, "PUT", "/cache/upload", b"kept")[0] == 201
        with running(tmp_path, other, "second") as node:
            reason = wait_for_line(node, "cached responses discarded")["reason"]
            wait_for_line(node, "cache restored")
            assert request(node, "GET", "/cache/upload") == (200, b"kept")
            assert reason == "the origin has changed"
            # A response from the second of a change counts as older than the change.
            second = int(time.time())
            wait_until(lambda: time.time() > second + 1, "the second has ended")
            assert fetch(node) == (200, BODY)
            assert len(other.requests) == 1
        with running(tmp_path, other, "third", "--memory", "24MiB") as node:
            wait_for_line(node, "cache restored")
            assert fetch(node) == (200, BODY)
            assert len(other.requests) == 1


def wait_for_line(node: ServedNode, event: str) -> dict[str, Any]:
    """The first log line of an event, as soon as it is there."""
    wait_until(lambda: node.find(event), event)
    line = node.find(event)
    assert line is not None
    return line
