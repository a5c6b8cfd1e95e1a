"""Which peers a node queries on a miss, and which fetched objects it stores."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from neuro.cache.key import variant_key
from neuro.cache.rendezvous_hash import rank_nodes
from neuro.cluster.metadata.control_plane_interfaces import KEY_HASH_BYTES, hash_key
from neuro.peers.popularity_sketch import Popularity
from neuro.peers.selection import (
    MIB,
    CopyDecision,
    PeerRequestKind,
    SharingRules,
    Source,
    choose_sources,
    decide_copy,
)

RULES = SharingRules()
NODES = (1, 2, 3, 4, 5)
KEYS = st.binary(min_size=1, max_size=40)
SUBSETS = st.frozensets(st.sampled_from(NODES))


@given(KEYS, SUBSETS)
def test_every_node_names_the_same_owner(key: bytes, live: frozenset[int]) -> None:
    everybody = live | {1}
    owners = {rank_nodes(key, order)[0] for order in (sorted(everybody), sorted(everybody)[::-1])}
    assert len(owners) == 1


@given(KEYS, st.sampled_from(NODES))
def test_a_node_that_leaves_moves_only_its_own_keys(key: bytes, gone: int) -> None:
    before = rank_nodes(key, NODES)
    after = rank_nodes(key, [node for node in NODES if node != gone])
    assert after == [node for node in before if node != gone]


def test_keys_are_spread_evenly() -> None:
    counts = dict.fromkeys(NODES, 0)
    for number in range(5_000):
        counts[rank_nodes(b"http://example.org/%d" % number, NODES)[0]] += 1
    assert all(850 < count < 1_150 for count in counts.values()), counts


@given(KEYS, SUBSETS, SUBSETS, st.sampled_from(NODES), st.sampled_from((0, *NODES)))
def test_peer_requests_are_never_forwarded_twice(
    key: bytes, live: frozenset[int], holders: frozenset[int], own: int, asker: int
) -> None:
    sources = choose_sources(key, own, live, holders, RULES, requester=asker)
    requested = [source.node for source in sources]
    assert len(requested) == len(set(requested)) <= RULES.holders_queried_max
    assert own not in requested
    assert not asker or asker not in requested
    assert set(requested) <= live
    if asker:
        assert all(source.kind is PeerRequestKind.LOOKUP for source in sources)
    for source in sources:
        owner = rank_nodes(key, {own, *live})[0]
        assert source.node in holders or source.node == owner
        assert (source.kind is PeerRequestKind.FETCH) == (source.node == owner)


def test_owner_is_tried_last_unless_it_has_the_object() -> None:
    key = b"http://example.org/"
    first, second, third, *_ = rank_nodes(key, NODES)
    assert choose_sources(key, third, NODES, {second}, RULES) == (
        Source(second, PeerRequestKind.LOOKUP),
        Source(first, PeerRequestKind.FETCH),
    )
    assert choose_sources(key, third, NODES, {first, second}, RULES)[0] == Source(
        first, PeerRequestKind.FETCH
    )
    assert choose_sources(key, first, NODES, {second}, RULES) == (
        Source(second, PeerRequestKind.LOOKUP),
    )
    assert choose_sources(key, first, NODES, set(), RULES) == ()
    assert choose_sources(key, third, (), {second}, RULES) == ()


@pytest.mark.parametrize(
    ("size", "count", "is_owner", "expected"),
    [
        (1_000, 1, False, CopyDecision.STREAM),
        (1_000, 2, False, CopyDecision.STORE),
        (1_000, 1, True, CopyDecision.STORE),
        (50 * MIB, 2, False, CopyDecision.STORE),
        (50 * MIB + 1, 7, True, CopyDecision.STREAM),
        (50 * MIB + 1, 8, False, CopyDecision.STORE),
        (100 * MIB, 8, False, CopyDecision.STORE),
        (100 * MIB + 1, 200, True, CopyDecision.STREAM),
        (None, 2, True, CopyDecision.STREAM),
        (None, 8, False, CopyDecision.STORE),
    ],
)
def test_copies_are_kept_by_size_and_popularity(
    size: int | None, count: int, is_owner: bool, expected: CopyDecision
) -> None:
    assert decide_copy(size, count, RULES, is_owner=is_owner) is expected


def test_a_predicted_object_is_copied_but_never_a_huge_one() -> None:
    for size in (1, 60 * MIB, None):
        assert decide_copy(size, 1, RULES, is_owner=False, is_predicted=True) is CopyDecision.STORE
    huge = decide_copy(200 * MIB, 1, RULES, is_owner=False, is_predicted=True)
    assert huge is CopyDecision.STREAM


@given(st.lists(st.integers(0, 40), max_size=400))
def test_popularity_never_counts_too_little(numbers: list[int]) -> None:
    popularity = Popularity(cells=64)
    for number in numbers:
        popularity.increment(b"%d" % number)
    for number in set(numbers):
        assert popularity.increment(b"%d" % number) >= min(numbers.count(number) + 1, 255)


def test_popularity_fades() -> None:
    popularity = Popularity(cells=1 << 10, epoch_count=100)
    for _ in range(40):
        popularity.increment(b"once popular")
    for number in range(300):
        popularity.increment(b"%d" % number)
    assert popularity.increment(b"once popular") - 1 <= 10


# -- Key hashes in the object directory.


def test_a_key_has_one_hash_on_every_node() -> None:
    # A literal value, so that all versions hash the key identically.
    assert hash_key(b"http://example.org/a").hex() == "1a1fa71bb4493850e2836679d3c55618"
    assert len(hash_key(b"")) == KEY_HASH_BYTES


def test_a_variant_has_a_hash_of_its_own() -> None:
    primary = b"http://example.org/a"
    german, french = (variant_key(primary, 1, b"15:accept-language2:" + v) for v in (b"de", b"fr"))
    assert german is not None
    assert french is not None
    assert len({hash_key(primary), hash_key(german), hash_key(french)}) == 3
