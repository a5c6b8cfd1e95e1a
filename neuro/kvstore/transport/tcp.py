"""Peer channels over TCP, with mutual TLS if certificates are configured.

`TCP_USER_TIMEOUT` closes connections whose data stays unacknowledged. Without it, a broken link
would go unnoticed for 15 minutes.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import socket
import ssl
import weakref
from collections.abc import Callable
from typing import cast

from neuro.kvstore.mtls.certificates import (
    CertificateError,
    make_client_context,
    make_server_context,
    read_identity,
    reload,
)
from neuro.kvstore.mtls.trust_store import Allowlist, TrustStore
from neuro.kvstore.transport.channel import UNSENT_BYTES_MAX, Channel, ChannelOwner, PeerRejected
from neuro.kvstore.transport.settings import TransportSettings
from neuro.raft import NodeId
from neuro.util.listener import Listener, bind_listener
from neuro.util.units import Address, unmap_ipv4

LISTEN_BACKLOG = 128
_UNKNOWN_ISSUER_CODES = (7, 19, 20)
"""OpenSSL verification results: bad signature, untrusted root, and issuer not found."""
_log = logging.getLogger("neuro.kvstore.transport")


class TcpChannel(asyncio.Protocol):
    """`Channel` on one inbound or outbound TCP connection."""

    def __init__(
        self,
        settings: TransportSettings,
        trust: TrustStore | None,
        find_owner: Callable[[TcpChannel], ChannelOwner],
        on_closed: Callable[[TcpChannel], None],
    ) -> None:
        self._settings = settings
        self._trust = trust
        self._find_owner = find_owner
        self._owner: ChannelOwner | None = None
        self._transport: asyncio.Transport | None = None
        self._peer: NodeId | None = None
        self._is_full = False
        self.rejection = ""
        self._on_closed = on_closed

    @property
    def peer(self) -> NodeId | None:
        """Node ID from the peer's certificate, or None on a plaintext connection."""
        return self._peer

    @property
    def is_full(self) -> bool:
        """Whether the send buffer exceeds `UNSENT_BYTES_MAX`."""
        return self._is_full

    def write(self, data: bytes) -> None:
        """Send or buffer bytes, unless the connection is closing."""
        if self._transport is not None and not self._transport.is_closing():
            self._transport.write(data)

    def finish(self) -> None:
        """Close the connection after all buffered data has been sent."""
        if self._transport is not None:
            self._transport.close()

    def abort(self) -> None:
        """Close the connection immediately, discarding unsent data."""
        if self._transport is not None:
            self._transport.abort()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Authenticate the peer of a new connection, then attach the channel's owner."""
        self._transport = cast("asyncio.Transport", transport)
        self._transport.set_write_buffer_limits(high=UNSENT_BYTES_MAX)
        _tune(self._transport.get_extra_info("socket"), self._settings.limits.idle_timeout_ms)
        if self._trust is not None:
            try:
                der = self._trust.admit(self._transport)
                self._peer = read_identity(der).node
            except CertificateError as error:
                self.rejection = error.message
            if not self._peer:
                self.rejection = (
                    self.rejection or "expected a node certificate, got a client certificate"
                )
                _log.warning("peer rejected", extra={"reason": self.rejection})
                self._transport.abort()
                return
        self._owner = self._find_owner(self)

    def data_received(self, data: bytes) -> None:
        """Deliver received bytes to the channel's owner."""
        if self._owner is not None and self._transport and not self._transport.is_closing():
            self._owner.data_arrived(data)

    def pause_writing(self) -> None:
        """Mark the channel as full."""
        self._is_full = True

    def resume_writing(self) -> None:
        """Mark the channel as writable and notify its owner."""
        self._is_full = False
        if self._owner is not None:
            self._owner.on_writable()

    def connection_lost(self, error: Exception | None) -> None:
        """Notify the owner that the connection has closed."""
        self._on_closed(self)
        if self._owner is not None:
            self._owner.channel_closed(str(error) if error else "closed")


class TcpChannelFactory:
    """Opens and accepts TCP channels, one connection each."""

    def __init__(self, settings: TransportSettings) -> None:
        self._settings = settings
        tls = settings.tls
        self._server_context = make_server_context(tls) if tls is not None else None
        self._client_context = make_client_context(tls) if tls is not None else None
        self._trust = TrustStore(tls) if tls is not None else None
        self._listener: Listener | None = None
        # Weak references, because a failed TLS handshake never calls `connection_lost`.
        self._channels: weakref.WeakSet[TcpChannel] = weakref.WeakSet()

    async def listen(self, accept: Callable[[Channel], ChannelOwner]) -> Address:
        """Bind the listen address and return it, without accepting connections yet."""
        bind = self._settings.bind
        handshake_s = self._settings.limits.connect_timeout_ms / 1_000
        self._listener = Listener(
            bind_listener(bind.host, bind.port),
            lambda: self._make_channel(accept),
            backlog=LISTEN_BACKLOG,
            tls=self._server_context,
            handshake_s=handshake_s,
        )
        return Address(*self._listener.address)

    async def admit_peers(self) -> None:
        """Start accepting connections from peers."""
        if self._listener is not None:
            self._listener.open()

    async def open(self, address: Address, peer: NodeId, owner: ChannelOwner) -> Channel:
        """Connect to `address` and verify that its certificate belongs to node `peer`.

        Raises:
            OSError: The address is unreachable.
            PeerRejected: TLS failed, or the certificate belongs to another node.
        """
        loop = asyncio.get_running_loop()
        try:
            transport, channel = await loop.create_connection(
                lambda: self._make_channel(lambda _: owner),
                address.host,
                address.port,
                ssl=self._client_context,
            )
        except ssl.SSLError as error:
            text = f"TLS handshake with node {peer} failed: {error}"
            if getattr(error, "verify_code", 0) in _UNKNOWN_ISSUER_CODES:
                text += "; its CA is unknown here, so it may belong to another cluster"
            raise PeerRejected(text, reason="certificate", peer=peer) from error
        if channel.rejection or (channel.peer is not None and channel.peer != peer):
            channel.abort()
            text = channel.rejection or f"the certificate belongs to node {channel.peer}"
            raise PeerRejected(
                f"`{address}` is not node {peer}: {text}", reason="certificate", peer=peer
            )
        peer_address = transport.get_extra_info("peername")
        if self._listener is not None and peer_address:
            self._listener.queue.add_known(unmap_ipv4(peer_address[0]))
        return channel

    def reload(self) -> None:
        """Reload the certificate files, and close connections that are no longer trusted.

        Raises:
            CertificateError: A file cannot be loaded. Nothing is changed.
        """
        for context in (self._server_context, self._client_context):
            if context is not None and self._settings.tls is not None:
                reload(context, self._settings.tls)
        if self._trust is not None:
            self._trust.reload()

    def accept_keys(self, allowlist: Allowlist) -> None:
        """Enforce a new allowlist, and close the connections that it excludes."""
        if self._trust is not None:
            self._trust.accept_keys(allowlist)

    def forget(self, peer: NodeId) -> None:
        """Do nothing, since TCP connections are not pooled."""

    async def close(self) -> None:
        """Stop listening and close all connections."""
        if self._listener is not None:
            self._listener.close()
        for channel in tuple(self._channels):
            channel.abort()

    def _make_channel(self, find_owner: Callable[[TcpChannel], ChannelOwner]) -> TcpChannel:
        channel = TcpChannel(self._settings, self._trust, find_owner, self._channels.discard)
        self._channels.add(channel)
        return channel


def _tune(sock: socket.socket, idle_timeout_ms: int) -> None:
    """Disable Nagle's algorithm, and detect dead peers by keepalive and user timeout."""
    seconds = max(1, idle_timeout_ms // 2_000)
    for level, option, value in (
        (socket.IPPROTO_TCP, socket.TCP_NODELAY, 1),
        (socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1),
        (socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, seconds),
        (socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, 1),
        (socket.IPPROTO_TCP, socket.TCP_KEEPCNT, seconds),
        (socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, idle_timeout_ms),
    ):
        # `connection_lost` reports a socket that is already closed.
        with contextlib.suppress(OSError):
            sock.setsockopt(level, option, value)
