"""One request to an origin, which a thread of the engine carries out: Python's half.

Owns: commands out and news in, the request's body at the origin's pace, the response's at its
reader's, and the errors that failures are. Never: sockets, HTTP's syntax, time limits, or when a
connection is used again; zig/src/upstream has all that, for these and for the engine's own fetches.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import socket
import ssl
from itertools import count
from typing import TYPE_CHECKING, Final, NamedTuple, Protocol
from weakref import WeakValueDictionary

from neuro.engine.abi_constants import (
    Failure,
    FetchCommand,
    FetchEventKind,
    FetchFlag,
    PackedReader,
)
from neuro.errors import (
    NeuroCacheError,
    UploadBroken,
    UpstreamBucketError,
    UpstreamClosed,
    UpstreamConnectError,
    UpstreamError,
    UpstreamProtocolError,
    UpstreamTimeout,
)
from neuro.http.headers import Headers
from neuro.http.methods_and_statuses import is_live_stream
from neuro.proxy.client_exchange import BodyWithheld, Signal
from neuro.upstream.bucket import CredentialsWatcher
from neuro.upstream.request import METHODS_WITH_CONTENT
from neuro.upstream.request_buffering import RequestBuffering, quota_key_of
from neuro.upstream.response import ResponseHead, UpstreamResponse
from neuro.upstream.slow_client_timeout import ClientWait

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable

    from neuro.engine.settings import ListenSettings, OriginSettings
    from neuro.native import Engine, FetchEvent, Origin, RequestEvent
    from neuro.upstream.request import UpstreamRequest
    from neuro.upstream.resolver import Resolver

EVENT_BYTES_MIN: Final = 64
"""As so many bytes each piece of a body counts at least."""
WRITE_HIGH_BYTES: Final = 131_072
LIVE_SILENT_MS: Final = 600_000  # between two events, as on a WebSocket by default

EXPECT_CONTINUE_WAIT_S = 1.0
"""How long a body waits for 100 (Continue): for ever is forbidden (RFC 9110 section 10.1.1)."""

_THREAD_SHIFT: Final = 56
_CROWD_COUNT: Final = 32
"""Exchanges that one thread gets before the next one gets any: a few keep to few connections."""
_PHASE_DESCRIPTIONS: Final = {
    "connect": "connecting",
    "send": "sending the request",
    "head": "waiting for response headers",
    "body": "reading the response body",
    "total": "total time limit",
}


def describe_phase(phase: str) -> str:
    """Describe the `phase` of an `UpstreamTimeout` for an error message."""
    return _PHASE_DESCRIPTIONS.get(phase, phase)


class Pool(Protocol):
    """The origin of an exchange."""

    settings: OriginSettings
    origin: Origin
    setup_error: Exception

    def resolve(self, fetch: int) -> None: ...
    def record_freed(self) -> None: ...
    def record_fast_path(self, info: RequestEvent, elapsed_s: float, count: int) -> None: ...


def make_error(
    pool: Pool, failure: Failure, event: FetchEvent, *, is_live: bool = False, connect_ms: int = 0
) -> UpstreamError:
    """Build the exception for a FAILED or RETRIED event."""
    origin, timeouts = pool.settings.url, pool.settings.timeouts
    if (cause := _find_connect_error(pool, failure, event)) is not None:
        error = UpstreamConnectError(f"cannot connect to {origin}: {cause}", origin=origin)
        error.__cause__ = cause  # Determines the Proxy-Status error type.
        return error
    if failure in (Failure.CONNECT_TIMEOUT, Failure.UNACKNOWLEDGED):
        connect_ms = connect_ms or timeouts.connect_ms
        text = f"connecting to {origin} timed out after {connect_ms} ms"
        if failure is Failure.UNACKNOWLEDGED:
            text = f"origin {origin} did not acknowledge the request within {connect_ms} ms"
        return UpstreamTimeout(text, origin=origin, phase="connect", timeout_ms=connect_ms)
    if failure is Failure.BUCKET:
        text = f"bucket request to {origin} failed: {event.payload.decode('ascii').strip()}"
        if event.payload.endswith(b"AccessDenied"):
            text += "; without `s3:ListBucket`, this is also the response for a missing object"
        return UpstreamBucketError(text, origin=origin)
    if failure is Failure.PROTOCOL:
        text = f"origin {origin} sent an invalid HTTP/1.1 response: {event.payload.decode('ascii')}"
        return UpstreamProtocolError(text, origin=origin)
    if failure is Failure.CLOSED:
        text = f"origin {origin} closed the connection before the response was complete"
        received = event.length or 0
        return UpstreamClosed(text, origin=origin, received_bytes=received)
    phase = failure.name.removesuffix("_TIMEOUT").lower()
    silent_ms = max(timeouts.between_bytes_ms, LIVE_SILENT_MS * is_live)
    limits_ms = {"head": timeouts.first_byte_ms, "total": timeouts.total_ms}
    timeout_ms = limits_ms.get(phase, silent_ms)
    text = f"origin {origin} timed out after {timeout_ms} ms ({describe_phase(phase)})"
    return UpstreamTimeout(text, origin=origin, phase=phase, timeout_ms=timeout_ms)


def _find_connect_error(pool: Pool, failure: Failure, event: FetchEvent) -> Exception | None:
    """Return the reason that no connection could be made, or None for any other failure."""
    reason, errno = event.payload.decode("latin-1"), event.data[1]
    if failure is Failure.CONNECT_FAILED:
        return OSError(errno, os.strerror(errno)) if errno else pool.setup_error
    if failure is Failure.TLS_FAILED:
        return ssl.SSLError(ssl.SSL_ERROR_SSL, f"TLS handshake failed: {reason}")
    if failure is not Failure.TLS_UNTRUSTED:
        return None
    if "mismatch" in reason:
        reason += ". Set `tls_server_name` to a name in the origin's certificate"
    return ssl.SSLCertVerificationError(ssl.SSL_ERROR_SSL, f"certificate verify failed: {reason}")


class Begun(NamedTuple):
    """A fetch that the engine began for a request before it gave both to Python."""

    exchange: Exchange
    mark: int  # the newest purge when it left
    elapsed_ms: int  # since then
    flight_key: bytes  # of the flight that it leads; empty: none
    head: bytes  # of the request, as it was sent
    tried: int  # One bit for each member of the origin set on which an earlier attempt failed.
    retry_count: int


class Exchanges:
    """All of one engine; belongs to the event loop."""

    def __init__(self, engine: Engine, settings: ListenSettings) -> None:
        self.engine = engine
        self.request_buffering = RequestBuffering(engine, settings)
        self.pools: dict[int, Pool] = {}  # by the number of their origin
        self.verifiers: dict[int, Callable[[int, bytes], None]] = {}  # By a peer's origin.
        self.bucket_credentials = CredentialsWatcher()
        self.retry_listeners: dict[int, Callable[[FetchEvent], None]] = {}  # By origin set.
        self._going: dict[int, Exchange] = {}
        self._begun: dict[int, Begun] = {}
        self.resolvers: WeakValueDictionary[tuple[str, int], Resolver] = WeakValueDictionary()
        self._numbers = count(1)

    def create(self, pool: Pool) -> Exchange:
        """One that has not begun."""
        thread = len(self._going) // _CROWD_COUNT % self.engine.thread_count
        return self._enter(pool, thread << _THREAD_SHIFT | next(self._numbers))

    def adopt(self, event: RequestEvent) -> Begun:
        """The fetch that comes with a request; it waits for `take_begun` or `drop_begun`."""
        note = PackedReader(event.payload)
        origin, mark, elapsed_ms = note.read_integers(3)
        exchange = self._enter(self.pools[origin], event.fetch)
        begun = Begun(
            exchange, mark, elapsed_ms, note.read_bytes(), note.read_bytes(), *note.read_integers(2)
        )
        self._begun[event.fetch] = begun
        return begun

    def find_begun(self, fetch: int) -> Begun | None:
        """Return an adopted fetch without taking it, or None if it has been taken."""
        return self._begun.get(fetch)

    def take_begun(self, fetch: int) -> Begun | None:
        """Once; None: there is none, or somebody has taken it."""
        return self._begun.pop(fetch, None)

    def drop_begun(self, fetch: int) -> None:
        """Its request is over."""
        if (begun := self.take_begun(fetch)) is not None:
            begun.exchange.close()

    def handle_event(self, event: FetchEvent) -> None:
        """An event of a fetch or of an origin."""
        exchange = self._going.get(event.fetch)
        if event.kind == FetchEventKind.RESOLVE:
            if pool := self.pools.get(event.number):  # The pool of a cancelled probe is gone.
                pool.resolve(event.fetch)
        elif event.kind == FetchEventKind.VERIFY:
            self.verifiers[event.number](event.fetch, event.payload)
        elif event.kind == FetchEventKind.SLOT_FREED:
            self.pools[event.number].slots.synchronize()
        elif event.kind == FetchEventKind.RETRIED:
            if listener := self.retry_listeners.get(event.number):
                listener(event)
        elif exchange is not None:
            exchange.handle_event(event)
        elif event.has_socket and event.length is not None:
            os.close(event.length)

    def forget(self, fetch: int) -> bool:
        """No more news of it are wanted; whether any could have come."""
        return self._going.pop(fetch, None) is not None

    def _enter(self, pool: Pool, fetch: int) -> Exchange:
        exchange = self._going[fetch] = Exchange(self, pool, fetch)
        return exchange


class Exchange:
    """A request and its response; `on_end` is called once, when it needs no connection."""

    def __init__(self, exchanges: Exchanges, pool: Pool, fetch: int) -> None:
        self._exchanges = exchanges
        self._fetch = fetch
        self._connect_ms = pool.settings.timeouts.connect_ms
        self._loop = asyncio.get_running_loop()
        self._request: UpstreamRequest | None = None
        self._interims: list[tuple[int, Headers]] = []  # that came before anybody listened
        self._head: ResponseHead | None = None
        self._pieces: list[bytes] = []
        self._is_done = False
        self._failure: UpstreamError | None = None
        self._socket: socket.socket | None = None  # after a 101
        self._arrival = Signal()
        self._departure = asyncio.Semaphore(0)  # its news may come before anybody waits
        self._continue = asyncio.Event()
        self._tasks: list[asyncio.Task[None]] = []
        self._started_s = self._loop.time()
        self._given_bytes = 0  # by the last read, to a client that may take its time
        self._client_wait = ClientWait()
        self.pool = pool
        self.origin = pool.settings.url
        self.on_end: Callable[[], None] | None = None
        self.has_extra_bytes = False  # the origin sent more than it announced
        self.is_live = False  # what it carries has no end

    def begin(self, request: UpstreamRequest, head: bytes) -> None:
        """Sends a request, whose head is given as bytes."""
        has_body = request.body is not None
        flags = (
            FetchFlag.HEAD.value * (request.method == b"HEAD")
            | FetchFlag.RETRYABLE.value * request.is_retryable
            | FetchFlag.UPGRADE.value * request.is_upgrade
            | FetchFlag.CONNECTION_AUTH.value * request.logs_in
            | FetchFlag.CONTENT.value * (request.method in METHODS_WITH_CONTENT)
            | (FetchFlag.BODY.value | FetchFlag.STREAMING.value) * has_body
        )
        self._connect_ms = request.limit_connect_ms(self._connect_ms)
        self._begin(flags, head)
        if request.body is not None:
            self._tasks.append(self._loop.create_task(self._send_body(request, request.body)))

    async def probe(self) -> None:
        """Open and close a connection instead of sending a request. Raises UpstreamError."""
        self._begin(FetchFlag.PROBE.value, b"")
        await self.read_body()

    def _begin(self, flags: int, head: bytes) -> None:
        number = flags | self._connect_ms << 32
        self._exchanges.engine.command(
            self._fetch, FetchCommand.BEGIN, number, head, self.pool.origin
        )

    async def wait_for_head(self, request: UpstreamRequest) -> UpstreamResponse:
        """The response. Closes the exchange on failure.

        Raises:
            UpstreamError: there is no usable answer.
        """
        self._request = request
        try:
            while self._interims:
                self._inform(*self._interims.pop(0))
            while self._head is None:
                await self._wait()
        except BaseException:
            self.close()
            raise
        self.is_live = not self._is_done and is_live_stream(self._head.fields)
        if self.is_live:
            self._say(FetchCommand.SET_BODY_TIMEOUT, LIVE_SILENT_MS)
        if not self._is_done:
            self._say(FetchCommand.SET_CLIENT, 0, quota_key_of(request.client))
        return UpstreamResponse(self, self._head)

    async def read_body(self) -> bytes:
        """What has arrived of the body, b"" at its end. Raises as UpstreamResponse.read does."""
        self._client_wait.end(self._loop.time(), self._given_bytes)
        try:
            while not self._pieces and not self._is_done:
                await self._wait()
        except BaseException:
            self.close()
            raise
        if not self._is_done:
            self._say(
                FetchCommand.READ, sum(max(len(piece), EVENT_BYTES_MIN) for piece in self._pieces)
            )
        data = self._take_pieces()
        self._given_bytes = len(data)
        self._client_wait.begin(self._loop.time())
        return data

    def take_rest(self) -> bytes | None:
        """What is left of the body if all of it has arrived."""
        return self._take_pieces() if self._is_done else None

    def detach(self) -> tuple[socket.socket, bytes]:
        """After a 101: a socket that leads to the origin, and the bytes behind the head."""
        own, self._socket = self._socket, None
        self._end()
        if own is not None:
            return own, self._take_pieces()
        near, far = socket.socketpair()
        near.setblocking(False)
        far.setblocking(False)
        # TLS stays where it is, so these bytes pass the event loop.
        self._tasks.append(self._loop.create_task(self._relay(near)))
        return far, b""

    def close(self) -> None:
        """Gives up what has not been read. Idempotent."""
        if self._exchanges.forget(self._fetch):
            self._say(FetchCommand.CLOSE)
            self._fail(
                UpstreamClosed(f"request to origin {self.origin} was cancelled", origin=self.origin)
            )
        if self._socket is not None:
            self._socket.close()
        while self._tasks:
            if (task := self._tasks.pop()) is not asyncio.current_task():
                task.cancel()
        self._end()

    def held_s(self) -> float:
        """How long it has been held for a client that is too slow to keep others out, or that has
        left an answer nobody waits for; else 0."""
        is_left = None if self._request is None else self._request.is_left
        if self._head is None and is_left is not None:
            return self._loop.time() - self._started_s if is_left() else 0.0
        return self._client_wait.dawdled_s(self._loop.time())

    def take_from_client(self) -> None:
        """Ends an exchange whose client keeps it waiting: somebody else needs the connection."""
        text = "origin connection held by a slow client was preempted for another request"
        self._fail(UploadBroken(text, origin=self.origin, is_slow=True))
        self.close()

    # ---------------------------------------------------------------- news

    def handle_event(self, event: FetchEvent) -> None:
        """An event of its fetch."""
        kind = event.kind
        if kind in (FetchEventKind.HEAD, FetchEventKind.BODY):
            self._take_response(event)
        elif kind == FetchEventKind.SENT:
            self._departure.release()
        elif kind == FetchEventKind.BUFFERED:
            self._end()
        elif kind == FetchEventKind.INTERIM:
            self._inform(event.number, Headers.from_bytes(event.payload))
        else:
            self._exchanges.forget(self._fetch)
            error = make_error(
                self.pool,
                Failure(event.number),
                event,
                is_live=self.is_live,
                connect_ms=self._connect_ms,
            )
            error.outcome = event.data[0]
            self._fail(error)
            self.close()

    def _take_response(self, event: FetchEvent) -> None:
        if event.kind == FetchEventKind.HEAD:
            length = event.length
            if event.has_socket and length is not None:
                self._socket, length = socket.socket(fileno=length), None
            fields = Headers.from_bytes(event.payload)
            self._head = ResponseHead(
                event.number, event.minor_version, fields, length, event.is_refused
            )
        if event.data:
            self._pieces.append(event.data)
        if event.is_last:
            self._exchanges.forget(self._fetch)
            self._is_done, self.has_extra_bytes = True, event.has_extra_bytes
        self._arrival.notify()

    def _inform(self, status: int, fields: Headers) -> None:
        if status == 100:
            self._continue.set()
        elif self._request is None:
            self._interims.append((status, fields))
        elif self._request.on_informational is not None:
            self._request.on_informational(status, list(fields))

    # ------------------------------------------------------------- helpers

    async def _send_body(self, request: UpstreamRequest, body: AsyncIterator[bytes]) -> None:
        """Nothing of it is read before the head has left: another origin may have to get it."""
        missing, unsent = request.body_length, 0
        try:
            await self._departure.acquire()
            if request.expects_continue:
                await self._wait_for_continue()
            self._client_wait.begin(self._loop.time())
            async for data in body:
                self._client_wait.end(self._loop.time(), len(data))
                if missing is not None and (missing := missing - len(data)) < 0:
                    break
                unsent += len(data)
                is_much = unsent >= WRITE_HIGH_BYTES and missing != 0
                framed = b"%x\r\n%b\r\n" % (len(data), data) if missing is None and data else data
                self._say(FetchCommand.WRITE, is_much, framed)
                if is_much:
                    unsent = 0
                    await self._departure.acquire()
                self._client_wait.begin(self._loop.time())
            self._client_wait.end(self._loop.time(), 0)
            if missing:
                text = f"request body for {self.origin} does not match its Content-Length"
                self._fail(UpstreamProtocolError(text, origin=self.origin))
                self.close()
            elif missing is None:
                self._say(FetchCommand.WRITE, 0, b"0\r\n\r\n")
            self._say(FetchCommand.END)
        except BodyWithheld:
            # The response continues without the body, under its own timeouts.
            self._say(FetchCommand.END, 1)
        except NeuroCacheError as error:  # the client left: it waits for nothing any more
            self._fail(UploadBroken(f"request body failed: {error}", origin=self.origin))
            self.close()

    async def _wait_for_continue(self) -> None:
        with contextlib.suppress(TimeoutError):  # an origin that does not know 100-continue
            async with asyncio.timeout(EXPECT_CONTINUE_WAIT_S):
                await self._continue.wait()

    async def _relay(self, near: socket.socket) -> None:
        """Both directions, each at the pace of who takes it; the end of one is the end of both."""

        async def send() -> None:
            with contextlib.suppress(OSError):
                while data := await self._loop.sock_recv(near, WRITE_HIGH_BYTES):
                    self._say(FetchCommand.WRITE, 1, data)
                    await self._departure.acquire()
            self.close()

        sending = self._loop.create_task(send())
        try:
            with contextlib.suppress(OSError, UpstreamError):
                while data := await self.read_body():
                    await self._loop.sock_sendall(near, data)
        finally:
            sending.cancel()
            sending.add_done_callback(lambda _: near.close())
            self.close()

    async def _wait(self) -> None:
        if self._failure is not None:
            raise self._failure
        await self._arrival.wait()

    def _take_pieces(self) -> bytes:
        pieces, self._pieces = self._pieces, []
        return b"".join(pieces)

    def _say(self, verb: FetchCommand, number: int = 0, data: bytes = b"") -> None:
        self._exchanges.engine.command(self._fetch, verb, number, data)

    def _fail(self, error: UpstreamError) -> None:
        """The first failure is the one that is told."""
        if self._failure is None and not self._is_done:
            self._failure = error
        self._arrival.notify()

    def _end(self) -> None:
        on_end, self.on_end = self.on_end, None
        if on_end is not None:
            on_end()
