"""One connection of another node: its questions in, entries, plain answers and misses out.

Owns HTTP/1.1 on that connection, of which nodes speak the plain form only, back-pressure and
deadlines. Never decides what the answer is: it is a sender like the native engine, and the same
handlers answer both. An answer that comes from the slab leaves as an entry, with everything that is
stored beside the body; the bytes of the body are written from where they lie.
"""

from __future__ import annotations

import asyncio
import hashlib
import logging
from contextlib import aclosing
from typing import TYPE_CHECKING, Final, Protocol, cast

from neuro.engine.internal_request_info import ANONYMOUS_ADDRESS
from neuro.errors import ObjectCorrupt
from neuro.http.headers import Headers
from neuro.peers import http1_codec
from neuro.peers.inbound_request import PeerRequest, PeerRequestError, parse_peer_request
from neuro.peers.object_announcement_policy import LARGE_BYTES
from neuro.peers.protocol import (
    HASH,
    HEAD_BYTES_MAX,
    LOG_REQUEST_PREFIX,
    RESPONSE_KIND_HEADER,
    RULES,
    ResponseKind,
    pack_entry,
)
from neuro.peers.selection import PeerRequestKind
from neuro.proxy.client_exchange import ClientExchange
from neuro.storage.async_slab_io import is_resident
from neuro.units import Address

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Callable, Coroutine, Iterator

    from neuro.http.headers import Header
    from neuro.native import Object, RequestEvent, Slab
    from neuro.proxy.fill_notifier import FillNotifier
    from neuro.storage.async_slab_io import Transfers

_log = logging.getLogger("neuro.edge")

PIECE_BYTES: Final = 1 << 20
"""Body bytes handed to the transport at once, not copied; beyond them this side waits."""
STALL_S: Final = 30.0
"""How long a peer may take no bytes before it is cut."""
IDLE_S: Final = 60.0
"""How long a connection may be without a question; below what the asking side keeps it for."""
WORKING_S: Final = 0.3
"""After which a question that still has no answer is told to be worked on, by 102 (Processing)."""
FILL_SILENT_S: Final = 120.0
"""How long a fill may bring nothing: its own deadlines toward the origin are shorter."""

_METHOD: Final = b"GET /"


class PeerHost(Protocol):
    """What a connection needs of the node."""

    @property
    def slab(self) -> Slab: ...
    @property
    def transfers(self) -> Transfers: ...
    @property
    def notices(self) -> FillNotifier: ...
    @property
    def serve_log(self) -> Callable[[bytes], AsyncGenerator[bytes, None]] | None: ...
    def wall_s(self) -> int: ...
    def position(self) -> int: ...
    def respond(self, exchange: ClientExchange) -> Coroutine[None, None, None]: ...
    def began(self, connection: PeerConnection) -> bool: ...
    def ended(self, connection: PeerConnection) -> None: ...
    def node_of(self, transport: asyncio.Transport) -> int: ...
    def is_uncacheable(self, exchange: ClientExchange | None) -> bool: ...
    def count(self, respond: ResponseKind, body_bytes: int) -> None: ...


class PeerConnection(asyncio.Protocol):
    """The protocol of one socket, and the sender of its answers."""

    def __init__(self, host: PeerHost) -> None:
        self._host = host
        self._loop = asyncio.get_running_loop()
        self._received = b""  # what came and is no question yet
        self._transport: asyncio.Transport | None = None
        self._exchange: ClientExchange | None = None
        self._requested: PeerRequest | None = None
        self._missing: int | None = 0  # of the answer's body; None: it is sent in chunks
        self._stream: asyncio.Task[None] | None = None
        self._is_paused = False
        self._resumed: asyncio.Future[None] | None = None
        self._deadline: asyncio.TimerHandle | None = None
        self._node = 0
        self._is_retiring = False
        self._is_streaming_log = False
        self._working: asyncio.TimerHandle | None = None
        self.idle_since_s: float | None = None  # None: a question is being answered

    # ---------------------------------------------------------- transport

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """The connection stands, TLS included."""
        self._transport = cast("asyncio.Transport", transport)
        try:
            self._node = self._host.node_of(self._transport)
        except PeerRequestError as error:
            _log.warning("peer connection rejected", extra={"reason": str(error)})
            self._transport.abort()
            return
        if not self._host.began(self):
            self._transport.abort()
            return
        self._transport.set_write_buffer_limits(high=PIECE_BYTES)
        self._wait_for_request()

    def data_received(self, data: bytes) -> None:
        """Bytes of the peer."""
        self._received += data
        self._read()

    def eof_received(self) -> bool:
        """The peer asks nothing more."""
        return False

    def connection_lost(self, _error: Exception | None) -> None:
        """It is over; an answer under way is given up."""
        self._cancel_deadline()
        self._transport = None
        if self._resumed is not None and not self._resumed.done():
            self._resumed.set_result(None)
        self._give_up()
        self._host.ended(self)

    def pause_writing(self) -> None:
        """The peer is slower than we are."""
        self._is_paused = True
        self._set_deadline(STALL_S)

    def resume_writing(self) -> None:
        """It takes bytes again."""
        self._is_paused = False
        self._cancel_deadline()
        if self._resumed is not None and not self._resumed.done():
            self._resumed.set_result(None)
        self._notify_writable()

    def retire(self) -> None:
        """Takes no more questions: ends once what was asked is answered, at once when idle."""
        self._is_retiring = True
        if self._exchange is None and self._transport is not None:
            self._transport.close()

    def close(self) -> None:
        """Cuts the connection now."""
        if self._transport is not None:
            self._transport.abort()

    # ----------------------------------------------------------- questions

    def _read(self) -> None:
        """Begins to answer the next question, once it is here and the last one is answered."""
        data = self._received
        if self._transport is None or not data:
            return
        end = data.find(http1_codec.END)
        is_known = any(data.startswith(each[: len(data)]) for each in (_METHOD, LOG_REQUEST_PREFIX))
        if len(data) > HEAD_BYTES_MAX or not is_known or self._is_streaming_log:
            self._refuse("expected a GET request with headers within the size limit")
        elif end >= 0 and self._exchange is None:
            self._received = data[end + len(http1_codec.END) :]
            try:
                if data.startswith(LOG_REQUEST_PREFIX):
                    self._begin_log(self._transport, data[len(LOG_REQUEST_PREFIX) : end])
                else:
                    self._begin(self._parse(data, end))
            except PeerRequestError as error:
                self._refuse(str(error))

    def _parse(self, data: bytes, end: int) -> PeerRequest:
        head = http1_codec.read_request(data, end)
        if head is None or b"content-length" in head[2]:
            raise PeerRequestError("malformed request, or a request with a body")
        return parse_peer_request(*head, node=self._node, address=ANONYMOUS_ADDRESS)

    def _begin(self, facts: PeerRequest) -> None:
        self._cancel_deadline()
        self.idle_since_s = None
        self._requested = facts
        if facts.position > self._host.position():
            # This node may hold what the asking one was told to forget.
            self._send_head(504, [], length=0, respond=ResponseKind.MISS)
            self._end_message()
            return
        exchange = ClientExchange(self, cast("RequestEvent", facts))
        self._exchange = exchange
        exchange.task = self._loop.create_task(self._host.respond(exchange))
        self._working = self._loop.call_later(WORKING_S, self._say_working)

    def _begin_log(self, transport: asyncio.Transport, query: bytes) -> None:
        """Dedicate this connection to streaming the access log."""
        # The log has client addresses, which `--insecure` alone must not expose to the network.
        if not self._node and not Address(transport.get_extra_info("peername")[0], 0).is_loopback:
            transport.write(b"following the log of another host requires cluster certificates\n")
            transport.close()
            return
        if (serve_log := self._host.serve_log) is None:
            raise PeerRequestError("the access log is not available")
        self._cancel_deadline()
        self.idle_since_s, self._is_streaming_log = None, True
        self._stream = self._loop.create_task(self._stream_log(transport, serve_log(query)))

    async def _stream_log(
        self, transport: asyncio.Transport, blocks: AsyncGenerator[bytes, None]
    ) -> None:
        async with aclosing(blocks):
            async for block in blocks:
                self._write((block,))
                if self._is_paused:
                    await self._wait_until_writable()
        transport.close()

    def _refuse(self, text: str) -> None:
        _log.warning("peer request rejected", extra={"peer": self._node, "reason": text})
        self.close()

    # ------------------------------------------- AnswerSink, for the handler

    def inform(self, request: int, _status: int, _fields: bytes) -> bool:
        """Interim answers are for clients."""
        return self._is_current(request)

    def read(self, request: int, _count: int) -> bool:
        """Questions have no body."""
        return self._is_current(request)

    def respond(
        self,
        request: int,
        status: int,
        headers: bytes,
        *,
        length: int | None,
        outcome: int,  # noqa: ARG002  (the asking node counts by its own)
        object_handle: int = 0,
        offset: int = 0,
        close: bool = False,  # noqa: ARG002
        more: bool = False,  # noqa: ARG002  (what is written in one turn leaves together here)
    ) -> bool:
        """Sends the head; with an object also the rest, in a task of its own."""
        if not self._is_current(request) or self._requested is None:
            return False
        pinned = self._host.slab.pin(object_handle) if object_handle and not offset else None
        if pinned is not None:
            self._send_entry(pinned)
        elif self._requested.operation is PeerRequestKind.LOOKUP:
            self._send_head(504, [], length=0, respond=ResponseKind.MISS)
            self._end_message()
        else:
            lines = list(Headers.from_bytes(headers))
            is_pass = self._host.is_uncacheable(self._exchange)
            respond = ResponseKind.PASS if is_pass else ResponseKind.PLAIN
            self._send_head(status, lines, length=length, respond=respond)
            if length == 0 or status in http1_codec.BODILESS:
                self._end_message()
        return True

    def write(self, request: int, data: bytes | bytearray | memoryview) -> bool:
        """Body bytes of a plain answer."""
        if not self._is_current(request):
            return False
        self._send_body((bytes(data),))
        if not self._is_paused:
            self._loop.call_soon(self._notify_writable)
        return True

    def write_object(self, request: int, _handle: int, _offset: int, _length: int) -> bool:
        """Pieces of objects are for clients: a node gets an entry, or a plain answer."""
        self.abort(request)
        return False

    def finish(self, request: int) -> bool:
        """The body of a plain answer is complete."""
        if not self._is_current(request):
            return False
        self._end_message()
        return True

    def abort(self, request: int) -> bool:
        """The peer must not take what it got for the whole."""
        if self._is_current(request):
            self.close()
        return True

    def _is_current(self, request: int) -> bool:
        exchange = self._exchange
        is_current = exchange is not None and exchange.request.request == request
        return is_current and self._transport is not None

    # -------------------------------------------------------------- sending

    def _send_entry(self, pinned: Object) -> None:
        length = pinned.body_length
        if length is None or length >= LARGE_BYTES or pinned.state != "live":
            self._send_body((self._begin_entry(pinned, []),))
            self._stream = self._loop.create_task(self._stream_body(pinned))
        elif is_resident(pinned, 0, length):
            self._send_whole(pinned, length)
        else:
            self._stream = self._loop.create_task(self._load_whole(pinned, length))

    def _begin_entry(self, pinned: Object, lines: list[Header]) -> bytes:
        """Sends the head of the answer, and gives that of the entry."""
        head = pack_entry(pinned, pinned.last_modified, self._host.wall_s())
        length = pinned.body_length
        total = None if length is None else len(head) + length
        self._send_head(200, lines, length=total, respond=ResponseKind.ENTRY)
        return head

    def _send_whole(self, pinned: Object, length: int) -> None:
        try:  # all in this turn, so that the peer is woken once
            views, digest = tuple(_views(pinned, 0, length)), hashlib.sha256()
            for view in views:
                digest.update(view)
            head = self._begin_entry(pinned, [(HASH, digest.hexdigest().encode("ascii"))])
            self._send_body((head, *views))
        finally:
            pinned.release()
        self._end_entry(length)

    async def _load_whole(self, pinned: Object, length: int) -> None:
        is_loaded = False
        try:
            await self._host.transfers.load(pinned, 0, length)
            is_loaded = True
        except ObjectCorrupt:
            self.close()
            return
        finally:
            if not is_loaded:
                pinned.release()
        self._stream = None
        self._send_whole(pinned, length)

    def _end_entry(self, body_bytes: int) -> None:
        if self._transport is not None:
            self._host.count(ResponseKind.ENTRY, body_bytes)
            self._end_message()

    async def _stream_body(self, pinned: Object) -> None:
        """The body of an object, LIVE or still FILLING, at the pace of the peer."""
        position = 0
        try:
            while self._transport is not None:
                while position < pinned.filled and self._transport is not None:
                    end = min(pinned.filled, position + PIECE_BYTES)
                    await self._host.transfers.load(pinned, position, end - position)
                    self._send_body(tuple(_views(pinned, position, end)))
                    position = end
                    if self._is_paused:
                        await self._wait_until_writable()
                state = pinned.state
                if position < pinned.filled:
                    continue
                if state == "live":
                    break
                if state == "dead":
                    self.close()
                    return
                async with asyncio.timeout(FILL_SILENT_S):
                    await self._host.notices.wait(pinned.handle)
        except (TimeoutError, ObjectCorrupt):
            self.close()
            return
        finally:
            pinned.release()
        self._stream = None
        self._end_entry(position)

    async def _wait_until_writable(self) -> None:
        self._resumed = self._loop.create_future()
        try:
            await self._resumed
        finally:
            self._resumed = None

    def _send_head(
        self, status: int, lines: list[Header], *, length: int | None, respond: ResponseKind
    ) -> None:
        self._missing = 0 if status in http1_codec.BODILESS else length
        if respond is not ResponseKind.ENTRY:
            self._host.count(respond, 0)
        self._cancel_working()
        head = [(RESPONSE_KIND_HEADER, respond.value), *lines]
        if self._requested is not None and self._requested.rules_digest:
            head.append((RULES, self._requested.rules_digest))  # they were compared before
        self._write((http1_codec.write_response(status, head, self._missing),))

    def _say_working(self) -> None:
        """The peer need not take this node for dead: somebody else makes it wait."""
        self._working = None
        self._write((http1_codec.write_informational(102),))

    def _cancel_working(self) -> None:
        working, self._working = self._working, None
        if working is not None:
            working.cancel()

    def _send_body(self, pieces: tuple[bytes | memoryview, ...]) -> None:
        count = sum(map(len, pieces))
        if self._missing is not None:
            self._missing -= count
            self._write(pieces)
        elif count:
            self._write((b"%x\r\n" % count, *pieces, b"\r\n"))

    def _write(self, pieces: tuple[bytes | memoryview, ...]) -> None:
        if self._transport is not None:
            self._transport.writelines(pieces)

    def _end_message(self) -> None:
        """The answer is complete; the next question may come."""
        exchange, self._exchange = self._exchange, None
        if self._missing is None:
            self._write((b"0\r\n\r\n",))
        elif self._missing:
            _log.warning(
                "response to a peer does not match its Content-Length", extra={"peer": self._node}
            )
            self.close()
        if exchange is not None:
            exchange.on_closed(is_complete=True)
        if self._transport is None or self._transport.is_closing():
            return
        if self._is_retiring:
            self._transport.close()  # not an abort: the end of the answer may still be in it
            return
        self._requested = None
        self._wait_for_request()
        # In another turn: a pipelined question must not be answered inside this answer.
        self._loop.call_soon(self._read)

    def _notify_writable(self) -> None:
        if self._exchange is not None and not self._is_paused:
            self._exchange.on_writable()

    def _give_up(self) -> None:
        exchange, self._exchange = self._exchange, None
        self._cancel_working()
        if self._stream is not None:
            self._stream.cancel()
        if exchange is not None:
            has_responded = exchange.is_finished
            exchange.on_closed(is_complete=False)
            if not has_responded:
                exchange.abandon()

    def _wait_for_request(self) -> None:
        self.idle_since_s = self._loop.time()
        self._set_deadline(IDLE_S)

    def _set_deadline(self, delay_s: float) -> None:
        self._cancel_deadline()
        self._deadline = self._loop.call_later(delay_s, self.close)

    def _cancel_deadline(self) -> None:
        deadline, self._deadline = self._deadline, None
        if deadline is not None:
            deadline.cancel()


def _views(pinned: Object, start: int, end: int) -> Iterator[memoryview]:
    """The stored bytes [start, end) as they lie; each view keeps the object from being reused."""
    while start < end:
        view = pinned.chunk(start)[: end - start]
        start += len(view)
        yield view
