"""Tests of a full arena: eviction, rebalancing, pins, allocation failures, a reference model."""

from __future__ import annotations

import random

import pytest

from neuro._core.slab import Object, Slab, pretrained_eviction_weights
from neuro.errors import SlabFull
from tests.engine.slab.slab_driver import MIB, begin, body_of, put, read

LENGTHS = (0, 1, 100, 1000, 4000, 15_000, 60_000, 250_000, 270_000, 900_000, 2_000_000)


@pytest.mark.slow
@pytest.mark.parametrize("seed", [1, 2, 3])
@pytest.mark.parametrize("arena_mib", [8, 16, 64])
def test_slab_matches_a_dictionary(seed: int, arena_mib: int) -> None:
    """A dict that never forgets: what the slab still has must be the newest of its key."""
    rng = random.Random(seed)
    slab = Slab(arena_mib * MIB, hash_key=(seed, seed))
    reference: dict[bytes, bytes] = {}
    held: list[tuple[Object, bytes]] = []
    hits = 0
    for version in range(4000):
        key = b"key%d" % rng.randrange(150)
        match rng.randrange(10):
            case 0 | 1 | 2 | 3:
                length = int(rng.choice(LENGTHS) * rng.uniform(0.5, 1))
                body = body_of(key, version, length)
                is_length_known = rng.random() < 0.5
                try:
                    put(slab, key, body, is_length_known=is_length_known).release()
                except SlabFull:
                    # Six pins can hold every page of the smallest arena, but not of the others.
                    assert arena_mib == 8
                    release_all(held)
                    put(slab, key, body, is_length_known=is_length_known).release()
                reference[key] = body
            case 4:
                was_there = slab.delete(key)
                assert not was_there or key in reference
                reference.pop(key, None)
            case 5:
                fill = begin(slab, key, None)
                fill.write(b"never seen" * rng.randrange(2000))
                fill.abort()
            case 6:
                found = slab.acquire(key)
                if found is not None:
                    held.append((found, reference[key]))
                if len(held) > 5:
                    found, body = held.pop(rng.randrange(len(held)))
                    assert found.read() == body
                    found.release()
            case _:
                body_now = read(slab, key)
                if body_now is not None:
                    hits += 1
                    assert body_now == reference[key]
    assert hits > 60
    release_all(held)
    assert_stats_agree(slab, reference)
    for key in list(reference):
        slab.delete(key)
    slab.reclaim()
    slab.reclaim()
    stats = slab.stats()
    assert (stats["objects_live"], stats["objects_retired"], stats["index_used"]) == (0, 0, 0)
    assert stats["body_bytes_live"] == 0
    assert all(row["slots_live"] == row["bytes_requested"] == 0 for row in stats["size_classes"])
    slab.close()


def release_all(held: list[tuple[Object, bytes]]) -> None:
    while held:
        found, body = held.pop()
        assert found.read() == body
        found.release()


def assert_stats_agree(slab: Slab, reference: dict[bytes, bytes]) -> None:
    stats = slab.stats()
    present = [body for key, body in reference.items() if read(slab, key) is not None]
    assert stats["objects_live"] == stats["index_used"] == len(present)
    assert stats["body_bytes_live"] == sum(map(len, present))
    owned = sum(row["page_count"] for row in stats["size_classes"])
    assert owned + stats["pages_free"] <= stats["pages_total"]


@pytest.mark.slow
def test_space_moves_between_small_and_large_objects() -> None:
    slab = Slab(32 * MIB)
    for turn in range(3):
        for i in range(12_000):
            put(slab, b"s%d.%d" % (turn, i), b"s" * 2500).release()
        for i in range(12):
            body = body_of(b"l%d" % i, turn, 7 * MIB)
            put(slab, b"l%d" % i, body).release()
            assert read(slab, b"l%d" % i) == body
    stats = slab.stats()
    assert stats["allocation_failures"] == 0
    assert stats["pages_moved"] > 20
    slab.close()


def test_objects_of_many_sizes_fill_most_of_a_small_cache() -> None:
    slab, rng, shares = Slab(64 * MIB), random.Random(1), []
    for number in range(8_000):
        put(slab, b"%d" % number, bytes(int(rng.lognormvariate(10, 0.7)))).release()
        if number >= 4_000 and number % 100 == 0:
            rows = slab.stats()["size_classes"]
            shares.append(sum(row["bytes_requested"] for row in rows) / (64 * MIB))
    slab.close()
    assert sum(shares) / len(shares) >= 0.8


def test_a_few_small_objects_share_a_page_and_many_get_their_own_class() -> None:
    slab = Slab(64 * MIB)
    for length in (10, 700, 2_000):
        put(slab, b"few-%d" % length, bytes(length)).release()
    assert slab.stats()["head_bytes"] == MIB
    for number in range(10_000):
        put(slab, b"%d" % number, bytes(10)).release()
    assert slab.stats()["head_bytes"] <= 7 * MIB
    slab.close()


def test_the_smallest_cache_does_not_move_pages_constantly() -> None:
    slab, rng = Slab(8 * MIB), random.Random(1)
    for number in range(2_000):
        put(slab, b"%d" % number, bytes(int(2 ** rng.uniform(6, 19)))).release()
    assert slab.stats()["pages_moved"] < 200
    slab.close()


def test_fully_pinned_arena_reports_full_and_recovers() -> None:
    slab = Slab(8 * MIB)
    held: list[Object] = []
    with pytest.raises(SlabFull):
        fill_with_pinned(slab, held)
    assert len(held) > 190
    for length in (0, 1000, 500_000, 2_000_000):
        with pytest.raises(SlabFull):
            put(slab, b"other", b"x" * length)
    assert slab.stats()["allocation_failures"] >= 4
    for i, stored in enumerate(held):
        assert stored.read() == body_of(b"k%d" % i, i, 20_000)
        stored.release()
    for length in (0, 1000, 500_000, 2_000_000):
        put(slab, b"other", b"x" * length).release()
    slab.close()


def fill_with_pinned(slab: Slab, held: list[Object]) -> None:
    for i in range(10_000):
        held.append(put(slab, b"k%d" % i, body_of(b"k%d" % i, i, 20_000)))  # noqa: PERF401


def test_open_fills_are_not_evicted() -> None:
    slab = Slab(8 * MIB)
    fill = begin(slab, b"slow", 300_000)
    fill.write(b"a" * 100_000)
    for i in range(3000):
        put(slab, b"k%d" % i, b"b" * 9000).release()
    fill.write(b"c" * 200_000)
    fill.publish().release()
    assert read(slab, b"slow") == b"a" * 100_000 + b"c" * 200_000
    slab.close()


def test_touched_objects_stay_longer_than_untouched_ones() -> None:
    slab = Slab(16 * MIB)
    for i in range(400):
        put(slab, b"warm%d" % i, b"w" * 10_000).release()
    for i in range(5000):
        put(slab, b"cold%d" % i, b"c" * 10_000).release()
        read(slab, b"warm%d" % (i % 400))
    assert sum(read(slab, b"warm%d" % i) is not None for i in range(400)) > 380
    slab.close()


def open_and_use(fail_allocation: int) -> bool:
    """Whether the n-th allocation was not reached; failures before must leave nothing behind."""
    try:
        slab = Slab(8 * MIB, fail_allocation=fail_allocation)
    except MemoryError:
        return False
    is_complete = True
    for key, length, is_known in ((b"a", 100, True), (b"b", 900_000, True), (b"c", 700_000, False)):
        body = body_of(key, 1, length)
        try:
            put(slab, key, body, is_length_known=is_known).release()
        except SlabFull:
            is_complete = False
            assert read(slab, key) is None
            put(slab, key, body, is_length_known=is_known).release()
        assert read(slab, key) == body
        is_complete &= slab.stats()["allocation_failures"] == 0
    stats = slab.stats()
    assert stats["objects_filling"] == 0
    for key in (b"a", b"b", b"c"):
        assert slab.delete(key)
    slab.reclaim()
    slab.reclaim()
    assert slab.stats()["objects_retired"] == 0
    slab.close()
    return is_complete


def test_every_allocation_may_fail_once() -> None:
    runs = 1
    while not open_and_use(runs):
        runs += 1
        assert runs < 200
    assert runs > 12


def test_policy_changes_under_load_lose_only_evicted_objects() -> None:
    slab = Slab(16 * MIB)
    rng = random.Random(2)
    for turn in range(6000):
        if turn % 250 == 0:
            weights = rng.choice([None, pretrained_eviction_weights()])
            slab.set_policy(rng.choice(["latency", "hits", "bytes"]), weights)
        key = b"k%d" % rng.randrange(4000)
        body = read(slab, key)
        if body is None:
            put(slab, key, body_of(key, 0, 3000 + 500 * rng.randrange(9))).release()
        else:
            assert body == body_of(key, 0, len(body))
    stats = slab.stats()
    assert stats["allocation_failures"] == 0
    assert stats["objects_live"] == stats["index_used"]
    for at in range(4000):
        slab.delete(b"k%d" % at)
    assert slab.stats()["objects_live"] == 0
    slab.close()


def test_expired_objects_are_evicted_before_fresh_ones() -> None:
    """Only those past their stale windows and past the time in which a 304 could revive them."""
    slab = Slab(8 * MIB)
    slab.tick(1_000_000)
    for at in range(200):
        # `begin` gives a validator and freshness from 1000 to 2000: useless from 5600 on.
        put(slab, b"old%d" % at, b"o" * 10_000).release()
    for at in range(1200):
        fill = slab.begin_fill(
            b"new%d" % at,
            status=200,
            headers=b"",
            headers_304=b"",
            meta=b"",
            body_length=10_000,
            born=999_000,
            expires=1_000_100,
        )
        fill.write(b"n" * 10_000)
        fill.publish().release()
    stats = slab.stats()
    assert stats["expirations"] > 150
    assert all(read(slab, b"old%d" % at) is None for at in range(0, 200, 7))
    slab.close()
