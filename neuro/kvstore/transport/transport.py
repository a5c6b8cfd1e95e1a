"""The peer transport: outbound links, inbound channels, snapshot transfers and calls.

It decides which peers may connect and reports losses to the driver. It never blocks: Raft tolerates
loss, so messages are dropped instead.

A joining member knows no addresses yet, and a removed one must learn of its removal. Replies
therefore use the address in the sender's handshake while its connection lasts.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import random
import secrets
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any, Final, cast

from neuro.errors import FrameError, UnitError
from neuro.kvstore.replica.interfaces import split_member_address
from neuro.kvstore.replica.transport_interfaces import MemberReceiver, SnapshotOffer, SnapshotSource
from neuro.kvstore.transport.calls import CallChannel, CallHandler
from neuro.kvstore.transport.channel import Channel, ChannelFactory, PeerRejected, TransportError
from neuro.kvstore.transport.frames import (
    ChannelType,
    Frame,
    FrameWriter,
    Hello,
    decode_done,
    decode_offset,
    decode_rejection,
    explain_rejection,
)
from neuro.kvstore.transport.inbound import Inbound
from neuro.kvstore.transport.outbound import DialState, PeerLink
from neuro.kvstore.transport.outbound_handshake import Hub, OutboundHandshake
from neuro.kvstore.transport.settings import TransportSettings
from neuro.raft import Message, NodeId
from neuro.util.invariants import check
from neuro.util.service import run_tasks

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

LISTEN_RETRY_S: Final = 1.0
PROBE_TIMEOUT_S: Final = 1.0
"""Behind NAT, a connection to this member's own address may get no response."""
_log = logging.getLogger("neuro.kvstore.transport")


@dataclass(frozen=True, slots=True)
class PeerStatus:
    """State and queue size of the outbound link to one peer."""

    node: NodeId
    address: str
    state: DialState
    queue_count: int
    queue_bytes: int


@dataclass(slots=True)
class TransportStats:
    """Message, channel and snapshot counters of the peer transport since startup."""

    messages_sent: int = 0
    messages_lost: int = 0
    channels_accepted: int = 0
    channels_rejected: int = 0
    snapshots_delivered: int = 0
    snapshots_failed: int = 0


@dataclass(slots=True)
class _Transfer:
    sender: SnapshotSender
    task: asyncio.Task[bool]


class MemberTransport:
    """Delivers Raft messages and snapshots to peers over TCP or QUIC. Use from one event loop."""

    def __init__(
        self,
        settings: TransportSettings,
        channel_factory: ChannelFactory,
        *,
        rng: random.Random | None = None,
    ) -> None:
        """Create the transport without listening.

        Raises:
            InsecureTransport: Traffic would be unencrypted on a non-loopback address.
        """
        settings.check_secure()
        self.settings = settings
        self.member = settings.member
        self.limits = settings.limits
        self.channel_factory = channel_factory
        self.frame_writer = FrameWriter(settings.member, settings.version)
        self.rng = rng or random.Random()
        self.stats = TransportStats()
        self.address = settings.bind
        self._receiver: MemberReceiver | None = None
        self._addresses: dict[NodeId, str] = {}
        self._learned: dict[NodeId, str] = {}
        self._incarnations: dict[NodeId, int] = {}
        self._left_s: dict[NodeId, float] = {}
        """When each disconnected peer's last channel closed."""
        self._links: dict[NodeId, PeerLink] = {}
        self._inbound: set[Inbound] = set()
        self._transfers: dict[NodeId, _Transfer] = {}
        self._call_channels: dict[NodeId, CallChannel] = {}
        self.call_handler: CallHandler | None = None
        """Replies to the calls of peers. Without it, every reply is None."""
        self._unreachable: set[NodeId] = set()
        self._block_nodes: Collection[NodeId] = ()
        self._is_closed = False
        self.company = asyncio.Event()
        """Set once the cluster has or expects another member."""
        self.probe_id = secrets.token_hex(8)
        """Marks the hello of `is_duplicate`, so that this process recognizes its own."""
        self.is_muted = False
        """Whether outgoing messages are dropped."""

    @property
    def advertised(self) -> str:
        """Address at which peers can reach this member."""
        return self.settings.advertise or str(self.address)

    @property
    def is_private(self) -> bool:
        """Whether other hosts can neither read the traffic nor connect without a certificate."""
        return self.settings.tls is not None or self.settings.bind.is_loopback

    @property
    def receiver(self) -> MemberReceiver:
        """The receiver of incoming messages. Available once `serve` is entered."""
        check(self._receiver is not None, "the transport was started")
        return cast("MemberReceiver", self._receiver)

    @contextlib.asynccontextmanager
    async def serve(self, receiver: MemberReceiver | None) -> AsyncIterator[None]:
        """Bind `address`, and accept peers now or, with `waits_for_peers`, once one exists.

        Without a `receiver`, the transport carries only calls.

        Raises:
            OSError: The address cannot be bound.
        """
        check(self._receiver is None, "a transport starts once")
        self._receiver = receiver
        async with contextlib.AsyncExitStack() as stack:
            stack.push_async_callback(self.isolate)
            self.address = await self.channel_factory.listen(self._accept)
            if self.settings.waits_for_peers:
                await stack.enter_async_context(run_tasks(self._open_late))
            else:
                self.company.set()
                await self.channel_factory.admit_peers()
            yield

    async def _open_late(self) -> None:
        """Keep the port closed until the cluster has a second member, then listen."""
        await self.company.wait()
        while not self._is_closed:
            try:
                await self.channel_factory.admit_peers()
            except OSError as error:
                _log.error(
                    "cannot listen on raft port",
                    extra={"address": str(self.address), "reason": error.strerror},
                )
                await asyncio.sleep(LISTEN_RETRY_S)
            else:
                _log.info("raft port listening", extra={"address": str(self.address)})
                return

    async def isolate(self) -> None:
        """Stop listening, close all connections and drop queued messages, permanently."""
        if self._is_closed:
            return
        self._is_closed = True
        links, transfers = list(self._links.values()), list(self._transfers.values())
        for link in links:
            link.close()
        for transfer in transfers:
            transfer.task.cancel()
        for inbound in tuple(self._inbound):
            inbound.close()
        calls = list(self._call_channels.values())
        for channel in calls:
            channel.close("the transport is closed")
        tasks = *(transfer.task for transfer in transfers), *(channel.task for channel in calls)
        await asyncio.gather(*tasks, return_exceptions=True)
        for link in links:
            await link.wait_closed()
        await self.channel_factory.close()
        self._links.clear()

    def set_peers(self, addresses: Mapping[NodeId, str], group: str = "") -> None:
        """Replace the peer addresses, and close the links whose address has changed.

        `group` is the bootstrap ID, which distinguishes clusters with the same name.
        """
        self.frame_writer.bootstrap_id = group
        raft = {
            node: split_member_address(text)[0]
            for node, text in addresses.items()
            if node != self.member.node
        }
        self._addresses = {node: address for node, address in raft.items() if address}
        if raft:
            self.company.set()
        for node, link in list(self._links.items()):
            if self._find_address(node) != link.address:
                del self._links[node]
                link.close()
                self.channel_factory.forget(node)
        for node in [node for node in self._transfers if not self._find_address(node)]:
            self._transfers[node].task.cancel()

    def send(self, messages: Sequence[Message]) -> None:
        """Queue messages for their recipients without blocking."""
        by_peer: dict[NodeId, list[Message]] = {}
        for message in messages:
            by_peer.setdefault(message.to, []).append(message)
        for peer, batch in by_peer.items():
            link = None if self.is_muted else self._find_link(peer)
            if link is None:
                self.messages_lost(peer, len(batch))
                continue
            self.stats.messages_sent += len(batch)
            link.send(batch)

    async def call(self, peer: NodeId, address: str, request: object, timeout_s: float) -> Any:
        """Send a request to a peer's `call_handler`, and return the reply.

        Args:
            address: Where to connect, unless `set_peers` has given an address.

        Raises:
            TransportError: The peer is unreachable, or has not replied in time.
        """
        if self._is_closed or self.is_muted:
            raise TransportError("the transport is closed")
        address, channel = self._find_address(peer) or address, self._call_channels.get(peer)
        if channel is not None and channel.address != address:
            channel.close("the peer has another address")
        if channel is None or channel.is_closed:
            channel = self._call_channels[peer] = CallChannel(self, peer, address)
        return await channel.call(request, timeout_s)

    def reset_calls(self, peer: NodeId) -> None:
        """Close the connection for calls to a restarted peer, which QUIC would notice only late."""
        if (channel := self._call_channels.pop(peer, None)) is not None and not channel.is_closed:
            channel.close("the peer has restarted")
            self.channel_factory.forget(peer)

    def send_snapshot(self, source: SnapshotSource) -> None:
        """Start sending a snapshot to a peer, unless the same file and term is being sent.

        Any other running transfer to that peer is canceled without a report, since the peer would
        discard it.
        """
        peer = source.offer.message.to
        running = self._transfers.get(peer)
        if running is not None and running.sender.is_same(source.offer):
            source.close()
            return
        if running is not None:
            del self._transfers[peer]
            running.task.cancel()
        address = self._find_address(peer)
        if not address or self._is_closed:
            source.close()
            asyncio.get_running_loop().call_soon(self._report_snapshot, peer, False)
            return
        sender = SnapshotSender(self, peer, address, source)
        task = asyncio.get_running_loop().create_task(sender.run())
        task.add_done_callback(partial(self._transfer_ended, peer, sender))
        self._transfers[peer] = _Transfer(sender, task)

    async def is_duplicate(self, address: str) -> bool:
        """Whether another process with this cluster name and node ID runs at `address`.

        Such a process rejects a hello from its own ID, and with TLS has proven that ID.
        """
        node = self.member.node
        probe = OutboundHandshake(self, node, on_writable=lambda: None, on_end=lambda *_: None)
        try:
            async with asyncio.timeout(PROBE_TIMEOUT_S):
                await probe.open(address, ChannelType.MESSAGES, sender=self.probe_id)
        except (OSError, FrameError, TransportError, UnitError) as error:
            return isinstance(error, PeerRejected) and error.reason == "node_id"
        finally:
            probe.abort()
            self.channel_factory.forget(node)
        return False

    def peers(self) -> tuple[PeerStatus, ...]:
        """Return the status of all outbound links, sorted by node ID."""
        return tuple(
            PeerStatus(node, link.address, link.state, link.queue_count, link.queue_bytes)
            for node, link in sorted(self._links.items())
        )

    def messages_lost(self, peer: NodeId, count: int) -> None:
        """Count dropped messages, and report the peer unreachable once per loop iteration."""
        self.stats.messages_lost += count
        if not self._unreachable:
            asyncio.get_running_loop().call_soon(self._report_unreachable)
        self._unreachable.add(peer)

    def block_nodes(self, nodes: Collection[NodeId]) -> None:
        """Reject connections from nodes that were issued a certificate but never finished joining.

        A leaderless Raft core would otherwise accept their messages, since it may have missed their
        joining.
        """
        self._block_nodes = nodes
        for inbound in [each for each in self._inbound if each.peer in nodes]:
            inbound.close()

    def admit(self, hello: Hello) -> None:
        """Accept a peer's handshake and close its older channels of the same type.

        Raises:
            PeerRejected: The peer is blocked, or a later incarnation of it is still present.
        """
        peer, incarnation = hello.member.node, hello.member.incarnation
        if peer in self._block_nodes:
            text = f"the admission of node {peer} to the cluster was revoked"
            raise PeerRejected(text, reason="certificate", peer=peer)
        if self._receiver is None and hello.channel_type is not ChannelType.CALLS:
            raise PeerRejected("this node does not run Raft", reason="channel_type", peer=peer)
        self._forget_silent()
        if incarnation < self._incarnations.get(peer, 0) and self._is_present(peer):
            raise PeerRejected(
                f"node {peer} connected with an older incarnation than before: two nodes share "
                "this ID, or it started from an old copy of its data",
                reason="incarnation",
                peer=peer,
            )
        is_known = peer in self._addresses or peer in self._incarnations
        if not is_known and len(self._incarnations) >= self.limits.members_seen_max:
            raise PeerRejected("too many unknown peers have connected", reason="busy", peer=peer)
        is_restarted = incarnation != self._incarnations.get(peer, incarnation)
        self._incarnations[peer] = incarnation
        self._left_s.pop(peer, None)
        for older in tuple(self._inbound):
            if older.hello is None or older.peer != peer:
                continue
            if (
                older.hello.channel_type is hello.channel_type
                or older.hello.member.incarnation < incarnation
            ):
                older.close()
        if hello.address and hello.channel_type is ChannelType.MESSAGES:
            self._learned[peer] = hello.address
        if is_restarted and self._receiver is not None:
            self._receiver.report_restarted(peer)

    def on_closed(self, inbound: Inbound) -> None:
        """Unregister a closed channel. A peer's learned address is dropped with its last one."""
        self._inbound.discard(inbound)
        peer = inbound.peer
        if peer and all(other.peer != peer for other in self._inbound):
            self._learned.pop(peer, None)
            self._left_s[peer] = asyncio.get_running_loop().time()

    def _is_present(self, peer: NodeId) -> bool:
        """Whether a known peer is connected, or may be about to reconnect."""
        since_s = asyncio.get_running_loop().time() - self.limits.incarnation_hold_ms / 1_000
        return peer not in self._left_s or self._left_s[peer] > since_s

    def _forget_silent(self) -> None:
        """Forget the incarnations of peers that have been disconnected for a long time."""
        since_s = asyncio.get_running_loop().time() - self.limits.incarnation_memory_ms / 1_000
        connected = {inbound.peer for inbound in self._inbound}
        for peer, left_s in tuple(self._left_s.items()):
            if peer in connected or left_s < since_s:
                del self._left_s[peer]
                if peer not in connected:
                    self._incarnations.pop(peer, None)

    def _accept(self, channel: Channel) -> Inbound:
        inbound = Inbound(self, channel, self.limits.connect_timeout_ms)
        self.stats.channels_accepted += 1
        if self._is_closed or len(self._inbound) >= self.limits.inbound_count_max:
            self.stats.channels_rejected += 1
            asyncio.get_running_loop().call_soon(inbound.close)
        self._inbound.add(inbound)
        return inbound

    def _find_address(self, peer: NodeId) -> str:
        return self._addresses.get(peer) or self._learned.get(peer, "")

    def _find_link(self, peer: NodeId) -> PeerLink | None:
        address = self._find_address(peer)
        link = self._links.get(peer)
        if link is not None and link.address != address:
            del self._links[peer]
            link.close()
            link = None
        if link is None and address and not self._is_closed:
            link = self._links[peer] = PeerLink(self, peer, address)
        return link

    def _transfer_ended(
        self, peer: NodeId, sender: SnapshotSender, task: asyncio.Task[bool]
    ) -> None:
        """Clean up and report a transfer, even one canceled before it started."""
        sender.close()
        running = self._transfers.get(peer)
        if running is not None and running.sender is sender:
            del self._transfers[peer]
            self._report_snapshot(peer, not task.cancelled() and task.result())

    def _report_snapshot(self, peer: NodeId, is_delivered: bool) -> None:
        if is_delivered:
            self.stats.snapshots_delivered += 1
        else:
            self.stats.snapshots_failed += 1
        if not self._is_closed:
            self.receiver.report_snapshot(peer, is_delivered)

    def _report_unreachable(self) -> None:
        peers, self._unreachable = self._unreachable, set()
        if self._is_closed:
            return
        for peer in sorted(peers):
            self.receiver.report_unreachable(peer)


# -- Snapshot sending: a resumable transfer on a dedicated channel, so that it can take minutes
# without delaying messages.


class SnapshotSender:
    """Sends one snapshot to one peer. Call `run` once, then `close`."""

    def __init__(self, hub: Hub, peer: NodeId, address: str, source: SnapshotSource) -> None:
        self._hub = hub
        self._peer = peer
        self._address = address
        self._source = source
        self._replies: asyncio.Queue[Frame | None] = asyncio.Queue()
        self._writable = asyncio.Event()
        self._connection = OutboundHandshake(
            hub,
            peer,
            on_writable=self._writable.set,
            on_end=self._on_end,
            on_frame=self._replies.put_nowait,
        )

    def is_same(self, offer: SnapshotOffer) -> bool:
        """Whether `offer` has the same file and term as this transfer."""
        own = self._source.offer
        return (own.digest, own.message.term) == (offer.digest, offer.message.term)

    async def run(self) -> bool:
        """Send the snapshot, and return whether the peer received and verified it."""
        try:
            await self._run()
        except (OSError, FrameError, TransportError, UnitError) as error:
            if isinstance(error, TimeoutError):
                self._hub.channel_factory.forget(self._peer)
            _log.warning(
                "snapshot transfer failed",
                extra={"peer": self._peer, "reason": str(error) or "timed out"},
            )
            return False
        return True

    def close(self) -> None:
        """Close the snapshot file and the channel."""
        self._source.close()
        self._connection.abort()

    async def _run(self) -> None:
        hub, limits = self._hub, self._hub.limits
        step_s = limits.snapshot_step_timeout_ms / 1_000
        offer = self._source.offer
        receiver = await self._connection.open(self._address, ChannelType.SNAPSHOT)
        channel = self._connection.channel
        if channel is None:
            raise TransportError("connection closed")

        channel.write(hub.frame_writer.offer(offer))
        offset = decode_offset(await self._read_reply(step_s), receiver)
        while offset < offer.size_bytes:
            data = self._source.read(offset, limits.snapshot_part_bytes)
            if not data:
                raise TransportError("the snapshot file is truncated")
            channel.write(hub.frame_writer.chunk(offset, data))
            offset += len(data)
            await self._wait_writable(channel, step_s)
        channel.write(hub.frame_writer.end())
        decode_done(await self._read_reply(limits.snapshot_finish_timeout_ms / 1_000), receiver)

    def _on_end(self, _connection: OutboundHandshake, _error: Exception) -> None:
        self._writable.set()
        self._replies.put_nowait(None)

    async def _read_reply(self, timeout_s: float) -> Frame:
        async with asyncio.timeout(timeout_s):
            frame = await self._replies.get()
        if frame is None:
            raise self._connection.end or TransportError("connection closed")
        reason = decode_rejection(frame)
        if reason is not None:
            text = f"node {self._peer} rejected the snapshot: {explain_rejection(reason)}"
            raise PeerRejected(text, reason=reason, peer=self._peer)
        return frame

    async def _wait_writable(self, channel: Channel, timeout_s: float) -> None:
        """Wait until the channel is writable, always yielding to the event loop once."""
        await asyncio.sleep(0)
        while channel.is_full and self._replies.empty():
            self._writable.clear()
            async with asyncio.timeout(timeout_s):
                await self._writable.wait()
        if not self._replies.empty():
            # Before the last chunk, a reply can only be a rejection or the end of the channel.
            await self._read_reply(timeout_s)
            raise TransportError("unexpected response during the snapshot transfer")
