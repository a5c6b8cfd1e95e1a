"""Replicated state of the driver itself: alarms, feature versions and state hash checks.

It is updated by control entries, which start with `CONTROL_MARK`, and is deterministic.

The leader starts a hash check by committing its state hash at some index. Members that agree stay
silent; once one differs, all commit their own hash. A member that differs from most voters, even
the leader, is marked corrupt until a later check agrees. If no majority agrees before the next
check, all members that reported a hash are marked corrupt.
"""

from __future__ import annotations

import json
import sys
from collections.abc import Collection
from dataclasses import dataclass, replace
from typing import Any, Final

from neuro.kvstore.replica.feature_versions import FIRST_VERSION, VERSION, BuildTooOld
from neuro.kvstore.replica.interfaces import (
    CONTROL_MARK,
    Alarm,
    AlarmKind,
    format_member_address,
    split_member_address,
)
from neuro.raft import Configuration, LogIndex, NodeId
from neuro.util.bounded_table import BoundedTable

HASH_INTERVAL: Final = 1_024
"""Log entries between recorded state hashes, each of which can start a hash check."""
HASH_COUNT_MAX: Final = 64


@dataclass(frozen=True, slots=True)
class HashCheck:
    """A member's state hash at log index `index`."""

    index: LogIndex
    state_hash: str


def must_reject_writes(
    full: Collection[NodeId], node: NodeId, leader: NodeId, voters: Collection[NodeId]
) -> bool:
    """Whether writes that need disk space must be rejected because members' disks are full.

    They are rejected if the local `node` or the leader is in `full`, the IDs of the members that
    are out of space, or if the voters with free space are not a majority.
    """
    if not full:
        return False
    has_quorum = len(set(voters).difference(full)) > len(voters) // 2
    return node in full or leader in full or not has_quorum


def encode_alarm(alarm: Alarm, *, is_on: bool) -> bytes:
    """Encode the control entry that raises or clears an alarm."""
    return _encode({"alarm": alarm.kind.value, "node": alarm.node, "on": is_on})


def encode_client_address(node: NodeId, address: str) -> bytes:
    """Encode the control entry that publishes a member's client address."""
    return _encode({"client": address, "node": node})


def encode_hash(check: HashCheck, node: NodeId) -> bytes:
    """Encode the control entry that reports a member's state hash."""
    return _encode({"state": check.state_hash, "index": check.index, "node": node})


def encode_versions(versions: dict[NodeId, int]) -> bytes:
    """Encode the control entry that records each member's feature version."""
    return _encode({"versions": sorted(versions.items())})


def encode_version(version: int) -> bytes:
    """Encode the internal log entry that raises the cluster's feature version.

    A member whose build does not support that version stops when it applies the entry.
    """
    return _encode({"version": version})


def encode_hash_request() -> bytes:
    """Encode the control entry that makes every member record its state hash at that index."""
    return _encode({"record": True})


class SystemState:
    """Replicated alarms, versions and hash check progress, plus this member's recent hashes."""

    def __init__(self, known_version: int = VERSION) -> None:
        """Create an empty state.

        Args:
            known_version: Highest feature version that this member supports.
        """
        self._known_version = known_version
        self.version = FIRST_VERSION
        """The cluster's feature version."""
        self.versions: dict[NodeId, int] = {}
        """Feature version of each member, as last recorded by a leader."""
        self.alarms: set[Alarm] = set()
        self.clients: dict[NodeId, str] = {}
        """Client addresses published by members, which override the configuration."""
        self._gone: frozenset[NodeId] = frozenset()
        """Removed members, whose proposals may still be committed after their removal."""
        self._voters: tuple[NodeId, ...] = ()
        self._compared: LogIndex = 0
        self._states: dict[NodeId, str] = {}
        """State hashes that members reported for index `_compared`."""
        self.has_new_report = False
        """Whether a member has reported a hash since this flag was last cleared."""
        self._hashes: BoundedTable[LogIndex, str] = BoundedTable(HASH_COUNT_MAX)

    def apply(self, payload: bytes) -> bool:
        """Apply a committed control entry. Unknown or malformed entries are ignored.

        Returns:
            Whether this member must record its state hash at this index.

        Raises:
            BuildTooOld: The entry raises the cluster version beyond this build's.
        """
        try:
            return self._apply(json.loads(payload[1:]))
        except ValueError, TypeError, KeyError, AttributeError, OverflowError, RecursionError:
            # The entry is permanent, so failing here would stop every member at every start.
            return False

    def _apply(self, fields: dict[str, Any]) -> bool:
        if "alarm" in fields:
            alarm = Alarm(int(fields["node"]), AlarmKind(fields["alarm"]))
            if fields["on"]:
                if alarm.node not in self._gone:
                    self.alarms.add(alarm)
            else:
                self.alarms.discard(alarm)
        elif "client" in fields:
            if int(fields["node"]) not in self._gone:
                self.clients[int(fields["node"])] = str(fields["client"])
        elif "state" in fields:
            self._compare(int(fields["index"]), int(fields["node"]), str(fields["state"]))
        elif "versions" in fields:
            self.versions = {int(node): int(version) for node, version in fields["versions"]}
        elif "version" in fields:
            self._use_version(int(fields["version"]))
        return fields.get("record") is True

    def _use_version(self, version: int) -> None:
        if version > self._known_version:
            raise BuildTooOld(
                f"the cluster uses version {version}, but this build supports only version "
                f"{self._known_version}: run the same build as the other members"
            )
        self.version = max(self.version, version)

    def resolve_address(self, node: NodeId, address: str) -> str:
        """Return a member's configured address, updated with the client address it published."""
        client = self.clients.get(node)
        if client is None:
            return address
        return format_member_address(split_member_address(address)[0], client)

    def resolve_addresses(self, configuration: Configuration) -> Configuration:
        """Return the configuration, updated with the client addresses that members published."""
        if not self.clients:
            return configuration
        known = configuration.addresses
        corrected = tuple((node, self.resolve_address(node, address)) for node, address in known)
        return replace(configuration, addresses=corrected)

    def is_corrupt(self, node: NodeId) -> bool:
        """Whether the member is marked corrupt after the members compared their state hashes.

        Either its hash differed from that of most voters, or no hash had a majority.
        """
        return bool(self.alarms) and Alarm(node, AlarmKind.CORRUPT) in self.alarms

    @property
    def has_corrupt(self) -> bool:
        """Whether any member is marked as corrupt."""
        return any(alarm.kind is AlarmKind.CORRUPT for alarm in self.alarms)

    @property
    def is_undecided(self) -> bool:
        """Whether members reported different state hashes and none has a majority of the voters."""
        return len(set(self._states.values())) > 1 and self._find_majority_hash() is None

    def find_hash_to_report(self, node: NodeId) -> HashCheck | None:
        """Return the state hash that this member, `node`, must report for corruption detection.

        A report is needed if another member reported a different hash for the same log index, or
        any member is marked corrupt. Returns None otherwise, or if this member has already reported
        or has no hash for that index.
        """
        held = self._hashes.get(self._compared)
        if held is None or node in self._states:
            return None
        is_needed = self.has_corrupt or any(reported != held for reported in self._states.values())
        return HashCheck(self._compared, held) if is_needed else None

    def _compare(self, index: LogIndex, node: NodeId, state_hash: str) -> None:
        if index < self._compared or node in self._gone:
            return
        self.has_new_report = True
        if index > self._compared:
            if self.is_undecided:
                self.alarms |= {Alarm(each, AlarmKind.CORRUPT) for each in self._states}
            self._compared, self._states = index, {}
        self._states.setdefault(node, state_hash)
        majority_hash = self._find_majority_hash()
        if majority_hash is None:
            return
        for each, reported in self._states.items():
            change = self.alarms.discard if reported == majority_hash else self.alarms.add
            change(Alarm(each, AlarmKind.CORRUPT))

    def _find_majority_hash(self) -> str | None:
        """Return the hash reported by a majority of the voters, or None."""
        reported = [self._states[voter] for voter in self._voters if voter in self._states]
        for state_hash in reported:
            if 2 * reported.count(state_hash) > len(self._voters):
                return state_hash
        return None

    def record_hash(self, index: LogIndex, state_hash: bytes) -> HashCheck:
        """Remember this member's state hash at `index`, and return it for starting a check."""
        check = HashCheck(index, state_hash.hex())
        self._hashes[index] = check.state_hash
        return check

    def forget_hashes(self) -> None:
        """Discard the recorded hashes after a snapshot has replaced the state."""
        self._hashes.clear()

    def update_members(self, configuration: Configuration) -> None:
        """Update the voter list, and drop the alarms, hashes and addresses of removed members."""
        self._voters = configuration.voters
        self._gone = frozenset(configuration.removed)
        if self._gone:
            self.alarms = {alarm for alarm in self.alarms if alarm.node not in self._gone}
            for node in self._gone.intersection(self._states):
                del self._states[node]
            for node in self._gone.intersection(self.clients):
                del self.clients[node]

    def nodes_without_space(self) -> tuple[NodeId, ...]:
        """Return the sorted IDs of the members with a disk space alarm."""
        return tuple(sorted(a.node for a in self.alarms if a.kind is AlarmKind.NO_SPACE))

    def to_fields(self) -> dict[str, object]:
        """Serialize the state for a snapshot. Equal states give equal output."""
        fields: dict[str, object] = {
            "alarms": [[alarm.node, alarm.kind.value] for alarm in sorted(self.alarms)]
        }
        if self._gone:
            fields["gone"] = sorted(self._gone)
        if self.clients:
            fields["clients"] = sorted([node, address] for node, address in self.clients.items())
        if self.versions:
            fields["versions"] = sorted([node, known] for node, known in self.versions.items())
        if self.version > FIRST_VERSION:
            fields["version"] = self.version
        if self._compared:
            fields["compared"] = self._compared
            fields["states"] = sorted([node, reported] for node, reported in self._states.items())
        return fields

    def restore(self, fields: dict[str, object]) -> None:
        """Replace the state with the output of `to_fields` from a snapshot."""
        alarms = fields.get("alarms", [])
        if not isinstance(alarms, list):
            raise ValueError("invalid snapshot: `alarms` must be a list")
        gone = fields.get("gone", [])
        if not isinstance(gone, list):
            raise ValueError("invalid snapshot: the removed members must be a list")
        states, compared = fields.get("states", []), fields.get("compared", 0)
        if not isinstance(states, list) or not isinstance(compared, int):
            raise ValueError("invalid snapshot: the hash check must be an index and a list")
        clients = fields.get("clients", [])
        if not isinstance(clients, list):
            raise ValueError("invalid snapshot: the client addresses must be a list")
        versions, version = fields.get("versions", []), fields.get("version", FIRST_VERSION)
        if not isinstance(versions, list) or not isinstance(version, int):
            raise ValueError("invalid snapshot: `versions` must be a list and `version` an integer")
        self._use_version(version)
        self.versions = {int(node): int(known) for node, known in versions}
        self.alarms = {Alarm(int(node), AlarmKind(kind)) for node, kind in alarms}
        self.clients = {int(node): str(address) for node, address in clients}
        self._gone = frozenset(map(int, gone))
        self._compared = compared
        self._states = {int(node): str(reported) for node, reported in states}
        self.forget_hashes()


def verify_snapshot_fields(fields: dict[str, object]) -> None:
    """Raise `ValueError` if `SystemState.restore` would fail because of malformed fields."""
    try:
        # A version that is too new is not malformed: the restore reports it to the operator.
        SystemState(known_version=sys.maxsize).restore(fields)
    except (TypeError, OverflowError, BuildTooOld) as error:
        raise ValueError(f"invalid control state: {error}") from error


def _encode(fields: dict[str, object]) -> bytes:
    text = json.dumps(fields, sort_keys=True, separators=(",", ":"))
    return bytes([CONTROL_MARK]) + text.encode()
