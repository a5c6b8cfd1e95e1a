"""Key ownership by rendezvous hashing, and the key hashes of the object directory."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from neuro.cluster.metadata.control_plane_interfaces import KEY_HASH_BYTES, hash_key
from neuro.edge.peers.settings import SHARING_RULES
from neuro.engine.cache.key import variant_key
from neuro.engine.cache.rendezvous_hash import rank_nodes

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


def test_default_size_thresholds_for_copies() -> None:
    """zig/src/shared/cluster.zig tests the decision."""
    assert (SHARING_RULES.copy_bytes_max, SHARING_RULES.proxy_bytes_max) == (
        50 << 20,
        100 << 20,
    )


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
