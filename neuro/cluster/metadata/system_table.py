"""The replicated state of the system table: small named values, with a quota for each owner.

KV clients cannot read it, but anyone with a member's disk or a snapshot can.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any, Final

from neuro.cluster.metadata.limits import SYSTEM_VALUE_BYTES_MAX
from neuro.cluster.metadata.owners import OWNERS, Owner, get_owner, list_owners
from neuro.kvstore.state_machine import command_result as codes
from neuro.kvstore.state_machine.command_result import CommandRejected

ANY_REVISION: Final = (1 << 64) - 1


@dataclass(slots=True)
class _Partition:
    """The entries of one owner."""

    values: dict[str, tuple[int, bytes]] = field(default_factory=dict)
    size_bytes: int = 0
    change_count: int = 0


class SystemValues:
    """One replica of the system table. An entry's revision is the log index of its last change."""

    __slots__ = ("_changed", "_partitions", "revision")

    def __init__(self) -> None:
        self._partitions = {owner: _Partition() for owner in OWNERS}
        self._changed: set[str] | None = None  # Not tracked until there is a reader.
        self.revision = 0
        """Log index of the latest change, including deletions."""

    @property
    def size_bytes(self) -> int:
        """Total size of all values."""
        return sum(partition.size_bytes for partition in self._partitions.values())

    def put(self, index: int, name: str, value: bytes, expected: int) -> None:
        """Store a value at log index `index`, or delete the entry if `value` is empty.

        Args:
            expected: The revision that the entry must have: 0 for absent, or `ANY_REVISION`.

        Raises:
            CommandRejected: The revision does not match, or the owner's quota is used up.
        """
        revision, _ = self.find(name)
        if expected not in (ANY_REVISION, revision):
            raise CommandRejected(codes.COMPARE_FAILED, revision=revision)
        if not self.fits(name, value):
            raise CommandRejected(codes.LIMIT_REACHED, limit=f"quota of `{get_owner(name).prefix}`")
        self._store(index, name, value)
        self.revision = index

    def fits(self, name: str, value: bytes) -> bool:
        """Whether the quota permits this write. It always permits shrinking or deleting."""
        _, old = self.find(name)
        added_bytes = len(value) - len(old)
        if added_bytes <= 0:
            return True
        owner = get_owner(name)
        partition = self._partitions[owner]
        has_entry = bool(old) or len(partition.values) < owner.count_max
        has_bytes = partition.size_bytes + added_bytes <= owner.bytes_max
        return has_entry and has_bytes

    def list_full(self) -> list[Owner]:
        """Return the owners whose quota may not permit another entry."""
        return [
            owner
            for owner, partition in self._partitions.items()
            if len(partition.values) >= owner.count_max
            or partition.size_bytes + SYSTEM_VALUE_BYTES_MAX > owner.bytes_max
        ]

    def find(self, name: str) -> tuple[int, bytes]:
        """Return an entry's revision and value, or `(0, b"")` if it does not exist."""
        return self._partitions[get_owner(name)].values.get(name, (0, b""))

    def items(self, prefix: str) -> dict[str, tuple[int, bytes]]:
        """Return the revision and value of each entry whose name starts with `prefix`."""
        return {
            name: found
            for owner in list_owners(prefix)
            for name, found in self._partitions[owner].values.items()
            if name.startswith(prefix)
        }

    def count_changes(self, owner: Owner) -> int:
        """Return a number, local to this object, that grows whenever an owner's entry changes."""
        return self._partitions[owner].change_count

    def pop_changed(self) -> set[str]:
        """Return the names written or deleted since the last call. The first call returns all."""
        changed = self._changed
        self._changed = set()
        return set(self.items("")) if changed is None else changed

    def _store(self, index: int, name: str, value: bytes) -> None:
        partition = self._partitions[get_owner(name)]
        _, old = partition.values.pop(name, (0, b""))
        if value:
            partition.values[name] = index, value
        partition.size_bytes += len(value) - len(old)
        partition.change_count += 1
        if self._changed is not None:
            self._changed.add(name)

    def to_fields(self) -> list[Any]:
        """Serialize the table for a snapshot."""
        return [self.revision, [[name, *found] for name, found in self.items("").items()]]

    @classmethod
    def from_fields(cls, fields: list[Any]) -> SystemValues:
        """Rebuild the table from the output of `to_fields`.

        Raises:
            ValueError, TypeError: The input is malformed.
        """
        revision, values = fields
        table = cls()
        table.revision = int(revision)
        for name, index, value in values:
            table._store(int(index), str(name), bytes(value))
        return table
