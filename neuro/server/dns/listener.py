"""Questions by UDP and TCP, on the event loop.

Owns the sockets and their bounds: a flood of datagrams gets a batch each turn of the loop and no
more, and silent connections make room for new ones. Never what is answered.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
from typing import TYPE_CHECKING, Final, cast

from neuro.dns.answers import RateLimit
from neuro.door import Door, bind_listener
from neuro.open_files import share_files

if TYPE_CHECKING:
    from neuro.dns.answers import Answers
    from neuro.units import Address

BATCH_COUNT: Final = 64
"""Datagrams before the loop sees to others: a millisecond."""
QUERY_BYTES_MAX: Final = 1_232
STREAMS_MAX: Final = 128
STREAM_S: Final = 10.0
STREAM_QUERIES_MAX: Final = 256
"""A connection ends after so long or so many, and a resolver makes another (RFC 7766)."""
_BACKLOG: Final = 128


class NameServer:
    """Answers at each address that it is told to `listen` on, until `close`."""

    def __init__(self, answers: Answers, answers_per_s: int) -> None:
        self.answers = answers
        self.counts = dict.fromkeys(("udp", "tcp", "limited"), 0)
        self.streams: dict[_Stream, None] = {}  # the oldest first
        self._limit = RateLimit(answers_per_s)
        self._loop = asyncio.get_running_loop()
        self._stack = contextlib.ExitStack()

    def listen(self, address: Address) -> None:
        """Raises OSError where it cannot."""
        with contextlib.ExitStack() as stack:
            listener = bind_listener(address.host, address.port)
            door = Door(listener, lambda: _Stream(self), backlog=_BACKLOG, tls=None)
            stack.callback(door.close)
            datagrams = stack.enter_context(socket.socket(listener.family, socket.SOCK_DGRAM))
            if listener.family == socket.AF_INET6:
                datagrams.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
            datagrams.bind(listener.getsockname())
            datagrams.setblocking(False)
            door.open()
            self._loop.add_reader(datagrams, self._read, datagrams)
            stack.callback(self._loop.remove_reader, datagrams)
            self._stack.push(stack.pop_all())

    def close(self) -> None:
        """Idempotent."""
        self._stack.close()
        for stream in list(self.streams):
            stream.end()

    def _read(self, datagrams: socket.socket) -> None:
        family, now_s, counts = datagrams.family, int(self._loop.time()), self.counts
        for _ in range(BATCH_COUNT):
            try:
                query, sender = datagrams.recvfrom(QUERY_BYTES_MAX)
                source = socket.inet_pton(family, sender[0].partition("%")[0])
                excess = self._limit.count_excess(source, now_s)
                counts["limited" if excess else "udp"] += 1
                if excess % 2 == 0 and (
                    answer := self.answers.answer(query, source, is_limited=excess > 0)
                ):
                    datagrams.sendto(answer, sender)
            except OSError:  # nothing waits; or no room to send, and it is asked again
                return


class _Stream(asyncio.Protocol):
    """One connection: each message stands behind its length."""

    def __init__(self, server: NameServer) -> None:
        self._server = server
        self._buffer = b""
        self._left = STREAM_QUERIES_MAX

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)
        self._timer = asyncio.get_running_loop().call_later(STREAM_S, self.end)
        streams = self._server.streams
        if len(streams) >= share_files(STREAMS_MAX, 64):
            next(iter(streams)).end()
        streams[self] = None
        host = (transport.get_extra_info("peername") or ["::"])[0].partition("%")[0]
        self._source = socket.inet_pton(socket.AF_INET6 if ":" in host else socket.AF_INET, host)

    def connection_lost(self, _error: Exception | None) -> None:
        self._timer.cancel()
        self._server.streams.pop(self, None)

    def data_received(self, data: bytes) -> None:
        data, at, answers, is_over = self._buffer + data, 0, [], False
        while not is_over and len(data) >= at + 2:
            end = at + 2 + int.from_bytes(data[at : at + 2])
            is_over = end - at - 2 > QUERY_BYTES_MAX
            if end > len(data):
                break
            answer = self._server.answers.answer(data[at + 2 : end], self._source, is_stream=True)
            if answer is not None:
                answers += [len(answer).to_bytes(2), answer]
            self._server.counts["tcp"] += 1
            at, self._left = end, self._left - 1
            is_over |= answer is None or not self._left
        self._buffer = data[at:]
        self._transport.write(b"".join(answers))
        if is_over:
            self._transport.close()

    def end(self) -> None:
        self._server.streams.pop(self, None)
        self._transport.abort()
