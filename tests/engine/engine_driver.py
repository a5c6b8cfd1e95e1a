"""A node's edge in front of a real origin, for tests that use blocking sockets.

The tests store objects, send raw bytes, and act as the origin or as the object API. All waits have
deadlines instead of sleeps. The response parser is independent of the engine.
"""

from __future__ import annotations

import asyncio
import socket
import struct
import threading
import time
from dataclasses import dataclass, field, replace
from ipaddress import ip_network
from typing import TYPE_CHECKING, Any, Self, TypeVar

from neuro._core.engine import (
    OUTCOME_MISS,
    BodyEvent,
    ClosedEvent,
    FetchEvent,
    RequestEvent,
    WritableEvent,
)
from neuro._core.slab import Slab
from neuro.abi import calls
from neuro.config.schema import ObjectsConfig
from neuro.engine.settings import (
    EdgeSettings,
    ListenSettings,
    ObjectApiSettings,
    OriginSettings,
    SiteSettings,
    UpstreamTimeouts,
)
from neuro.engine.storage import ObjectStore
from neuro.telemetry.stat_declarations import read_counter
from neuro.util.units import Address
from tests.support.assembled_edge import AssembledEdge
from tests.support.recording_origin import RecordedRequest, RecordingOrigin
from tests.support.site_settings import make_site_settings

if TYPE_CHECKING:
    from collections.abc import Coroutine, Sequence
    from types import TracebackType

    from neuro.config.sites.schema import SiteConfig
    from neuro.telemetry.schemas.counters import EngineStats

WAIT_S = 30.0
"""Timeout for any single step, generous enough for a busy host."""
HOST = "example.test"
FRESH = b"Cache-Control: max-age=600"
ETAG = b'"v1"'
LAST_MODIFIED = b"Sun, 06 Nov 1994 08:49:37 GMT"
LAST_MODIFIED_S = 784111777
FIELDS = (
    b"Content-Type: text/plain\r\nDate: Mon, 07 Nov 1994 08:49:37 GMT\r\nETag: " + ETAG + b"\r\n"
    b"Last-Modified: " + LAST_MODIFIED + b"\r\n"
)
FIELDS_304 = b"Date: Mon, 07 Nov 1994 08:49:37 GMT\r\nETag: " + ETAG + b"\r\n"

Event = RequestEvent | BodyEvent | WritableEvent | ClosedEvent
E = TypeVar("E", RequestEvent, BodyEvent, WritableEvent, ClosedEvent)


@dataclass
class Response:
    """One parsed response."""

    status: int
    fields: list[tuple[bytes, bytes]]
    body: bytes = b""
    chunks: list[bytes] = field(default_factory=list)

    def get(self, name: bytes) -> bytes | None:
        """Return the value of the only header with this name, or None."""
        values = [value for key, value in self.fields if key.lower() == name.lower()]
        assert len(values) <= 1, f"{name!r} stands {len(values)} times"
        return values[0] if values else None


class Client:
    """Raw client that sends exactly the given bytes."""

    def __init__(self, port: int, *, receive_bytes: int = 0, address: str = "") -> None:
        self.socket = socket.socket()
        if address:
            self.socket.bind((address, 0))
        if receive_bytes:
            self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, receive_bytes)
        self.socket.settimeout(WAIT_S)
        try:
            self.socket.connect(("127.0.0.1", port))
        except OSError:
            self.socket.close()
            raise
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.buffer = b""

    def send(self, data: bytes) -> None:
        self.socket.sendall(data)

    def get(self, path: str = "/a", *lines: str, method: str = "GET", version: str = "1.1") -> None:
        """Send one request without a body."""
        text = "".join(f"{line}\r\n" for line in (f"Host: {HOST}", *lines))
        self.send(f"{method} {path} HTTP/{version}\r\n{text}\r\n".encode("latin-1"))

    def _fill(self) -> bool:
        data = self.socket.recv(1 << 18)
        self.buffer += data
        return bool(data)

    def read_line(self) -> bytes:
        while b"\r\n" not in self.buffer:
            assert self._fill(), f"closed inside of a line: {self.buffer!r}"
        line, self.buffer = self.buffer.split(b"\r\n", 1)
        return line

    def read_exactly(self, count: int) -> bytes:
        parts = [self.buffer]
        have = len(self.buffer)
        while have < count:
            data = self.socket.recv(1 << 18)
            assert data, f"closed after {have} of {count} bytes"
            parts.append(data)
            have += len(data)
        joined = b"".join(parts)
        self.buffer = joined[count:]
        return joined[:count]

    def read_head(self) -> Response:
        version, status, _ = self.read_line().split(b" ", 2)
        assert version == b"HTTP/1.1"
        headers = []
        while line := self.read_line():
            name, value = line.split(b": ", 1)
            headers.append((name, value))
        return Response(int(status), headers)

    def read_response(self, *, is_head: bool = False) -> Response:
        """Read the next response, framed according to RFC 9112 section 6.3."""
        response = self.read_head()
        if is_head or response.status in (204, 304) or response.status < 200:
            return response
        if response.get(b"Transfer-Encoding") == b"chunked":
            while size := int(self.read_line(), 16):
                response.chunks.append(self.read_exactly(size))
                assert self.read_exactly(2) == b"\r\n"
            assert self.read_line() == b""
            response.body = b"".join(response.chunks)
            return response
        length = response.get(b"Content-Length")
        response.body = self.read_rest() if length is None else self.read_exactly(int(length))
        return response

    def read_rest(self) -> bytes:
        """Read until the connection closes."""
        while self._fill():
            pass
        rest, self.buffer = self.buffer, b""
        return rest

    def assert_closed(self) -> None:
        """Assert that the server closed or reset the connection with no data left unread."""
        try:
            assert self.read_rest() == b""
        except ConnectionResetError:
            assert self.buffer == b""

    def assert_cut(self) -> None:
        """Assert that the server closed the connection, ignoring any pending data."""
        try:
            self.read_rest()
        except ConnectionResetError:
            pass

    def close(self) -> None:
        self.socket.close()

    def reset(self) -> None:
        """Close with a reset, which the server cannot mistake for a half-close."""
        self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        self.socket.close()


def listen_settings(
    host: str = "127.0.0.1", port: int = 0, thread_count: int = 1, **options: Any
) -> ListenSettings:
    """Return engine settings for a test: by default, one thread on a free loopback port."""
    return ListenSettings(bind=Address(host, port), threads=thread_count, **options)


class EngineDriver:
    """An edge with one site for all hosts, whose event loop runs in a thread. A context manager.

    A request that is no hit takes one of three ways:

    - `/held`, with any query, goes to the origin, where it waits for the test to respond; see
      `next_origin_request`.
    - Paths under `/cache/` belong to the object API. The test takes the place of its handler: it
      reads the engine's events with `next_request`, and responds with the engine's commands.
    - Any other path goes to the origin, which responds with `origin: TARGET` and `no-store`.

    Attributes:
        polling: While a test holds this lock, Python reads no events, like a stalled event loop.
    """

    def __init__(
        self,
        *,
        arena_bytes: int = 32 << 20,
        slab: Slab | None = None,
        sites: Sequence[SiteConfig | None] = (None,),
        trusted: Sequence[str] = (),
        text_every: int = 0,
        origin_url: str | None = None,
        origin_ca_file: str | None = None,
        **options: Any,
    ) -> None:
        """Start the edge.

        Args:
            sites: The rules of each site. None is a site for all hosts without rules.
            trusted: The networks of trusted proxies.
            text_every: The access log records 1 in this many requests; 0 for none.
            origin_url: An origin that the test runs itself, instead of `self.origin`.
            options: Arguments of `listen_settings`.
        """
        self._slab = slab or Slab(arena_bytes)
        self.origin = RecordingOrigin()
        self.origin.responses[b"/held"] = lambda _: None
        self.clients: list[Client | socket.socket] = []
        self.polling = threading.Condition()
        self._events: list[Event] = []
        self._origin_settings = OriginSettings(
            origin_url or self.origin.url,
            tls_ca_file=origin_ca_file,
            timeouts=UpstreamTimeouts(connect_ms=int(WAIT_S * 1_000)),
        )
        self._settings = EdgeSettings(
            listen=listen_settings(**{"client_bytes_per_s_min": 0, **options}),
            sites=tuple(map(self._make_site, sites)),
            object_api=ObjectApiSettings(ObjectsConfig(hosts=("*",))),
            trusted_proxies=tuple(map(ip_network, trusted)),
            access_text_every=text_every,
        )
        self._store = ObjectStore(self._slab)
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._run_loop, daemon=True)
        self._thread.start()
        self._run(self._start())

    def _run_loop(self) -> None:
        with asyncio.Runner(loop_factory=lambda: self._loop):
            self._loop.run_forever()

    def _run(self, work: Coroutine[Any, Any, None]) -> None:
        asyncio.run_coroutine_threadsafe(work, self._loop).result(WAIT_S)

    async def _start(self) -> None:
        self._service = AssembledEdge(self._settings, self._store)
        self.engine = self._service.engine
        self._service.access._poll = lambda _: b""  # Leave the records for `poll_access`.
        await self._service.__aenter__()
        # As in a cluster, Python also gets the reads of objects that are not in the slab.
        calls.set_standalone(self.engine, is_standalone=False)
        self.engine.defer_wakes(None)  # The commands come from the test's thread.
        self._loop.add_reader(self.engine.event_fd, self._collect_events)

    def _make_site(self, rules: SiteConfig | None, **options: Any) -> SiteSettings:
        hosts = rules.hosts if rules else ()
        return make_site_settings(self._origin_settings, hosts=hosts, rules=rules, **options)

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        for client in self.clients:
            client.close()
        with self.origin:
            self._run(self._service.__aexit__())
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        if error is None:
            # This raises while the engine holds a pin, so every test checks for leaks.
            self._store.close()

    def reload(self, rules: SiteConfig | None = None, **options: Any) -> None:
        """Replace the sites by one with these rules and these arguments of `SiteSettings`."""
        settings = replace(self._settings, sites=(self._make_site(rules, **options),))
        self._run(self._service.reload(settings))

    def client(self, *, receive_bytes: int = 0, address: str = "") -> Client:
        client = Client(self.engine.port, receive_bytes=receive_bytes, address=address)
        self.clients.append(client)
        return client

    def put(
        self,
        path: str = "/a",
        body: bytes = b"hello",
        *,
        key: bytes | None = None,
        status: int = 200,
        lifetime_s: int = 1000,
        age_s: int = 0,
        flags: int = 0,
        headers: bytes = FIELDS,
        fields_304: bytes = FIELDS_304,
        last_modified_s: int = LAST_MODIFIED_S,
        stale_while_revalidate_s: int = 0,
        meta: bytes = b"",
    ) -> bytes:
        """Store a response for http://HOST + `path` (or for `key`) and return its body."""
        now = int(time.time())
        etag_offset = headers.find(ETAG)
        fill = self._slab.begin_fill(
            key or f"http://{HOST}{path}".encode(),
            status=status,
            headers=headers,
            headers_304=fields_304,
            meta=meta,
            body_length=len(body),
            etag_offset=max(etag_offset, 0),
            etag_length=len(ETAG) if etag_offset >= 0 else 0,
            last_modified=last_modified_s,
            stale_while_revalidate_s=stale_while_revalidate_s,
            born=now - age_s,
            expires=now + lifetime_s,
            flags=flags,
        )
        fill.write(body)
        fill.publish().release()
        return body

    @property
    def slab(self) -> Slab:
        """The slab, once the engine has finished its current work on it."""
        self._service.wait_for_engine()
        return self._slab

    def stats(self) -> EngineStats:
        """Return the counters, which include every response that a client has received."""
        self._service.wait_for_engine()
        return self.engine.stats()

    def poll_access(self) -> bytes:
        """Take the access records, which include every response that a client has received."""
        self._service.wait_for_engine()
        return self.engine.poll_access()

    def wait_for_stat(self, name: str, value: int) -> None:
        """Wait until a counter reaches `value`."""
        deadline = time.monotonic() + WAIT_S
        while (seen := read_counter(self.engine.stats(), name)) != value:
            assert time.monotonic() < deadline, f"{name} is {seen}, not {value}"
            time.sleep(0.002)

    def assert_not_forwarded(self) -> None:
        """Assert that no request went to the origin or to Python, except those already taken."""
        assert self.stats()["requests_in_flight"] == 0
        assert self.poll() == []
        assert self.origin.requests == []

    # ------------------------------------------------------------- the origin

    def next_origin_request(self) -> RecordedRequest:
        """Wait until the origin has received a complete request, and take the oldest."""
        deadline = time.monotonic() + WAIT_S
        while not self.origin.requests:
            assert time.monotonic() < deadline, "no request reached the origin"
            time.sleep(0.001)
        return self.origin.requests.pop(0)

    def begin_fill(self, length: int | None, *lines: bytes) -> RecordedRequest:
        """Send the head of a cacheable response to the next request for `/held`.

        The caller sends the body on the result, in chunks if `length` is None.
        """
        request = self.next_origin_request()
        framing = (
            b"Transfer-Encoding: chunked" if length is None else b"Content-Length: %d" % length
        )
        request.send(b"\r\n".join((b"HTTP/1.1 200 OK", FRESH, framing, *lines, b"\r\n")))
        return request

    # --------------------------------------------------------- the object API

    def _collect_events(self) -> None:
        """Keep the events of requests for the test, and pass those of fetches to the edge."""
        dispatcher = self._service._dispatcher
        assert dispatcher is not None
        with self.polling:
            for event in self.engine.poll():
                if isinstance(event, FetchEvent) or getattr(event, "is_report", False):
                    self._loop.call_soon_threadsafe(dispatcher._dispatch, event)
                else:
                    self._events.append(event)
                    self.polling.notify_all()

    def has_event(self) -> bool:
        self._collect_events()
        return bool(self._events)

    def poll(self) -> list[Event]:
        """Take the pending events."""
        self._service.wait_for_engine()
        with self.polling:
            self._collect_events()
            events, self._events = self._events, []
        return events

    def next_any(self) -> Event:
        """Wait for the next event of any type."""
        with self.polling:
            assert self.polling.wait_for(self.has_event, WAIT_S), "no event"
            return self._events.pop(0)

    def next_event(self, kind: type[E], request: int | None = None) -> E:
        """Wait for the next event, and assert its type and optionally its request."""
        event = self.next_any()
        assert isinstance(event, kind), f"got {event!r}"
        assert request is None or event.request == request
        return event

    def next_request(self) -> RequestEvent:
        return self.next_event(RequestEvent)

    def respond_in_full(
        self, request: int, body: bytes = b"from python", status: int = 200
    ) -> None:
        """Send a complete response."""
        engine = self.engine
        assert engine.respond(
            request, status, b"X-From: python\r\n", length=len(body), outcome=OUTCOME_MISS
        )
        if body:
            engine.write(request, body)
            engine.finish(request)

    def read_body(self, request: int, grant: int = 1 << 20) -> bytes:
        """Read the complete request body."""
        assert self.engine.read(request, grant)
        parts = []
        while True:
            event = self.next_event(BodyEvent, request)
            parts.append(event.data)
            if event.is_last:
                return b"".join(parts)
