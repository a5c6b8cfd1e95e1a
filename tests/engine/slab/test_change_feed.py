"""Tests of the slab's change feed, page map and page rebalancing."""

from __future__ import annotations

import random
from collections.abc import Iterator
from typing import Any

import pytest

from neuro._core.slab import (
    CHANGE_REFRESHED,
    CHANGE_REMOVED,
    CHANGE_STORED,
    PAGE_BYTES,
    Slab,
    poll_changes,
    watch_changes,
)
from neuro.cluster.metadata.control_plane_interfaces import hash_key
from neuro.errors import InvalidArgument, SlabFull
from tests.engine.slab.slab_driver import MIB, begin, body_of, put, read


@pytest.fixture
def slab() -> Iterator[Slab]:
    slab = Slab(16 * MIB, hash_key=(1, 2))
    yield slab
    slab.close()


def drain(slab: Slab) -> list[tuple[int, bytes, int]]:
    found: list[tuple[int, bytes, int]] = []
    while True:
        changes, dropped = poll_changes(slab)
        assert dropped == 0
        if not changes:
            return found
        found += changes


def test_each_change_names_the_key_as_other_nodes_do(slab: Slab) -> None:
    watch_changes(slab, 16)
    stored = put(slab, b"http://a/b", b"one")
    handle = stored.handle
    stored.refresh(born=1, expires=2, stale_while_revalidate_s=0, stale_if_error_s=0)
    stored.release()
    slab.delete(b"http://a/b")
    name = hash_key(b"http://a/b")
    assert drain(slab) == [
        (CHANGE_STORED, name, handle),
        (CHANGE_REFRESHED, name, handle),
        (CHANGE_REMOVED, name, handle),
    ]


def test_the_last_change_of_a_replaced_key_is_that_it_is_stored(slab: Slab) -> None:
    watch_changes(slab, 16)
    put(slab, b"k", b"one").release()
    put(slab, b"k", b"two").release()
    kinds = [kind for kind, _, _ in drain(slab)]
    assert kinds == [CHANGE_STORED, CHANGE_REMOVED, CHANGE_STORED]


def test_evictions_are_changes_so_that_the_changes_give_what_is_there(slab: Slab) -> None:
    watch_changes(slab, 1 << 14)
    for number in range(600):
        put(slab, b"http://a/%d" % number, bytes(100_000)).release()
    held: set[bytes] = set()
    for kind, key, _ in drain(slab):
        (held.add if kind == CHANGE_STORED else held.discard)(key)
    assert 0 < len(held) < 300
    assert held == {hash_key(key) for key in scan(slab)}


def scan(slab: Slab) -> Iterator[bytes]:
    cursor = 0
    while True:
        found, cursor = slab.scan(cursor)
        if found is None:
            return
        yield found.key
        found.release()


def test_a_full_ring_drops_and_counts(slab: Slab) -> None:
    watch_changes(slab, 4)
    for number in range(10):
        put(slab, b"%d" % number, b"x").release()
    changes, dropped = poll_changes(slab)
    assert (len(changes), dropped) == (4, 6)
    put(slab, b"later", b"x").release()
    assert [key for _, key, _ in drain(slab)] == [hash_key(b"later")]


def test_an_object_is_pinned_by_its_handle_while_it_is_there(slab: Slab) -> None:
    watch_changes(slab, 4)
    put(slab, b"k", b"body").release()
    handle = drain(slab)[0][2]
    pinned = slab.pin(handle)
    assert pinned is not None
    assert pinned.read() == b"body"
    pinned.release()
    slab.delete(b"k")
    slab.reclaim()
    for _ in range(3):  # two epochs
        put(slab, b"other", b"x").release()
    assert slab.pin(1 << 40) is None


def test_no_changes_are_recorded_before_subscribing(slab: Slab) -> None:
    put(slab, b"k", b"x").release()
    assert drain(slab) == []
    watch_changes(slab, 4)
    watch_changes(slab, 0)
    put(slab, b"l", b"x").release()
    assert drain(slab) == []
    with pytest.raises(InvalidArgument):
        watch_changes(slab, (1 << 20) + 1)


# -- Pages of the slab: the map of them, and their way from one size to another under pressure.


def rows(slab: Slab) -> list[dict[str, Any]]:
    return slab.stats()["size_classes"]  # type: ignore[return-value]


def test_map_agrees_with_the_counters_of_the_classes() -> None:
    slab = Slab(16 * MIB)
    for number, length in enumerate((100, 5_000, 200_000, 3_000_000) * 3):
        key = b"key%d" % number
        put(slab, key, body_of(key, 1, length)).release()
    pages = slab.pages(0, 1000)
    assert len(pages) == 16 and pages[0] == (None, 0, False)
    for index, row in enumerate(rows(slab)):
        of_class = [taken for size_class, taken, _ in pages if size_class == index]
        assert len(of_class) == row["page_count"]
        assert sum(of_class) == row["slots_live"]
        assert all(taken <= PAGE_BYTES // row["slot_bytes"] for taken in of_class)
    assert slab.pages(3, 2) == pages[3:5]
    assert slab.pages(16, 5) == slab.pages(2**32 - 1, 5) == slab.pages(0, 0) == []
    slab.close()


def fill_up(slab: Slab, sizes: list[int], total: int, version: int) -> tuple[int, int]:
    """Store this many bytes, and return how many objects remain and how many were stored."""
    stored = 0
    keys: list[tuple[bytes, int]] = []
    while stored < total:
        length = sizes[len(keys) % len(sizes)]
        key = b"%d/%d" % (version, len(keys))
        try:
            put(slab, key, body_of(key, version, length)).release()
        except SlabFull:
            pytest.fail(f"no space for {length} bytes after {stored} in phase {version}")
        keys.append((key, length))
        stored += length
    kept = 0
    for key, length in keys:
        body = read(slab, key)
        if body is not None:
            assert body == body_of(key, version, length)
            kept += length
    return kept, stored


@pytest.mark.slow
def test_shifting_sizes_strand_no_memory() -> None:
    """Small, large, small, middling: in each phase the new sizes get the arena of the old ones."""
    arena_bytes = 64 * MIB
    slab = Slab(arena_bytes)
    phases = ([600, 900], [3_000_000], [500, 700], [20_000, 40_000], [900_000, 2_500_000], [650])
    for version, sizes in enumerate(phases):
        kept, _ = fill_up(slab, sizes, 3 * arena_bytes, version)
        # An arena of this size uses every second class: heads and rounding take up to half of a slot.
        assert kept > arena_bytes * 0.45, (version, sizes, kept)
    stats = slab.stats()
    assert stats["allocation_failures"] == 0
    owned = sum(row["page_count"] for row in rows(slab))
    assert owned + stats["pages_free"] == stats["pages_total"]
    slab.close()


def test_pages_return_to_the_pool_when_everything_is_gone() -> None:
    rng = random.Random(5)
    slab = Slab(32 * MIB)
    for number in range(3000):
        key = b"key%d" % (number % 400)
        if rng.random() < 0.7:
            put(slab, key, body_of(key, number, int(10 ** rng.uniform(1, 6)))).release()
        elif rng.random() < 0.3:
            begin(slab, key, 100_000).abort()
        else:
            slab.delete(key)
    for number in range(400):
        slab.delete(b"key%d" % number)
    for _ in range(4):
        slab.reclaim()
    stats = slab.stats()
    assert stats["objects_live"] == stats["objects_retired"] == 0
    # What is left is withheld for the next objects: magazines and the pages that threads take from.
    put(slab, b"large", bytes(7 * MIB)).release()
    put(slab, b"larger", bytes(7 * MIB)).release()
    assert read(slab, b"large") == bytes(7 * MIB)
    slab.close()
