"""The state of one request that Python serves, and of its response.

`ClientExchange` provides flow control for the request body and backpressure for the response. The
engine has already parsed the request.

Any call can raise `ClientGone`, which ends the handler without an error. After a `send_*` method or
`finish`, the engine completes the request by itself.
"""

from __future__ import annotations

import asyncio
import enum
from collections import deque
from typing import TYPE_CHECKING

from neuro.abi import calls
from neuro.engine.http.headers import Headers
from neuro.errors import NeuroCacheError

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

    from neuro.native import Engine, RequestEvent

BODY_WINDOW_BYTES = 262_144
"""Flow control window for the request body: four of the engine's largest chunks."""

WRITE_HIGH_BYTES = 262_144
"""High-water mark of queued response bytes (NC_WRITE_HIGH_BYTES), above which a writer waits."""


class ClientGone(NeuroCacheError):
    """The client disconnected or timed out before its response was complete."""

    code = "client_gone"


class Signal:
    """A wake-up signal for a single waiting task. Unlike `asyncio.Event`, it does not stay set."""

    __slots__ = ("_future",)

    def __init__(self) -> None:
        self._future: asyncio.Future[None] | None = None

    async def wait(self) -> None:
        """Wait for the next call of `notify`."""
        self._future = asyncio.get_running_loop().create_future()
        try:
            await self._future
        finally:
            self._future = None

    def notify(self) -> None:
        """Wake the waiting task, if there is one."""
        if self._future is not None and not self._future.done():
            self._future.set_result(None)


class _Stage(enum.Enum):
    WAITING = enum.auto()  # No final response headers have been sent.
    STARTED = enum.auto()  # Headers are sent, and the body follows.
    FINISHED = enum.auto()  # The engine sends the rest.
    GONE = enum.auto()


class ClientExchange:
    """One client request and the means to send its response."""

    __slots__ = (
        "_body",
        "_body_arrival",
        "_body_ended",
        "_engine",
        "_granted_bytes",
        "_queued_bytes",
        "_stage",
        "_writable",
        "headers",
        "reason",
        "request",
        "sent",
        "task",
    )

    def __init__(self, engine: Engine, request: RequestEvent) -> None:
        self._engine = engine
        self._stage = _Stage.WAITING
        self._body: deque[bytes] = deque()
        self._body_ended = not request.has_body
        self._granted_bytes = 0
        self._queued_bytes = 0
        self._body_arrival = Signal()
        self._writable = Signal()
        self.request = request
        self.headers = Headers(request.headers)
        self.task: asyncio.Task[None] | None = None
        self.reason = ""  # The reason shown in the access log.
        self.sent = (0, 0)  # Status and outcome, once they are sent.

    # -------------------------------------------------------------- state

    @property
    def is_gone(self) -> bool:
        """Whether the client has disconnected."""
        return self._stage is _Stage.GONE

    @property
    def is_started(self) -> bool:
        """Whether the final (non-1xx) response headers have been sent."""
        return self._stage is not _Stage.WAITING

    @property
    def is_finished(self) -> bool:
        """Whether the response is complete or the client has disconnected."""
        return self._stage in (_Stage.FINISHED, _Stage.GONE)

    # ------------------------------------------------------- request body

    async def read_body(self) -> AsyncIterator[bytes]:
        """Yield the request body in chunks. The first read sends 100 Continue if the client expects
        it.

        Raises:
            ClientGone: The client disconnected, or the response is complete.
        """
        while True:
            while self._body:
                data = self._body.popleft()
                self._granted_bytes -= len(data)
                if data:
                    yield data
            if self._body_ended:
                return
            self._require_present()
            if self._granted_bytes <= BODY_WINDOW_BYTES // 2:
                count = BODY_WINDOW_BYTES - self._granted_bytes
                self._granted_bytes += count
                self._check(self._engine.read(self.request.request, count))
            await self._body_arrival.wait()

    # ----------------------------------------------------------- response

    def send_bytes(
        self, status: int, headers: Headers, body: bytes, *, outcome: int, close: bool = False
    ) -> None:
        """Send a complete response whose body is in memory."""
        is_bodiless = not body or status in (204, 304) or self.request.method == b"HEAD"
        self._begin(
            status, headers, length=len(body), outcome=outcome, close=close, more=not is_bodiless
        )
        self._stage = _Stage.FINISHED if is_bodiless else _Stage.STARTED
        if not is_bodiless:
            self._check(self._engine.write(self.request.request, body))
            self.finish()

    def send_headers(
        self, status: int, headers: Headers, *, length: int | None, outcome: int
    ) -> None:
        """Send a response without a body. `length` is the Content-Length, as for HEAD."""
        self._begin(status, headers, length=length, outcome=outcome)
        self._stage = _Stage.FINISHED

    def start(
        self,
        status: int,
        headers: Headers,
        *,
        length: int | None,
        outcome: int,
        close: bool = False,
    ) -> None:
        """Send the response headers. If there is a body, continue with `write` and `finish`."""
        self._begin(status, headers, length=length, outcome=outcome, close=close)
        is_bodiless = length == 0 or status in (204, 304) or self.request.method == b"HEAD"
        self._stage = _Stage.FINISHED if is_bodiless else _Stage.STARTED

    async def write(self, data: bytes) -> None:
        """Queue response body bytes, then wait while more than `WRITE_HIGH_BYTES` are unsent.

        Raises:
            ClientGone: The client has disconnected.
        """
        self.put(data)
        while self._queued_bytes > WRITE_HIGH_BYTES:
            await self._writable.wait()
            self._require_present()

    def put(self, data: bytes) -> None:
        """Queue a small amount of response body without waiting for backpressure."""
        self._require_present()
        self._queued_bytes += len(data)
        self._check(self._engine.write(self.request.request, data))

    def put_object(self, handle: int, offset: int, length: int) -> None:
        """Queue a range of a cached object for zero-copy sending.

        The caller's pin is needed only until this returns.
        """
        self._require_present()
        self._queued_bytes += length
        self._check(self._engine.write_object(self.request.request, handle, offset, length))

    def finish(self) -> None:
        """Mark the response body as complete."""
        self._check(self._engine.finish(self.request.request))
        self._stage = _Stage.FINISHED

    def send_object(
        self,
        handle: int,
        status: int,
        headers: Headers,
        *,
        length: int | None,
        outcome: int,
        offset: int = 0,
    ) -> None:
        """Send a response whose body is `length` bytes of a cached object, starting at `offset`.

        The caller's pin is needed only until this returns.
        """
        self._begin(
            status, headers, length=length, outcome=outcome, object_handle=handle, offset=offset
        )
        self._stage = _Stage.FINISHED

    def abort(self) -> None:
        """Abort the response, so that the client cannot mistake a truncated body for a complete
        one.
        """
        if self._stage not in (_Stage.GONE, _Stage.FINISHED):
            self._stage = _Stage.FINISHED
            self._engine.abort(self.request.request)

    # ------------------------------------------ events from the dispatcher

    def on_body(self, data: bytes, is_last: bool) -> None:
        """Buffer a chunk of the request body from the engine, and wake its reader."""
        self._body.append(data)
        self._body_ended = self._body_ended or is_last
        self._body_arrival.notify()

    def on_writable(self) -> None:
        """Resume the writer, because the engine's send queue is below its low-water mark."""
        self._queued_bytes = 0
        self._writable.notify()

    def on_closed(self, is_complete: bool) -> None:
        """Record that the engine has ended the request, and wake any waiting reader or writer."""
        self._stage = _Stage.FINISHED if is_complete else _Stage.GONE
        self._granted_bytes = 0  # A reader then requests more and sees the end.
        self._body_arrival.notify()
        self._writable.notify()

    def abandon(self) -> None:
        """Cancel the request's handler task, because the client has disconnected."""
        if self.task is not None:
            self.task.cancel()

    # ------------------------------------------------------------ helpers

    def _begin(
        self,
        status: int,
        headers: Headers,
        *,
        length: int | None,
        outcome: int,
        object_handle: int = 0,
        offset: int = 0,
        close: bool = False,
        more: bool = False,
    ) -> None:
        self._require_present()
        calls.set_log_reason(self._engine, self.request.request, self.reason)
        self.sent = (status, outcome)
        self._check(
            self._engine.respond(
                self.request.request,
                status,
                headers.to_bytes(),
                length=length,
                outcome=outcome,
                object_handle=object_handle,
                offset=offset,
                close=close,
                more=more,
            )
        )

    def _check(self, is_present: bool) -> None:
        if not is_present:
            self._stage = _Stage.GONE
            raise ClientGone

    def _require_present(self) -> None:
        if self._stage is _Stage.GONE:
            raise ClientGone
