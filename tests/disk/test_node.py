"""End-to-end tests of a node whose cache is 8 times its memory."""

from __future__ import annotations

import contextlib
import gzip
import random
import re
import signal
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from neuro.cli.local.config_loading import load_running
from tests.disk import kernel
from tests.disk.small_memory_slab import noise
from tests.nodes.node_process import ServedNode, request, served, wait_until
from tests.nodes.recording_origin import RecordedRequest, RecordingOrigin, build_response
from tests.slab.arena_file import change_in_memory
from tests.slab.slab_driver import MIB

FRESH = b"Cache-Control: max-age=600"
FAULTS_MAX = 8
"""Allowance for program pages. Serving this traffic through the mapping would cause hundreds."""


def body_at(target: str) -> bytes:
    """Return the body for a target of the form `/KIND/LENGTH/NAME`."""
    return noise(target, int(target.split("/")[2]))


def respond(requested: RecordedRequest) -> None:
    kind, body = requested.target.split(b"/")[1], body_at(requested.target.decode())
    wanted = re.fullmatch(rb"bytes=(\d+)-(\d*)", requested.get(b"range") or b"")
    if kind == b"chunked":
        requested.send(b"HTTP/1.1 200 OK\r\n" + FRESH + b"\r\nTransfer-Encoding: chunked\r\n\r\n")
        for at in range(0, len(body), 50_000):
            requested.send(b"%x\r\n%b\r\n" % (len(piece := body[at : at + 50_000]), piece))
        requested.send(b"0\r\n\r\n")
    elif kind == b"varied":
        packed = gzip.compress(body, 0)
        requested.send(
            build_response(packed, FRESH, b"Vary: Accept-Encoding", b"Content-Encoding: gzip")
        )
    elif wanted:
        first, last = int(wanted[1]), min(int(wanted[2] or len(body)), len(body) - 1)
        told = b"Content-Range: bytes %d-%d/%d" % (first, last, len(body))
        requested.send(
            build_response(body[first : last + 1], FRESH, b'ETag: "1"', told, status=b"206 Part")
        )
    else:
        requested.send(build_response(body, FRESH, b'ETag: "1"'))


@pytest.fixture
def origin() -> Iterator[RecordingOrigin]:
    with RecordingOrigin() as running:
        running.default = respond
        yield running


def serve(folder: Path, origin: RecordingOrigin) -> contextlib.AbstractContextManager[ServedNode]:
    return served(folder, "--origin", origin.url, "--cache-size", "128MiB", "--no-cluster")


def check(node: ServedNode, target: str) -> None:
    """Fetch and verify every byte. Videos are requested the way players do."""
    headers = {"Host": "site.test", "Accept-Encoding": "gzip"}
    if target.startswith("/clip"):
        headers["Range"] = "bytes=0-"
    status, told, body = request(node.edge, "GET", target, headers=headers)
    assert status in (200, 206)
    assert (gzip.decompress(body) if "content-encoding" in told else body) == body_at(target)


def make_targets() -> list[str]:
    rng = random.Random(2)
    return ["/clip/9000000/a", "/clip/7000000/b"] + [
        f"/{kind}/{int(10 ** rng.uniform(3, 6.5))}/{number}"
        for kind in ("plain", "chunked", "varied")
        for number in range(40)
    ]


def count_faults(node: ServedNode) -> int:
    return sum(kernel.count_major_faults(node.process.pid, name) for name in ("nc-edge", None))


@pytest.mark.slow
def test_node_serves_without_blocking_and_survives_a_kill(
    folder: Path, origin: RecordingOrigin
) -> None:
    targets, arena = make_targets(), str(folder / "data" / "arena")
    with serve(folder, origin) as node, ThreadPoolExecutor(4) as clients:
        for kind in ("clip", "plain", "chunked", "varied"):
            check(node, f"/{kind}/1200000/so-that-all-code-is-loaded")
        before = count_faults(node)
        list(clients.map(lambda target: check(node, target), targets))
        origin.take()
        list(clients.map(lambda target: check(node, target), targets))
        assert origin.take() == []
        assert count_faults(node) - before <= FAULTS_MAX
        assert kernel.cached_bytes(arena) < 32 * MIB < sum(len(body_at(one)) for one in targets)
        node.signal(signal.SIGKILL)
    change_in_memory(arena, body_at(targets[0])[5_000_000:5_000_032])
    damaged = next(one for one in targets if re.match(r"/plain/\d{6}/", one))
    change_in_memory(arena, body_at(damaged)[-32:])
    kernel.reclaim(arena)
    with serve(folder, origin) as node, ThreadPoolExecutor(4) as clients:
        wait_until(lambda: node.find("cache restored"), "the scan ends")
        list(clients.map(lambda target: check(node, target), targets))
        assert {requested.target.decode() for requested in origin.take()} == {targets[0], damaged}


@pytest.mark.slow
def test_a_file_that_is_written_from_a_running_node_keeps_its_size(folder: Path) -> None:
    with served(folder, "--cache-size", "128MiB", "--no-cluster") as node:
        args = ["--admin", str(node.admin), "--data", str(folder / "data")]
        config = load_running(args)[0].config
    assert (config.node.cache_size_bytes, config.node.memory_bytes) == (128 * MIB, 16 * MIB)


def test_objects_that_are_put_go_through_the_disk_and_a_full_cache_continues(folder: Path) -> None:
    with served(folder, "--cache-size", "128MiB", "--no-cluster") as node:
        bodies = {f"/cache/{number}": noise(str(number), 6 * MIB + number) for number in range(30)}
        for target, body in bodies.items():
            assert request(node.edge, "PUT", target, body)[0] == 201
        found = {target: request(node.edge, "GET", target) for target in bodies}
        kept = [target for target, (status, _, _) in found.items() if status == 200]
        assert 12 < len(kept) < 22
        assert all(found[target][2] == bodies[target] for target in kept)
        node.signal(signal.SIGTERM)
        assert node.wait() == 0
