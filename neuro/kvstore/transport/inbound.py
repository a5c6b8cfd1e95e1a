"""Accepting side of the peer protocol: the handshake, then messages, a snapshot or calls.

Any protocol violation closes the channel, and no part of the offending frame reaches the Raft core.
"""

from __future__ import annotations

import asyncio
import logging
from typing import Protocol

from neuro.errors import FrameError, NeuroCacheError
from neuro.kvstore.replica.transport_interfaces import MemberReceiver, SnapshotOffer
from neuro.kvstore.transport.calls import CALLS_MAX, CallHandler
from neuro.kvstore.transport.channel import Channel, MessageMalformed, PeerRejected, TransportError
from neuro.kvstore.transport.frames import (
    PROTOCOL_VERSION,
    ChannelType,
    Frame,
    FrameReader,
    FrameWriter,
    Hello,
    Member,
    check_bootstrap_id,
    decode_call,
    decode_cancel,
    decode_chunk,
    decode_hello,
    decode_messages,
    decode_offer,
    encode_rejection,
    encode_welcome,
    explain_rejection,
    read_version,
)

_log = logging.getLogger("neuro.kvstore.transport")


class Host(Protocol):
    """The transport interface that an inbound channel uses."""

    member: Member
    frame_writer: FrameWriter
    probe_id: str
    call_handler: CallHandler | None

    @property
    def receiver(self) -> MemberReceiver:
        """The receiver of incoming messages and snapshots."""

    def admit(self, hello: Hello) -> None:
        """Accept a peer's handshake.

        Raises:
            PeerRejected: The peer is blocked, or a newer process of the same member has connected.
        """

    def on_closed(self, inbound: Inbound) -> None:
        """Unregister a closed inbound channel."""


class Inbound:
    """Protocol handler for one channel that a peer opened."""

    def __init__(self, host: Host, channel: Channel, hello_timeout_ms: int) -> None:
        self._host = host
        self._channel = channel
        self._reader = FrameReader()
        self._offer: SnapshotOffer | None = None
        self._received = 0
        self._finishing: asyncio.Task[None] | None = None
        self._calls: dict[int, asyncio.Task[None]] = {}
        self._writable = asyncio.Event()
        self._is_over = False
        self.hello: Hello | None = None
        loop = asyncio.get_running_loop()
        self._hello_timer = loop.call_later(hello_timeout_ms / 1_000, channel.abort)

    @property
    def peer(self) -> int:
        """Node ID of the peer, or 0 before the handshake."""
        return self.hello.member.node if self.hello is not None else 0

    def close(self) -> None:
        """Abort the channel and ignore any further data."""
        self._is_over = True
        self._channel.abort()

    def data_arrived(self, data: bytes) -> None:
        """Process received frames, and reject the peer on a protocol error."""
        try:
            for frame in self._reader.read(data):
                if self._is_over:
                    return
                self._handle_frame(frame)
        except (PeerRejected, FrameError, MessageMalformed) as error:
            self._reject(error.reason, error)
        except NeuroCacheError as unwanted:
            # The receiver declined the snapshot, or the peer's version is too old.
            self._reject(unwanted.code, unwanted)

    def on_writable(self) -> None:
        """Resume the calls that wait for the peer to read earlier replies."""
        self._writable.set()

    def channel_closed(self, reason: str) -> None:
        """Cancel pending work and unregister the channel."""
        self._is_over = True
        self._hello_timer.cancel()
        if self._finishing is not None:
            self._finishing.cancel()
        for call in self._calls.values():
            call.cancel()
        _log.debug("peer channel closed", extra={"peer": self.peer, "reason": reason})
        self._host.on_closed(self)

    def _handle_frame(self, frame: Frame) -> None:
        if self.hello is None:
            self._handle_hello(decode_hello(frame))
            return
        check_bootstrap_id(frame.get("g"), self._host.frame_writer.bootstrap_id)
        peer, node = self.hello.member, self._host.member.node
        if self.hello.channel_type is ChannelType.MESSAGES:
            messages = decode_messages(frame, peer, node)
            if messages:
                self._host.receiver.receive(messages, read_version(frame))
        elif self.hello.channel_type is ChannelType.CALLS:
            if "cancel" in frame:
                self._cancel_call(decode_cancel(frame, peer))
            else:
                self._start_call(*decode_call(frame, peer))
        elif self._offer is None:
            offer = decode_offer(frame, peer, node)
            self._received = self._host.receiver.begin_snapshot(offer)
            self._offer = offer
            self._channel.write(self._host.frame_writer.resume_at(self._received))
        else:
            self._handle_chunk(self._offer, frame, peer)

    def _handle_hello(self, hello: Hello) -> None:
        me = self._host.member
        if hello.version != PROTOCOL_VERSION:
            raise PeerRejected(
                f"the peer uses protocol version {hello.version}, expected {PROTOCOL_VERSION}",
                reason="version",
            )
        if hello.address == self._host.probe_id:
            self.close()  # `is_duplicate` has reached its own process.
            return
        peer = hello.member.node
        proven = self._channel.peer
        reason = ""
        if hello.member.cluster_id != me.cluster_id:
            reason = "cluster_id"
        elif hello.to != me.node:
            reason = "wrong_node"
        elif peer < 1 or peer == me.node:
            reason = "node_id"
        elif proven is not None and proven != peer:
            reason = "certificate"
        if reason:
            raise PeerRejected(
                f"node {peer} was rejected: {explain_rejection(reason)}", reason=reason, peer=peer
            )
        check_bootstrap_id(hello.bootstrap_id, self._host.frame_writer.bootstrap_id)
        self._host.admit(hello)
        self._hello_timer.cancel()
        self.hello = hello
        self._channel.write(encode_welcome(me))

    def _start_call(self, number: int, request: object) -> None:
        if len(self._calls) >= CALLS_MAX:
            raise PeerRejected("the peer has too many calls in progress", reason="busy")
        if number in self._calls:
            raise MessageMalformed("received a call whose number is in use", reason="call")
        self._calls[number] = asyncio.create_task(self._reply(number, request))

    def _cancel_call(self, number: int) -> None:
        if (call := self._calls.pop(number, None)) is not None:
            call.cancel()

    async def _reply(self, number: int, request: object) -> None:
        while self._channel.is_full:
            self._writable.clear()
            await self._writable.wait()
        handler = self._host.call_handler
        reply = None if handler is None else await handler(self.peer, request)
        self._calls.pop(number, None)
        self._channel.write(self._host.frame_writer.call(number, reply))

    def _handle_chunk(self, offer: SnapshotOffer, frame: Frame, peer: Member) -> None:
        part = decode_chunk(frame, peer)
        if self._finishing is not None:
            raise MessageMalformed(
                "received snapshot data after the end of the transfer", reason="part"
            )
        if part is None:
            if self._received != offer.size_bytes:
                raise MessageMalformed("the snapshot transfer ended early", reason="part")
            loop = asyncio.get_running_loop()
            self._finishing = loop.create_task(self._finish(offer))
            return
        offset, data = part
        if offset != self._received or offset + len(data) > offer.size_bytes or not data:
            raise MessageMalformed(
                "received a snapshot chunk that is out of order, empty or too long", reason="part"
            )
        held = self._host.receiver.write_snapshot(offer, offset, data)
        self._received += len(data)
        if held < self._received:
            raise PeerRejected("the partly received snapshot file was lost", reason="snapshot_lost")

    async def _finish(self, offer: SnapshotOffer) -> None:
        try:
            await self._host.receiver.finish_snapshot(offer)
        except NeuroCacheError as error:
            self._reject(error.code, error)
            return
        self._channel.write(self._host.frame_writer.done())
        self._channel.finish()

    def _reject(self, reason: str, error: TransportError | FrameError | NeuroCacheError) -> None:
        """Send the reason for a rejection and close the channel."""
        _log.warning("peer rejected", extra={"peer": self.peer, "reason": str(error)})
        self._is_over = True
        self._channel.write(encode_rejection(reason))
        self._channel.finish()
