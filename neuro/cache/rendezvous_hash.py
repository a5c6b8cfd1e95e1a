"""Rendezvous hashing: which of several names is responsible for a key, without a table.

Owns the arithmetic. Never knows what a name stands for, or whether it works: the caller leaves out
what does not. Every caller with the same names gets the same answer, and a name that comes or goes
moves only the keys that it gets or had.

Source: Thaler and Ravishankar, "Using name-based mappings to increase hit rates", IEEE/ACM
Transactions on Networking 6 (1998); weights by the logarithm method.
"""

from __future__ import annotations

import hashlib
import math
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Iterable

_HASH_BITS: Final = 64
_NAME_BYTES_MAX: Final = 64
"""What BLAKE2b takes as its key."""


def score(name: bytes, key: bytes, weight: int = 1) -> float:
    """How much a key wants to be with a name: the highest score wins.

    Args:
        name: only its first 64 bytes count.
        weight: the share of keys, relative to other names; 1 or more.
    """
    digest = hashlib.blake2b(key, digest_size=_HASH_BITS // 8, key=name[:_NAME_BYTES_MAX])
    share = (int.from_bytes(digest.digest(), "big") + 0.5) / (1 << _HASH_BITS)
    return -weight / math.log(share) if share < 1.0 else math.inf


def rank_nodes(key: bytes, nodes: Iterable[int]) -> list[int]:
    """Node ids in the order in which they are responsible for a key; the first is its owner."""
    return sorted(nodes, key=lambda node: (-score(b"%d" % node, key), node))
