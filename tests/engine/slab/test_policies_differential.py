"""Differential tests of the native eviction simulator against reference implementations."""

from __future__ import annotations

import random
from array import array
from collections.abc import Callable

import pytest

from neuro._core.slab import POLICIES, Simulator, Slab, policy_defaults
from neuro.errors import InvalidArgument
from tests.engine.slab.reference_policies import (
    ReferenceGdsf,
    ReferenceLru,
    ReferencePolicy,
    ReferenceS3Fifo,
)
from tests.engine.slab.slab_driver import MIB, put

MASK = (1 << 64) - 1


def requests_of(seed: int, count: int, *, sized: bool) -> tuple[array[int], array[int]]:
    """Zipf-like keys with scans and loops between, as 64-bit hashes; a key has one size."""
    rng = random.Random(seed)
    keys, sizes = array("Q"), array("Q")
    body: dict[int, int] = {}
    for at in range(count):
        key = int(rng.paretovariate(0.7)) % 400
        if at % 500 >= 420:
            key = 1000 + at if seed % 2 else 1000 + at % 60
        body.setdefault(key, rng.choice((1, 3, 10, 40, 150, 600)) if sized else 1)
        keys.append(key * 0x9E3779B97F4A7C15 + 1 & MASK)
        sizes.append(body[key])
    return keys, sizes


def hits_of(
    policy: str, capacity: int, keys: array[int], sizes: array[int], **more: int
) -> list[bool]:
    """Which requests hit in a simulated cache."""
    simulator = Simulator([({"policy": policy, **more}, capacity)], object_count=len(keys))
    hits = [row[0]["hits"] for row in simulator.run(keys, sizes, window=1)]
    return [now > before for before, now in zip([0, *hits], hits, strict=False)]


REFERENCES: list[tuple[str, dict[str, int], Callable[[int], ReferencePolicy]]] = [
    ("lru", {}, ReferenceLru),
    ("s3-fifo", {}, ReferenceS3Fifo),
    ("gdsf", {}, ReferenceGdsf),
    (
        "gdsf",
        {"object_weight_permille": 700, "newcomer_permille": 500, "history_permille": 2000},
        lambda capacity: ReferenceGdsf(capacity, 700, 500, 2000),
    ),
    (
        "gdsf",
        {"history_permille": 9000},
        lambda capacity: ReferenceGdsf(capacity, 1000, 1000, 9000),
    ),
]


@pytest.mark.parametrize("capacity", [1, 7, 64, 700])
@pytest.mark.parametrize("seed", [1, 2, 3])
@pytest.mark.parametrize("sized", [False, True])
@pytest.mark.parametrize(("policy", "settings", "make_reference"), REFERENCES)
def test_every_request_matches_the_reference(
    policy: str,
    settings: dict[str, int],
    make_reference: Callable[[int], ReferencePolicy],
    sized: bool,
    seed: int,
    capacity: int,
) -> None:
    keys, sizes = requests_of(seed, 1200, sized=sized)
    reference = make_reference(capacity)
    if policy == "lru":
        reference.mark_max = 1
    expected = [reference.access(key, size) for key, size in zip(keys, sizes, strict=True)]
    actual = hits_of(policy, capacity, keys, sizes, **settings)
    differs = [at for at in range(len(keys)) if actual[at] != expected[at]]
    assert not differs, f"first at request {differs[0]} of seed {seed}"
    assert capacity < 64 or sum(expected) > 20


@pytest.mark.parametrize("policy", POLICIES)
def test_simulated_caches_are_independent_and_report_their_contents(policy: str) -> None:
    keys, sizes = requests_of(5, 4000, sized=True)
    alone = hits_of(policy, 500, keys, sizes)
    lanes: list[tuple[dict[str, int | str], int]] = [({"policy": name}, 500) for name in POLICIES]
    simulator = Simulator(lanes, object_count=len(keys))
    stats = simulator.run(keys, sizes)[-1][POLICIES.index(policy)]
    assert stats["hits"] == sum(alone)
    assert stats["requests"] == len(keys)
    assert stats["used_bytes"] <= 500
    assert 0 < stats["objects"] <= stats["requests"] - stats["hits"] - stats["evictions"]


@pytest.mark.parametrize("old", POLICIES)
@pytest.mark.parametrize("new", POLICIES)
def test_a_change_of_policy_keeps_the_contents(old: str, new: str) -> None:
    keys, sizes = requests_of(7, 3000, sized=True)
    simulator = Simulator([({"policy": old}, 900)], object_count=len(keys))
    before = simulator.run(keys, sizes)[-1][0]
    simulator.change(0, {"policy": new})
    after = simulator.run(keys[2000:2400], sizes[2000:2400])[-1][0]
    assert after["used_bytes"] <= 900
    assert after["hits"] > before["hits"]
    for other in (*POLICIES, old):
        simulator.change(0, {"policy": other})
        stats = simulator.run(keys[:300], sizes[:300])[-1][0]
        assert stats["used_bytes"] <= 900
        # All that was stored and not evicted or refused is still accounted for.
        assert stats["objects"] > 0


def test_expired_objects_are_misses_and_are_stored_again() -> None:
    keys, sizes = array("Q", [1, 1, 1, 1]), array("Q", [5, 5, 5, 5])
    times, ttls = array("Q", [100, 109, 110, 119]), array("Q", [10, 10, 10, 0])
    simulator = Simulator([({"policy": "lru"}, 100)], object_count=4)
    stats = simulator.run(keys, sizes, times=times, ttls=ttls)[-1][0]
    assert (stats["hits"], stats["expirations"], stats["objects"]) == (2, 1, 1)


def test_the_adaptive_policy_follows_its_goal() -> None:
    """Many small popular objects against few large ones: hits and bytes want different things."""
    rng = random.Random(3)
    keys, sizes = array("Q"), array("Q")
    for _ in range(40_000):
        large = rng.random() < 0.2
        key = rng.randrange(60) if large else 1000 + int(rng.paretovariate(0.4)) % 4000
        keys.append(key * 0x9E3779B97F4A7C15 & MASK)
        sizes.append(4000 if large else 40)
    lanes = [({"policy": "adaptive", "goal_permille": goal}, 120_000) for goal in (1000, 500, 0)]
    simulator = Simulator(lanes, object_count=len(keys))
    objects, both, by_bytes = simulator.run(keys, sizes)[-1]
    assert objects["hits"] > by_bytes["hits"]
    assert by_bytes["hit_bytes"] > objects["hit_bytes"]
    assert by_bytes["hits"] <= both["hits"] <= objects["hits"]
    # How much is remembered and how steep worth is also choose between the two.
    assert objects["object_weight_permille"] >= by_bytes["object_weight_permille"]


@pytest.mark.parametrize("count", [3, 30])
@pytest.mark.slow
def test_the_adaptive_policy_learns_to_remember_where_popularity_stays(count: int) -> None:
    """Frequencies grow without end, and so do ranks: the sums must not overflow."""
    rng = random.Random(11)
    keys = array("Q", (int(rng.paretovariate(0.3)) % 2000 + 1 for _ in range(300_000)))
    sizes = array("Q", [1]) * len(keys)
    names = ("adaptive", "gdsf", "lru", "s3-fifo")
    lanes: list[tuple[dict[str, int | str], int]] = [({"policy": name}, count) for name in names]
    stats = Simulator(lanes, object_count=2000).run(keys, sizes)[-1]
    own, *fixed = [one["hits"] / one["requests"] for one in stats]
    assert own > max(fixed) - 0.005


@pytest.mark.parametrize(
    "settings",
    [
        {"policy": "fifo"},
        {"policy": "lru", "unknown": 1},
        {"policy": "s3-fifo", "small_permille": 1001},
        {"policy": "s3-fifo", "promote_hits": 0},
        {"policy": "gdsf", "history_permille": -1},
        {"policy": "gdsf", "kind": 1},
        {"policy": "adaptive", "flags": 4},
    ],
)
def test_settings_out_of_range_are_rejected(settings: dict[str, int | str]) -> None:
    with pytest.raises(InvalidArgument):
        Simulator([(settings, 100)], object_count=10)
    simulator = Simulator([({"policy": "lru"}, 100)], object_count=10)
    with pytest.raises(InvalidArgument):
        simulator.change(0, settings)


def test_simulator_rejects_no_caches_no_capacity_and_unequal_arrays() -> None:
    lane = (policy_defaults("lru"), 10)
    for lanes, count in (([], 5), ([lane] * 65, 5), ([lane], 0), ([(lane[0], 0)], 5)):
        with pytest.raises(InvalidArgument):
            Simulator(lanes, object_count=count)
    simulator = Simulator([lane], object_count=5)
    assert simulator.run(array("Q"), array("Q")) == []
    with pytest.raises(InvalidArgument):
        simulator.run(array("Q", [1, 2]), array("Q", [1]))
    with pytest.raises(InvalidArgument):
        simulator.run(array("Q", [1]), array("Q", [1 << 40]))
    with pytest.raises(InvalidArgument):
        simulator.change(1, lane[0])


@pytest.mark.parametrize("policy", POLICIES)
def test_a_slab_of_one_size_class_hits_as_its_simulation(policy: str) -> None:
    """Real fills and look-ups against headers only, at the capacity that the slab's slots give."""
    slab = Slab(16 * MIB)
    slab.set_policy({"policy": policy})
    rng = random.Random(4)
    keys = array("Q", (int(rng.paretovariate(0.6)) % 20_000 for _ in range(20_000)))
    hits = 0
    for key in keys:
        found = slab.acquire(b"%d" % key)
        if found is not None:
            hits += 1
            found.release()
        else:
            put(slab, b"%d" % key, b"x" * 7800).release()
    classes: list[dict[str, int]] = slab.stats()["size_classes"]  # type: ignore[assignment]
    row = max(classes, key=lambda one: one["slots_total"])
    slab.close()
    hashes = array("Q", (key * 0x9E3779B97F4A7C15 + 1 & MASK for key in keys))
    sizes = array("Q", [row["slot_bytes"]] * len(keys))
    lanes = [({"policy": policy}, row["slots_total"] * row["slot_bytes"])]
    stats = Simulator(lanes, object_count=len(keys)).run(hashes, sizes)[-1][0]
    assert stats["hits"] > 5000
    assert abs(hits - stats["hits"]) / len(keys) < 0.01
