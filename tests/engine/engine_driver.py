"""Test driver for the native engine: stores objects, opens raw sockets and reads events.

All waits have deadlines instead of sleeps. The response parser is independent of the engine.
"""

from __future__ import annotations

import select
import socket
import time
from dataclasses import dataclass, field
from ipaddress import ip_network
from types import TracebackType
from typing import Any, TypeVar, cast

from neuro._core.engine import (
    OUTCOME_MISS,
    BodyEvent,
    ClosedEvent,
    Engine,
    RequestEvent,
    WritableEvent,
)
from neuro._core.slab import Slab
from neuro.engine.abi_constants import Control
from neuro.engine.settings import ListenSettings
from neuro.sites.host_routing import encode_sites
from neuro.telemetry.stat_declarations import read_counter
from neuro.util.units import Address
from tests.support.waiting import DEADLINE_S

WAIT_S = 30.0
"""Timeout for any single step, generous enough for a busy host."""
HOST = "example.test"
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


def listen_settings(
    host: str = "127.0.0.1", port: int = 0, thread_count: int = 1, **options: Any
) -> ListenSettings:
    """Return engine settings for a test: by default, one thread on a free loopback port."""
    return ListenSettings(bind=Address(host, port), threads=thread_count, **options)


class EngineDriver:
    """A slab with an engine in front of it. Use as a context manager."""

    def __init__(
        self, *, arena_bytes: int = 32 << 20, slab: Slab | None = None, **options: int
    ) -> None:
        self.slab = slab or Slab(arena_bytes)
        listen: dict[str, Any] = {"port": 0, "client_bytes_per_s_min": 0, **options}
        self.engine = Engine(self.slab, listen_settings(**listen))
        self.engine.start()
        self.clients: list[Client | socket.socket] = []
        self.waiting: list[Event] = []

    def __enter__(self) -> EngineDriver:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        for client in self.clients:
            client.close()
        self.engine.stop()
        if error is None:
            # This raises while the engine holds a pin, so every test checks for leaks.
            self.slab.close()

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
        fill = self.slab.begin_fill(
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

    def set_joinable(self, handle: int, is_open: bool) -> None:
        """Set whether new requests may read a fill that the test writes."""
        self.engine.control(Control.OPEN_FILL if is_open else Control.CLOSE_FILL, number=handle)

    def notify_fill(self, handle: int) -> None:
        self.engine.control(Control.NOTIFY_FILL, number=handle)

    def poll(self) -> list[Event]:
        """Return the pending events. An engine without origins emits only request events."""
        return cast("list[Event]", self.engine.poll())

    def _poll(self, deadline: float) -> None:
        left = deadline - time.monotonic()
        assert left > 0, f"no such event; waiting: {self.waiting}"
        select.select([self.engine.event_fd], [], [], left)
        self.waiting.extend(self.poll())

    def next_any(self) -> Event:
        """Wait for the next event of any type."""
        deadline = time.monotonic() + WAIT_S
        while not self.waiting:
            self._poll(deadline)
        return self.waiting.pop(0)

    def next_event(self, kind: type[E], request: int | None = None) -> E:
        """Wait for the next event, and assert its type and optionally its request."""
        event = self.next_any()
        assert isinstance(event, kind), f"got {event!r}"
        assert request is None or event.request == request
        return event

    def next_request(self) -> RequestEvent:
        return self.next_event(RequestEvent)

    def assert_no_event(self) -> None:
        self.waiting.extend(self.poll())
        assert self.waiting == []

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

    def wait_for_stat(self, name: str, value: int) -> None:
        """Wait until a counter reaches `value`."""
        deadline = time.monotonic() + WAIT_S
        while (seen := read_counter(self.engine.stats(), name)) != value:
            assert time.monotonic() < deadline, f"{name} is {seen}, not {value}"
            select.select([], [], [], 0.002)


def trust(driver: EngineDriver, *networks: str) -> None:
    table = encode_sites((), text_every=0, trusted=[ip_network(name) for name in networks])
    driver.engine.set_sites(table)
    while not driver.engine.are_sites_settled():
        pass


def install(driver: EngineDriver, encoded: bytes) -> None:
    driver.engine.set_sites(encoded)
    deadline = time.monotonic() + DEADLINE_S
    while not driver.engine.are_sites_settled():
        assert time.monotonic() < deadline
