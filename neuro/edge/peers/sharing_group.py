"""Divides the live nodes into groups of bounded size, within which they probe and share.

The groups are the leaves of a binary trie. A node's path is the hash of its region followed by the
hash of its ID, and a branch is split while it has too many nodes. So all nodes compute the same
groups, and a region is divided only if it is too large by itself. A node that joins or leaves
changes only its own group, which may split, or merge with its neighbors in the trie.
"""

from __future__ import annotations

from hashlib import blake2b
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Mapping

GROUP_SIZE_MAX: Final = 32
_HASH_BITS: Final = 64


def choose_group(own: int, regions: Mapping[int, str]) -> set[int]:
    """Return the group of node `own`, given the region of every live node, including itself."""
    paths = {node: _hash(str(node)) << _HASH_BITS | _hash(name) for node, name in regions.items()}
    group, bit = set(regions), 1
    while len(group) > GROUP_SIZE_MAX:
        group = {node for node in group if paths[node] & bit == paths[own] & bit}
        bit <<= 1
    return group


def _hash(text: str) -> int:
    return int.from_bytes(blake2b(text.encode(), digest_size=_HASH_BITS // 8).digest())
