"""UDP and TCP listeners of the DNS server, running on the asyncio event loop.

Work per loop iteration is bounded, because the same loop keeps this node in its cluster and must
survive a query flood. At the TCP connection limit, the client with the most connections loses one.
Responses are built by `neuro.features.dns.zone.responder`.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
from collections import Counter
from typing import TYPE_CHECKING, Final, cast

from neuro.features.dns.peer_probes import WILDCARD_ADDRESSES
from neuro.features.dns.zone.responder import RateLimiter
from neuro.util.client_networks import identify_client
from neuro.util.fd_limits import cap_connections
from neuro.util.listener import Listener, bind_listener

if TYPE_CHECKING:
    from neuro.features.dns.zone.responder import Responder
    from neuro.util.units import Address

ITERATION_BUDGET_BYTES: Final = 2_048
"""Query bytes handled per event loop iteration, about 1 ms of work. Applies to each UDP socket, and
to all TCP connections together. A query's cost grows with its length, up to 45 times the usual.
"""
QUERY_BYTES_MIN: Final = 32
"""Minimum number of bytes that one query is charged against the iteration's budget."""
QUERY_BYTES_MAX: Final = 1_232
STREAMS_MAX: Final = 128
STREAM_S: Final = 10.0
STREAM_QUERIES_MAX: Final = 256
"""A TCP connection is closed after `STREAM_S` or this many queries. The resolver then reconnects
(RFC 7766).
"""
_BACKLOG: Final = 128
_PKTINFO_OPTIONS: Final = {
    socket.AF_INET: (socket.IPPROTO_IP, socket.IP_PKTINFO),
    socket.AF_INET6: (socket.IPPROTO_IPV6, socket.IPV6_RECVPKTINFO),
}
_ANCILLARY_BYTES: Final = socket.CMSG_SPACE(20)


class NameServer:
    """DNS server that serves UDP and TCP on every address passed to `listen`."""

    def __init__(self, responder: Responder, responses_per_s: int) -> None:
        self.responder = responder
        self.counts = dict.fromkeys(("udp", "tcp", "limited"), 0)
        self.streams: dict[_Stream, None] = {}  # Ordered oldest first.
        self.addresses: set[Address] = set()
        self._waiting: dict[_Stream, None] = {}  # Round-robin queue of complete queries.
        self._limit = RateLimiter(responses_per_s)
        self._loop = asyncio.get_running_loop()
        self._stack = contextlib.ExitStack()

    def listen(self, address: Address) -> None:
        """Start serving UDP and TCP queries on `address`.

        Raises:
            OSError: The address cannot be bound.
        """
        with contextlib.ExitStack() as stack:
            listener = bind_listener(address.host, address.port, is_ipv6_only=True)
            acceptor = Listener(listener, lambda: _Stream(self), backlog=_BACKLOG, tls=None)
            stack.callback(acceptor.close)
            datagrams = stack.enter_context(socket.socket(listener.family, socket.SOCK_DGRAM))
            if listener.family == socket.AF_INET6:
                datagrams.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
            if is_wildcard := address.host in WILDCARD_ADDRESSES:
                datagrams.setsockopt(*_PKTINFO_OPTIONS[listener.family], 1)
            datagrams.bind(listener.getsockname())
            datagrams.setblocking(False)
            acceptor.open()
            self._loop.add_reader(datagrams, self._read, datagrams, is_wildcard)
            stack.callback(self._loop.remove_reader, datagrams)
            self._stack.push(stack.pop_all())
        self.addresses.add(address)

    def close(self) -> None:
        """Close all listeners and TCP connections. Idempotent."""
        self._stack.close()
        for stream in list(self.streams):
            stream.abort()

    def admit(self, stream: _Stream) -> None:
        """Register a new TCP connection.

        At the connection limit, first abort the oldest connection of the client that has the most
        connections open.
        """
        if len(self.streams) >= cap_connections(STREAMS_MAX, 64):
            counts = Counter(each.client for each in self.streams)
            max(self.streams, key=lambda each: counts[each.client]).abort()
        self.streams[stream] = None

    def enqueue(self, stream: _Stream) -> None:
        """Queue a TCP connection that has buffered a complete query."""
        if not self._waiting:
            self._loop.call_soon(self._serve_queued)
        self._waiting[stream] = None

    def _serve_queued(self) -> None:
        waiting, left_bytes = self._waiting, ITERATION_BUDGET_BYTES
        try:
            while waiting and left_bytes > 0:
                del waiting[stream := next(iter(waiting))]
                left_bytes -= max(stream.serve_next(), QUERY_BYTES_MIN)
                if stream.has_query():
                    waiting[stream] = None
        finally:
            if waiting:
                self._loop.call_soon(self._serve_queued)

    def _read(self, datagrams: socket.socket, is_wildcard: bool) -> None:
        family, now_s, counts = datagrams.family, int(self._loop.time()), self.counts
        left_bytes, ancillary = ITERATION_BUDGET_BYTES, list[tuple[int, int, bytes]]()
        while left_bytes > 0:
            try:
                if is_wildcard:
                    query, ancillary, _, sender = datagrams.recvmsg(
                        QUERY_BYTES_MAX, _ANCILLARY_BYTES
                    )
                else:
                    query, sender = datagrams.recvfrom(QUERY_BYTES_MAX)
            except OSError:  # No datagram is waiting.
                return
            left_bytes -= max(len(query), QUERY_BYTES_MIN)
            source = socket.inet_pton(family, sender[0].partition("%")[0])
            excess = self._limit.count_excess(source, now_s)
            counts["limited" if excess else "udp"] += 1
            if excess % 2 or not (
                response := self.responder.respond(query, source, is_limited=excess > 0)
            ):
                continue
            try:
                if is_wildcard:
                    datagrams.sendmsg([response], map(_set_source_address, ancillary), 0, sender)
                else:
                    datagrams.sendto(response, sender)
            except OSError:  # Spoofed sender, or a full send buffer (the client retries).
                continue


def _set_source_address(control_message: tuple[int, int, bytes]) -> tuple[int, int, bytes]:
    """Build the ancillary data that sends a response from the address that was queried.

    Resolvers accept no other source address. The interface index is cleared, because the return
    route may use another interface.
    """
    level, kind, data = control_message
    return level, kind, bytes(4) + data[4:] if level == socket.IPPROTO_IP else data[:16] + bytes(4)


class _Stream(asyncio.Protocol):
    """One TCP connection with length-prefixed DNS messages. Pauses reading while queued."""

    def __init__(self, server: NameServer) -> None:
        self._server = server
        self._buffer = bytearray()
        self._left = STREAM_QUERIES_MAX

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)
        self._timer = asyncio.get_running_loop().call_later(STREAM_S, self.abort)
        host = (transport.get_extra_info("peername") or ["::"])[0].partition("%")[0]
        self._source = socket.inet_pton(socket.AF_INET6 if ":" in host else socket.AF_INET, host)
        self.client = identify_client(host)
        self._server.admit(self)

    def connection_lost(self, _error: Exception | None) -> None:
        self._timer.cancel()
        self._buffer.clear()
        self._server.streams.pop(self, None)

    def data_received(self, data: bytes) -> None:
        self._buffer += data
        if self.has_query():
            self._transport.pause_reading()
            self._server.enqueue(self)

    def has_query(self) -> bool:
        """Whether the buffer holds a complete query, or the length prefix of an oversized one."""
        if len(self._buffer) < 2 or self._transport.is_closing():
            return False
        length = int.from_bytes(self._buffer[:2])
        return length > QUERY_BYTES_MAX or len(self._buffer) >= 2 + length

    def serve_next(self) -> int:
        """Respond to the next buffered query, and return its length in bytes (0 if none)."""
        if not self.has_query():
            return 0
        length, response = int.from_bytes(self._buffer[:2]), None
        if length <= QUERY_BYTES_MAX:
            query = bytes(self._buffer[2 : 2 + length])
            del self._buffer[: 2 + length]
            response = self._server.responder.respond(query, self._source, is_stream=True)
            self._server.counts["tcp"] += 1
        if response is not None:
            self._transport.write(len(response).to_bytes(2) + response)
        self._left -= 1
        if response is None or not self._left:
            self._transport.close()
        elif not self.has_query() and not self._transport.is_closing():
            self._transport.resume_reading()
        return length

    def abort(self) -> None:
        """Abort the connection and unregister it from the server."""
        self._server.streams.pop(self, None)
        self._transport.abort()
