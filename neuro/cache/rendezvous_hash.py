"""Rendezvous (highest random weight) hashing, which assigns keys to nodes.

Callers with the same set of names get the same result. Adding or removing a name moves only the
keys that it gains or owned. The caller must exclude unhealthy names.

Source: Thaler and Ravishankar, "Using name-based mappings to increase hit rates", IEEE/ACM
Transactions on Networking 6 (1998).
"""

from __future__ import annotations

import hashlib
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Iterable

_HASH_BITS: Final = 64
_NAME_BYTES_MAX: Final = 64
"""Maximum key length of BLAKE2b."""


def score(name: bytes, key: bytes) -> int:
    """Compute the rendezvous hash score of a key for one candidate. The highest score owns the key.

    Args:
        name: The candidate's identifier. Only its first 64 bytes are used.
    """
    digest = hashlib.blake2b(key, digest_size=_HASH_BITS // 8, key=name[:_NAME_BYTES_MAX])
    return int.from_bytes(digest.digest(), "big")


def rank_nodes(key: bytes, nodes: Iterable[int]) -> list[int]:
    """Sort node IDs by their rendezvous hash score for `key`. The first node owns the key."""
    return sorted(nodes, key=lambda node: (-score(b"%d" % node, key), node))
