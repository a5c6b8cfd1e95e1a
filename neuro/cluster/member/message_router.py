"""What passes between a member and the others: messages and snapshots, in and out.

Owns the `MemberReceiver` that a transport calls, and who is being sent a snapshot. Never decides
what is said: that is the core's.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING

from neuro.cluster.feature_versions import FIRST_VERSION
from neuro.cluster.member.vote_gate import withhold_round
from neuro.cluster.replica import ReplicaError
from neuro.raft.messages import InstallSnapshot, Propose

if TYPE_CHECKING:
    from collections.abc import Sequence

    from neuro.cluster.member.host import MemberHost
    from neuro.cluster.member.snapshotter import Snapshotter
    from neuro.cluster.transport_api import SnapshotOffer
    from neuro.raft import Message, NodeId

_log = logging.getLogger("neuro.cluster")  # Rate-limited by `RepetitionFilter`.


class Messenger:
    """The mail of one member; belongs to its event loop."""

    def __init__(self, driver: MemberHost, snapshotter: Snapshotter) -> None:
        self._driver = driver
        self._snapshotter = snapshotter
        self.sending: set[NodeId] = set()

    def receive(self, messages: Sequence[Message], version: int = FIRST_VERSION) -> None:
        """Messages from peers; see `MemberReceiver`."""
        driver = self._driver
        if driver.is_over:
            return
        node, now_ms = driver.node, driver.now_ms
        driver.version.hear(messages[0].sender, version)
        try:
            for message in messages:
                if message.to != node.id or message.sender == node.id:
                    continue
                if not driver.ballot.admits(message, node):
                    driver.transport.send(driver.ballot.answer(message, node, now_ms))
                    continue
                self.step(message, now_ms)
        except Exception as error:  # noqa: BLE001  (a broken invariant ends the member)
            driver.fail(error)
            return
        if driver.intake.is_empty:
            driver.run_now()
        else:
            driver.wake()

    def step(self, message: Message, now_ms: int) -> None:
        """Pass a message to the Raft core, or drop and log it if it is invalid."""
        driver = self._driver
        if isinstance(message, Propose) and not driver.version.can_apply(message.payloads):
            violation = "proposes a cluster version that this build does not support"
        else:
            violation = driver.node.step(message, now_ms)
        if violation:
            _log_violation(message, violation)

    def report_unreachable(self, peer: NodeId) -> None:
        """Messages to that peer were lost; see `MemberReceiver`."""
        driver = self._driver
        if driver.is_over:
            return
        driver.node.report_unreachable(peer, driver.now_ms)
        if peer not in self.sending:
            # A snapshot that had arrived may have died with the peer before it was durable.
            driver.node.report_snapshot_failed(peer, driver.now_ms)

    def report_restarted(self, peer: NodeId) -> None:
        """That peer lost what it had not made durable; see `MemberReceiver`."""
        driver = self._driver
        if driver.is_over:
            return
        driver.node.report_unreachable(peer, driver.now_ms)
        # Also one that is under way: if it goes to the new incarnation, the next offer joins it.
        driver.node.report_snapshot_failed(peer, driver.now_ms)
        driver.wake()

    def send(self, messages: Sequence[Message]) -> None:
        """Hands messages to the transport, snapshots with their bytes."""
        driver = self._driver
        if not messages:
            return
        for message in messages:
            if isinstance(message, InstallSnapshot):
                self._send_snapshot(message)
        if driver.ballot.is_voteless:
            messages = [withhold_round(message) for message in messages]
        driver.transport.send([m for m in messages if not isinstance(m, InstallSnapshot)])

    def _send_snapshot(self, message: InstallSnapshot) -> None:
        driver = self._driver
        # After `force-new` the stored one names the group before, which nobody may join.
        is_ours = message.snapshot.configuration.group == driver.node.configuration.group
        source = driver.storage.snapshots.open_source(message) if is_ours else None
        if source is None:
            driver.loop.call_soon(self.report_snapshot, message.to, False)
        else:
            self.sending.add(message.to)
            driver.transport.send_snapshot(source)

    def report_snapshot(self, peer: NodeId, is_delivered: bool) -> None:
        """What became of an outgoing transfer."""
        driver = self._driver
        self.sending.discard(peer)
        if driver.is_over:
            return
        if is_delivered:
            driver.node.report_snapshot_delivered(peer, driver.now_ms)
        else:
            driver.storage.snapshots.is_doubted = True
            driver.node.report_snapshot_failed(peer, driver.now_ms)
        driver.wake()

    def begin_snapshot(self, offer: SnapshotOffer) -> int:
        """See `MemberReceiver.begin_snapshot`."""
        self._driver.check_runs()
        if not self._driver.node.heeds(offer.message):
            raise ReplicaError("snapshot rejected: its sender cannot be the leader")
        if violation := self._driver.node.find_violation(offer.message):
            _log_violation(offer.message, violation)
            raise ReplicaError(f"invalid snapshot offer: {violation}")
        return self._snapshotter.begin_incoming(offer)

    def write_snapshot(self, offer: SnapshotOffer, offset: int, data: bytes) -> int:
        """See `MemberReceiver.write_snapshot`."""
        self._driver.check_runs()
        return self._snapshotter.write_incoming(offer, offset, data)

    async def finish_snapshot(self, offer: SnapshotOffer) -> None:
        """See `MemberReceiver.finish_snapshot`."""
        self._driver.check_runs()
        await self._snapshotter.finish_incoming(offer)


def _log_violation(message: Message, violation: str) -> None:
    fields = {"peer": message.sender, "type": type(message).__name__, "reason": violation}
    _log.warning("invalid raft message dropped", extra=fields)
