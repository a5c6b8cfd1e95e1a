"""Rendezvous (highest random weight) hashing, which assigns keys to nodes.

Callers with the same set of nodes get the same result. Adding or removing a node moves only the
keys that it gains or owned. The caller must exclude unhealthy nodes. The engine computes the
scores (zig/src/fetch/peers/sources.zig).

Source: Thaler and Ravishankar, "Using name-based mappings to increase hit rates", IEEE/ACM
Transactions on Networking 6 (1998).
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from neuro.abi import calls

if TYPE_CHECKING:
    from collections.abc import Iterable


def rank_nodes(key: bytes, nodes: Iterable[int]) -> list[int]:
    """Sort node IDs by their rendezvous hash score for `key`. The first node owns the key."""
    ids = list(nodes)
    scores = dict(zip(ids, calls.rendezvous_scores(ids, key), strict=True))
    return sorted(ids, key=lambda node: (-scores[node], node))
