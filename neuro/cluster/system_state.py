"""The driver's own replicated state: members' alarms, and the comparison of their states.

Owns the entries that begin with `CONTROL_MARK`. Deterministic like the state machine beside it:
every member that applied the same log holds the same alarms.

A leader begins a comparison by saying in the log what hash its state had as of an index. Whoever
had the same is silent; as soon as one differs, everybody says its own. A member that differs from
most voters is corrupt, the leader like any other, until a later comparison finds it equal. Where
most voters can not be found equal before the next comparison, nobody knows who is right: all that
spoke are corrupt.
"""

from __future__ import annotations

import json
import sys
from collections import OrderedDict
from collections.abc import Collection
from dataclasses import dataclass, replace
from typing import Any, Final

from neuro.cluster.feature_versions import FIRST_VERSION, VERSION, BuildTooOld
from neuro.cluster.replica import (
    CONTROL_MARK,
    Alarm,
    AlarmKind,
    format_member_address,
    split_member_address,
)
from neuro.raft import Configuration, LogIndex, NodeId

HASH_INTERVAL: Final = 1_024
"""Entries between two recorded hashes; any of them may begin a comparison."""
HASH_COUNT_MAX: Final = 64
WITHHELD: Final[dict[str, object]] = {"withheld": True}
"""What a snapshot says in place of alarms when it was made without data, on a witness."""


@dataclass(frozen=True, slots=True)
class HashCheck:
    """A member's state hash as of `index`."""

    index: LogIndex
    state_hash: str


def blocks_growth(
    full: Collection[NodeId], node: NodeId, leader: NodeId, voters: Collection[NodeId]
) -> bool:
    """True while `node` refuses commands that need space: it, its leader or a quorum is full."""
    if not full:
        return False
    has_quorum = len(set(voters).difference(full)) > len(voters) // 2
    return node in full or leader in full or not has_quorum


def encode_alarm(alarm: Alarm, *, is_on: bool) -> bytes:
    """The payload that raises or clears an alarm."""
    return _encode({"alarm": alarm.kind.value, "node": alarm.node, "on": is_on})


def encode_client_address(node: NodeId, address: str) -> bytes:
    """The payload by which a member says where its clients reach it."""
    return _encode({"client": address, "node": node})


def encode_hash(check: HashCheck, node: NodeId) -> bytes:
    """The payload that says what state a member had."""
    return _encode({"state": check.state_hash, "index": check.index, "node": node})


def encode_versions(versions: dict[NodeId, int]) -> bytes:
    """The payload that says which version each member knows."""
    return _encode({"versions": sorted(versions.items())})


def encode_version(version: int) -> bytes:
    """The payload from which on the group uses a version: whoever does not know it ends there."""
    return _encode({"version": version})


def encode_hash_request() -> bytes:
    """The payload at whose index every member records its hash, beside the regular ones."""
    return _encode({"record": True})


class Control:
    """Alarms as the log says, the comparison under way, and this member's own hashes."""

    def __init__(self, known_version: int = VERSION) -> None:
        """Begins empty.

        Args:
            known_version: What this member can read.
        """
        self._known_version = known_version
        self.version = FIRST_VERSION
        """The latest that the log uses."""
        self.versions: dict[NodeId, int] = {}
        """What members know, as a leader has last said; of others nothing is known."""
        self.alarms: set[Alarm] = set()
        self.clients: dict[NodeId, str] = {}
        """Where members take clients, by their own word; others where the configuration says."""
        self._gone: frozenset[NodeId] = frozenset()
        """Removed members: what they had proposed may come into the log after their removal."""
        self._voters: tuple[NodeId, ...] = ()
        """Those that keep data."""
        self._compared: LogIndex = 0
        self._states: dict[NodeId, str] = {}
        """What members said of their states as of `_compared`."""
        self.is_asked = False
        """Somebody spoke in a comparison since this was last made false."""
        self._hashes: OrderedDict[LogIndex, str] = OrderedDict()

    def apply(self, payload: bytes) -> bool:
        """Takes a committed control entry; what it does not know changes nothing.

        Returns:
            Whether this member's hash is to be recorded at this index.

        Raises:
            BuildTooOld: from here on the log is not for this build.
        """
        try:
            return self._apply(json.loads(payload[1:]))
        except (ValueError, TypeError, KeyError, AttributeError, OverflowError, RecursionError):
            # It is in every member's log for good: to fail would end them all, at each start.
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

    def correct_address(self, node: NodeId, address: str) -> str:
        """A member's address in the configuration, with its own word on where its clients go."""
        client = self.clients.get(node)
        if client is None:
            return address
        return format_member_address(split_member_address(address)[0], client)

    def correct_addresses(self, configuration: Configuration) -> Configuration:
        """The configuration, with every member's own word."""
        if not self.clients:
            return configuration
        known = configuration.addresses
        corrected = tuple((node, self.correct_address(node, address)) for node, address in known)
        return replace(configuration, addresses=corrected)

    def is_corrupt(self, node: NodeId) -> bool:
        """True while the member's state is wrong, or can not be told from a wrong one."""
        return bool(self.alarms) and Alarm(node, AlarmKind.CORRUPT) in self.alarms

    @property
    def has_corrupt(self) -> bool:
        """True while any member is corrupt."""
        return any(alarm.kind is AlarmKind.CORRUPT for alarm in self.alarms)

    @property
    def is_undecided(self) -> bool:
        """True while members differ, and no state is that of most voters."""
        return len(set(self._states.values())) > 1 and self._find_right() is None

    def find_answer(self, node: NodeId) -> HashCheck | None:
        """What this member, `node`, has to say in the comparison under way; None: nothing."""
        held = self._hashes.get(self._compared)
        if held is None or node in self._states:
            return None
        is_needed = self.has_corrupt or any(said != held for said in self._states.values())
        return HashCheck(self._compared, held) if is_needed else None

    def _compare(self, index: LogIndex, node: NodeId, state_hash: str) -> None:
        if index < self._compared or node in self._gone:
            return
        self.is_asked = True
        if index > self._compared:
            if self.is_undecided:
                self.alarms |= {Alarm(each, AlarmKind.CORRUPT) for each in self._states}
            self._compared, self._states = index, {}
        self._states.setdefault(node, state_hash)
        right = self._find_right()
        if right is None:
            return
        for each, said in self._states.items():
            change = self.alarms.discard if said == right else self.alarms.add
            change(Alarm(each, AlarmKind.CORRUPT))

    def _find_right(self) -> str | None:
        """The hash that most voters have."""
        said = [self._states[voter] for voter in self._voters if voter in self._states]
        for state_hash in said:
            if 2 * said.count(state_hash) > len(self._voters):
                return state_hash
        return None

    def record_hash(self, index: LogIndex, state_hash: bytes) -> HashCheck:
        """Notes this member's hash; returns it, for a leader to begin a comparison with."""
        check = HashCheck(index, state_hash.hex())
        self._hashes[index] = check.state_hash
        while len(self._hashes) > HASH_COUNT_MAX:
            self._hashes.popitem(last=False)
        return check

    def forget_hashes(self) -> None:
        """The state was replaced: earlier hashes say nothing about it."""
        self._hashes.clear()

    def keep_members(self, configuration: Configuration) -> None:
        """Notes who votes; drops alarms of nodes that are gone for good, and what they said."""
        witnesses = configuration.witnesses
        self._voters = tuple(node for node in configuration.voters if node not in witnesses)
        self._gone = frozenset(configuration.removed)
        if self._gone:
            self.alarms = {alarm for alarm in self.alarms if alarm.node not in self._gone}
            for node in self._gone.intersection(self._states):
                del self._states[node]
            for node in self._gone.intersection(self.clients):
                del self.clients[node]

    def nodes_without_space(self) -> tuple[NodeId, ...]:
        """Members whose disks are full, sorted."""
        return tuple(sorted(a.node for a in self.alarms if a.kind is AlarmKind.NO_SPACE))

    def to_fields(self) -> dict[str, object]:
        """What a snapshot keeps of it; equal states give equal fields."""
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
            fields["states"] = sorted([node, said] for node, said in self._states.items())
        return fields

    def restore(self, fields: dict[str, object]) -> None:
        """Replaces everything by what a snapshot kept."""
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
        self._states = {int(node): str(said) for node, said in states}
        self.forget_hashes()


def verify_snapshot_fields(fields: dict[str, object]) -> None:
    """Raise ValueError if `Control.restore` would fail because the fields are malformed."""
    try:
        # A version that is too new is not malformed: the restore reports it to the operator.
        Control(known_version=sys.maxsize).restore(fields)
    except (TypeError, OverflowError, BuildTooOld) as error:
        raise ValueError(f"invalid control state: {error}") from error


def _encode(fields: dict[str, object]) -> bytes:
    text = json.dumps(fields, sort_keys=True, separators=(",", ":"))
    return bytes([CONTROL_MARK]) + text.encode()
