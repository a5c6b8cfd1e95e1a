"""Output side of a KV API connection: encodes responses and defers them for slow clients.

`connection` subclasses the writer to read and dispatch requests.
"""

from __future__ import annotations

import asyncio
import logging
from abc import abstractmethod
from collections import deque
from typing import TYPE_CHECKING, Any, Final, Protocol, TypeVar

from neuro.errors import FrameError, FrameTooLarge, NeuroCacheError
from neuro.framing import JSON, Encoding, FrameEncoder
from neuro.kvstore.client_protocol.json_bytes import make_json_ready
from neuro.kvstore.state_machine import CommandResult

if TYPE_CHECKING:
    from collections.abc import Callable

    from neuro.kvstore.server.backpressure import Backpressure
    from neuro.kvstore.server.extensions import Message

LARGE_BYTES: Final = 16 << 10
"""Responses of at least this size count against the budget of the event loop iteration."""
ArgumentT = TypeVar("ArgumentT")
_logger = logging.getLogger(__name__)


class ResponseHost(Protocol):
    """The server interface that a response writer uses."""

    backpressure: Backpressure

    def describe_error(self, error: NeuroCacheError) -> Message:
        """Format an error for an API response."""


class ResponseWriter(asyncio.Protocol):
    """Base class of a client connection that writes responses with flow control."""

    def __init__(self, host: ResponseHost) -> None:
        self._backpressure = host.backpressure
        self._describe_error = host.describe_error
        self._encoder = FrameEncoder()
        self._transport: asyncio.Transport | None = None
        self._deferred: deque[tuple[int, Encoding, Callable[[Any], Message], Any]] = deque()
        """Responses deferred until the send buffer has space."""
        self._writable = asyncio.Event()
        self._writable.set()
        self._is_write_paused = False
        """The inverse of `_writable`, as a plain attribute because every request checks it."""
        self.is_over = False

    @abstractmethod
    def _release(self) -> None:
        """Account for a completed request."""

    @abstractmethod
    def _resume(self) -> None:
        """Resume reading requests after the send buffer has drained."""

    def pause_writing(self) -> None:
        """Defer further responses because the send buffer is full."""
        self._writable.clear()
        self._is_write_paused = True
        self._backpressure.mark_slow(self)

    def resume_writing(self) -> None:
        """Send the deferred responses now that the send buffer has drained."""
        self._writable.set()
        self._is_write_paused = False
        self._backpressure.forget(self)
        self.flush_deferred()
        self._resume()

    @property
    def unsent_bytes(self) -> int:
        """Response bytes still in the transport's send buffer."""
        return self._transport.get_write_buffer_size() if self._transport is not None else 0

    def disconnect(self) -> None:
        """Close the connection immediately, discarding unsent and deferred responses."""
        self.is_over = True
        self._drop_deferred()
        if self._transport is not None:
            self._transport.abort()

    def _drop_deferred(self) -> None:
        while self._deferred:
            for value in _list_pinned_values(self._deferred.popleft()[3]):
                self._backpressure.unpin(value)

    def flush_deferred(self) -> None:
        """Send the responses that flow control postponed, in order.

        Stops when the send buffer is full, or when the server has reached its limit on response
        bytes per event loop iteration.
        """
        while self._deferred and not (self._is_write_paused or self.is_over):
            if self._backpressure.is_busy:
                self._backpressure.schedule_flush(self)
                return
            deferred = self._deferred.popleft()
            for value in _list_pinned_values(deferred[3]):
                self._backpressure.unpin(value)
            self._respond(*deferred)

    def end_request(
        self,
        number: int,
        encoding: Encoding,
        make_response: Callable[[ArgumentT], Message],
        argument: ArgumentT,
    ) -> None:
        """Send `make_response(argument)` as the response to the request with ID `number`.

        If the send buffer is full or the server is busy, the response is queued and built later.
        """
        if self.is_over:
            return
        if not (self._is_write_paused or self._deferred or self._backpressure.is_busy):
            self._respond(number, encoding, make_response, argument)
            return
        self._deferred.append((number, encoding, make_response, argument))
        values = _list_pinned_values(argument)
        for value in values:
            self._backpressure.pin(value)
        if not self._is_write_paused:
            self._backpressure.schedule_flush(self)
        elif values:
            self._backpressure.mark_slow(self)

    def send_error(self, number: int, encoding: Encoding, error: NeuroCacheError) -> None:
        """Send an error response to request ID `number`."""
        if not self.is_over:
            self._write(self._make_failure(number, error), encoding)
            self._release()

    def _respond(
        self,
        number: int,
        encoding: Encoding,
        make_response: Callable[[ArgumentT], Message],
        argument: ArgumentT,
    ) -> None:
        try:
            self._write({"id": number, "ok": True, **make_response(argument)}, encoding)
        except NeuroCacheError as error:
            self._write(self._make_failure(number, error), encoding)
        except Exception as bug:  # noqa: BLE001  (a bug must not leave the client waiting)
            self._fail(bug)
        self._release()

    def _close_gracefully(self) -> None:
        """Close the connection after the buffered data has been sent."""
        self.is_over = True
        if self._transport is not None:
            self._transport.close()

    def _fail(self, error: BaseException) -> None:
        """Log an internal error and close the connection, so the client does not wait forever."""
        _logger.error("kv request failed unexpectedly", exc_info=error)
        self._close_gracefully()

    def _make_failure(self, number: int, error: NeuroCacheError) -> Message:
        return {"id": number, "ok": False, "error": self._describe_error(error)}

    def _write(self, message: dict[str, Any], encoding: Encoding) -> None:
        if self.is_over or self._transport is None or self._transport.is_closing():
            return
        data = self._encode(message, encoding)
        if len(data) >= LARGE_BYTES:
            self._backpressure.record_response(len(data))
        self._transport.write(data)

    def _encode(self, message: dict[str, Any], encoding: Encoding) -> bytes:
        encode = self._encoder.encode
        try:
            if encoding != JSON:
                return encode(message, encoding)
            try:
                return encode(make_json_ready(message), encoding)
            except FrameTooLarge:
                # JSON escaping inflated control characters. Every response fits in base64.
                return encode(make_json_ready(message, has_text=False), encoding)
        except FrameError as error:
            return encode(self._make_failure(message["id"], error), encoding)


def _list_pinned_values(argument: object) -> list[bytes]:
    """Return the values that a deferred transaction response keeps in memory."""
    reads = argument.details.get("results", ()) if isinstance(argument, CommandResult) else ()
    return [read["value"] for read in reads if "value" in read]
