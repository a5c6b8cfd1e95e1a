"""Registry of cache nodes: their leases, epochs and directory slots.

Directory entries refer to nodes by slot. When a lease ends, its slot is marked dead, which
withdraws all of the node's announcements in one step. The slot can be reused after `state_machine`
has swept it from all entries.
"""

from __future__ import annotations

from typing import Any, Final, NamedTuple

from neuro.cluster.metadata.limits import DEAD_COUNT_MAX

SLOT_COUNT: Final = 128
SHARD_COUNT: Final = 1_024


class NodeRecord(NamedTuple):
    """Registry entry of one cache node.

    `epoch` is the ID of its lease. `slot` is the bit that represents the node in object directory
    entries, or -1 once its lease has ended.
    """

    node: int
    epoch: int
    slot: int
    ttl_ms: int
    deadline_ms: int
    load: int
    address: str
    position: int
    """The purge sequence number that the node last reported as applied."""

    @property
    def is_alive(self) -> bool:
        """Whether the node holds a lease."""
        return self.slot >= 0


class NodeRegistry:
    """Table of cache nodes and their leases, by node ID.

    Each live node has a slot: the bit that represents it in the entries of the object directory.
    """

    __slots__ = ("_by_slot", "_dirty", "nodes", "version")

    def __init__(self) -> None:
        self.nodes: dict[int, NodeRecord] = {}
        self.version = 0
        """Change counter for local observers. Not replicated."""
        self._by_slot: dict[int, int] = {}
        self._dirty: dict[int, int] = {}  # Shards left to sweep, by slot.

    @property
    def live_count(self) -> int:
        """Number of nodes that hold a lease."""
        return len(self._by_slot)

    @property
    def live_mask(self) -> int:
        """Bit mask of the live nodes, with one bit (slot) per node as in directory entries."""
        return _mask_of(self._by_slot)

    @property
    def dirty_mask(self) -> int:
        """Bit mask of departed nodes whose bit (slot) must still be cleared in the object
        directory.
        """
        return _mask_of(self._dirty)

    def node_of(self, slot: int) -> int:
        """Return the ID of the live node that bit number `slot` represents in directory entries."""
        return self._by_slot[slot]

    def live(self) -> list[NodeRecord]:
        """Return the records of the nodes that hold a lease, sorted by ID."""
        return [self.nodes[node] for node in sorted(self._by_slot.values())]

    def find(self, node: int, epoch: int) -> NodeRecord | None:
        """Return a node's record if it holds the lease with ID `epoch`, and otherwise None."""
        record = self.nodes.get(node)
        return record if record and record.is_alive and record.epoch == epoch else None

    def free_slot(self) -> int | None:
        """Return the lowest slot (bit in directory entries) available for a new node, or None.

        A departed node's slot is available only once it has been cleared from all entries.
        """
        for slot in range(SLOT_COUNT):
            if slot not in self._by_slot and slot not in self._dirty:
                return slot
        return None

    def join(self, record: NodeRecord) -> None:
        """Register a node with a new lease, ending any previous one. `record.slot` must be free."""
        self.end(record.node)
        self.nodes.pop(record.node, None)
        self.nodes[record.node] = record
        self._by_slot[record.slot] = record.node
        self.version += 1

    def put(self, record: NodeRecord) -> None:
        """Replace the record of a live node."""
        self.nodes[record.node] = record
        self.version += 1

    def end(self, node: int) -> None:
        """End a node's lease, if any, and schedule its removal from all directory entries."""
        record = self.nodes.get(node)
        if record is None or not record.is_alive:
            return
        del self._by_slot[record.slot]
        self._dirty[record.slot] = SHARD_COUNT
        # Move it to the end, so that the longest dead nodes are dropped first.
        del self.nodes[node]
        self.nodes[node] = record._replace(slot=-1)
        dead = [known.node for known in self.nodes.values() if not known.is_alive]
        for forgotten in dead[: max(0, len(dead) - DEAD_COUNT_MAX)]:
            del self.nodes[forgotten]
        self.version += 1

    def expire(self, time_ms: int) -> bool:
        """End the leases that have expired by `time_ms`, and return whether there were any."""
        late = [
            record.node
            for record in self.nodes.values()
            if record.is_alive and record.deadline_ms <= time_ms
        ]
        for node in late:
            self.end(node)
        return bool(late)

    def record_swept(self, shard_count: int) -> None:
        """Record that departed nodes were cleared from `shard_count` more object directory shards.

        Once a node is cleared from all shards, its slot (its bit in the entries) can be reused.
        """
        self._dirty = {
            slot: left - shard_count for slot, left in self._dirty.items() if left > shard_count
        }

    def to_fields(self) -> list[Any]:
        """Serialize the registry for a snapshot. Equal registries give equal output."""
        return [
            [list(record) for record in self.nodes.values()],
            sorted(self._dirty.items()),
        ]

    @classmethod
    def from_fields(cls, fields: list[Any]) -> NodeRegistry:
        """Rebuild the registry from the output of `to_fields`.

        Raises:
            ValueError, TypeError: The input is malformed.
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
