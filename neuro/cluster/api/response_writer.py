"""Output side of a KV API connection: encodes responses and defers them for slow clients.

`connection` subclasses the writer to read and dispatch requests.
"""

from __future__ import annotations

import asyncio
import logging
from abc import abstractmethod
from collections import deque
from typing import TYPE_CHECKING, Any, Final, Protocol, TypeVar

from neuro.cluster.kv import Outcome
from neuro.cluster.protocol.json_bytes import make_json_ready
from neuro.errors import FrameError, FrameTooLarge, NeuroCacheError
from neuro.framing import JSON, Encoding, FrameEncoder

if TYPE_CHECKING:
    from collections.abc import Callable

    from neuro.cluster.api.backpressure import Backlog
    from neuro.cluster.api.handlers import Message

LARGE_BYTES: Final = 16 << 10
"""Responses of at least this size count against the budget of the event loop iteration."""
ArgumentT = TypeVar("ArgumentT")
_logger = logging.getLogger(__name__)


class AnswerHost(Protocol):
    """The server interface that a response writer uses."""

    backlog: Backlog

    def describe_error(self, error: NeuroCacheError) -> Message:
        """Format an error for an API response."""


class Answers(asyncio.Protocol):
    """Base class of a client connection that writes responses with flow control."""

    def __init__(self, host: AnswerHost) -> None:
        self._backlog = host.backlog
        self._describe_error = host.describe_error
        self._encoder = FrameEncoder()
        self._transport: asyncio.Transport | None = None
        self._held: deque[tuple[int, Encoding, Callable[[Any], Message], Any]] = deque()
        """Responses deferred until the send buffer has space."""
        self._has_room = asyncio.Event()
        self._has_room.set()
        self._is_clogged = False
        """The inverse of `_writable`, as a plain attribute because every request checks it."""
        self.is_over = False

    @abstractmethod
    def _release(self) -> None:
        """Account for a completed request."""

    @abstractmethod
    def _go_on(self) -> None:
        """Resume reading requests after the send buffer has drained."""

    def pause_writing(self) -> None:
        """Defer further responses because the send buffer is full."""
        self._has_room.clear()
        self._is_clogged = True
        self._backlog.note_slow(self)

    def resume_writing(self) -> None:
        """Send the deferred responses now that the send buffer has drained."""
        self._has_room.set()
        self._is_clogged = False
        self._backlog.forget(self)
        self.answer_held()
        self._go_on()

    @property
    def unsent_bytes(self) -> int:
        """Response bytes still in the transport's send buffer."""
        return self._transport.get_write_buffer_size() if self._transport is not None else 0

    def cut_off(self) -> None:
        """Close the connection immediately, discarding unsent and deferred responses."""
        self.is_over = True
        self._drop_held()
        if self._transport is not None:
            self._transport.abort()

    def _drop_held(self) -> None:
        while self._held:
            for value in _find_values(self._held.popleft()[3]):
                self._backlog.unpin(value)

    def answer_held(self) -> None:
        """Send deferred responses until the send buffer or the iteration budget is full."""
        while self._held and not (self._is_clogged or self.is_over):
            if self._backlog.is_busy:
                self._backlog.wait(self)
                return
            held = self._held.popleft()
            for value in _find_values(held[3]):
                self._backlog.unpin(value)
            self._answer(*held)

    def end_request(
        self,
        number: int,
        encoding: Encoding,
        make_answer: Callable[[ArgumentT], Message],
        argument: ArgumentT,
    ) -> None:
        """Respond to request ID `number`, deferring `make_response` if the client is slow."""
        if self.is_over:
            return
        if not (self._is_clogged or self._held or self._backlog.is_busy):
            self._answer(number, encoding, make_answer, argument)
            return
        self._held.append((number, encoding, make_answer, argument))
        values = _find_values(argument)
        for value in values:
            self._backlog.pin(value)
        if not self._is_clogged:
            self._backlog.wait(self)
        elif values:
            self._backlog.note_slow(self)

    def refuse(self, number: int, encoding: Encoding, error: NeuroCacheError) -> None:
        """Send an error response to request ID `number`."""
        if not self.is_over:
            self._write(self._make_failure(number, error), encoding)
            self._release()

    def _answer(
        self,
        number: int,
        encoding: Encoding,
        make_answer: Callable[[ArgumentT], Message],
        argument: ArgumentT,
    ) -> None:
        try:
            self._write({"id": number, "ok": True, **make_answer(argument)}, encoding)
        except NeuroCacheError as error:
            self._write(self._make_failure(number, error), encoding)
        except Exception as bug:  # noqa: BLE001  (a bug must not leave the client waiting)
            self._fail(bug)
        self._release()

    def _abort(self) -> None:
        """Close the connection after the buffered data has been sent."""
        self.is_over = True
        if self._transport is not None:
            self._transport.close()

    def _fail(self, error: BaseException) -> None:
        """Log an internal error and close the connection, so the client does not wait forever."""
        _logger.error("kv request failed unexpectedly", exc_info=error)
        self._abort()

    def _make_failure(self, number: int, error: NeuroCacheError) -> Message:
        return {"id": number, "ok": False, "error": self._describe_error(error)}

    def _write(self, message: dict[str, Any], encoding: Encoding) -> None:
        if self.is_over or self._transport is None or self._transport.is_closing():
            return
        data = self._encode(message, encoding)
        if len(data) >= LARGE_BYTES:
            self._backlog.note_answer(len(data))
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


def _find_values(argument: object) -> list[bytes]:
    """Return the values that a deferred transaction response keeps in memory."""
    reads = argument.facts.get("results", ()) if isinstance(argument, Outcome) else ()
    return [read["value"] for read in reads if "value" in read]
