"""Interfaces between the Raft driver and the peer transport.

`neuro.kvstore.transport` implements `MemberTransport`, and `message_router` implements
`MemberReceiver`. Delivery is best effort: Raft tolerates loss, duplication and reordering, so a
transport drops messages instead of blocking.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Protocol

from neuro.kvstore.replica.feature_versions import FIRST_VERSION
from neuro.raft import Configuration, Message, NodeId
from neuro.raft.messages import InstallSnapshot

if TYPE_CHECKING:
    from contextlib import AbstractAsyncContextManager


@dataclass(frozen=True, slots=True)
class SnapshotOffer:
    """Announcement of a snapshot transfer: the Raft message, file size and file ID.

    Equal digests imply equal files, so an interrupted transfer can resume.
    """

    message: InstallSnapshot
    size_bytes: int
    digest: bytes


def list_peers(
    configuration: Configuration, seeds: Mapping[NodeId, str], own: NodeId
) -> dict[NodeId, str]:
    """Return the address of each peer from the configuration, falling back to `seeds`."""
    addresses = {**seeds, **dict(configuration.addresses)}
    absent = {own, *configuration.removed}
    return {peer: address for peer, address in addresses.items() if peer not in absent}


class SnapshotSource(Protocol):
    """A snapshot file opened for sending to one peer."""

    @property
    def offer(self) -> SnapshotOffer:
        """Description of the snapshot being sent."""

    def read(self, offset: int, size_bytes: int) -> bytes:
        """Read `size_bytes` at `offset`, or fewer at the end of the file. Blocks briefly.

        Raises:
            OSError: The file cannot be read.
        """

    def close(self) -> None:
        """Close the snapshot file. Safe to call more than once."""


class MemberReceiver(Protocol):
    """Callbacks through which a transport delivers to the Raft driver, on its event loop."""

    def receive(self, messages: Sequence[Message], version: int = FIRST_VERSION) -> None:
        """Deliver Raft messages in order. Those addressed to another node are dropped.

        `InstallSnapshot` is delivered through `begin_snapshot` instead.

        Args:
            version: The sender's feature version; see `neuro.kvstore.replica.feature_versions`.

        Raises:
            BuildTooOld: The version is below the cluster's. No message was processed.
        """

    def report_unreachable(self, peer: NodeId) -> None:
        """Report that messages to `peer` were lost to a broken connection or a full queue."""

    def report_restarted(self, peer: NodeId) -> None:
        """Report that `peer` has restarted, so messages in flight to it are lost."""

    def begin_snapshot(self, offer: SnapshotOffer) -> int:
        """Start or resume receiving a snapshot, and return the offset to send from.

        Bytes already received for the same digest are kept, even across a restart.

        Raises:
            ReplicaError: The snapshot is rejected, and the sender treats the transfer as failed.
        """

    def write_snapshot(self, offer: SnapshotOffer, offset: int, data: bytes) -> int:
        """Store a chunk of an incoming snapshot and return the contiguous bytes received.

        Duplicate chunks and chunks after a gap are ignored.
        """

    async def finish_snapshot(self, offer: SnapshotOffer) -> None:
        """Verify a fully received snapshot and pass its message to the Raft core.

        Raises:
            ReplicaError: The file is incomplete or corrupt, and was deleted.
        """

    def report_snapshot(self, peer: NodeId, is_delivered: bool) -> None:
        """Report whether an outgoing snapshot transfer to `peer` succeeded."""


class MemberTransport(Protocol):
    """Best-effort delivery of Raft messages over bounded queues. Use from one event loop."""

    def serve(self, receiver: MemberReceiver) -> AbstractAsyncContextManager[None]:
        """Listen for peers, and deliver their messages to `receiver` until the context exits.

        The exit closes all connections and drops queued messages.
        """

    def set_peers(self, addresses: Mapping[NodeId, str], group: str = "") -> None:
        """Set the peers to connect to, excluding this node, and disconnect all others.

        Addresses are in the format of `replica.format_member_address`. The second argument is this
        member's bootstrap ID; peers with a different one are rejected.
        """

    def send(self, messages: Sequence[Message]) -> None:
        """Queue messages without blocking. Undeliverable ones are dropped and reported."""

    def send_snapshot(self, source: SnapshotSource) -> None:
        """Start sending a snapshot on its own stream, one per peer, and take over `source`.

        The outcome is always reported through `report_snapshot`.
        """
