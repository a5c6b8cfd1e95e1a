"""Pure policy for which peers to query on a miss, and whether to store what they return.

Rendezvous hashing assigns every key to a live owner. On a miss, a node queries a known holder of
the object, then the owner, then the origin. Only the owner fetches from the origin for other nodes,
so the origin gets one request however many nodes miss. Requests are never forwarded twice: a holder
serves only from its cache, and an owner queries only holders.

Holders are known only for large or popular objects (`announce_policy`). A new or restarted node
therefore also queries the previous owners of its keys, which are next in hash rank.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum
from typing import TYPE_CHECKING, Final

from neuro.cache.rendezvous_hash import rank_nodes

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable

MIB: Final = 1 << 20
FALLBACK_MISSES_MAX: Final = 256
"""Consecutive failed lookups that end the fallback: fewer than 1 in 50 objects remain to be found.
"""
FALLBACK_MS_MAX: Final = 600_000
"""Time without a successful lookup that ends the fallback on a node with few misses."""


class PeerRequestKind(Enum):
    """Type of a cache request to a peer."""

    LOOKUP = "lookup"
    """Serve the object only if it is cached."""
    FETCH = "fetch"
    """Serve the object, fetching it from a holder or the origin if necessary."""
    WANTED = "wanted"
    """List recently hit keys, for cache warming. The request target is ignored."""


@dataclass(frozen=True, slots=True)
class Source:
    """A peer to query on a miss, and the type of request to send."""

    node: int
    kind: PeerRequestKind


class CopyDecision(Enum):
    """Whether an object fetched from a peer is stored locally or only streamed to the client."""

    STORE = "store"
    STREAM = "stream"


@dataclass(frozen=True, slots=True)
class SharingRules:
    """Thresholds for querying peers and for storing local copies of their objects.

    Counts are this node's recent requests for the key (`neuro.peers.popularity_sketch`).
    """

    copy_bytes_max: int = 50 * MIB  # Larger objects are copied only if popular.
    popular_bytes_max: int = 100 * MIB  # Larger ones would evict thousands of small ones.
    copy_after: int = 2  # An object requested once is stored only at its owner.
    popular_after: int = 8  # From here, a full copy saves more bytes than it costs.
    holders_queried_max: int = 2  # Each adds a round trip before the origin fetch.


class PreviousOwnerFallback:
    """Tracker of whether a newly joined node should still query the previous owners of its keys.

    A key's owner is the node that caches it for the cluster. After a join, the objects are still at
    the nodes that owned them before.
    """

    def __init__(self) -> None:
        self._left = 0
        self._until_ms = 0

    def renew(self, now_ms: int) -> None:
        """Reset the time and miss limits within which misses are looked up at a key's previous
        owner.

        Call this when the node joins the cluster, and whenever such a lookup finds the object.
        """
        self._left, self._until_ms = FALLBACK_MISSES_MAX, now_ms + FALLBACK_MS_MAX

    def record_miss(self) -> None:
        """Record a lookup in which no previous owner had the object."""
        self._left -= 1

    def is_over(self, now_ms: int) -> bool:
        """Whether to stop querying the nodes that owned this node's keys before it joined.

        True after `FALLBACK_MISSES_MAX` failed lookups or `FALLBACK_MS_MAX` since the last `renew`.
        """
        return self._left <= 0 or now_ms >= self._until_ms


def choose_previous_owners(
    key: bytes, live: Iterable[int], rules: SharingRules, *, requester: int = 0
) -> tuple[Source, ...]:
    """Return the peers that probably cached `key` before this node joined and became its owner.

    They are the next nodes in rendezvous hash order. More than one is returned, because the first
    may be new too.

    Args:
        live: IDs of the other live nodes.
        requester: ID of the peer that requested the object and is skipped; 0 for a local client.
    """
    ranked = [node for node in rank_nodes(key, live) if node != requester]
    return tuple(
        Source(node, PeerRequestKind.LOOKUP) for node in ranked[: rules.holders_queried_max]
    )


def choose_sources(
    key: bytes,
    own: int,
    live: Iterable[int],
    holders: Collection[int],
    rules: SharingRules,
    *,
    requester: int = 0,
) -> tuple[Source, ...]:
    """Return the peers to query for a key, in order, before falling back to the origin.

    Args:
        own: This node's ID.
        live: Nodes that may be queried.
        holders: Nodes that are known to have the object.
        requester: The peer for which this node fetches as the owner, or 0 for a local client.
    """
    ranked = rank_nodes(key, {own, *live})
    candidates = [node for node in ranked if node not in (own, requester)]
    owner = ranked[0]
    sources = [
        Source(node, PeerRequestKind.LOOKUP)
        for node in candidates
        if node in holders and node != owner
    ][: rules.holders_queried_max]
    if requester or owner == own:
        return tuple(sources)
    to_owner = Source(owner, PeerRequestKind.FETCH)
    return (to_owner, *sources[:1]) if owner in holders else (*sources[:1], to_owner)


def decide_copy(
    size_bytes: int | None,
    request_count: int,
    rules: SharingRules,
    *,
    is_owner: bool,
    is_predicted: bool = False,
) -> CopyDecision:
    """Decide whether to store a local copy of an object from a peer, or only stream it.

    An object is stored once it has been requested often enough for its size, as set by `rules`. The
    largest objects are never stored.

    Args:
        size_bytes: Body size, or None if unknown.
        request_count: Recent requests for the key on this node.
        is_owner: Whether this node caches the key for the cluster, and so stores a small object on
            its first request.
        is_predicted: Whether this is a prefetch, which is stored regardless of the request count.
    """
    if size_bytes is not None and size_bytes > rules.popular_bytes_max:
        return CopyDecision.STREAM
    if is_predicted:
        return CopyDecision.STORE
    if size_bytes is None or size_bytes > rules.copy_bytes_max:
        is_worth = request_count >= rules.popular_after
    else:
        is_worth = is_owner or request_count >= rules.copy_after
    return CopyDecision.STORE if is_worth else CopyDecision.STREAM
