"""Which objects the group's log lists, and how often a node speaks of them.

Owns the thresholds, and the choice of a node's popular keys. Never announces. Each entry costs
every node memory and time, so the log lists only what all gain from knowing; the rest is found at
its key's owner (selection.py). See docs/development/decisions/0150-control-plane-backends.md.
"""

from __future__ import annotations

from collections import Counter, OrderedDict
from typing import Final

LARGE_BYTES: Final = 1 << 20
"""From here a second fetch hurts an origin, and the hash takes too long to be made for each answer
to a node. One object in two hundred, by the logs of web sites in bench/slab/sizes.json."""
POPULAR_MAX: Final = 8_192
"""Of one node: as many as it names to one that warms its cache. Of 128 nodes, 100 MB at most."""
ADMITTED_MAX: Final = 256
REPLACED_MAX: Final = 8
"""In one batch, while there is room and when there is none: a long tail of keys that are asked for
twice must not keep the log busy."""
BATCH_S_MIN: Final = 1.0
BATCHES_PER_S_MAX: Final = 5
"""Of all nodes together: each batch wakes every node and its disk, however little it says."""


def find_batch_s(node_count: int) -> float:
    """How long a node gathers its words on pages."""
    return max(BATCH_S_MIN, node_count / BATCHES_PER_S_MAX)


class PopularKeys:
    """The keys that a node lists for their hits, each with the handle of its object."""

    def __init__(self, count_max: int = POPULAR_MAX) -> None:
        self._count_max = count_max
        self.handles: OrderedDict[bytes, int] = OrderedDict()
        """By key hash; what had a hit last is last."""
        self._hits: Counter[tuple[bytes, int]] = Counter()

    def note_hits(self, key_hash: bytes, handle: int, count: int) -> None:
        """Of a sample, which bounds how many there are until the next `choose`."""
        if self.handles.get(key_hash) == handle:
            self.handles.move_to_end(key_hash)
        else:
            self._hits[key_hash, handle] += count

    def choose(self) -> tuple[list[tuple[bytes, int]], list[bytes]]:
        """For one batch: who comes in, for most hits since the last one, and who makes room."""
        room = min(max(self._count_max - len(self.handles), REPLACED_MAX), ADMITTED_MAX)
        admitted = [both for both, _ in self._hits.most_common(min(room, self._count_max))]
        self._hits.clear()
        for key_hash, handle in admitted:
            self.handles[key_hash] = handle
            self.handles.move_to_end(key_hash)
        surplus = len(self.handles) - self._count_max
        return admitted, [self.handles.popitem(last=False)[0] for _ in range(surplus)]
