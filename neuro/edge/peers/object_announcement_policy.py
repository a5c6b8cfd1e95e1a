"""Policy for which objects a node announces in the object directory, and how often.

Each entry costs every node memory and time, so only large or popular objects are listed. Others are
found at their key's owner. See
docs/development/decisions/0150-control-plane-backends.md.
"""

from __future__ import annotations

from collections import Counter, OrderedDict
from typing import Final

LARGE_BYTES: Final = 1 << 20
"""Size from which an object is always announced: a second origin fetch is costly, and hashing it
for each peer response is too slow. This is 1 in 200 objects in three public access logs.
"""
POPULAR_MAX: Final = 8_192
"""Popular keys per node, equal to the cache warming list. At most 100 MB for 128 nodes."""
ADMITTED_MAX: Final = 256
REPLACED_MAX: Final = 8
"""Keys added per batch while the set has space (`ADMITTED_MAX`) and once it is full, so that a long
tail of rarely repeated keys does not keep the Raft log busy.
"""
BATCH_S_MIN: Final = 1.0
BATCHES_PER_S_MAX: Final = 5
"""Cluster-wide batch rate. Each batch, however small, wakes every node and its disk."""


def compute_batch_interval_s(node_count: int) -> float:
    """Return the seconds between a node's announcement batches in a cluster of this size."""
    return max(BATCH_S_MIN, node_count / BATCHES_PER_S_MAX)


class PopularKeys:
    """Bounded LRU set of the most-hit keys, which this node advertises to the other nodes."""

    def __init__(self, count_max: int = POPULAR_MAX) -> None:
        self._count_max = count_max
        self.handles: OrderedDict[bytes, int] = OrderedDict()
        """Object handles by key hash, with the most recently hit last."""
        self._hits: Counter[tuple[bytes, int]] = Counter()

    def record_hits(self, key_hash: bytes, handle: int, count: int) -> None:
        """Record `count` hits on a cached object, for `choose` to rank it by popularity.

        If the object is already in the set, it is only marked as recently used.
        """
        if self.handles.get(key_hash) == handle:
            self.handles.move_to_end(key_hash)
        else:
            self._hits[key_hash, handle] += count

    def admit_most_hit(self) -> tuple[list[tuple[bytes, int]], list[bytes]]:
        """Add the keys with the most hits since the last call to the set, evicting in LRU order.

        Returns:
            The (key hash, object handle) pairs to announce to the cluster, and the hashes of the
            evicted keys.
        """
        capacity = min(max(self._count_max - len(self.handles), REPLACED_MAX), ADMITTED_MAX)
        admitted = [both for both, _ in self._hits.most_common(min(capacity, self._count_max))]
        self._hits.clear()
        for key_hash, handle in admitted:
            self.handles[key_hash] = handle
            self.handles.move_to_end(key_hash)
        surplus = len(self.handles) - self._count_max
        return admitted, [self.handles.popitem(last=False)[0] for _ in range(surplus)]
