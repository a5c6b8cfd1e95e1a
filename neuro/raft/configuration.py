"""Raft membership configuration, its encoding, and the rules for changing it.

A change of at most one voter takes one step. Any other change uses joint consensus, in which
elections and commits need a majority of both voter sets. `membership` decides when a change may be
proposed.

Source: dissertation sections 4.1 to 4.3; learners 4.2.1.
"""

from __future__ import annotations

import json
from collections.abc import Iterable
from dataclasses import dataclass, fields, replace
from enum import IntEnum
from functools import lru_cache

from neuro.raft.errors import InvalidChange

IdSet = tuple[int, ...]
MEMBER_COUNT_MAX = 64
"""Largest number of members. The leader sends every entry to every member."""
CACHE_COUNT = 8
"""Size of the encode and decode caches. Few configurations exist at a time, and each is written
with every log segment and snapshot.
"""


class ChangeKind(IntEnum):
    """Type of membership change for one node. `DEMOTE` turns a voter into a learner."""

    ADD_VOTER = 0
    ADD_LEARNER = 1
    REMOVE = 2
    DEMOTE = 3


@dataclass(frozen=True, slots=True)
class Change:
    """Membership change for one node, like `ConfChangeSingle` in etcd.

    With `promote`, a learner becomes a voter automatically once it has caught up.
    """

    kind: ChangeKind
    node: int
    promote: bool = False
    address: str = ""


@dataclass(frozen=True, slots=True)
class Configuration:
    """Membership of a Raft cluster. Each set is a sorted tuple of node IDs.

    Attributes:
        outgoing: Voters of the old configuration. Empty unless the configuration is joint.
        learners_next: Outgoing voters that become learners when the joint configuration ends.
        promotable: Learners that become voters once they have caught up.
        removed: IDs of former members, which cannot be reused.
        bootstrap_id: Set at cluster creation. Distinguishes clusters with the same name.
    """

    voters: IdSet = ()
    outgoing: IdSet = ()
    learners: IdSet = ()
    learners_next: IdSet = ()
    promotable: IdSet = ()
    removed: IdSet = ()
    addresses: tuple[tuple[int, str], ...] = ()
    bootstrap_id: str = ""

    @property
    def is_joint(self) -> bool:
        """Whether this is a joint configuration, with both old and new voters."""
        return bool(self.outgoing)

    def is_voter(self, node: int) -> bool:
        """Whether the node is a voter in the incoming or the outgoing voter set."""
        return node in self.voters or node in self.outgoing

    def members(self) -> IdSet:
        """Return the sorted IDs of all voters and learners."""
        if not self.outgoing and not self.learners:
            return self.voters
        return tuple(sorted({*self.voters, *self.outgoing, *self.learners}))

    def to_bytes(self) -> bytes:
        """Encode the configuration as log entry data. The encoding is deterministic."""
        return _encode(self)

    @classmethod
    def from_bytes(cls, data: bytes) -> Configuration:
        """Decode a configuration from log entry data.

        Raises:
            ValueError: The data is not a valid encoding.
        """
        return _decode(data)


@lru_cache(CACHE_COUNT)
def _encode(configuration: Configuration) -> bytes:
    names = (f.name for f in fields(configuration))
    return json.dumps(
        {name: getattr(configuration, name) for name in names if getattr(configuration, name)},
        sort_keys=True,
        separators=(",", ":"),
    ).encode()


@lru_cache(CACHE_COUNT)
def _decode(data: bytes) -> Configuration:
    try:
        raw = json.loads(data)
        if not isinstance(raw, dict):
            raise ValueError("invalid configuration: expected a JSON object")
        addresses = tuple((int(node), str(text)) for node, text in raw.pop("addresses", ()))
        bootstrap_id = str(raw.pop("bootstrap_id", ""))
        sets = {name: tuple(int(node) for node in ids) for name, ids in raw.items()}
        return Configuration(**sets, addresses=addresses, bootstrap_id=bootstrap_id)
    except (TypeError, OverflowError, RecursionError) as error:
        raise ValueError(f"invalid configuration: {error}") from error


def change_configuration(base: Configuration, changes: Iterable[Change]) -> Configuration:
    """Return the configuration after `changes`. It is joint if more than one voter differs.

    Raises:
        InvalidChange: `base` is joint, a node is unknown or was removed, or no voter would remain.

    Source: dissertation section 4.3.
    """
    if base.is_joint:
        raise InvalidChange("another membership change is in progress (joint configuration)")
    builder = _ConfigurationBuilder(base)
    for change in changes:
        builder.apply(change)
    return builder.finish()


def leave_joint(base: Configuration) -> Configuration:
    """Return the final configuration that follows the joint configuration `base`.

    Source: dissertation section 4.3.
    """
    if not base.is_joint:
        raise InvalidChange("the configuration is not joint")
    return replace(
        base,
        outgoing=(),
        learners=_sorted({*base.learners, *base.learners_next}),
        learners_next=(),
    )


class _ConfigurationBuilder:
    """Mutable builder of the next configuration."""

    def __init__(self, base: Configuration) -> None:
        self.base = base
        self.voters = set(base.voters)
        self.learners = set(base.learners)
        self.promotable = set(base.promotable)
        self.removed = set(base.removed)
        self.addresses = dict(base.addresses)

    def apply(self, change: Change) -> None:
        """Validate and apply the change for one node."""
        node = change.node
        if node <= 0:
            raise InvalidChange(f"invalid node ID {node}: expected a positive integer")
        if node in self.removed:
            raise InvalidChange(f"node ID {node} was removed and cannot be reused")
        known = node in self.voters or node in self.learners
        if change.kind in (ChangeKind.REMOVE, ChangeKind.DEMOTE) and not known:
            raise InvalidChange(f"node {node} is not a member")
        self.voters.discard(node)
        self.learners.discard(node)
        self.promotable.discard(node)
        self._add_or_remove(change)

    def _add_or_remove(self, change: Change) -> None:
        node = change.node
        if change.kind is ChangeKind.REMOVE:
            self.removed.add(node)
            self.addresses.pop(node, None)
            return
        if change.address:
            self.addresses[node] = change.address
        if change.kind is ChangeKind.ADD_VOTER:
            self.voters.add(node)
        else:
            self.learners.add(node)
            if change.promote:
                self.promotable.add(node)

    def finish(self) -> Configuration:
        """Validate the resulting membership and return it as a configuration."""
        if not self.voters:
            raise InvalidChange("the change would leave no voter that can be the leader")
        if len(self.voters | self.learners) > MEMBER_COUNT_MAX:
            raise InvalidChange(f"too many members: the limit is {MEMBER_COUNT_MAX}")
        before = set(self.base.voters)
        simple = len(before ^ self.voters) <= 1
        demoted = set() if simple else self.learners & before
        return Configuration(
            voters=_sorted(self.voters),
            outgoing=() if simple else _sorted(before),
            learners=_sorted(self.learners - demoted),
            learners_next=_sorted(demoted),
            promotable=_sorted(self.promotable),
            removed=_sorted(self.removed),
            addresses=tuple(sorted(self.addresses.items())),
            bootstrap_id=self.base.bootstrap_id,
        )


def _sorted(nodes: Iterable[int]) -> IdSet:
    return tuple(sorted(nodes))
