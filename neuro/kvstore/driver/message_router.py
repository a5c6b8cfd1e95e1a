"""Routes Raft messages and snapshots between the driver and the peer transport."""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING

from neuro.kvstore.driver.disk_loss_guard import clear_heartbeat_round
from neuro.kvstore.replica.feature_versions import FIRST_VERSION
from neuro.kvstore.replica.interfaces import ReplicaError
from neuro.raft.messages import InstallSnapshot, Propose

if TYPE_CHECKING:
    from collections.abc import Sequence

    from neuro.kvstore.driver.driver_callbacks import MemberHost
    from neuro.kvstore.driver.snapshotter import Snapshotter
    from neuro.kvstore.replica.transport_interfaces import SnapshotOffer
    from neuro.raft import Message, NodeId

_log = logging.getLogger("neuro.kvstore")  # Rate-limited by `RepetitionFilter`.


class MessageRouter:
    """A member's `MemberReceiver`: feeds peer messages to the Raft core and sends its output."""

    def __init__(self, driver: MemberHost, snapshotter: Snapshotter) -> None:
        self._driver = driver
        self._snapshotter = snapshotter
        self.sending: set[NodeId] = set()

    def receive(self, messages: Sequence[Message], version: int = FIRST_VERSION) -> None:
        """Pass a batch of messages from one peer through the vote gate to the Raft core."""
        driver = self._driver
        if driver.is_over:
            return
        node, now_ms = driver.node, driver.now_ms
        driver.version.record_peer_version(messages[0].sender, version)
        try:
            for message in messages:
                if message.to != node.id or message.sender == node.id:
                    continue
                if driver.vote_gate.detect_loss(message, node):
                    driver.suspend_voting()
                if not driver.vote_gate.admits(message, node):
                    driver.transport.send(driver.vote_gate.respond(message, node, now_ms))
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
        """Notify the Raft core that messages to `peer` were lost."""
        driver = self._driver
        if driver.is_over:
            return
        driver.node.report_unreachable(peer, driver.now_ms)
        if peer not in self.sending:
            # A delivered snapshot may have been lost with the peer before it was durable.
            driver.node.report_snapshot_failed(peer, driver.now_ms)

    def report_restarted(self, peer: NodeId) -> None:
        """Notify the Raft core that `peer` restarted and lost its unsynced state."""
        driver = self._driver
        if driver.is_over:
            return
        driver.node.report_unreachable(peer, driver.now_ms)
        # Also fail a running transfer. If it reaches the new process, the next offer joins it.
        driver.node.report_snapshot_failed(peer, driver.now_ms)
        driver.wake()

    def send(self, messages: Sequence[Message]) -> None:
        """Send Raft messages through the transport, streaming the file for `InstallSnapshot`."""
        driver = self._driver
        if not messages:
            return
        for message in messages:
            if isinstance(message, InstallSnapshot):
                self._send_snapshot(message)
        if driver.vote_gate.is_voteless:
            messages = [clear_heartbeat_round(message) for message in messages]
        driver.transport.send([m for m in messages if not isinstance(m, InstallSnapshot)])

    def _send_snapshot(self, message: InstallSnapshot) -> None:
        driver = self._driver
        # After `force-new`, the stored snapshot describes the old cluster and must not be sent.
        is_ours = (
            message.snapshot.configuration.bootstrap_id == driver.node.configuration.bootstrap_id
        )
        source = driver.storage.snapshots.open_source(message) if is_ours else None
        if source is None:
            driver.loop.call_soon(self.report_snapshot, message.to, False)
        else:
            self.sending.add(message.to)
            driver.transport.send_snapshot(source)

    def report_snapshot(self, peer: NodeId, is_delivered: bool) -> None:
        """Report the outcome of an outgoing snapshot transfer to the Raft core."""
        driver = self._driver
        self.sending.discard(peer)
        if driver.is_over:
            return
        if is_delivered:
            driver.node.report_snapshot_delivered(peer, driver.now_ms)
        else:
            driver.storage.snapshots.is_suspect = True
            driver.node.report_snapshot_failed(peer, driver.now_ms)
        driver.wake()

    def begin_snapshot(self, offer: SnapshotOffer) -> int:
        """Validate an incoming snapshot offer and return the offset to resume from."""
        self._driver.check_running()
        if not self._driver.node.accepts(offer.message):
            raise ReplicaError("snapshot rejected: its sender cannot be the leader")
        if violation := self._driver.node.find_violation(offer.message):
            _log_violation(offer.message, violation)
            raise ReplicaError(f"invalid snapshot offer: {violation}")
        return self._snapshotter.begin_incoming(offer)

    def write_snapshot(self, offer: SnapshotOffer, offset: int, data: bytes) -> int:
        """Store a chunk of an incoming snapshot and return the contiguous bytes received."""
        self._driver.check_running()
        return self._snapshotter.write_incoming(offer, offset, data)

    async def finish_snapshot(self, offer: SnapshotOffer) -> None:
        """Verify a fully received snapshot and pass it to the Raft core."""
        self._driver.check_running()
        await self._snapshotter.finish_incoming(offer)


def _log_violation(message: Message, violation: str) -> None:
    fields = {"peer": message.sender, "type": type(message).__name__, "reason": violation}
    _log.warning("invalid raft message dropped", extra=fields)
