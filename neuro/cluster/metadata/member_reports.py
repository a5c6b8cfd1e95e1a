"""Health reports that the members of a cluster publish to each other.

A lease shows only that a node is running. Its report adds what that node alone knows, such as its
version and why it is not ready. Reports are values in the replicated system table, so they need no
log command of their own and work with both backends. They are kept after a member is removed; the
range of node IDs bounds their number.
"""

from __future__ import annotations

import json
from dataclasses import asdict, dataclass
from typing import TYPE_CHECKING, Final, get_args, get_origin, get_type_hints

from neuro.cluster.metadata import owners

if TYPE_CHECKING:
    from collections.abc import Mapping

    from neuro.cluster.metadata import MetadataStateMachine
    from neuro.cluster.metadata.system_table import SystemValues

PREFIX: Final = owners.MEMBER_REPORTS.prefix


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
    last_seen: tuple[tuple[int, int], ...] = ()
    """ID and Unix time of the last contact, for each member that is down."""
    behind: tuple[int, ...] = ()
    """Members whose Raft log is far behind this leader's."""
    is_forgotten: bool = False
    """Whether the node has left, so that its absence is not a fault. Set by the node when it shuts
    down, or by an operator. It has no effect on a Raft voter.
    """
    down_sites: tuple[str, ...] = ()
    """Sites that respond with 503 on the node, because something that they need is unusable."""

    def to_bytes(self) -> bytes:
        """Encode the report as JSON."""
        return json.dumps(asdict(self), separators=(",", ":")).encode()

    @classmethod
    def from_bytes(cls, data: bytes) -> MemberReport | None:
        """Decode a report, ignoring the fields of newer builds. Return None if it is malformed."""
        try:
            fields = json.loads(data)
            known = _FIELD_TYPES.keys() & fields.keys()
            values = {name: _convert(fields[name], _FIELD_TYPES[name]) for name in known}
        except (ValueError, TypeError, AttributeError):
            return None
        return cls(**values)  # type: ignore[arg-type]


_FIELD_TYPES: Final = get_type_hints(MemberReport)


def _convert(value: object, hint: type) -> object:
    """Check a JSON value against a field's type, and convert its lists to tuples."""
    if get_origin(hint) is tuple and isinstance(value, list):
        items = get_args(hint)
        hints = items[:1] * len(value) if items[-1] is Ellipsis else items
        return tuple(_convert(*pair) for pair in zip(value, hints, strict=True))
    if type(value) is not hint:
        raise TypeError(f"expected {hint}, got {type(value)}")
    return value


class MemberReports:
    """Decoder of the reports in a replica's system table, which caches its last result."""

    def __init__(self) -> None:
        self._seen: tuple[SystemValues, int] | None = None
        self._reports: dict[int, MemberReport] = {}

    def read(self, table: SystemValues) -> Mapping[int, MemberReport]:
        """Return the valid reports by node ID."""
        if self._seen != (current := (table, table.count_changes(owners.MEMBER_REPORTS))):
            self._seen = current
            self._reports = {
                int(node): report
                for name, (_, data) in table.items(PREFIX).items()
                if (node := name.removeprefix(PREFIX)).isdecimal()
                and (report := MemberReport.from_bytes(data)) is not None
            }
        return self._reports

    def list_forgotten(self, machine: MetadataStateMachine) -> set[int]:
        """Return the IDs of the nodes that have left and have not registered again."""
        reports = self.read(machine.system)
        forgotten = {node for node, report in reports.items() if report.is_forgotten}
        return forgotten - {record.node for record in machine.registry.live()}
