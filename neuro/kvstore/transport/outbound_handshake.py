"""Connecting side of the peer protocol: the handshake and any later replies.

Each connection gets a new object, so events from an old connection are never confused with the
current one.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable
from typing import Protocol

from neuro.errors import FrameError
from neuro.kvstore.transport.channel import (
    Channel,
    ChannelFactory,
    MessageMalformed,
    PeerRejected,
    TransportError,
)
from neuro.kvstore.transport.frames import (
    PROTOCOL_VERSION,
    ChannelType,
    Frame,
    FrameReader,
    FrameWriter,
    Hello,
    Member,
    decode_rejection,
    decode_welcome,
    encode_hello,
    explain_rejection,
)
from neuro.kvstore.transport.settings import TransportLimits
from neuro.raft import NodeId
from neuro.util.units import parse_address


class Hub(Protocol):
    """The transport interface that outbound connections use."""

    channel_factory: ChannelFactory
    limits: TransportLimits
    member: Member
    frame_writer: FrameWriter
    rng: random.Random

    @property
    def advertised(self) -> str:
        """Address at which peers can reach this member."""

    def messages_lost(self, peer: NodeId, count: int) -> None:
        """Count messages dropped for `peer` and report it as unreachable."""


class OutboundHandshake:
    """Protocol handler for one channel that this member opens to a peer."""

    def __init__(
        self,
        hub: Hub,
        peer: NodeId,
        *,
        on_writable: Callable[[], None],
        on_end: Callable[[OutboundHandshake, Exception], None],
        on_frame: Callable[[Frame], None] | None = None,
    ) -> None:
        self._hub = hub
        self._peer = peer
        self._on_writable = on_writable
        self._on_end = on_end
        self._on_frame = on_frame
        self._reader = FrameReader()
        self._welcome: asyncio.Future[Member] = asyncio.get_running_loop().create_future()
        self.channel: Channel | None = None
        self.end: Exception | None = None

    async def open(self, address: str, channel_type: ChannelType, *, sender: str = "") -> Member:
        """Connect, perform the handshake and return the peer's identity.

        `sender` replaces this member's address in the hello.

        Raises:
            OSError: The peer is unreachable or timed out.
            PeerRejected, MessageMalformed, FrameError, UnitError: The handshake failed.
        """
        hub = self._hub
        try:
            async with asyncio.timeout(hub.limits.connect_timeout_ms / 1_000):
                self.channel = await hub.channel_factory.open(
                    parse_address(address), self._peer, self
                )
                hello = Hello(
                    PROTOCOL_VERSION,
                    hub.member,
                    self._peer,
                    channel_type,
                    sender or hub.advertised,
                    hub.frame_writer.bootstrap_id,
                )
                self.channel.write(encode_hello(hello))
                member = await self._welcome
        except TimeoutError:
            # A pooled connection may be silently dead, so make the next attempt open a new one.
            hub.channel_factory.forget(self._peer)
            raise
        if self.end is not None:
            raise self.end
        return member

    def abort(self) -> None:
        """Close the channel immediately."""
        if self.channel is not None:
            self.channel.abort()

    def data_arrived(self, data: bytes) -> None:
        """Process reply frames, and close the channel on a protocol error."""
        if self.end is not None:
            return
        try:
            for frame in self._reader.read(data):
                self._handle_frame(frame)
        except (FrameError, TransportError) as error:
            self._finish(error)
            self.abort()

    def on_writable(self) -> None:
        """Notify the sender that the channel accepts data again."""
        self._on_writable()

    def channel_closed(self, reason: str) -> None:
        """Fail any pending handshake and notify the sender that the channel has closed."""
        self._finish(TransportError(f"connection closed: {reason}"))

    def _handle_frame(self, frame: Frame) -> None:
        if self._welcome.done():
            if self._on_frame is None:
                # The only valid reply on a message channel is a rejection.
                raise self.parse_rejection(frame) or MessageMalformed(
                    "unexpected_frame", reason="unexpected_frame"
                )
            self._on_frame(frame)
            return
        rejection = self.parse_rejection(frame)
        if rejection is not None:
            raise rejection
        member = decode_welcome(frame)
        mine = self._hub.member
        if member.cluster_id != mine.cluster_id or member.node != self._peer:
            raise PeerRejected(
                f"expected node {self._peer} of cluster `{mine.cluster_id}`, but reached node "
                f"{member.node} of cluster `{member.cluster_id}`",
                reason="cluster_id",
                peer=self._peer,
            )
        self._welcome.set_result(member)

    def parse_rejection(self, frame: Frame) -> PeerRejected | None:
        """Return the error for a frame in which the peer rejects this member, or else None."""
        reason = decode_rejection(frame)
        if reason is None:
            return None
        text = f"node {self._peer} rejected the connection: {explain_rejection(reason)}"
        return PeerRejected(text, reason=reason, peer=self._peer)

    def _finish(self, error: Exception) -> None:
        if self.end is not None:
            return
        self.end = error
        if not self._welcome.done():
            self._welcome.set_exception(error)
            # Mark the exception as retrieved, since the waiter may have been canceled.
            self._welcome.exception()
        self._on_end(self, error)
