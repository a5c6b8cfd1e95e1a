"""What the members of a cluster publish about themselves, beyond their leases.

A `MemberRecord` has the few facts that must outlast a node's process, and is stored in the system
table. A `MemberReport` has the node's current health. It is kept only in memory, and spreads from
node to node (`neuro.cluster.coordination.health_gossip`).
"""

from __future__ import annotations

import json
from dataclasses import asdict, dataclass
from functools import cache, lru_cache
from typing import TYPE_CHECKING, Final, Self, get_type_hints

from neuro.cluster.metadata import owners

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from neuro.cluster.metadata import MetadataStateMachine
    from neuro.cluster.metadata.system_table import SystemValues

PREFIX: Final = owners.MEMBER_RECORDS.prefix
_get_field_types: Final[Callable[[type], dict[str, type]]] = cache(get_type_hints)


@dataclass(frozen=True, slots=True)
class MemberRecord:
    """The lasting facts about a current or former member."""

    version: str = ""
    region: str = ""
    down_since_s: int = 0
    """Unix time at which the member's lease ended, or 0 while it runs."""
    is_forgotten: bool = False
    """Whether the node has left, so that its absence is not a fault. Set by the node when it shuts
    down, or by an operator. It has no effect on a Raft voter.
    """
    may_return: bool = False
    """Whether the node itself has set `is_forgotten`, so that its disk may still have uploads."""

    def to_bytes(self) -> bytes:
        """Encode the fields as JSON."""
        return json.dumps(asdict(self), separators=(",", ":")).encode()

    @classmethod
    def from_bytes(cls, data: bytes) -> Self | None:
        """Decode the fields, ignoring those of newer builds. Return None if it is malformed."""
        types = _get_field_types(cls)
        try:
            fields = json.loads(data)
            values = {name: fields[name] for name in types.keys() & fields.keys()}
        except ValueError, AttributeError:
            return None
        is_valid = all(type(value) is types[name] for name, value in values.items())
        return cls(**values) if is_valid else None


@dataclass(frozen=True, slots=True)
class MemberReport:
    """A node's description of itself, and of what it has observed about other members."""

    epoch: int = 0
    """ID of the lease under which the report was written. Under any other, it is outdated."""
    version: str = ""
    region: str = ""
    reasons: tuple[str, ...] = ()
    """Codes, as in `/readyz`, of why the node is not ready or is behind the cluster."""
    origins_down: tuple[str, ...] = ()
    """URLs of origins that the node cannot reach."""
    origins_up: tuple[str, ...] = ()
    """URLs in the `origins_down` of other members that this node does reach."""
    has_no_origin: bool = False
    """Whether the node has origins and reaches none of them."""
    unresponsive: tuple[int, ...] = ()
    """Members that hold a lease, but whose cluster port the node cannot reach."""
    unresponsive_peer_ports: tuple[int, ...] = ()
    """The same for the peer port."""
    behind: tuple[int, ...] = ()
    """Members whose Raft log is far behind this leader's."""
    down_sites: tuple[str, ...] = ()
    """Sites that respond with 503 on the node, because something that they need is unusable."""


class MemberRecords:
    """Decoder of the records in a replica's system table, which caches its last result."""

    def __init__(self) -> None:
        self._decode = lru_cache(owners.MEMBER_RECORDS.count_max)(MemberRecord.from_bytes)
        self._seen: tuple[SystemValues, int] | None = None
        self._records: dict[int, MemberRecord] = {}

    def read(self, table: SystemValues) -> Mapping[int, MemberRecord]:
        """Return the valid records by node ID."""
        current = (table, table.count_changes(owners.MEMBER_RECORDS))
        if self._seen != current:
            self._seen = current
            self._records = self._decode_all(table)
        return self._records

    def list_forgotten(self, machine: MetadataStateMachine) -> set[int]:
        """Return the IDs of the nodes that have left and have not registered again."""
        records = self.read(machine.system)
        forgotten = {node for node, record in records.items() if record.is_forgotten}
        return forgotten.difference(machine.registry.leases)

    def list_left(self, machine: MetadataStateMachine) -> set[int]:
        """Return those of `list_forgotten` that may return."""
        records = self.read(machine.system)
        return {node for node in self.list_forgotten(machine) if records[node].may_return}

    def _decode_all(self, table: SystemValues) -> dict[int, MemberRecord]:
        records = {}
        for name, (_, data) in table.items(PREFIX).items():
            node = name.removeprefix(PREFIX)
            if not node.isdecimal():
                continue
            record = self._decode(data)
            if record is not None:
                records[int(node)] = record
        return records
