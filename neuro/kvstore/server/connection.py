"""One client connection of the KV API: decodes requests and runs them concurrently.

This module enforces per-connection limits and matches responses to requests; `handlers` implements
the operations. A pending read or write is one small waiter object that the replica completes
directly. Only rare and streaming operations get an asyncio task.
"""

from __future__ import annotations

import asyncio
import logging
import os
from typing import TYPE_CHECKING, Final, Protocol, TypeVar, cast

from neuro.errors import FrameError, NeuroCacheError
from neuro.framing import JSON, Encoding, FrameDecoder
from neuro.kvstore.client_protocol.errors import InvalidRequest
from neuro.kvstore.client_protocol.permissions import (
    ClientRole,
    Forbidden,
    check_allowed,
    requires_admin,
)
from neuro.kvstore.client_protocol.request_limits import REQUEST_BYTES_MAX
from neuro.kvstore.server.backpressure import UNSENT_BYTES_MAX
from neuro.kvstore.server.extensions import Message
from neuro.kvstore.server.handlers import (
    Proposal,
    is_local,
    make_write_response,
    parse_number,
)
from neuro.kvstore.server.response_writer import ResponseHost, ResponseWriter
from neuro.util.deadlines import scale_deadline
from neuro.util.local_node_discovery import find_socket_owner, parse_ip

if TYPE_CHECKING:
    import ssl
    from collections.abc import Callable

    from neuro.kvstore.replica.interfaces import Applied, Replica
    from neuro.kvstore.server.extensions import StreamHandler
    from neuro.kvstore.state_machine import CommandResult

REQUEST_COUNT_MAX: Final = 256
"""Concurrent requests per connection. Further requests stay in the socket buffer."""
STREAM_COUNT_MAX: Final = 128
"""Streams per connection. Below the request limit, so that a cancel request always fits."""
TIMEOUT_MS_DEFAULT: Final = scale_deadline(5_000)
TIMEOUT_MS_MAX: Final = 600_000
_logger = logging.getLogger(__name__)
ArgumentT = TypeVar("ArgumentT")


class Host(ResponseHost, Protocol):
    """The server interface that a connection uses."""

    writes: dict[str, Callable[[Message], Proposal]]
    reads: dict[str, Callable[[Message], Message]]
    replica: Replica[CommandResult]
    user_lookup_lock: asyncio.Lock
    """Keeps rejected clients from occupying all threads."""

    def find_stream(self, op: str) -> StreamHandler | None:
        """Return the handler of an operation that responds with events, if `op` is one."""

    async def call(self, op: str, message: Message, timeout_ms: int) -> Message:
        """Run an operation with one response."""

    def admit(self, connection: ApiConnection) -> bool:
        """Register a new connection. Return False if the connection limit is reached."""

    def is_trusted(self, transport: asyncio.Transport) -> bool:
        """Whether the peer certificate of a TLS connection is trusted."""

    def on_closed(self, connection: ApiConnection) -> None:
        """Unregister a closed connection."""


class ApiConnection(ResponseWriter):
    """The server side of one KV client connection."""

    def __init__(self, host: Host) -> None:
        super().__init__(host)
        self._host = host
        self._decoder = FrameDecoder(frame_bytes_max=REQUEST_BYTES_MAX)
        self._request_count = 0
        self._tasks: set[asyncio.Task[None]] = set()
        self._streams: dict[int, asyncio.Task[None]] = {}
        self._is_paused = False
        self._is_ending = False
        self._role = ClientRole.ADMIN
        self._is_admin = True
        self._is_privileged_user: bool | None = None
        self.used_s = 0.0
        """Event loop time at which data was last received."""

    @property
    def is_idle(self) -> bool:
        """Whether the connection has no request in flight."""
        return not self._request_count

    # -- asyncio.Protocol

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Accept the client, or close it if it is untrusted or over the connection limit."""
        self._transport = cast("asyncio.Transport", transport)
        self._loop = asyncio.get_running_loop()
        self.used_s = self._loop.time()
        if not self._host.admit(self):
            self.is_over = True
            self._transport.close()
            return
        self._transport.set_write_buffer_limits(high=UNSENT_BYTES_MAX)
        tls = self._transport.get_extra_info("ssl_object")
        if tls is not None:
            if not self._host.is_trusted(self._transport):
                self.is_over = True
                self._transport.abort()
                return
            self._role = self._read_role(tls)
            self._is_admin = self._role is ClientRole.ADMIN

    def _read_role(self, tls: ssl.SSLObject) -> ClientRole:
        # Imported lazily, so that clients without TLS do not load `cryptography`.
        from neuro.kvstore.mtls.certificates import CertificateError, read_role  # noqa: PLC0415

        try:
            return read_role(tls.getpeercert(binary_form=True) or b"")
        except CertificateError as error:
            _logger.warning("unknown role in client certificate", extra={"reason": str(error)})
            return ClientRole.READER

    def data_received(self, data: bytes) -> None:
        """Decode received bytes and start the complete requests among them."""
        if self.is_over or self._is_ending:
            return
        self.used_s = self._loop.time()
        self._decoder.feed(data)
        self._start_requests()

    def eof_received(self) -> bool:
        """Handle a half-close: cancel streams, but finish the pending requests first."""
        self._is_ending = True
        for task in self._streams.values():
            task.cancel()
        transport = cast("asyncio.Transport", self._transport)
        # TLS connections cannot stay half-open.
        stays = self._request_count > 0 and transport.get_extra_info("ssl_object") is None
        return stays and not self.is_over

    def connection_lost(self, _error: Exception | None) -> None:
        """Abandon all pending requests of the disconnected client."""
        self.is_over = True
        self._drop_deferred()
        self._backpressure.forget(self)
        self._writable.set()
        for task in self._tasks:
            task.cancel()
        self._host.on_closed(self)

    # -- requests

    async def close(self) -> None:
        """Close the connection and abandon its pending requests."""
        self.is_over = True
        tasks = list(self._tasks)
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        if self._transport is not None:
            self._transport.close()

    def _start_requests(self) -> None:
        """Start buffered requests, and pause reading when a limit is reached."""
        try:
            while self._request_count < REQUEST_COUNT_MAX and not self._is_write_paused:
                item = next(self._decoder, None)
                if item is None:
                    return
                self._begin(item[0], item[1])
                if self.is_over:
                    return
        except FrameError as error:
            self._write({"id": 0, "ok": False, "error": self._host.describe_error(error)}, JSON)
            self._is_ending = True
            self._close_gracefully()
            return
        if not self._is_paused and self._transport is not None:
            self._is_paused = True
            self._transport.pause_reading()

    def _resume(self) -> None:
        """Resume reading if it was paused."""
        if self._is_paused and not self.is_over and not self._is_ending:
            self._is_paused = False
            cast("asyncio.Transport", self._transport).resume_reading()
            self._start_requests()

    def _begin(self, message: Message, encoding: Encoding) -> None:
        number = message.get("id", 0)
        if type(number) is not int:
            number = 0
        op = message.get("op", "")
        if type(op) is not str:
            op = str(op)
        host = self._host
        self._request_count += 1
        try:
            if not self._is_admin:
                check_allowed(self._role, op)
            if (write := host.writes.get(op)) is not None:
                timeout_ms = _timeout_ms(message)
                payload, frees = write(message)
                waiter = WriteWaiter(self, number, encoding)
                host.replica.submit(payload, waiter, frees_space=frees, timeout_ms=timeout_ms)
            elif (read := host.reads.get(op)) is not None:
                timeout_ms = _timeout_ms(message)
                reader = ReadWaiter(self, number, encoding, read, message)
                if is_local(message):
                    reader.set_result(0)
                else:
                    host.replica.submit_read(reader, timeout_ms=timeout_ms)
            else:
                self._spawn(op, number, message, encoding)
        except NeuroCacheError as error:
            self.send_error(number, encoding, error)
        except Exception as bug:  # noqa: BLE001  (a bug must not leave the client waiting)
            self._fail(bug)

    def _spawn(self, op: str, number: int, message: Message, encoding: Encoding) -> None:
        task = asyncio.get_running_loop().create_task(self._run(op, number, message, encoding))
        self._tasks.add(task)
        task.add_done_callback(self._forget)

    def _forget(self, task: asyncio.Task[None]) -> None:
        self._tasks.discard(task)
        if not task.cancelled() and (error := task.exception()) is not None:
            self._fail(error)
        self._release()

    async def _run(self, op: str, number: int, message: Message, encoding: Encoding) -> None:
        host = self._host
        try:
            if requires_admin(op):
                await self._check_local_user(op)
            if op == "cancel":
                response = self._cancel(parse_number(message, "stream"))
            elif stream := host.find_stream(op):
                await self._stream(stream, number, message, encoding)
                return
            else:
                response = await host.call(op, message, _timeout_ms(message))
        except NeuroCacheError as error:
            self._write(self._make_failure(number, error), encoding)
            return
        self._write({"id": number, "ok": True, **response}, encoding)

    async def _check_local_user(self, op: str) -> None:
        """On loopback without TLS, admit only the users who can read the server's files anyway."""
        get_info = cast("asyncio.Transport", self._transport).get_extra_info
        if get_info("ssl_object") is not None:
            return
        client, server = get_info("peername"), get_info("sockname")
        if client and server:
            if not parse_ip(server[0]).is_loopback:
                return
            async with self._host.user_lookup_lock:
                if self._is_privileged_user is None:
                    user = await asyncio.to_thread(find_socket_owner, client, server)
                    self._is_privileged_user = user in (0, os.geteuid())
            if self._is_privileged_user:
                return
        raise Forbidden(f"permission denied: run `{op}` as root or as the node's user")

    def _cancel(self, number: int) -> Message:
        task = self._streams.pop(number, None)
        if task is not None:
            task.cancel()
        return {"cancelled": task is not None}

    async def _stream(
        self, handler: StreamHandler, number: int, message: Message, encoding: Encoding
    ) -> None:
        task = asyncio.current_task()
        if number in self._streams or task is None:
            raise InvalidRequest(
                f"request id {number} is already in use by a stream on this connection"
            )
        if len(self._streams) >= STREAM_COUNT_MAX:
            raise InvalidRequest(
                f"too many streams on this connection: the limit is {STREAM_COUNT_MAX}"
            )
        self._streams[number] = task
        try:
            async for event in handler(message):
                while self._is_write_paused and not self.is_over:
                    # All streams wake together, and another may have filled the buffer again.
                    await self._writable.wait()
                if self.is_over:
                    return
                self._write({"id": number, **event}, encoding)
        finally:
            if self._streams.get(number) is task:
                del self._streams[number]

    def _release(self) -> None:
        self._request_count -= 1
        self._after_request()

    def _after_request(self) -> None:
        """After a request completes, resume reading or finish a half-closed connection."""
        if self._is_paused:
            # Deferred, because the caller may be in the middle of applying entries.
            asyncio.get_running_loop().call_soon(self._resume)
        if self._is_ending and not self._request_count:
            self._close_gracefully()


def _timeout_ms(message: Message) -> int:
    if "timeout_ms" not in message:
        return TIMEOUT_MS_DEFAULT
    return min(parse_number(message, "timeout_ms"), TIMEOUT_MS_MAX)


# -- Waiters: one small object per request that is pending in the replica.


class Connection(Protocol):
    """The connection interface through which a waiter responds."""

    is_over: bool

    def end_request(
        self,
        number: int,
        encoding: Encoding,
        make_response: Callable[[ArgumentT], Message],
        argument: ArgumentT,
    ) -> None:
        """Send `make_response(argument)` as the response to the request with ID `number`."""

    def send_error(self, number: int, encoding: Encoding, error: NeuroCacheError) -> None:
        """Send an error response to request ID `number`."""


class WriteWaiter:
    """Future-like object that responds to a client when its write completes."""

    __slots__ = ("_connection", "_encoding", "_number")

    def __init__(self, connection: Connection, number: int, encoding: Encoding) -> None:
        self._connection = connection
        self._number = number
        self._encoding = encoding

    def done(self) -> bool:
        """Whether the client has disconnected, in which case an unproposed write is dropped."""
        return self._connection.is_over

    def set_result(self, applied: Applied[CommandResult]) -> None:
        """Respond with the result of the applied command, which may be a rejection."""
        self._connection.end_request(
            self._number, self._encoding, make_write_response, applied.result
        )

    def set_exception(self, error: NeuroCacheError) -> None:
        """Respond that the write was rejected or that its outcome is unknown."""
        self._connection.send_error(self._number, self._encoding, error)


class ReadWaiter:
    """Future-like object that runs a linearizable read once the local state is current."""

    __slots__ = ("_connection", "_encoding", "_message", "_number", "_read")

    def __init__(
        self,
        connection: Connection,
        number: int,
        encoding: Encoding,
        read: Callable[[Message], Message],
        message: Message,
    ) -> None:
        self._connection = connection
        self._number = number
        self._encoding = encoding
        self._read = read
        self._message = message

    def done(self) -> bool:
        """Whether the client has disconnected."""
        return self._connection.is_over

    def set_result(self, _index: int) -> None:
        """Run the read against the local state and respond."""
        self._connection.end_request(self._number, self._encoding, self._read, self._message)

    def set_exception(self, error: NeuroCacheError) -> None:
        """Respond that this member cannot serve the read."""
        self._connection.send_error(self._number, self._encoding, error)
