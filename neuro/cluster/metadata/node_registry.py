"""Registry of cache nodes: their leases, epochs and directory slots.

Directory entries refer to nodes by slot. When a lease ends, its slot is marked dead, which
withdraws all of the node's announcements in one step. The slot can be reused after `state_machine`
has swept it from all entries. A node that finds no free slot is a full member, except that the
directory does not list its objects.
"""

from __future__ import annotations

from typing import Any, Final, NamedTuple

from neuro.cluster.metadata.limits import NODE_COUNT_MAX

SLOT_COUNT: Final = 128
NO_SLOT: Final = -1
SHARD_COUNT: Final = 1_024


class NodeRecord(NamedTuple):
    """Registry entry of one cache node.

    `epoch` is the ID of its lease. `slot` is the bit that represents the node in object directory
    entries, or `NO_SLOT`. Peers fetch objects at `address`, and send calls to `cluster_address`.
    """

    node: int
    epoch: int
    slot: int
    address: str
    cluster_address: str
    is_alive: bool = True


class NodeRegistry:
    """Table of cache nodes and their leases, by node ID."""

    __slots__ = ("_by_slot", "_dirty", "leases", "nodes", "version")

    def __init__(self) -> None:
        self.nodes: dict[int, NodeRecord] = {}
        self.leases: dict[int, NodeRecord] = {}
        """The records of the live nodes, starting with the oldest lease."""
        self.version = 0
        """Change counter for local observers. Not replicated."""
        self._by_slot: dict[int, int] = {}
        self._dirty: dict[int, int] = {}  # Shards left to sweep, by slot.

    @property
    def oldest(self) -> int:
        """ID of the node with the oldest lease, or 0. It does the work that needs only one node."""
        return next(iter(self.leases), 0)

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
        return sorted(self.leases.values())

    def find(self, node: int, epoch: int) -> NodeRecord | None:
        """Return a node's record if it holds the lease with ID `epoch`, and otherwise None."""
        record = self.nodes.get(node)
        return record if record and record.is_alive and record.epoch == epoch else None

    def free_slot(self) -> int:
        """Return the lowest slot (bit in directory entries) for a new node, or `NO_SLOT`.

        A departed node's slot is available only once it has been cleared from all entries.
        """
        for slot in range(SLOT_COUNT):
            if slot not in self._by_slot and slot not in self._dirty:
                return slot
        return NO_SLOT

    def join(self, record: NodeRecord) -> None:
        """Register a node with a new lease, ending any previous one. `record.slot` must be free."""
        self.end(record.node)
        self.nodes.pop(record.node, None)
        self.nodes[record.node] = record
        self.leases[record.node] = record
        if record.slot != NO_SLOT:
            self._by_slot[record.slot] = record.node
        self.version += 1

    def end(self, node: int) -> None:
        """End a node's lease, if any, and schedule its removal from all directory entries."""
        record = self.leases.pop(node, None)
        if record is None:
            return
        if record.slot != NO_SLOT:
            del self._by_slot[record.slot]
            self._dirty[record.slot] = SHARD_COUNT
        # Move it to the end, so that the longest dead nodes are dropped first.
        del self.nodes[node]
        self.nodes[node] = record._replace(slot=NO_SLOT, is_alive=False)
        if len(self.nodes) - len(self.leases) > NODE_COUNT_MAX:
            longest_dead = next(known for known in self.nodes if known not in self.leases)
            del self.nodes[longest_dead]
        self.version += 1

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
            if record.is_alive:
                registry.join(record)
            else:
                registry.nodes[record.node] = record
        registry._dirty = {int(slot): int(left) for slot, left in fields[1]}
        return registry


def _mask_of(slots: dict[int, int]) -> int:
    mask = 0
    for slot in slots:
        mask |= 1 << slot
    return mask
