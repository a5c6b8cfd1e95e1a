"""One connection of the client API: frames in, answers out, as many at a time as its bounds allow.

Owns the connection's bounds and the pairing of answers with requests. Never knows what a request
means (`requests` does). Writes and reads wait as one small object each, told by the replica itself;
only what is rare or has many answers runs as a task.
"""

from __future__ import annotations

import asyncio
import logging
from typing import TYPE_CHECKING, Final, Protocol, TypeVar, cast

from neuro.cluster.api.backpressure import UNSENT_BYTES_MAX
from neuro.cluster.api.handlers import Message, Requests, answer_write, is_local, take_number
from neuro.cluster.api.response_writer import AnswerHost, Answers
from neuro.cluster.protocol.errors import InvalidRequest
from neuro.cluster.protocol.permissions import ClientRole, check_allowed
from neuro.cluster.protocol.request_limits import REQUEST_BYTES_MAX
from neuro.errors import FrameError, NeuroCacheError
from neuro.framing import JSON, Encoding, FrameDecoder

if TYPE_CHECKING:
    import ssl
    from collections.abc import Callable

    from neuro.cluster.api.stream import Streams
    from neuro.cluster.kv import Outcome
    from neuro.cluster.replica import Applied, Replica

REQUEST_COUNT_MAX: Final = 256
"""Requests of one connection at a time; more wait in its socket."""
STREAM_COUNT_MAX: Final = 128
"""Fewer than requests, so that a connection full of watches can still cancel one."""
TIMEOUT_MS_DEFAULT: Final = 5_000
TIMEOUT_MS_MAX: Final = 600_000
_logger = logging.getLogger(__name__)
ArgumentT = TypeVar("ArgumentT")


class Host(AnswerHost, Protocol):
    """What a connection needs from the server it belongs to."""

    requests: Requests
    replica: Replica[Outcome]
    streams: Streams

    def admit(self, connection: ApiConnection) -> bool:
        """Whether there is room for one more."""

    def believes(self, transport: asyncio.Transport) -> bool:
        """Whether the certificate at the other end of a TLS connection counts."""

    def left(self, connection: ApiConnection) -> None:
        """It is over."""


class ApiConnection(Answers):
    """One client."""

    def __init__(self, host: Host) -> None:
        super().__init__(host)
        self._host = host
        self._decoder = FrameDecoder(frame_bytes_max=REQUEST_BYTES_MAX)
        self._request_count = 0
        self._tasks: set[asyncio.Task[None]] = set()
        self._streams: dict[int, asyncio.Task[None]] = {}
        self._is_held = False
        self._is_ending = False
        self._role = ClientRole.ADMIN
        self._is_admin = True
        self.used_s = 0.0
        """When the client was heard last."""

    @property
    def is_idle(self) -> bool:
        """True when the client waits for nothing."""
        return not self._request_count

    # -- asyncio.Protocol

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """A client came; one too many is sent away."""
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
            if not self._host.believes(self._transport):
                self.is_over = True
                self._transport.abort()
                return
            self._role = self._read_role(tls)
            self._is_admin = self._role is ClientRole.ADMIN

    def _read_role(self, tls: ssl.SSLObject) -> ClientRole:
        # Imported here: a client that loads this package needs no cryptography without TLS.
        from neuro.cluster.pki.ca import CertificateError, read_role  # noqa: PLC0415

        try:
            return read_role(tls.getpeercert(binary_form=True) or b"")
        except CertificateError as error:
            _logger.warning("unknown role in client certificate", extra={"reason": str(error)})
            return ClientRole.READER

    def data_received(self, data: bytes) -> None:
        """Bytes from the client."""
        if self.is_over or self._is_ending:
            return
        self.used_s = self._loop.time()
        self._decoder.feed(data)
        self._take()

    def eof_received(self) -> bool:
        """The client asks no more: what it asked for is answered first, streams end."""
        self._is_ending = True
        for task in self._streams.values():
            task.cancel()
        transport = cast("asyncio.Transport", self._transport)
        # Half a TLS connection can not stay open.
        stays = self._request_count > 0 and transport.get_extra_info("ssl_object") is None
        return stays and not self.is_over

    def connection_lost(self, _error: Exception | None) -> None:
        """The client left: what it still waits for is nobody's."""
        self.is_over = True
        self._drop_held()
        self._backlog.forget(self)
        self._has_room.set()
        for task in self._tasks:
            task.cancel()
        self._host.left(self)

    # -- requests

    async def close(self) -> None:
        """Ends the connection; what was asked is abandoned."""
        self.is_over = True
        tasks = list(self._tasks)
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        if self._transport is not None:
            self._transport.close()

    def _take(self) -> None:
        """Begins what has arrived, as far as there is room."""
        try:
            while self._request_count < REQUEST_COUNT_MAX and not self._is_clogged:
                item = next(self._decoder, None)
                if item is None:
                    return
                self._begin(item[0], item[1])
                if self.is_over:
                    return
        except FrameError as error:
            self._write({"id": 0, "ok": False, "error": self._host.describe_error(error)}, JSON)
            self._is_ending = True
            self._abort()
            return
        if not self._is_held and self._transport is not None:
            self._is_held = True
            self._transport.pause_reading()

    def _go_on(self) -> None:
        """There is room again."""
        if self._is_held and not self.is_over and not self._is_ending:
            self._is_held = False
            cast("asyncio.Transport", self._transport).resume_reading()
            self._take()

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
            if (write := host.requests.writes.get(op)) is not None:
                timeout_ms = _timeout_ms(message)
                payload, frees = write(message)
                waiter = WriteWaiter(self, number, encoding)
                host.replica.submit(payload, waiter, frees_space=frees, timeout_ms=timeout_ms)
            elif (read := host.requests.reads.get(op)) is not None:
                timeout_ms = _timeout_ms(message)
                reader = ReadWaiter(self, number, encoding, read, message)
                if is_local(message):
                    reader.set_result(0)
                else:
                    host.replica.submit_read(reader, timeout_ms=timeout_ms)
            else:
                self._spawn(op, number, message, encoding)
        except NeuroCacheError as error:
            self.refuse(number, encoding, error)
        except Exception as bug:  # noqa: BLE001  (a bug of ours: nobody may wait for ever)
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
            if op == "cancel":
                answer = self._cancel(take_number(message, "stream"))
            elif op in host.streams.names:
                await self._stream(number, message, encoding)
                return
            elif (call := host.requests.calls.get(op)) is not None:
                answer = await call(message, _timeout_ms(message))
            else:
                raise InvalidRequest(f"unknown operation `{op}`")
        except NeuroCacheError as error:
            self._write(self._make_failure(number, error), encoding)
            return
        self._write({"id": number, "ok": True, **answer}, encoding)

    def _cancel(self, number: int) -> Message:
        task = self._streams.pop(number, None)
        if task is not None:
            task.cancel()
        return {"cancelled": task is not None}

    async def _stream(self, number: int, message: Message, encoding: Encoding) -> None:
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
            async for event in self._host.streams.open(message):
                while self._is_clogged and not self.is_over:
                    # Woken together with others, who may have filled it again.
                    await self._has_room.wait()
                if self.is_over:
                    return
                self._write({"id": number, **event}, encoding)
        finally:
            if self._streams.get(number) is task:
                del self._streams[number]

    def _release(self) -> None:
        self._request_count -= 1
        self._look_around()

    def _look_around(self) -> None:
        """Fewer requests wait: goes on, or ends."""
        if self._is_held:
            # Not now: the caller may be in the middle of applying entries.
            asyncio.get_running_loop().call_soon(self._go_on)
        if self._is_ending and not self._request_count:
            self._abort()


def _timeout_ms(message: Message) -> int:
    if "timeout_ms" not in message:
        return TIMEOUT_MS_DEFAULT
    return min(take_number(message, "timeout_ms"), TIMEOUT_MS_MAX)


# -- What waits for the replica on behalf of a client: one small object a request.


class Connection(Protocol):
    """Where answers go."""

    is_over: bool

    def end_request(
        self,
        number: int,
        encoding: Encoding,
        make_answer: Callable[[ArgumentT], Message],
        argument: ArgumentT,
    ) -> None:
        """Answers a request that waited."""

    def refuse(self, number: int, encoding: Encoding, error: NeuroCacheError) -> None:
        """Answers a request that waited with its failure."""


class WriteWaiter:
    """A command under way."""

    __slots__ = ("_connection", "_encoding", "_number")

    def __init__(self, connection: Connection, number: int, encoding: Encoding) -> None:
        self._connection = connection
        self._number = number
        self._encoding = encoding

    def done(self) -> bool:
        """True when the client has left; what is not proposed yet is dropped then."""
        return self._connection.is_over

    def set_result(self, applied: Applied[Outcome]) -> None:
        """It took effect, or the machine refused it."""
        self._connection.end_request(self._number, self._encoding, answer_write, applied.result)

    def set_exception(self, error: NeuroCacheError) -> None:
        """It was refused, or its outcome is not known."""
        self._connection.refuse(self._number, self._encoding, error)


class ReadWaiter:
    """A read that waits until the local state is new enough."""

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
        """True when the client has left."""
        return self._connection.is_over

    def set_result(self, _index: int) -> None:
        """Now is the moment to read."""
        self._connection.end_request(self._number, self._encoding, self._read, self._message)

    def set_exception(self, error: NeuroCacheError) -> None:
        """It can not be read here."""
        self._connection.refuse(self._number, self._encoding, error)
