"""Peer channels over QUIC: one connection per peer and one stream per channel.

Snapshots and messages share the congestion window but have no head-of-line blocking between them.

Source: RFC 9000 (streams, flow control), RFC 9001 (TLS), RFC 8446 section 4.3.2 (client
certificates).
"""

from __future__ import annotations

import asyncio
import contextlib
import gc
import logging
import socket
import ssl
from collections import deque
from collections.abc import Callable
from time import thread_time
from typing import Any, Final, Protocol, cast

from aioquic.asyncio.protocol import QuicConnectionProtocol
from aioquic.asyncio.server import QuicServer
from aioquic.quic import events
from aioquic.quic.configuration import QuicConfiguration
from aioquic.quic.connection import QuicConnection
from aioquic.quic.packet import QuicErrorCode, is_long_header
from cryptography.hazmat.primitives.serialization import Encoding

from neuro.kvstore.mtls.certificates import (
    CertificateError,
    TlsFiles,
    make_client_context,
    make_server_context,
    read_identity,
)
from neuro.kvstore.mtls.trust_store import Allowlist, TrustStore
from neuro.kvstore.transport.channel import UNSENT_BYTES_MAX, Channel, ChannelOwner, PeerRejected
from neuro.kvstore.transport.settings import TransportSettings
from neuro.raft import NodeId
from neuro.util.handshake_queue import HandshakeQueue, OpenHandshakes
from neuro.util.invariants import check
from neuro.util.listener import bind_listener
from neuro.util.units import Address, unmap_ipv4

ALPN: Final = "neurocache-raft/1"
WINDOW_BYTES: Final = 4 << 20
"""Flow control window, per stream and per connection."""
SOCKET_BUFFER_BYTES: Final = 4 << 20
"""Requested UDP socket buffer size. A burst that the kernel drops costs a round trip."""
DATAGRAM_BYTES: Final = 1_200
"""Datagram size that every path must support (RFC 9000 section 14)."""
RECEIVED_BYTES_MAX: Final = 1_500
"""Members send no larger datagram, and the cost of one grows faster than its size."""
HANDSHAKE_CPU_S_MAX: Final = 0.1
"""CPU time after which a connection is closed unless it is authenticated. That takes about 5 ms."""
HANDSHAKES_MAX: Final = 128
"""Twice the number of members. Each handshake has timers, and slows down garbage collection."""
WAITING_DATAGRAMS_MAX: Final = 16
"""Unauthenticated datagrams of one host that wait for their turn. A handshake has about 4."""
WAITING_HOSTS_MAX: Final = 128
"""A round of this many hosts takes a few seconds, after which a client has given up."""
STREAM_ERROR_ABORTED: Final = 1
_log = logging.getLogger("neuro.kvstore.transport")


def _measure_cpu_s(function: Callable[..., None], *arguments: Any) -> float:
    """Call a function and return its CPU time, without that of garbage collection.

    In a large process, one full collection takes longer than `HANDSHAKE_CPU_S_MAX`.
    """
    was_enabled = gc.isenabled()
    gc.disable()
    try:
        started_s = thread_time()
        function(*arguments)
        return thread_time() - started_s
    finally:
        if was_enabled:
            gc.enable()


class _Server(QuicServer):
    """Passes the datagrams of unauthenticated senders through a `HandshakeQueue`."""

    def __init__(self, queue: HandshakeQueue, **options: Any) -> None:
        super().__init__(**options)
        self._queue = queue
        self._waiting: dict[str, deque[tuple[bytes, Any]]] = {}
        self._receivers: dict[str, asyncio.Task[None]] = {}

    def datagram_received(self, data: bytes | str, addr: Any) -> None:
        assert isinstance(data, bytes)
        if not 0 < len(data) <= RECEIVED_BYTES_MAX:
            return
        connection = self._protocols.get(data[1 : 1 + self._configuration.connection_id_length])
        is_member = isinstance(connection, MemberConnection) and connection.peer != 0
        if is_member and not is_long_header(data[0]):
            super().datagram_received(data, addr)
        elif self._has_room(host := self._queue.identify(unmap_ipv4(addr[0]))):
            self._waiting.setdefault(host, deque()).append((data, addr))
            if host not in self._receivers:
                self._receivers[host] = self._loop.create_task(self._receive_waiting(host))

    def close(self) -> None:
        for task in self._receivers.values():
            task.cancel()
        super().close()

    def _has_room(self, host: str) -> bool:
        if host in self._waiting:
            return len(self._waiting[host]) < WAITING_DATAGRAMS_MAX
        return len(self._waiting) < WAITING_HOSTS_MAX or self._queue.is_known(host)

    async def _receive_waiting(self, host: str) -> None:
        """Process one datagram in each turn of a host, in order, because later ones need keys."""
        datagrams = self._waiting[host]
        try:
            while datagrams:
                await self._queue.wait_for_turn(host)
                super().datagram_received(*datagrams.popleft())
        finally:
            del self._waiting[host]
            del self._receivers[host]


class QuicChannelFactory:
    """Opens and accepts QUIC channels, with one UDP listener and one connection per peer."""

    def __init__(self, settings: TransportSettings, files: TlsFiles) -> None:
        """Load the certificates.

        Raises:
            CertificateError: A file cannot be loaded.
        """
        self._settings = settings
        self._files = files
        self._ca = _read_all(files)
        self._trust = TrustStore(files)
        self._accept: Callable[[Channel], ChannelOwner] | None = None
        self._server: QuicServer | None = None
        self._pool: dict[NodeId, tuple[Address, MemberConnection]] = {}
        self._opening: dict[NodeId, asyncio.Lock] = {}
        self.connections: set[MemberConnection] = set()
        self.queue = HandshakeQueue()
        self.handshakes: OpenHandshakes[MemberConnection] = OpenHandshakes(self.queue)

    async def listen(self, accept: Callable[[Channel], ChannelOwner]) -> Address:
        """Start accepting QUIC connections and return the bound address.

        Raises:
            OSError: The address cannot be bound.
        """
        self._accept = accept
        sock = bind_listener(*self._settings.bind, kind=socket.SOCK_DGRAM)
        loop = asyncio.get_running_loop()
        endpoint, self._server = await loop.create_datagram_endpoint(
            lambda: _Server(
                self.queue,
                configuration=self._configure(is_client=False),
                create_protocol=self._make_protocol,
            ),
            sock=sock,
        )
        # libuv sets this option, which would let another process take over the port.
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 0)
        _enlarge_buffers(endpoint)
        host, port = endpoint.get_extra_info("sockname")[:2]
        return Address(host, port)

    async def admit_peers(self) -> None:
        """Do nothing: the QUIC listener accepts peers from `listen` on, always with TLS."""

    async def open(self, address: Address, peer: NodeId, owner: ChannelOwner) -> Channel:
        """Open a stream to `peer`, connecting first if there is no pooled connection.

        Raises:
            OSError: The address is unreachable.
            PeerRejected: The certificate belongs to another node, or the peer rejected ours.
        """
        async with self._opening.setdefault(peer, asyncio.Lock()):
            kept = self._pool.get(peer)
            if kept is not None and (kept[0] != address or kept[1].is_over):
                self.forget(peer)
                kept = None
            if kept is None:
                kept = address, await self._connect(address, peer)
                self._pool[peer] = kept
        return kept[1].open_channel(owner)

    def reload(self) -> None:
        """Reload the certificate files, and close connections that are no longer trusted.

        Raises:
            CertificateError: A file cannot be loaded. Nothing is changed.
        """
        self._ca = _read_all(self._files)
        self._trust.reload()
        if self._server is not None:
            self._server._configuration = self._configure(is_client=False)
        self._recheck_connections()

    def accept_keys(self, allowlist: Allowlist) -> None:
        """Enforce a new allowlist, and close the connections that it excludes."""
        self._trust.accept_keys(allowlist)
        self._recheck_connections()

    def _recheck_connections(self) -> None:
        for connection in tuple(self.connections):
            if connection.peer:
                connection.identify()

    def forget(self, peer: NodeId) -> None:
        """Close the pooled connection to `peer`, if any."""
        kept = self._pool.pop(peer, None)
        if kept is not None:
            kept[1].end("connection no longer needed")

    async def close(self) -> None:
        """Close all connections and stop listening."""
        for connection in tuple(self.connections):
            connection.end("closing")
        # Close packets are sent at the end of this event loop iteration.
        await asyncio.sleep(0)
        if self._server is not None:
            self._server.close()

    def accept(self, channel: QuicChannel) -> ChannelOwner:
        """Create the handler for a stream that a peer opened."""
        check(self._accept is not None, "streams come to a listener")
        return cast("Callable[[Channel], ChannelOwner]", self._accept)(channel)

    def drop(self, connection: MemberConnection) -> None:
        """Remove a closed connection from the pool."""
        kept = self._pool.get(connection.peer)
        if kept is not None and kept[1] is connection:
            del self._pool[connection.peer]

    def read_peer(self, quic: QuicConnection) -> NodeId:
        """Check the peer's certificate against the trust store, and return its node ID.

        As with TCP, the handshake has verified the chain, and only this check is repeated later.

        Raises:
            PeerRejected: The certificate is missing, untrusted or not a node certificate.
        """
        if not (certificates := quic.tls.peer_certificates):
            raise PeerRejected("the peer presented no certificate", reason="certificate")
        try:
            der = certificates[0].public_bytes(Encoding.DER)
            self._trust.check(der)
            identity = read_identity(der)
        except CertificateError as error:
            raise PeerRejected(f"certificate rejected: {error}", reason="certificate") from error
        if not identity.node:
            raise PeerRejected(
                "expected a node certificate, got a client certificate", reason="certificate"
            )
        return identity.node

    async def _connect(self, address: Address, peer: NodeId) -> MemberConnection:
        loop = asyncio.get_running_loop()
        found = await loop.getaddrinfo(address.host, address.port, type=socket.SOCK_DGRAM)
        family, _, _, _, remote = found[0]
        quic = QuicConnection(configuration=self._configure(is_client=True))
        sock = socket.socket(family, socket.SOCK_DGRAM)
        try:
            sock.setblocking(False)
            # A connected socket receives ICMP errors if the port is closed.
            sock.connect(remote)
            endpoint, protocol = await loop.create_datagram_endpoint(
                lambda: self._make_protocol(quic), sock=sock
            )
        except BaseException:
            sock.close()
            raise
        protocol.endpoint = endpoint
        _enlarge_buffers(endpoint)
        is_ready = False
        try:
            protocol.connect(remote)
            await protocol.wait_connected()
            is_ready = not protocol.is_over and protocol.peer == peer
        except ConnectionError as error:
            reason = protocol.rejection
            if not protocol.is_untrusted:
                raise ConnectionError(reason or "the QUIC handshake failed") from error
        finally:
            if not is_ready:
                protocol.end("unexpected peer identity")
        if not is_ready:
            text = protocol.rejection or f"the certificate belongs to node {protocol.peer}"
            raise PeerRejected(
                f"`{address}` is not node {peer}: {text}", reason="certificate", peer=peer
            )
        protocol.keep_alive(self._settings.limits.idle_timeout_ms / 3_000)
        return protocol

    def _make_protocol(self, quic: QuicConnection, stream_handler: Any = None) -> MemberConnection:
        return MemberConnection(quic, stream_handler, factory=self)

    def _configure(self, *, is_client: bool) -> QuicConfiguration:
        configuration = QuicConfiguration(
            alpn_protocols=[ALPN],
            is_client=is_client,
            idle_timeout=self._settings.limits.idle_timeout_ms / 1_000,
            max_data=WINDOW_BYTES,
            max_stream_data=WINDOW_BYTES,
            max_datagram_size=DATAGRAM_BYTES,
            verify_mode=ssl.CERT_REQUIRED,  # A server then requires a certificate too.
            cadata=self._ca,
        )
        configuration.load_cert_chain(self._files.certificate, self._files.key)
        return configuration


def _read_all(files: TlsFiles) -> bytes:
    """Validate the three TLS files with OpenSSL and return the contents of the CA file."""
    make_server_context(files)
    make_client_context(files)
    return files.ca.read_bytes()


def _enlarge_buffers(endpoint: asyncio.DatagramTransport) -> None:
    sock = endpoint.get_extra_info("socket")
    for option in (socket.SO_RCVBUF, socket.SO_SNDBUF):
        sock.setsockopt(socket.SOL_SOCKET, option, SOCKET_BUFFER_BYTES)


# -- Connections and streams. All use of aioquic's private state is confined to this module. The
# contract tests for missing and foreign certificates and a stalled peer protect it across upgrades.
#
# Source: RFC 9000 section 2 (streams), RFC 8446 section 4.3.2 (client certificates).


class ConnectionHost(Protocol):
    """The channel factory interface that a QUIC connection uses."""

    connections: set[MemberConnection]
    queue: HandshakeQueue
    handshakes: OpenHandshakes[MemberConnection]

    def read_peer(self, quic: QuicConnection) -> NodeId:
        """Return the peer's verified node ID, or raise `PeerRejected`."""

    def accept(self, channel: QuicChannel) -> ChannelOwner:
        """Create the handler for a stream that the peer opened."""

    def drop(self, connection: MemberConnection) -> None:
        """Remove a closed connection from the pool."""


class QuicChannel:
    """`Channel` on one bidirectional QUIC stream."""

    def __init__(self, protocol: MemberConnection, stream_id: int, peer: NodeId) -> None:
        self._protocol = protocol
        self._stream_id = stream_id
        self._peer = peer
        self._is_full = False
        self._is_closed = False
        self.owner: ChannelOwner | None = None

    @property
    def peer(self) -> NodeId | None:
        """Node ID from the peer's certificate."""
        return self._peer

    @property
    def is_full(self) -> bool:
        """Whether the unacknowledged data exceeds `UNSENT_BYTES_MAX`."""
        self._is_full = self._protocol.unsent_bytes(self._stream_id) > UNSENT_BYTES_MAX
        return self._is_full

    def write(self, data: bytes) -> None:
        """Send or buffer bytes, unless the stream is closed."""
        if not self._is_closed:
            self._protocol.write(self._stream_id, data, is_last=False)

    def finish(self) -> None:
        """Close the stream after all buffered data has been sent."""
        if not self._is_closed:
            self._protocol.write(self._stream_id, b"", is_last=True)
            self.end("closed")

    def abort(self) -> None:
        """Reset the stream immediately."""
        if not self._is_closed:
            self._protocol.reset(self._stream_id)
            self.end("closed")

    def end(self, reason: str) -> None:
        """Mark the stream closed, and notify its owner once, from a later callback."""
        if self._is_closed:
            return
        self._is_closed = True
        self._protocol.channels.pop(self._stream_id, None)
        if self.owner is not None:
            asyncio.get_running_loop().call_soon(self.owner.channel_closed, reason)

    def deliver(self, data: bytes) -> None:
        """Deliver received bytes to the channel's owner."""
        if self.owner is not None and not self._is_closed:
            self.owner.data_arrived(data)

    def check_writable(self) -> None:
        """Notify the owner if the stream is no longer full."""
        if self._is_full and not self.is_full and self.owner is not None:
            self.owner.on_writable()


class MemberConnection(QuicConnectionProtocol):
    """A QUIC connection to an authenticated peer, and the channels on it."""

    def __init__(
        self,
        quic: QuicConnection,
        stream_handler: Any = None,
        *,
        factory: ConnectionHost,
    ) -> None:
        super().__init__(quic, stream_handler)
        self._factory = factory
        self.peer: NodeId = 0
        self.rejection = ""
        self.is_untrusted = False
        self.is_over = False
        self.channels: dict[int, QuicChannel] = {}
        self._seen: set[int] = set()
        self._handshake_cpu_s = 0.0
        self._is_new_inbound = not quic.configuration.is_client
        self._ping_timer: asyncio.TimerHandle | None = None
        self.endpoint: asyncio.DatagramTransport | None = None
        factory.connections.add(self)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Attach the socket. A client's socket is connected, so sends must omit the address."""
        if self._quic.configuration.is_client:
            transport = _ConnectedEndpoint(cast("asyncio.DatagramTransport", transport))
        super().connection_made(transport)

    def quic_event_received(self, event: events.QuicEvent) -> None:
        """Dispatch handshake, stream and termination events."""
        if isinstance(event, events.HandshakeCompleted):
            self.identify()
        elif isinstance(event, events.StreamDataReceived):
            self.handle_stream_data(event)
        elif isinstance(event, events.StreamReset | events.StopSendingReceived):
            self._end_channel(event.stream_id, "the peer reset the stream")
        elif isinstance(event, events.ConnectionTerminated):
            self._terminate(event.reason_phrase or "connection closed")
            if not self.peer and not self._quic.configuration.is_client:
                self._loop.call_soon(self._free_state)

    def datagram_received(self, data: bytes | str, addr: Any) -> None:
        """Process a datagram, then wake channels whose data it acknowledged."""
        if not self.peer:
            self._receive_unauthenticated(data, addr)
            return
        super().datagram_received(data, addr)
        for channel in tuple(self.channels.values()):
            channel.check_writable()

    def _receive_unauthenticated(self, data: bytes | str, addr: Any) -> None:
        if len(data) > RECEIVED_BYTES_MAX or self._handshake_cpu_s > HANDSHAKE_CPU_S_MAX:
            return
        host = unmap_ipv4(addr[0])
        if self._is_new_inbound:
            self._is_new_inbound = False
            self._factory.handshakes.add(self, host)
            if excess := self._factory.handshakes.pop_excess(HANDSHAKES_MAX):
                excess.abandon_handshake()
            if excess is self:
                return
        self._handshake_cpu_s += _measure_cpu_s(super().datagram_received, data, addr)
        if self.peer:
            self._factory.queue.add_known(host)
            self._factory.handshakes.discard(self)
        elif self._handshake_cpu_s > HANDSHAKE_CPU_S_MAX:
            self.close(QuicErrorCode.CONNECTION_REFUSED, "the handshake took too much CPU time")

    def abandon_handshake(self) -> None:
        """Forget an inbound connection without sending anything. The client's retry starts anew."""
        if self._timer is not None:
            self._timer.cancel()
        self._connection_terminated_handler()
        self._terminate("too many handshakes")
        self._loop.call_soon(self._free_state)  # aioquic may have scheduled a callback too.

    def _free_state(self) -> None:
        """Break aioquic's reference cycles. Collecting those of a flood takes more than 100 ms."""
        vars(self._quic).clear()

    def error_received(self, exc: Exception) -> None:
        """Fail the handshake immediately on an ICMP "port unreachable" error."""
        if isinstance(exc, ConnectionRefusedError) and not self._connected:
            self.rejection = self.rejection or "connection refused"
            self._quic.close(error_code=QuicErrorCode.INTERNAL_ERROR, reason_phrase=self.rejection)
            self._process_events()
            self._terminate(self.rejection)

    def open_channel(self, owner: ChannelOwner) -> QuicChannel:
        """Open a new stream as a channel that delivers to `owner`."""
        stream_id = self._quic.get_next_available_stream_id()
        channel = QuicChannel(self, stream_id, self.peer)
        channel.owner = owner
        self.channels[stream_id] = channel
        return channel

    def write(self, stream_id: int, data: bytes, *, is_last: bool) -> None:
        """Queue bytes on a stream. They are sent at the end of this event loop iteration."""
        if self.is_over:
            return
        # The peer may have just stopped the stream; that event will close the channel.
        with contextlib.suppress(RuntimeError, AssertionError):
            self._quic.send_stream_data(stream_id, data, end_stream=is_last)
            self._transmit_soon()

    def reset(self, stream_id: int) -> None:
        """Abort both directions of a stream."""
        if self.is_over:
            return
        # A stream that has already ended cannot be reset, which is fine.
        with contextlib.suppress(ValueError, AssertionError, RuntimeError):
            self._quic.reset_stream(stream_id, STREAM_ERROR_ABORTED)
        with contextlib.suppress(ValueError, AssertionError, RuntimeError):
            self._quic.stop_stream(stream_id, STREAM_ERROR_ABORTED)
        self._transmit_soon()

    def unsent_bytes(self, stream_id: int) -> int:
        """Return the bytes of a stream that the peer has not acknowledged.

        aioquic has no public API for this, so the contract tests check it.
        """
        stream = self._quic._streams.get(stream_id)
        return len(stream.sender._buffer) if stream is not None else 0

    def keep_alive(self, interval_s: float) -> None:
        """Send a ping every `interval_s` seconds, so that an idle connection does not time out."""
        if not self.is_over:
            self._quic.send_ping(0)
            self._transmit_soon()
            loop = asyncio.get_running_loop()
            self._ping_timer = loop.call_later(interval_s, self.keep_alive, interval_s)

    def end(self, reason: str) -> None:
        """Close the connection and all its channels."""
        if not self.is_over:
            self.close(error_code=QuicErrorCode.NO_ERROR, reason_phrase=reason)
            self._terminate(reason)

    def identify(self) -> None:
        """Authenticate the peer, and close the connection if its certificate is not trusted."""
        try:
            self.peer = self._factory.read_peer(self._quic)
        except PeerRejected as error:
            self.rejection = error.message
            self.is_untrusted = True
            _log.warning("peer rejected", extra={"reason": error.message})
            self._quic.close(
                error_code=QuicErrorCode.CONNECTION_REFUSED, reason_phrase="certificate"
            )
            self._transmit_soon()
            self._terminate(error.message)

    def handle_stream_data(self, event: events.StreamDataReceived) -> None:
        if not self.peer or self.is_over:
            return
        channel = self.channels.get(event.stream_id)
        if channel is None:
            # The two lowest bits give a stream's initiator and whether it is unidirectional.
            is_ours = (event.stream_id & 1 == 0) == self._quic.configuration.is_client
            if is_ours or event.stream_id & 2 or event.stream_id in self._seen:
                return
            self._seen.add(event.stream_id)
            channel = QuicChannel(self, event.stream_id, self.peer)
            self.channels[event.stream_id] = channel
            channel.owner = self._factory.accept(channel)
        if event.data:
            channel.deliver(event.data)
        if event.end_stream:
            self._end_channel(event.stream_id, "the peer closed the stream")

    def _end_channel(self, stream_id: int, reason: str) -> None:
        """Close the local side of a stream that the peer has ended."""
        channel = self.channels.get(stream_id)
        if channel is not None:
            self.write(stream_id, b"", is_last=True)
            channel.end(reason)

    def _terminate(self, reason: str) -> None:
        self.is_over = True
        if self._ping_timer is not None:
            self._ping_timer.cancel()
        for channel in tuple(self.channels.values()):
            channel.end(self.rejection or reason)
        self._factory.connections.discard(self)
        self._factory.handshakes.discard(self)
        self._factory.drop(self)
        if self.endpoint is not None:
            # Deferred, so that the close packet is sent first.
            asyncio.get_running_loop().call_soon(self.endpoint.close)


class _ConnectedEndpoint(asyncio.DatagramTransport):
    """Wrapper of a connected UDP socket that ignores the address passed with each packet.

    Some event loops reject an address on a connected socket, and others let the kernel reject it.
    """

    def __init__(self, endpoint: asyncio.DatagramTransport) -> None:
        super().__init__()
        self._endpoint = endpoint

    def sendto(self, data: Any, addr: Any = None) -> None:
        """Send to the connected address, unless the socket is closing."""
        del addr
        if not self._endpoint.is_closing():
            self._endpoint.sendto(data)
