"""Whom a group has invited, who took an invitation, and which change of members follows from it.

Owns those rules; never a clock, a key or the log. All invitations are one value, so that one
comparison in the log settles both who gets an invitation and which id he gets, at however many
members machines knock at once.
"""

from __future__ import annotations

import json
from dataclasses import asdict, dataclass, field, replace
from typing import Final

from neuro.cluster.join.join_token import INVITE, EnrolmentError
from neuro.config.sections.node import NODE_ID_MAX
from neuro.raft import Change, ChangeKind, Configuration

COUNT_MAX: Final = 64
"""As many as a group can have members; with the longest addresses they fit into one secret."""
VALID_S: Final = 3_600
VALID_S_MAX: Final = 7 * 86_400
KEPT_S: Final = 86_400
"""After its end: for a machine that took it in time and whose firewall is opened later."""


@dataclass(frozen=True, slots=True)
class Invitation:
    """Until `ends_s`, in wall seconds. `key`, `node` and `address` are of who took it."""

    ends_s: int
    is_witness: bool = False
    replaces: int = 0
    key: str = ""
    node: int = 0
    address: str = ""


@dataclass(slots=True)
class Invitations:
    """By name; `last_node` is the highest id that was given, also to who never came."""

    known: dict[str, Invitation] = field(default_factory=dict)
    last_node: int = 0

    def to_bytes(self) -> bytes:
        """For the log."""
        return json.dumps(asdict(self), separators=(",", ":")).encode()

    @classmethod
    def from_bytes(cls, data: bytes) -> Invitations:
        """What `to_bytes` gave; none of nothing."""
        if not data:
            return cls()
        fields = json.loads(data)
        known = {name: Invitation(**each) for name, each in fields["known"].items()}
        return cls(known, fields["last_node"])

    def add(self, name: str, wanted: Invitation, group: Configuration, now_s: int) -> Invitation:
        """One more; who takes the place of a witness is one.

        Raises:
            EnrolmentError: nobody could ever use it, or there are too many.
        """
        if wanted.replaces:
            if wanted.replaces not in group.members():
                raise EnrolmentError(
                    f"node {wanted.replaces} is not a member", hint="neurocache ctl members list"
                )
            wanted = replace(wanted, is_witness=wanted.replaces in group.witnesses)
        elif wanted.is_witness and len(group.voters) < 2 * len(group.witnesses) + 2:
            raise EnrolmentError(
                "cannot add a witness: the first requires 2 voters that store data, and each "
                "further witness requires one more",
                hint="join another node first: `neurocache ctl join-token create`",
            )
        if name in self.known:
            return self.known[name]
        self.known = {
            other: each
            for other, each in self.known.items()
            if now_s <= each.ends_s or plan_changes(each, group, now_s)
        }
        if len(self.known) >= COUNT_MAX:
            raise EnrolmentError(
                f"too many active join tokens: the limit is {COUNT_MAX}",
                hint="neurocache ctl join-token revoke",
            )
        self.known[name] = wanted
        return wanted

    def withdraw(self, group: Configuration) -> int:
        """Forgets all that have not made a member yet; how many."""
        came = {*group.members(), *group.removed}
        before = len(self.known)
        self.known = {name: each for name, each in self.known.items() if each.node in came}
        return before - len(self.known)

    def forget_ended(self, now_s: int) -> int:
        """Forgets those from which nothing follows any more; how many."""
        before = len(self.known)
        self.known = {n: each for n, each in self.known.items() if now_s <= each.ends_s + KEPT_S}
        return before - len(self.known)

    def list_void(self, group: Configuration) -> set[int]:
        """Ids that were given to machines which never came, and may not any more."""
        coming = (each.node for each in self.known.values())
        return set(range(1, self.last_node + 1)) - {*group.members(), *group.removed, *coming}

    def find(self, name: str, key: str, group: Configuration, now_s: int) -> Invitation:
        """The invitation, if the machine with this key may use it now.

        Raises:
            EnrolmentError: it may not.
        """
        found = self.known.get(name)
        if found is None:
            raise EnrolmentError("this join token has expired or was revoked", hint=INVITE)
        if found.key not in ("", key):
            raise EnrolmentError(
                f"this join token was already used by another host, as node {found.node} at "
                f"`{found.address.split()[0]}`",
                hint=f"{INVITE}. If that host is not yours, see `Leaked join token` in "
                "docs/reference/join-protocol.md",
            )
        if now_s > found.ends_s:
            raise EnrolmentError("this join token has expired", hint=INVITE)
        if found.node in group.removed:
            raise EnrolmentError(f"node {found.node} was removed from the cluster", hint=INVITE)
        return found

    def take(
        self, name: str, key: str, address: str, group: Configuration, now_s: int
    ) -> Invitation:
        """Gives it to the machine with this key, with an id; again the same to the same key.

        Raises:
            EnrolmentError: see `find`; or the address is a member's.
        """
        found = self.find(name, key, group, now_s)
        if found.key:
            return found
        for node in _find_dwellers(group, address):
            if node != found.replaces:
                raise EnrolmentError(
                    f"the address `{address.split(maxsplit=1)[0]}` is already used by node {node}",
                    hint="set this host's own address with `--address HOST`; to replace that "
                    "node, use the join command printed by `neurocache ctl members replace "
                    f"{node}`",
                )
        node = max(self.last_node, *group.members(), *group.removed) + 1
        if node > NODE_ID_MAX:
            raise EnrolmentError(f"the cluster has used all {NODE_ID_MAX} node IDs")
        self.last_node = node
        taken = self.known[name] = replace(found, key=key, node=node, address=address)
        return taken


def plan_changes(invitation: Invitation, group: Configuration, now_s: int) -> list[Change]:
    """The next step on the way of a machine into the group; none when it is there.

    The old member stays until the new one can vote in its place, unless that has its address.
    """
    node, members = invitation.node, group.members()
    if not node or node in group.removed or now_s > invitation.ends_s + KEPT_S:
        return []
    old = invitation.replaces
    leaving = [Change(ChangeKind.REMOVE, old)] if old in members else []
    if node not in members:
        if old in _find_dwellers(group, invitation.address):
            return leaving
        if invitation.is_witness:
            return [Change(ChangeKind.ADD_WITNESS, node, address=invitation.address), *leaving]
        return [Change(ChangeKind.ADD_LEARNER, node, not leaving, invitation.address)]
    if node not in group.learners:
        return leaving
    if leaving:
        return [Change(ChangeKind.ADD_VOTER, node), *leaving] if group.is_voter(old) else leaving
    return [] if node in group.promotable else [Change(ChangeKind.ADD_LEARNER, node, True)]


def _find_dwellers(group: Configuration, address: str) -> list[int]:
    taken = set(address.split())
    return [node for node, other in group.addresses if not taken.isdisjoint(other.split())]
