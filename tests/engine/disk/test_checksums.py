"""Body data that changed on disk is never served, whichever way it is read."""

from __future__ import annotations

import contextlib
import shutil
from pathlib import Path

import pytest

from neuro.errors import ObjectCorrupt
from tests.engine.disk import kernel
from tests.engine.disk.small_memory_slab import count, noise, open_scarce, push_out, put_on_disk
from tests.engine.engine_driver import HOST, EngineDriver
from tests.engine.slab.arena_file import change_in_memory, die_by_machine, open_slab
from tests.engine.slab.slab_driver import MIB, begin, put, read
from tests.support.edge import run_edge
from tests.support.node_process import wait_until
from tests.support.scripted_origin import ScriptedOrigin

GRANULE = 16 * 1024
LENGTH = 3_000_000
KEY = f"http://{HOST}/0".encode()


def assert_aborted_before(driver: EngineDriver, body: bytes, offset: int) -> None:
    client = driver.client()
    client.get("/0", "Connection: close")
    client.read_head()
    assert body[:offset].startswith(client.read_rest())
    assert driver.slab.acquire(KEY) is None
    assert (count(driver.slab, "objects_corrupt"), count(driver.slab, "disk_errors")) == (1, 0)


@pytest.mark.parametrize(
    ("length", "offset"),
    [(40_000, 20_000), (LENGTH, 1_500_000), (LENGTH, LENGTH - 32)],
    ids=["direct-io", "page-cache", "last-granule"],
)
@pytest.mark.slow
def test_a_bit_that_flips_on_disk_aborts_the_response(path: str, length: int, offset: int) -> None:
    with EngineDriver(slab=open_scarce(path)) as driver:
        body = put_on_disk(driver, length)["/0"]
        change_in_memory(path, body[offset:][:32])
        if length < MIB:
            kernel.reclaim(path)
        assert_aborted_before(driver, body, offset)


@pytest.mark.parametrize("is_in_page_cache", [False, True])
@pytest.mark.slow
def test_a_bit_that_flips_while_the_node_is_stopped_aborts_the_response(
    path: str, is_in_page_cache: bool
) -> None:
    body = noise("body", LENGTH)
    with EngineDriver(slab=open_scarce(path)) as driver:
        driver.put(body=body, key=KEY)
    change_in_memory(path, body[1_500_000:][:32])
    if not is_in_page_cache:
        kernel.reclaim(path)
    with EngineDriver(slab=open_scarce(path)) as driver:
        assert_aborted_before(driver, body, 1_500_000)


@pytest.mark.slow
async def test_a_short_body_is_verified_after_a_restart_and_refetched_if_corrupt(
    path: str, origin: ScriptedOrigin
) -> None:
    bodies = {b"/intact": noise("intact", 500_000), b"/corrupt": noise("corrupt", 500_000)}
    async with run_edge(origin.url, slab=open_scarce(path), data_dir=Path(path).parent) as edge:
        for target, body in bodies.items():
            origin.gives(target, body, b"Cache-Control: max-age=600")
            await edge.get(target)
    change_in_memory(path, bodies[b"/corrupt"][-32:])
    kernel.reclaim(path)
    async with run_edge(origin.url, slab=open_scarce(path), data_dir=Path(path).parent) as edge:
        for target, body in bodies.items():
            assert (await edge.get(target)).body == body
        assert count(edge.slab, "objects_corrupt") == 1
    assert origin.counts == {b"/intact": 1, b"/corrupt": 2}


def assert_detected(path: str, body: bytes) -> None:
    """Corrupt one granule of the closed cache, and check that exactly its read fails."""
    change_in_memory(path, body[100 * GRANULE :][:32])
    with contextlib.closing(open_scarce(path)) as slab:
        stored = slab.acquire(KEY)
        assert stored is not None
        with pytest.raises(BlockingIOError):
            stored.load(0, 1, may_wait=False)
        stored.load(0, 100 * GRANULE)
        stored.load(101 * GRANULE, LENGTH)
        with pytest.raises(ObjectCorrupt):
            stored.load(100 * GRANULE, 1)
        stored.release()


def test_checksums_cover_a_body_written_in_unaligned_parts(path: str) -> None:
    body = noise("body", LENGTH)
    with contextlib.closing(open_scarce(path)) as slab:
        fill = begin(slab, KEY, LENGTH)
        fill.write(body[:5_000])
        push_out(slab)  # The first granule is continued after it has left memory.
        for start in range(5_000, LENGTH, 7_001):
            fill.write(body[start : start + 7_001])
        fill.publish().release()
    assert_detected(path, body)


@pytest.mark.slow
@pytest.mark.parametrize(
    "fault", ["missing", "outdated", pytest.param("host-crash", marks=pytest.mark.slow)]
)
def test_checksums_that_may_not_match_the_cache_file_are_rebuilt(path: str, fault: str) -> None:
    body, table, copy = noise("body", LENGTH), f"{path}.checksums", f"{path}.old"
    with contextlib.closing(open_scarce(path)) as slab:
        put(slab, KEY, noise("old", LENGTH)).release()
        slab.delete(KEY)
    shutil.copy(table, copy)
    slab = open_scarce(path)
    put(slab, KEY, body).release()
    if fault == "host-crash":
        die_by_machine(slab, path)
    slab.close()
    shutil.copy(copy, table)
    if fault == "missing":
        Path(table).unlink()
    with contextlib.closing(open_slab(path, 96)) as slab:
        wait_until(lambda: count(slab, "bytes_scrubbed") and read(slab, KEY), "the scrub")
        assert read(slab, KEY) == body
    assert_detected(path, body)
