"""Weighted rendezvous (highest random weight) hashing, which assigns keys to nodes or origins.

Callers with the same set of names get the same result. Adding or removing a name moves only the
keys that it gains or owned. The caller must exclude unhealthy names.

Source: Thaler and Ravishankar, "Using name-based mappings to increase hit rates", IEEE/ACM
Transactions on Networking 6 (1998). Weights use the logarithmic method.
"""

from __future__ import annotations

import hashlib
import math
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Iterable

_HASH_BITS: Final = 64
_NAME_BYTES_MAX: Final = 64
"""Maximum key length of BLAKE2b."""


def score(name: bytes, key: bytes, weight: int = 1) -> float:
    """Compute the rendezvous hash score of a key for one candidate. The highest score owns the key.

    Args:
        name: The candidate's identifier. Only its first 64 bytes are used.
        weight: The candidate's share of keys relative to the others; at least 1.
    """
    digest = hashlib.blake2b(key, digest_size=_HASH_BITS // 8, key=name[:_NAME_BYTES_MAX])
    share = (int.from_bytes(digest.digest(), "big") + 0.5) / (1 << _HASH_BITS)
    return -weight / math.log(share) if share < 1.0 else math.inf


def rank_nodes(key: bytes, nodes: Iterable[int]) -> list[int]:
    """Sort node IDs by their rendezvous hash score for `key`. The first node owns the key."""
    return sorted(nodes, key=lambda node: (-score(b"%d" % node, key), node))
