"""The slab respects its memory limit, tracks residency and blocks only where allowed."""

from __future__ import annotations

import asyncio
import contextlib
import os
import random
import resource
import threading

import pytest

from neuro._core.slab import Fill, Slab
from neuro.engine.storage import ObjectStore, async_slab_io
from neuro.engine.storage.async_slab_io import is_resident
from neuro.engine.storage.object_head import ObjectHead
from neuro.errors import InvalidArgument, ObjectCorrupt, SlabFull, WrongState
from tests.engine.disk import kernel
from tests.engine.disk.small_memory_slab import MEMORY_BYTES, count, noise, open_scarce, push_out
from tests.engine.slab.arena_file import change_in_memory
from tests.engine.slab.slab_driver import MIB, begin, put
from tests.support.node_process import wait_until

HEAD = ObjectHead(status=200, headers=(), born=1, expires=2)


def load(slab: Slab, key: bytes, *, touch: bool = True) -> bytes | None:
    """Return the body the way an event loop loads it."""
    found = slab.acquire(key, touch)
    if found is None:
        return None
    try:
        found.load(0, found.filled)
        return found.read()
    finally:
        found.release()


def is_in_memory(slab: Slab, key: bytes) -> bool:
    found = slab.acquire(key, touch=False)
    assert found is not None
    try:
        return is_resident(found, 0, found.filled)
    finally:
        found.release()


@pytest.mark.slow
def test_all_body_sizes_round_trip_with_a_sixth_in_memory(path: str) -> None:
    slab, rng = open_scarce(path), random.Random(1)
    lengths = {b"%d" % number: int(10 ** rng.uniform(2, 6.7)) for number in range(400)}
    for key, length in lengths.items():
        put(slab, key, noise(key, length), is_length_known=rng.random() < 0.6).release()
        assert count(slab, "memory_bytes") <= MEMORY_BYTES
    slab.sync()
    kept = 0
    for key, length in lengths.items():
        body = load(slab, key)
        assert body is None or body == noise(key, length)
        kept += len(body or b"")
    assert count(slab, "evictions") > 0
    assert kept > 3 * MEMORY_BYTES
    slab.close()


def test_little_memory_wastes_no_disk(path: str) -> None:
    slab = open_scarce(path, mib=128)
    for number in range(200):
        put(slab, b"%d" % number, bytes(500_000)).release()
    assert count(slab, "evictions") == 0
    slab.close()


def test_blocking_operation_raises_and_can_be_retried(path: str) -> None:
    slab = open_scarce(path)
    with pytest.raises(BlockingIOError):  # No slab page for object heads is resident yet.
        slab.begin_fill(
            b"a", status=200, headers=b"", headers_304=b"", meta=b"", body_length=1, born=1, expires=2,
            may_wait=False,
        )  # fmt: skip
    body, fill = noise("a", 300_000), begin(slab, b"a", 300_000)
    with pytest.raises(BlockingIOError):
        fill.write(body, may_wait=False)
    assert fill.filled == 0
    fill.write(body)
    stored = fill.publish()
    stored.load(0, len(body), may_wait=False)
    push_out(slab)
    with pytest.raises(BlockingIOError):
        stored.load(200_000, 1, may_wait=False)
    stored.load(200_000, 1)
    assert (is_resident(stored, 200_000, 1), is_resident(stored, 0, 1)) == (True, False)
    assert count(slab, "allocation_failures") == 0
    stored.release()
    slab.close()


def test_small_bodies_stay_in_memory_whatever_comes_after_them(path: str) -> None:
    slab = open_scarce(path)
    put(slab, b"style", noise("style", 12_000)).release()
    put(slab, b"page", noise("page", 9_000), is_length_known=False).release()
    push_out(slab)
    assert is_in_memory(slab, b"style")
    assert is_in_memory(slab, b"page")
    slab.close()


def test_hot_objects_stay_resident_during_a_full_scan(path: str) -> None:
    slab = open_scarce(path)
    popular = [b"popular-%d" % number for number in range(20)]
    others = [b"other-%d" % number for number in range(64)]
    for key in (*popular, *others):
        put(slab, key, bytes(200_000 if key in popular else MIB)).release()
    for key in popular * 3:
        load(slab, key)
    for key in others:
        load(slab, key)
    assert all(is_in_memory(slab, key) for key in popular)
    slab.close()


@pytest.mark.slow
def test_heads_use_at_most_half_of_memory_and_new_objects_fit(path: str) -> None:
    slab = open_scarce(path, mib=1024, memory_bytes=8 * MIB)
    requested = begin(slab, b"asked", 17_000, meta=bytes(3000))
    requested.write(bytes(17_000))
    requested.publish().release()
    for number in range(3000):
        fill = begin(slab, b"%d" % number, 17_000, meta=bytes(3000))
        fill.write(bytes(17_000))
        fill.publish().release()
        assert load(slab, b"asked") is not None
    assert count(slab, "head_bytes") == 4 * MIB
    assert count(slab, "allocation_failures") == 0
    assert 500 < count(slab, "objects_live") < 1500
    slab.close()


def test_pins_on_every_page_of_heads_do_not_keep_other_sizes_out(path: str) -> None:
    slab = open_scarce(path)
    stored = [put(slab, b"%07000d" % 0, b"x")]
    with contextlib.suppress(SlabFull):
        while True:
            stored.append(put(slab, b"%07000d" % len(stored), b"x"))
    put(slab, b"page", bytes(1000)).release()
    put(slab, b"clip", bytes(MIB)).release()
    for one in stored:
        one.release()
    slab.close()


def test_no_fill_starts_after_a_failed_disk_write(path: str) -> None:
    slab, limits = open_scarce(path), resource.getrlimit(resource.RLIMIT_FSIZE)
    fill = begin(slab, b"a", MIB)
    resource.setrlimit(resource.RLIMIT_FSIZE, (MIB, limits[1]))
    try:
        with pytest.raises(SlabFull, match="a disk write failed"):
            fill.write(bytes(MIB))
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)
    fill.abort()
    with pytest.raises(SlabFull):
        begin(slab, b"a", MIB)
    put(slab, b"small", b"small").release()
    slab.close()


async def test_a_page_is_stored_while_all_writers_of_downloads_wait(path: str) -> None:
    store, disk = (
        ObjectStore.open(96 * MIB, path=path, memory_bytes=MEMORY_BYTES),
        threading.Event(),
    )
    for _ in range(async_slab_io.THREADS_MAX):
        store.transfers._writers.submit(disk.wait)
    video, page = (
        await store.begin_async(b"clip", HEAD, MIB),
        await store.begin_async(b"a", HEAD, None),
    )
    writing = asyncio.create_task(store.transfers.write(video, bytes(MIB)))
    await store.transfers.write(page, bytes(30_000))
    disk.set()
    await writing
    for fill in (video, page):
        fill.publish().release()
    store.close()


@pytest.mark.slow
def test_a_cache_that_had_more_memory_keeps_what_fits(path: str) -> None:
    slab = open_scarce(path, memory_bytes=0)
    put(slab, b"small", b"small").release()
    put(slab, b"large", noise("large", 3 * MIB)).release()
    for number in range(300):  # These are stored inline in their object heads, which fit in memory.
        put(slab, b"%d" % number, bytes(100_000)).release()
    slab.close()
    slab = open_scarce(path)
    wait_until(lambda: count(slab, "head_bytes") <= MEMORY_BYTES // 2, "bodies leave the heads")
    assert count(slab, "objects_live") > 100
    assert (load(slab, b"small"), load(slab, b"large")) == (b"small", noise("large", 3 * MIB))
    wait_until(lambda: count(slab, "memory_bytes") <= MEMORY_BYTES, "the rest is dropped")
    slab.close()


def test_body_with_an_extent_table_is_read_back_from_disk(path: str) -> None:
    slab = open_scarce(path)
    body = noise("long", 20 * MIB)
    stored = put(slab, b"long", body, is_length_known=False)
    push_out(slab)
    assert not is_resident(stored, 19 * MIB, 1)  # This has to read the extent table.
    stored.release()
    assert load(slab, b"long") == body
    slab.close()


@pytest.mark.extended  # It needs a file system that can evict pages, which tmpfs cannot.
def test_memory_that_the_kernel_takes_away_is_noticed_and_heads_come_back(path: str) -> None:
    slab = open_scarce(path, is_audited=True)
    put(slab, b"a", noise("a", 2 * MIB)).release()

    def is_noticed() -> bool:
        kernel.reclaim(path)  # The kernel skips pages that are busy.
        return not is_in_memory(slab, b"a") and count(slab, "memory_bytes") <= 2 * MIB

    wait_until(is_noticed, "the body is known to be gone")
    wait_until(
        lambda: count(slab, "memory_bytes") == 2 * MIB, "the superblock and the heads are back"
    )
    assert count(slab, "reclaimed_bytes") >= 2 * MIB
    assert load(slab, b"a") == noise("a", 2 * MIB)
    slab.close()


def test_disk_body_is_verified_on_first_load_after_restart(path: str) -> None:
    slab = open_scarce(path)
    for key in (b"whole", b"damaged"):
        put(slab, key, noise(key, 500_000)).release()
    slab.close()
    change_in_memory(path, noise(b"damaged", 500_000)[400_000:400_032])
    kernel.reclaim(path)
    slab = open_scarce(path)
    with pytest.raises(ObjectCorrupt):
        load(slab, b"damaged")
    assert load(slab, b"damaged") is None
    assert load(slab, b"whole") == noise(b"whole", 500_000)
    slab.close()


@pytest.mark.slow
def test_the_scrubber_reads_the_disk_and_leaves_memory_as_it_was(path: str) -> None:
    slab = open_scarce(path)
    for number in range(40):
        put(slab, b"%d" % number, noise(str(number), 1_500_000)).release()
    slab.close()
    change_in_memory(path, noise("39", 1_500_000)[-32:])
    kernel.reclaim(path)
    slab = Slab(96 * MIB, path=path, memory_bytes=MEMORY_BYTES, scrub_bytes_per_s=1 << 30)
    wait_until(lambda: count(slab, "objects_corrupt") == 1, "the damage is found")
    assert count(slab, "memory_bytes") < 4 * MIB
    slab.close()


@pytest.mark.parametrize("options", [{"memory_bytes": 4 * MIB}, {"path": None}])
def test_invalid_memory_sizes_are_rejected(path: str, options: dict[str, int | None]) -> None:
    with pytest.raises(InvalidArgument):
        Slab(64 * MIB, **{"path": path, "memory_bytes": MEMORY_BYTES, **options})  # type: ignore[arg-type]


def test_a_fill_may_be_aborted_while_a_thread_writes_it(path: str) -> None:
    slab, body = open_scarce(path), bytes(5 * MIB)

    def write() -> None:
        with pytest.raises(WrongState):
            fill.write(body)
            fill.compact()
            is_aborted.wait()
            fill.compact()

    for number in range(30):
        fill, is_aborted = begin(slab, b"a", None if number % 2 else len(body)), threading.Event()
        writer = threading.Thread(target=write)
        writer.start()
        os.sched_yield()
        fill.abort()
        is_aborted.set()
        writer.join()
    slab.reclaim()
    assert count(slab, "objects_filling") == count(slab, "objects_retired") == 0
    slab.close()


async def test_cancellation_during_eviction_leaks_no_fill(path: str) -> None:
    store = ObjectStore.open(96 * MIB, path=path, memory_bytes=MEMORY_BYTES)
    has_begun, is_cancelled = threading.Event(), threading.Event()

    def begin_after_eviction(*, may_wait: bool) -> Fill:
        if not may_wait:
            raise BlockingIOError
        has_begun.set()
        is_cancelled.wait()
        return begin(store.slab, b"a", 100)

    task = asyncio.create_task(store.transfers.begin(begin_after_eviction))
    await asyncio.to_thread(has_begun.wait)
    task.cancel()
    await asyncio.wait([task])
    is_cancelled.set()
    assert task.cancelled()
    store.close()  # This raises if a fill is still open.


async def test_maintenance_thread_frees_space_for_nonblocking_callers(path: str) -> None:
    store = ObjectStore.open(136 * MIB, path=path, memory_bytes=MEMORY_BYTES)
    number = 0
    while not count(store.slab, "evictions"):
        put(store.slab, b"%d" % (number := number + 1), bytes(MIB)).release()
    fill = await store.begin_async(b"a", HEAD, MIB)
    wait_until(lambda: count(store.slab, "evictions") == 4, "twice as much is free again")
    fill.abort()
    store.close()
