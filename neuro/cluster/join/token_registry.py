"""Registry of issued join tokens, and the membership changes that redeeming one causes.

This module does no I/O. The whole registry is one replicated value, so one compare-and-swap decides
both which host redeems a token and which node ID it gets, even under concurrent joins.
"""

from __future__ import annotations

import json
from dataclasses import asdict, dataclass, field, replace
from typing import Final

from neuro.cluster.join.join_token import REISSUE_HINT, JoinError
from neuro.raft import Change, ChangeKind, Configuration
from neuro.util.node_ids import NODE_ID_MAX

COUNT_MAX: Final = 64
"""Maximum active tokens, equal to the member limit. They always fit in one table entry."""
TTL_S: Final = 3_600
TTL_S_MAX: Final = 7 * 86_400
KEPT_S: Final = 86_400
"""Seconds that a token is kept after expiry, for a host whose firewall is opened after redeeming.
"""


@dataclass(frozen=True, slots=True)
class TokenRecord:
    """State of one join token, valid until Unix time `expires_at_s`.

    `replaces` is the ID of the member that the joining host replaces, or 0. `key`, `node` and
    `address` describe the host that redeemed the token, and are empty until then.
    """

    expires_at_s: int
    replaces: int = 0
    key: str = ""
    node: int = 0
    address: str = ""


@dataclass(slots=True)
class TokenRegistry:
    """All join tokens by ID. `last_node` is the highest node ID assigned, joined or not."""

    known: dict[str, TokenRecord] = field(default_factory=dict)
    last_node: int = 0

    def to_bytes(self) -> bytes:
        """Encode the registry as JSON for the replicated log."""
        return json.dumps(asdict(self), separators=(",", ":")).encode()

    @classmethod
    def from_bytes(cls, data: bytes) -> TokenRegistry:
        """Decode a registry encoded by `to_bytes`. Empty input gives an empty registry."""
        if not data:
            return cls()
        fields = json.loads(data)
        names = TokenRecord.__dataclass_fields__.keys()  # Other builds may store other fields.
        known = {}
        for name, stored in fields["known"].items():
            supported = {key: stored[key] for key in names & stored.keys()}
            known[name] = TokenRecord(**supported)
        return cls(known, fields["last_node"])

    def add(
        self, name: str, wanted: TokenRecord, configuration: Configuration, now_s: int
    ) -> TokenRecord:
        """Register the join token `wanted` under the ID `name`, and return the stored record.

        Raises:
            JoinError: The member to replace does not exist, or there are too many tokens.
        """
        if wanted.replaces and wanted.replaces not in configuration.members():
            raise JoinError(
                f"node {wanted.replaces} is not a member", hint="neurocache ctl members list"
            )
        if name in self.known:
            return self.known[name]
        self.known = {
            other: each
            for other, each in self.known.items()
            if now_s <= each.expires_at_s or plan_changes(each, configuration, now_s)
        }
        if len(self.known) >= COUNT_MAX:
            raise JoinError(
                f"too many active join tokens: the limit is {COUNT_MAX}",
                hint="neurocache ctl join-token revoke",
            )
        self.known[name] = wanted
        return wanted

    def revoke_unused(self, configuration: Configuration) -> int:
        """Delete all tokens that have not produced a member, and return how many."""
        came = {*configuration.members(), *configuration.removed}
        before = len(self.known)
        self.known = {name: each for name, each in self.known.items() if each.node in came}
        return before - len(self.known)

    def revoke_unredeemed(self) -> None:
        """Delete the tokens that no host has redeemed yet."""
        self.known = {name: each for name, each in self.known.items() if each.key}

    def delete_expired(self, now_s: int) -> int:
        """Delete tokens that expired more than `KEPT_S` ago, and return how many."""
        before = len(self.known)
        self.known = {
            n: each for n, each in self.known.items() if now_s <= each.expires_at_s + KEPT_S
        }
        return before - len(self.known)

    def list_abandoned_ids(self, configuration: Configuration) -> set[int]:
        """Return the node IDs assigned to hosts that never joined and no longer can."""
        assigned = set(range(1, self.last_node + 1))
        joined = {*configuration.members(), *configuration.removed}
        joining = {each.node for each in self.known.values()}
        return assigned - joined - joining

    def find(self, name: str, key: str, configuration: Configuration, now_s: int) -> TokenRecord:
        """Return token `name` after checking that the host with public key `key` may use it.

        Raises:
            JoinError: The token is unknown, expired, revoked or used by another host.
        """
        found = self.known.get(name)
        if found is None:
            raise JoinError("this join token has expired or was revoked", hint=REISSUE_HINT)
        if found.key not in ("", key):
            raise JoinError(
                f"this join token was already used by another host, as node {found.node} at "
                f"`{found.address.split()[0]}`",
                hint=f"{REISSUE_HINT}. If that host is not yours, remove it with "
                "`neurocache ctl members remove`; as a member, it has received the private keys "
                "of the cluster CA and of your sites, so replace them too",
            )
        if now_s > found.expires_at_s:
            raise JoinError("this join token has expired", hint=REISSUE_HINT)
        if found.node in configuration.removed:
            raise JoinError(f"node {found.node} was removed from the cluster", hint=REISSUE_HINT)
        return found

    def redeem(
        self, name: str, key: str, address: str, configuration: Configuration, now_s: int
    ) -> TokenRecord:
        """Redeem the join token `name` for the host with public key `key`, and assign a node ID.

        Repeating the call with the same key returns the same record.

        Raises:
            JoinError: `find` rejects the token, or another member has the address.
        """
        found = self.find(name, key, configuration, now_s)
        if found.key:
            return found
        for node in _list_nodes_at(configuration, address):
            if node != found.replaces:
                raise JoinError(
                    f"the address `{address.split(maxsplit=1)[0]}` is already used by node {node}",
                    hint="set this host's own address with `--address HOST`; to replace that "
                    "node, use the join command printed by `neurocache ctl members replace "
                    f"{node}`",
                )
        node = max(self.last_node, *configuration.members(), *configuration.removed) + 1
        if node > NODE_ID_MAX:
            raise JoinError(f"the cluster has used all {NODE_ID_MAX} node IDs")
        self.last_node = node
        taken = replace(found, key=key, node=node, address=address)
        self.known[name] = taken
        return taken


def plan_changes(token: TokenRecord, configuration: Configuration, now_s: int) -> list[Change]:
    """Return the next membership changes for a joining host; empty when none remain.

    A member being replaced stays until the new one can vote, unless they share an address.
    """
    node = token.node
    members = configuration.members()
    if not node or node in configuration.removed or now_s > token.expires_at_s + KEPT_S:
        return []
    old = token.replaces
    leaving = [Change(ChangeKind.REMOVE, old)] if old in members else []
    if node not in members:
        if old in _list_nodes_at(configuration, token.address):
            return leaving
        return [Change(ChangeKind.ADD_LEARNER, node, promote=not leaving, address=token.address)]
    if node not in configuration.learners:
        return leaving
    if leaving:
        if configuration.is_voter(old):
            return [Change(ChangeKind.ADD_VOTER, node), *leaving]
        return leaving
    if node in configuration.promotable:
        return []
    return [Change(ChangeKind.ADD_LEARNER, node, promote=True)]


def _list_nodes_at(configuration: Configuration, address: str) -> list[int]:
    taken = set(address.split())
    return [node for node, other in configuration.addresses if not taken.isdisjoint(other.split())]
