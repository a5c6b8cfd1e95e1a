"""Admission and eviction in the real slab, under the PPO actor and under the formula."""

from __future__ import annotations

import random
import struct
from collections.abc import Iterable, Iterator

import pytest

from neuro._core.slab import VARIANTS, Simulator, Slab, pretrained_eviction_weights
from neuro.errors import InvalidArgument
from neuro.features.learning.eviction.traces import IS_PAGE
from tests.engine.slab import traffic_changes
from tests.engine.slab.slab_driver import MIB, put, request_object, store_fetched

REQUEST = struct.Struct("QQIIII")
FAST_US, SLOW_US = 2_000, 400_000
DAY_S = 86_400


@pytest.fixture(params=["actor", "formula"])
def weights(request: pytest.FixtureRequest) -> bytes | None:
    return pretrained_eviction_weights() if request.param == "actor" else None


@pytest.fixture
def slab(weights: bytes | None) -> Iterator[Slab]:
    slab = Slab(16 * MIB, hash_key=(1, 2))
    slab.set_policy("latency", weights)
    yield slab
    slab.close()


def count_cached(slab: Slab, keys: Iterable[bytes]) -> int:
    return sum(slab.acquire(key, touch=False) is not None for key in keys)


def make_keys(prefix: bytes, count: int) -> list[bytes]:
    return [b"%b%d" % (prefix, number) for number in range(count)]


@pytest.mark.parametrize(("goal", "prefers_slow"), [("latency", True), ("hits", False)])
@pytest.mark.slow
def test_only_the_goal_latency_prefers_slow_objects(
    slab: Slab, weights: bytes | None, goal: str, prefers_slow: bool
) -> None:
    slab.set_policy(goal, weights)
    keys = make_keys(b"", 1_600)
    slow = set(keys[::8])
    for key in random.Random(1).choices(keys, k=6_000):
        request_object(slab, key, fetch_us=SLOW_US if key in slow else FAST_US)
    lead = count_cached(slab, slow) / 200 - count_cached(slab, set(keys) - slow) / 1_400
    assert (lead > 0.3) == prefers_slow


@pytest.mark.parametrize(("goal", "is_kept"), [("latency", True), ("hits", False)])
@pytest.mark.slow
def test_the_goal_latency_keeps_a_popular_large_file_among_rarely_requested_small_ones(
    slab: Slab, weights: bytes | None, goal: str, is_kept: bool
) -> None:
    slab.set_policy(goal, weights)
    hits = []
    for number, key in enumerate(random.Random(1).choices(make_keys(b"", 1_000), k=20_000)):
        request_object(slab, key)
        if number % 100 == 0:
            hits.append(request_object(slab, b"large", 2 * MIB))
    assert (sum(hits[-100:]) > 80) == is_kept


def test_slow_objects_that_are_requested_once_do_not_displace_popular_ones(slab: Slab) -> None:
    popular, rng = make_keys(b"popular", 200), random.Random(1)
    for key in popular * 10:
        request_object(slab, key)
    hits = 0
    for key in make_keys(b"once", 3_000):
        request_object(slab, key, fetch_us=20_000_000)
        hits += request_object(slab, rng.choice(popular))
    assert hits > 0.97 * 3_000


def test_objects_with_six_requests_outlast_a_scan_during_which_they_get_none(slab: Slab) -> None:
    popular = make_keys(b"popular", 300)
    for key in popular * 6:
        request_object(slab, key)
    for key in make_keys(b"once", 1_500):
        request_object(slab, key, fetch_us=200_000)
    assert count_cached(slab, popular) > 290


def test_large_uploads_displace_proxied_objects_instead_of_each_other() -> None:
    slab, uploads = Slab(32 * MIB, hash_key=(1, 2)), make_keys(b"upload", 4)
    for key in random.Random(1).choices(make_keys(b"", 10_000), k=8_000):
        request_object(slab, key, 8_000)
    for key in uploads:
        put(slab, key, bytes(2 * MIB)).release()
    assert count_cached(slab, uploads) == len(uploads)
    slab.close()


@pytest.mark.parametrize("is_purged", [False, True])
def test_access_count_survives_a_new_version_and_a_purge(slab: Slab, is_purged: bool) -> None:
    for _ in range(10):
        request_object(slab, b"page")
    if is_purged:
        slab.delete(b"page")
        request_object(slab, b"page", fetch_us=SLOW_US)
    else:
        store_fetched(slab, b"page", 100, SLOW_US)
    found = slab.acquire(b"page", touch=False)
    assert found is not None
    usage = found.usage()
    found.release()
    assert usage["access_count"] == 10 + is_purged
    assert usage["fetch_time_us"] == pytest.approx(SLOW_US, rel=0.03)


def test_a_large_object_enters_a_full_cache_only_if_it_is_popular(slab: Slab) -> None:
    keys, rng = make_keys(b"", 2_700), random.Random(1)
    assert slab.admit(b"early", 3 * MIB, fetch_time_us=FAST_US, lifetime_s=DAY_S) == "ordinary"
    for key in rng.choices(keys, k=15_000):
        request_object(slab, key, 10_000)
    evictions = slab.stats()["evictions"]
    ratings = [
        slab.admit(b"large", MIB, fetch_time_us=FAST_US, lifetime_s=DAY_S) for _ in range(99)
    ]
    assert (ratings[0], ratings[-1]) == ("cold", "popular")
    assert slab.stats()["evictions"] == evictions


def test_pages_move_to_the_size_class_whose_objects_are_requested() -> None:
    slab, rng = Slab(16 * MIB, hash_key=(1, 2)), random.Random(1)
    for size, count in ((100_000, 100), (12_000, 800), (60_000, 160), (400_000, 10)):
        keys = make_keys(b"%d-" % size, count)
        hits = [request_object(slab, key, size) for key in rng.choices(keys, k=8_000)]
        assert sum(hits[-500:]) > 450, size
    slab.close()


@pytest.mark.parametrize("name", traffic_changes.CHANGES)
@pytest.mark.slow
def test_misses_after_a_change_of_traffic_are_close_to_those_of_lru(
    weights: bytes | None, name: str
) -> None:
    change = traffic_changes.CHANGES[name](random.Random(1))
    misses_max = traffic_changes.LRU_RATIO_MAX * traffic_changes.count_lru_misses(change)
    assert traffic_changes.count_slab_misses(change, weights) <= misses_max


@pytest.mark.parametrize("weights", [pretrained_eviction_weights()], ids=["actor"])
def test_a_loop_that_exceeds_the_cache_keeps_its_hits(slab: Slab) -> None:
    """LRU would miss every request, so the recent share must stay closed."""
    hits = [request_object(slab, key) for key in make_keys(b"", 700) * 12]
    assert sum(hits[-2_100:]) > 0.3 * 2_100


def test_a_pinned_large_object_does_not_block_the_queue(slab: Slab) -> None:
    popular = make_keys(b"popular", 100)
    for key in popular * 10:
        request_object(slab, key)
    store_fetched(slab, b"download", 3 * MIB)
    pinned = slab.acquire(b"download")
    assert pinned is not None
    for key in make_keys(b"once", 1_500):
        store_fetched(slab, key, 8_000)
    pinned.release()
    assert count_cached(slab, popular) == len(popular)


@pytest.mark.slow
def test_objects_of_the_formula_leave_after_a_switch_to_the_actor() -> None:
    slab, old = Slab(16 * MIB, hash_key=(1, 2)), make_keys(b"old", 500)
    slab.set_policy("latency", None)
    for key in old * 20 + make_keys(b"once", 500):
        request_object(slab, key)
    slab.set_policy("latency", pretrained_eviction_weights())
    for key in random.Random(1).choices(make_keys(b"new", 800), k=15_000):
        request_object(slab, key)
    assert count_cached(slab, old) == 0
    slab.close()


def count_misses_after_a_large_fill(earlier_weights: bytes | None, seed: int) -> int:
    """Fill a cache under one policy, switch to the actor, and store an object that needs space."""
    slab, rng = Slab(16 * MIB, hash_key=(1, 2)), random.Random(seed)
    objects = [(key, rng.choice([2_000, 10_000, 50_000])) for key in make_keys(b"", 2_000)]
    popularity = [1 / (rank + 10) for rank in range(len(objects))]
    slab.set_policy("latency", earlier_weights)
    for key, size in rng.choices(objects, popularity, k=10_000):
        request_object(slab, key, size)
    slab.set_policy("latency", pretrained_eviction_weights())
    store_fetched(slab, b"large", 3 * MIB)
    later = rng.choices(objects, popularity, k=5_000)
    misses = sum(not request_object(slab, key, size) for key, size in later)
    slab.close()
    return misses


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.slow
def test_a_switch_from_the_formula_to_the_actor_adds_no_misses(seed: int) -> None:
    """The actor must not take the formula's much larger values for the rent."""
    without_switch = count_misses_after_a_large_fill(pretrained_eviction_weights(), seed)
    assert count_misses_after_a_large_fill(None, seed) < 1.1 * without_switch


def test_a_new_upload_outlasts_a_scan_of_the_same_size(slab: Slab) -> None:
    for key in make_keys(b"before", 1_500):
        request_object(slab, key)
    put(slab, b"upload", bytes(30_000)).release()
    for key in make_keys(b"after", 500):
        request_object(slab, key)
    assert count_cached(slab, [b"upload"]) == 1


@pytest.mark.slow
def test_the_sample_in_the_simulator_has_the_hit_ratio_of_the_slab(
    slab: Slab, weights: bytes | None
) -> None:
    rng, cursor = random.Random(4), slab.start_sample(0)
    keys = [
        b"%d" % (int(rng.paretovariate(0.25)) % 20_000 + rng.randrange(300)) for _ in range(15_000)
    ]
    misses = sum(not request_object(slab, key, 20_000) for key in keys)
    sample, _ = slab.read_sample(cursor, len(keys))
    assert slab.eviction()["has_been_full"]
    assert REQUEST.unpack_from(sample)[0] == slab.hash(keys[0])[0]
    simulator = Simulator(slab.eviction()["object_count"] * 20_100)
    simulator.set_policy("latency", weights)
    simulator.run(sample)
    assert simulator.totals()["misses"] == pytest.approx(misses, rel=0.05)


@pytest.mark.parametrize("invalid", [b"", b"\0" * 2_835, struct.pack("f", float("nan")) * 709])
def test_invalid_weights_and_goals_are_rejected(invalid: bytes) -> None:
    slab = Slab(8 * MIB)
    for target in (slab, Simulator(MIB)):
        with pytest.raises(InvalidArgument, match="weights"):
            target.set_policy("latency", invalid)
        with pytest.raises(InvalidArgument, match="unknown goal `speed`"):
            target.set_policy("speed", None)
    slab.close()


@pytest.mark.slow
def test_simulator_accepts_any_requests_and_weights() -> None:
    rng = random.Random(1)
    for _ in range(20):
        simulator = Simulator(rng.choice([0, 1, 10_000, 1 << 63]))
        values = (rng.uniform(-1_000, 1_000) for _ in range(709))
        goal = rng.choice(["latency", "hits", "bytes"])
        simulator.set_policy(goal, rng.choice([None, struct.pack("709f", *values)]))
        requests = b"".join(
            REQUEST.pack(
                rng.randrange(200),
                rng.getrandbits(rng.choice([1, 10, 40, 64])),
                *(rng.getrandbits(rng.choice([1, 16, 32])) for _ in range(4)),
            )
            for _ in range(1_000)
        )
        simulator.run(bytearray(requests))
        assert simulator.totals()["requests"] == 1_000
    with pytest.raises(InvalidArgument, match="32 bytes"):
        Simulator(MIB).run(bytearray(33))


def test_vary_markers_are_counted_until_they_leave_the_cache(slab: Slab) -> None:
    def store(key: bytes, flags: int) -> int:
        store_fetched(slab, key, 0, flags=flags)
        return slab.eviction()["marker_count"]

    assert store(b"response", 0) == 0
    assert store(b"a", VARIANTS) == 1
    assert store(b"a", VARIANTS) == 1
    assert store(b"b", VARIANTS) == 2
    assert store(b"a", 0) == 1
    slab.delete(b"b")
    assert slab.eviction()["marker_count"] == 0


def test_pages_are_counted_until_they_leave_the_cache(slab: Slab) -> None:
    def store(key: bytes, kind: int) -> int:
        store_fetched(slab, key, 0, kind=kind)
        return slab.eviction()["html_count"]

    assert [store(b"image", 0), store(b"a", IS_PAGE), store(b"a", IS_PAGE)] == [0, 1, 1]
    assert [store(b"b", IS_PAGE), store(b"a", 0)] == [2, 1]
    store_fetched(slab, b"marker", 0, kind=IS_PAGE, flags=VARIANTS)
    slab.delete(b"b")
    assert slab.eviction()["html_count"] == 0
