"""The nodes that share their caches: leases, epochs, and the slots that stand for them in entries.

Owns who is alive by the machine's time, and which slots are in use, to be cleaned, or free. Never
touches entries: it says which slots count and which are to be swept, `machine` does it.

A node that ends, or begins anew, leaves its slot: from then on the slot does not count, so that all
it had announced is withdrawn in one step, whatever the number of objects. The slot is free for
another node when the sweep has been through all entries.
"""

from __future__ import annotations

from typing import Any, Final, NamedTuple

from neuro.cluster.metadata.limits import DEAD_COUNT_MAX

SLOT_COUNT: Final = 128
SHARD_COUNT: Final = 1_024


class NodeRecord(NamedTuple):
    """A node; slot -1: its lease has ended."""

    node: int
    epoch: int
    slot: int
    ttl_ms: int
    deadline_ms: int
    load: int
    address: str
    position: int
    """Its purge position, as it last said."""

    @property
    def is_alive(self) -> bool:
        """Whether its lease runs."""
        return self.slot >= 0


class Registry:
    """All nodes by id, and what becomes of slots."""

    __slots__ = ("_by_slot", "_dirty", "nodes", "version")

    def __init__(self) -> None:
        self.nodes: dict[int, NodeRecord] = {}
        self.version = 0
        """Rises with each change that others may see. Not part of the state."""
        self._by_slot: dict[int, int] = {}
        self._dirty: dict[int, int] = {}  # shards that the sweep has yet to clean

    @property
    def live_count(self) -> int:
        """Nodes whose lease runs."""
        return len(self._by_slot)

    @property
    def live_mask(self) -> int:
        """The slots that count."""
        return _mask_of(self._by_slot)

    @property
    def dirty_mask(self) -> int:
        """The slots to be swept."""
        return _mask_of(self._dirty)

    def node_of(self, slot: int) -> int:
        """Who stands behind a live slot."""
        return self._by_slot[slot]

    def live(self) -> list[NodeRecord]:
        """Nodes whose lease runs, sorted."""
        return [self.nodes[node] for node in sorted(self._by_slot.values())]

    def find(self, node: int, epoch: int) -> NodeRecord | None:
        """The node, if its lease runs and it is of this epoch."""
        record = self.nodes.get(node)
        return record if record and record.is_alive and record.epoch == epoch else None

    def free_slot(self) -> int | None:
        """The lowest slot that nobody has and that is clean."""
        for slot in range(SLOT_COUNT):
            if slot not in self._by_slot and slot not in self._dirty:
                return slot
        return None

    def join(self, record: NodeRecord) -> None:
        """A node begins, in a free slot; what it was before ends."""
        self.end(record.node)
        self.nodes.pop(record.node, None)
        self.nodes[record.node] = record
        self._by_slot[record.slot] = record.node
        self.version += 1

    def put(self, record: NodeRecord) -> None:
        """New facts of a live node."""
        self.nodes[record.node] = record
        self.version += 1

    def end(self, node: int) -> None:
        """A node's lease ends; nothing when it has none."""
        record = self.nodes.get(node)
        if record is None or not record.is_alive:
            return
        del self._by_slot[record.slot]
        self._dirty[record.slot] = SHARD_COUNT
        # To the end, so that the longest dead are the first to be forgotten.
        del self.nodes[node]
        self.nodes[node] = record._replace(slot=-1)
        dead = [known.node for known in self.nodes.values() if not known.is_alive]
        for forgotten in dead[: max(0, len(dead) - DEAD_COUNT_MAX)]:
            del self.nodes[forgotten]
        self.version += 1

    def expire(self, time_ms: int) -> bool:
        """Ends the leases that have run out; whether there were any."""
        late = [
            record.node
            for record in self.nodes.values()
            if record.is_alive and record.deadline_ms <= time_ms
        ]
        for node in late:
            self.end(node)
        return bool(late)

    def note_swept(self, shard_count: int) -> None:
        """So many more shards hold nothing of the dirty slots."""
        self._dirty = {
            slot: left - shard_count for slot, left in self._dirty.items() if left > shard_count
        }

    def to_fields(self) -> list[Any]:
        """For a snapshot; equal registries give equal fields."""
        return [
            [list(record) for record in self.nodes.values()],
            sorted(self._dirty.items()),
        ]

    @classmethod
    def from_fields(cls, fields: list[Any]) -> Registry:
        """What `to_fields` gave.

        Raises:
            ValueError, TypeError: it is not that.
        """
        registry = cls()
        for values in fields[0]:
            record = NodeRecord(*values)
            registry.nodes[record.node] = record
            if record.is_alive:
                registry._by_slot[record.slot] = record.node
        registry._dirty = {int(slot): int(left) for slot, left in fields[1]}
        return registry


def _mask_of(slots: dict[int, int]) -> int:
    mask = 0
    for slot in slots:
        mask |= 1 << slot
    return mask
