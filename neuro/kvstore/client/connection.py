"""One multiplexed connection of the KV client.

It assigns request IDs and matches responses to them. Retries are left to `client`.
"""

from __future__ import annotations

import asyncio
import contextlib
from typing import TYPE_CHECKING, Any, Final

from neuro.errors import FrameError
from neuro.framing import HEADER_BYTES, MSGPACK, FrameDecoder, FrameEncoder
from neuro.kvstore.client.retry import ConnectionLost, make_rejected_error, make_unreachable
from neuro.kvstore.client_protocol.errors import ClientError, make_client_error
from neuro.kvstore.client_protocol.request_limits import check_request

if TYPE_CHECKING:
    import ssl

    from neuro.util.units import Address

Message = dict[str, Any]
_READ_BYTES: Final = 256 << 10
EVENT_COUNT_MAX: Final = 64
"""Events buffered per stream. A full buffer blocks the whole connection, so a stream should have
its own.
"""
FRESH_S: Final = 1.0
"""A member that sent data within this many seconds is assumed to be alive."""


class ClientConnection:
    """Connection to one member that carries many concurrent requests."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader = reader
        self._writer = writer
        self._encoder = FrameEncoder()
        self._decoder = FrameDecoder()
        self._last_number = 0
        self._waiting: dict[int, asyncio.Future[Message]] = {}
        self._streams: dict[int, asyncio.Queue[Message | ClientError]] = {}
        self._loop = asyncio.get_running_loop()
        self._received_s = -FRESH_S
        self._task = asyncio.create_task(self._receive())

    @classmethod
    async def open(cls, endpoint: Address, tls: ssl.SSLContext | None) -> ClientConnection:
        """Connect and wait for a first response, since a hung member still accepts connections.

        Raises:
            ClusterUnreachable: The connection or the TLS handshake failed.
            ClientError: The node does not serve KV clients.
        """
        try:
            reader, writer = await asyncio.open_connection(endpoint.host, endpoint.port, ssl=tls)
        except OSError as error:
            raise make_unreachable(endpoint, error) from error
        connection = cls(reader, writer)
        try:
            await connection.ping()
        except ConnectionLost as error:
            await connection.close()
            raise make_rejected_error(endpoint, has_tls=tls is not None) from error
        except BaseException:
            await connection.close()
            raise
        return connection

    async def ping(self) -> None:
        """Wait for a response to a status request, unless the member sent data recently."""
        if self._loop.time() - self._received_s > FRESH_S:
            await self.request({"op": "status"})

    @property
    def is_open(self) -> bool:
        """Whether requests can be sent."""
        return not self._task.done()

    async def close(self) -> None:
        """Close the connection and fail its pending requests."""
        self._task.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await self._task
        self._writer.close()
        with contextlib.suppress(OSError):
            await self._writer.wait_closed()

    async def request(self, message: Message) -> Message:
        """Send a request and return its response.

        Raises:
            ConnectionLost: The connection ended before the response arrived.
            ClientError: The server rejected the request.
        """
        number = self._next_request_id()
        response: asyncio.Future[Message] = self._loop.create_future()
        self._waiting[number] = response
        try:
            self._send({"id": number, **message})
            return await response
        finally:
            self._waiting.pop(number, None)

    def open_stream(self, message: Message) -> int:
        """Send a streaming request and return its ID for `next_event`."""
        number = self._next_request_id()
        self._streams[number] = asyncio.Queue(EVENT_COUNT_MAX)
        self._send({"id": number, **message})
        return number

    async def next_event(self, number: int) -> Message:
        """Wait for the next event of the stream with ID `number`.

        Raises:
            ConnectionLost: The connection ended.
            ClientError: The server ended the stream with an error.
        """
        event = await self._streams[number].get()
        if isinstance(event, ClientError):
            raise event
        return event

    def _next_request_id(self) -> int:
        self._last_number += 1
        return self._last_number

    def _send(self, message: Message) -> None:
        data = self._encoder.encode(message, MSGPACK)
        check_request(len(data) - HEADER_BYTES)
        if not self.is_open:
            raise ConnectionLost("the connection is closed", is_certain=True)
        self._writer.write(data)

    async def _receive(self) -> None:
        reason = "the server closed the connection"
        try:
            while data := await self._reader.read(_READ_BYTES):
                self._received_s = self._loop.time()
                self._decoder.feed(data)
                for message, _ in self._decoder:
                    await self._deliver(message)
        except (OSError, FrameError) as error:
            reason = f"connection lost: {error}"
        finally:
            self._abandon(reason)

    async def _deliver(self, message: Message) -> None:
        number = message.get("id")
        is_error = message.get("ok") is False
        error = make_client_error(message.get("error") or {}) if is_error else None
        response = self._waiting.get(number) if isinstance(number, int) else None
        if response is not None and not response.done():
            if error is not None:
                response.set_exception(error)
            else:
                response.set_result(message)
        elif (events := self._streams.get(number)) is not None:  # type: ignore[arg-type]
            await events.put(message if error is None else error)

    def _abandon(self, reason: str) -> None:
        for response in self._waiting.values():
            if not response.done():
                response.set_exception(ConnectionLost(reason))
        for events in self._streams.values():
            if events.full():
                events.get_nowait()
            events.put_nowait(ConnectionLost(reason))
