"""The last known cluster membership, stored in the data directory outside the Raft directory.

A node with an empty Raft directory cannot tell a first start from a lost log. This record can: if
it lists other members, they may still run the cluster, and the node must rejoin them instead of
bootstrapping a second cluster. The Raft log remains the only authority on membership.
"""

from __future__ import annotations

import json
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from neuro.config.data_files import MEMBERS

if TYPE_CHECKING:
    from pathlib import Path

    from neuro.raft import Configuration, NodeId


@dataclass(frozen=True, slots=True)
class MembershipRecord:
    """The cluster that a node belongs to, and the other members."""

    cluster_id: str
    node: NodeId
    bootstrap_id: str = ""
    """`Configuration.bootstrap_id`; empty before the cluster is bootstrapped."""
    peers: dict[NodeId, str] = field(default_factory=dict)
    """Addresses of the other members, including learners."""

    def allows_bootstrap(self, initial: Configuration) -> bool:
        """Whether bootstrapping with these initial members cannot create a second cluster.

        The original initial members may bootstrap again if the cluster has no other member: none
        of them votes until all have an empty log (see `VoteGate`).
        """
        if not self.peers:
            return True
        has_only_initial_members = set(self.peers).issubset(initial.voters)
        return self.bootstrap_id == initial.bootstrap_id and has_only_initial_members

    def save(self, data_dir: Path) -> None:
        """Replace the record atomically and durably.

        Raises:
            OSError: The file cannot be written.
        """
        fields = {
            "cluster_id": self.cluster_id,
            "node": self.node,
            "bootstrap_id": self.bootstrap_id,
            "peers": self.peers,
        }
        file = MEMBERS.locate(data_dir)
        MEMBERS.load(file, _decode)  # This sets a damaged file aside.
        MEMBERS.write(file, json.dumps(fields).encode())


def load_membership_record(data_dir: Path) -> MembershipRecord | None:
    """Read the record. Return None if there is none.

    Raises:
        OSError: The file cannot be read.
        ValueError: The file is damaged.
    """
    try:
        return MEMBERS.read(MEMBERS.locate(data_dir), _decode)
    except FileNotFoundError:
        return None


def _decode(content: bytes) -> MembershipRecord:
    fields = json.loads(content)
    peers = {int(node): str(address) for node, address in fields["peers"].items()}
    return MembershipRecord(fields["cluster_id"], fields["node"], fields["bootstrap_id"], peers)
