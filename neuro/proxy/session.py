"""One client request that the engine handed over, and the answer to it.

Owns: the body's credits, the answer's state, back-pressure towards the client. Never: deciding what
to answer, parsing (the engine has one parser, and this object shows what it found).

Every call may find that the client has left: then it raises ClientGone, which ends the handler
quietly. After `answer_*` or `finish` the request belongs to the engine alone.
"""

from __future__ import annotations

import asyncio
import enum
from collections import deque
from typing import TYPE_CHECKING, Protocol

from neuro.cache import WORDS, Outcome
from neuro.errors import NeuroCacheError
from neuro.http.headers import FieldLine, Fields

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable, Iterable

    from neuro.native import RequestEvent
    from neuro.proxy.decision_log import Decisions
    from neuro.rules.cors_and_error_pages import Page

BODY_WINDOW_BYTES = 262_144
"""Request body bytes granted ahead of the handler: four of the engine's largest pieces."""

WRITE_HIGH_BYTES = 262_144
"""NC_WRITE_HIGH_BYTES: beyond this a writer waits for the engine."""


class AnswerSink(Protocol):
    """Who sends: the native engine, or a connection of another node.

    Each call gives False when the client has left already.
    """

    def inform(self, request: int, status: int, fields: bytes) -> bool: ...
    def read(self, request: int, count: int) -> bool: ...
    def answer(
        self,
        request: int,
        status: int,
        fields: bytes,
        *,
        length: int | None,
        outcome: int,
        object_handle: int = 0,
        offset: int = 0,
        close: bool = False,
        more: bool = False,
    ) -> bool: ...
    def write(self, request: int, data: bytes | bytearray | memoryview) -> bool: ...
    def write_object(self, request: int, object_handle: int, offset: int, length: int) -> bool: ...
    def finish(self, request: int) -> bool: ...
    def abort(self, request: int) -> bool: ...


class ClientGone(NeuroCacheError):
    """The client left, or was cut for a timeout, before its answer was complete."""

    code = "client_gone"


class BodyWithheld(NeuroCacheError):
    """The client awaited 100 (Continue) and was answered instead, so its body will not come."""

    code = "body_withheld"


class Signal:
    """Wakes the one task that waits for it."""

    __slots__ = ("_future",)

    def __init__(self) -> None:
        self._future: asyncio.Future[None] | None = None

    async def wait(self) -> None:
        """Until the next `give`."""
        self._future = asyncio.get_running_loop().create_future()
        try:
            await self._future
        finally:
            self._future = None

    def give(self) -> None:
        """Does nothing where nobody waits."""
        if self._future is not None and not self._future.done():
            self._future.set_result(None)


class _Stage(enum.Enum):
    WAITING = enum.auto()  # nothing final has been said
    STARTED = enum.auto()  # a head is out, body bytes follow
    ANSWERED = enum.auto()  # the rest is the engine's
    GONE = enum.auto()


class ClientExchange:
    """A request, and the one answer it gets. Made by the bridge.

    One task answers. Another one may read the body meanwhile: an origin may answer before it has
    read all.
    """

    __slots__ = (
        "_body",
        "_body_arrival",
        "_body_ended",
        "_engine",
        "_granted_bytes",
        "_is_withheld",
        "_queued_bytes",
        "_room",
        "_stage",
        "_turn",
        "added",
        "answered",
        "decisions",
        "fields",
        "flight_key",
        "keep",
        "notes",
        "pages",
        "reason",
        "request",
        "requeue",
        "shows_outcome",
        "task",
    )

    def __init__(self, engine: AnswerSink, request: RequestEvent) -> None:
        self._engine = engine
        self._stage = _Stage.WAITING
        self._body: deque[bytes] = deque()
        self._body_ended = not request.has_body
        self._granted_bytes = 0
        self._queued_bytes = 0
        self._is_withheld = request.expects_continue  # until the body is asked for
        self._body_arrival = Signal()
        self._room = Signal()
        self._turn = Signal()
        self.request = request
        self.fields = Fields(request.fields)
        self.task: asyncio.Task[None] | None = None
        self.keep: Callable[[asyncio.Task[None]], None] | None = None
        """Takes the task over when the client leaves: what it fetches is for others too."""
        self.requeue: Callable[[ClientExchange], None] | None = None
        """Puts the request back into the fair queue; None if it did not come through one."""
        self.added: tuple[FieldLine, ...] = ()  # lines that the site adds to whatever the answer is
        self.shows_outcome = False  # by X-Cache
        self.pages: tuple[Page, ...] = ()
        self.reason = ""  # why the answer is what it is, for the access log
        self.answered = (0, 0)  # status and outcome, once they are told
        self.notes: dict[int, str] | None = None
        self.decisions: Decisions | None = None  # where what was decided is remembered
        self.flight_key = request.key  # of requests that wait for the same answer

    # -------------------------------------------------------------- state

    @property
    def is_gone(self) -> bool:
        """Whether the client has left."""
        return self._stage is _Stage.GONE

    @property
    def is_started(self) -> bool:
        """Whether a final head has been sent."""
        return self._stage is not _Stage.WAITING

    @property
    def is_answered(self) -> bool:
        """Whether nothing is left to do for the handler."""
        return self._stage in (_Stage.ANSWERED, _Stage.GONE)

    async def wait_for_turn(self) -> None:
        """Wait in the fair queue again, after an event that wakes many requests at once."""
        if self.requeue is not None:
            self.requeue(self)
            await self._turn.wait()

    def on_turn(self) -> None:
        """End `wait_for_turn`; does nothing if the handler has been cancelled since."""
        self._turn.give()

    # ------------------------------------------------------- request body

    async def read_body(self) -> AsyncIterator[bytes]:
        """The request's body as it arrives; the first read sends 100 (Continue) where awaited.

        It goes on while the answer is on its way, and ends with it.

        Raises:
            ClientGone: the client left before the end, or has its whole answer.
            BodyWithheld: the answer began before the first read.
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
            if self._is_withheld and self.is_started:
                raise BodyWithheld
            self._is_withheld = False
            if self._granted_bytes <= BODY_WINDOW_BYTES // 2:
                count = BODY_WINDOW_BYTES - self._granted_bytes
                self._granted_bytes += count
                self._check(self._engine.read(self.request.request, count))
            await self._body_arrival.wait()

    # ------------------------------------------------------------- answer

    def inform(self, status: int, lines: Iterable[FieldLine]) -> None:
        """A 1xx answer on the way, 101 excepted. Source: RFC 9110 section 15.2."""
        if self._stage is _Stage.WAITING:
            self._engine.inform(self.request.request, status, Fields(lines).to_bytes())

    def answer_bytes(
        self, status: int, fields: Fields, body: bytes, *, outcome: int, close: bool = False
    ) -> None:
        """A whole answer that is at hand; head and body leave together."""
        is_bodiless = not body or status in (204, 304) or self.request.method == b"HEAD"
        self._begin(
            status, fields, length=len(body), outcome=outcome, close=close, more=not is_bodiless
        )
        self._stage = _Stage.ANSWERED if is_bodiless else _Stage.STARTED
        if not is_bodiless:
            self._check(self._engine.write(self.request.request, body))
            self.finish()

    def answer_head(self, status: int, fields: Fields, *, length: int | None, outcome: int) -> None:
        """An answer that has no body by its method or status; `length` is what it may announce."""
        self._begin(status, fields, length=length, outcome=outcome)
        self._stage = _Stage.ANSWERED

    def start(
        self, status: int, fields: Fields, *, length: int | None, outcome: int, close: bool = False
    ) -> None:
        """Sends the head; `write` and `finish` follow unless the answer has no body."""
        self._begin(status, fields, length=length, outcome=outcome, close=close)
        is_bodiless = length == 0 or status in (204, 304) or self.request.method == b"HEAD"
        self._stage = _Stage.ANSWERED if is_bodiless else _Stage.STARTED

    async def write(self, data: bytes, lag_bytes_max: int = 0) -> None:
        """Queues body bytes, and waits while more than WRITE_HIGH_BYTES are on their way.

        Args:
            lag_bytes_max: a higher mark for this write, where others wait for the writer.

        Raises:
            ClientGone: stop working for this client.
        """
        self.put(data)
        await self.wait_for_room(lag_bytes_max)

    def put(self, data: bytes) -> None:
        """Queues a few body bytes without waiting for room."""
        self._require_present()
        self._queued_bytes += len(data)
        self._check(self._engine.write(self.request.request, data))

    def put_object(self, handle: int, offset: int, length: int) -> None:
        """Queues stored bytes, which the engine sends without a copy; a FILLING object is followed.

        The head must have told the length of the body. The caller's pin is needed only until this
        returns.
        """
        self._require_present()
        self._queued_bytes += length
        self._check(self._engine.write_object(self.request.request, handle, offset, length))

    async def wait_for_room(self, lag_bytes_max: int = 0) -> None:
        """Waits while more than WRITE_HIGH_BYTES, or than `lag_bytes_max`, are on their way.

        Raises:
            ClientGone: stop working for this client.
        """
        while self._queued_bytes > max(WRITE_HIGH_BYTES, lag_bytes_max):
            await self._room.wait()
            self._require_present()

    def finish(self) -> None:
        """The body is complete."""
        self._check(self._engine.finish(self.request.request))
        self._stage = _Stage.ANSWERED

    def answer_object(
        self,
        handle: int,
        status: int,
        fields: Fields,
        *,
        length: int | None,
        outcome: int,
        offset: int = 0,
    ) -> None:
        """Bytes [offset, offset + length) of an object in the slab; a FILLING one is followed.

        The caller's pin is needed only until this returns.
        """
        self._begin(
            status, fields, length=length, outcome=outcome, object_handle=handle, offset=offset
        )
        self._stage = _Stage.ANSWERED

    def abort(self) -> None:
        """Cuts the connection: the client must not take what it got for the whole."""
        if self._stage not in (_Stage.GONE, _Stage.ANSWERED):
            self._stage = _Stage.ANSWERED
            self._engine.abort(self.request.request)

    async def leave_http(self, begin: Callable[[int], bool]) -> None:
        """Gives the connection to a tunnel, which `begin` opens; returns when that has ended.

        Raises:
            ClientGone: the client has left before.
        """
        self._require_present()
        self._note_reason()
        self._check(begin(self.request.request))
        self._stage = _Stage.ANSWERED
        await self._room.wait()

    # ----------------------------------------------- events, by the bridge

    def on_body(self, data: bytes, is_last: bool) -> None:
        """Body bytes arrived."""
        self._body.append(data)
        self._body_ended = self._body_ended or is_last
        self._body_arrival.give()

    def on_writable(self) -> None:
        """The engine's queue has fallen below its low mark."""
        self._queued_bytes = 0
        self._room.give()

    def on_closed(self, is_complete: bool) -> None:
        """The request is over."""
        self._stage = _Stage.ANSWERED if is_complete else _Stage.GONE
        self._granted_bytes = 0  # who still reads the body asks for more, and hears of the end
        self._body_arrival.give()
        self._room.give()

    def let_go(self) -> None:
        """The client has left before its answer: ends the handler, unless somebody keeps it."""
        if self.task is None:
            return
        if self.keep is None:
            self.task.cancel()
        else:
            self.keep(self.task)

    # ------------------------------------------------------------ helpers

    def _begin(
        self,
        status: int,
        fields: Fields,
        *,
        length: int | None,
        outcome: int,
        object_handle: int = 0,
        offset: int = 0,
        close: bool = False,
        more: bool = False,
    ) -> None:
        self._require_present()
        if self.added:
            fields = fields.without(*(name for name, _ in self.added)).extend(self.added)
        if self.shows_outcome:
            fields = fields.replace(b"X-Cache", WORDS[outcome])
        self._note_reason()
        self.answered = (status, outcome)
        if self.decisions is not None and outcome != Outcome.HIT:
            word = WORDS[outcome].decode("ascii")
            self.decisions.note(self.request.key, word, self.reason, status)
        self._check(
            self._engine.answer(
                self.request.request,
                status,
                fields.to_bytes(),
                length=length,
                outcome=outcome,
                object_handle=object_handle,
                offset=offset,
                close=close,
                more=more,
            )
        )

    def _note_reason(self) -> None:
        if self.notes is not None:
            self.notes[self.request.serial] = self.reason

    def _check(self, is_present: bool) -> None:
        if not is_present:
            self._stage = _Stage.GONE
            raise ClientGone

    def _require_present(self) -> None:
        if self._stage is _Stage.GONE:
            raise ClientGone
