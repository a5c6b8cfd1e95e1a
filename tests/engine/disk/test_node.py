"""End-to-end tests of a node whose cache is 8 times its memory."""

from __future__ import annotations

import re
import signal
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from neuro.cli.local.config_loading import load_running
from tests.engine.disk import kernel
from tests.engine.disk.mixed_site import body_at, check, make_targets, respond, serve
from tests.engine.disk.small_memory_slab import noise
from tests.engine.slab.arena_file import change_in_memory
from tests.engine.slab.slab_driver import MIB
from tests.support.node_process import request, served, wait_until
from tests.support.recording_origin import RecordingOrigin


@pytest.fixture
def origin() -> Iterator[RecordingOrigin]:
    with RecordingOrigin() as running:
        running.default = respond
        yield running


@pytest.mark.slow
def test_node_serves_from_disk_and_survives_a_kill(folder: Path, origin: RecordingOrigin) -> None:
    targets, arena = make_targets(), str(folder / "data" / "arena")
    with serve(folder, origin) as node, ThreadPoolExecutor(4) as clients:
        list(clients.map(lambda target: check(node, target), targets))
        origin.take()
        list(clients.map(lambda target: check(node, target), targets))
        assert origin.take() == []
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


@pytest.mark.slow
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
