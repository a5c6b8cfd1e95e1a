"""An origin that records every byte it receives and parses requests with its own strict parser.

Anything that it cannot parse exactly goes into `faults`, so no malformed byte is missed. It uses
threads and blocking sockets, so a test can stall, abort or corrupt a response with plain calls.
"""

from __future__ import annotations

import contextlib
import socket
import struct
import threading
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from email.utils import formatdate

WAIT_S = 20.0
"""Read timeout. A stalled read ends its thread."""


@dataclass
class RecordedRequest:
    """One request as it arrived."""

    method: bytes
    target: bytes
    lines: list[tuple[bytes, bytes]]
    body: bytes
    connection: int
    trailer: bytes = b""
    socket: socket.socket | None = field(default=None, repr=False)

    def get(self, name: bytes) -> bytes | None:
        """Return the value of the only header with this name, or None."""
        values = self.get_all(name)
        assert len(values) <= 1, f"{name!r} stands {len(values)} times"
        return values[0] if values else None

    def get_all(self, name: bytes) -> list[bytes]:
        """All values of a name in order."""
        return [value for key, value in self.lines if key.lower() == name.lower()]

    def send(self, data: bytes) -> None:
        """Send raw bytes to the client. They need not form a valid response."""
        assert self.socket is not None
        self.socket.sendall(data)

    def respond(self, body: bytes, *lines: bytes, status: bytes = b"200 OK") -> None:
        """Send a complete response with a Date header."""
        date = b"Date: " + formatdate(usegmt=True).encode()
        response = build_response(body, date, *lines, status=status)
        self.send(response.removesuffix(body) if self.method == b"HEAD" else response)

    def close(self) -> None:
        """End the connection in an orderly way. Any thread may call this."""
        assert self.socket is not None
        self.socket.shutdown(socket.SHUT_RDWR)

    def cut(self) -> None:
        """Reset the connection."""
        assert self.socket is not None
        self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        raise ConnectionAbortedError


Handler = Callable[[RecordedRequest], None]


def build_response(body: bytes, *lines: bytes, status: bytes = b"200 OK") -> bytes:
    """Build a complete response with a Content-Length."""
    head = [b"HTTP/1.1 " + status, *lines, b"Content-Length: %d" % len(body)]
    return b"\r\n".join(head) + b"\r\n\r\n" + body


class RecordingOrigin:
    """Origin that responds by path, with bytes or a handler. Other paths get a no-store 200."""

    def __init__(self, host: str = "127.0.0.1") -> None:
        self.responses: dict[bytes, bytes | Handler] = {}
        self.early_responses: dict[bytes, bytes | Handler] = {}  # Sent before the body is read.
        self.default: Handler = self._say_target
        self.requests: list[RecordedRequest] = []
        self.request_counts = Counter[str]()  # By target. `take` does not reset it.
        self.held, self.gate = threading.Event(), threading.Event()
        self.streams: list[bytearray] = []
        self.faults: list[str] = []
        self._lock = threading.Lock()
        self._open: set[socket.socket] = set()
        self._listener = socket.create_server((host, 0), backlog=512)
        self.port: int = self._listener.getsockname()[1]
        self.url = f"http://{host}:{self.port}"
        self._thread = threading.Thread(target=self._accept, daemon=True)
        self._thread.start()

    @property
    def byte_count(self) -> int:
        """Bytes received so far on all connections."""
        with self._lock:
            return sum(len(stream) for stream in self.streams)

    def count(self, target: bytes) -> int:
        """Requests for a target so far."""
        return sum(request.target == target for request in list(self.requests))

    def has_received(self, text: str) -> bool:
        """Whether `text` has arrived on any connection, even in an incomplete request."""
        with self._lock:
            return any(text.encode() in stream for stream in self.streams)

    def hold(self) -> None:
        """Set `held`, and block the calling handler until the test sets `gate` or ends."""
        self.held.set()
        self.gate.wait()

    def take(self) -> list[RecordedRequest]:
        """Return the requests received since the last call."""
        with self._lock:
            taken, self.requests = self.requests, []
        return taken

    def __enter__(self) -> RecordingOrigin:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Release held handlers, and close the listener and all connections."""
        self.gate.set()
        with contextlib.suppress(OSError):  # Already closed.
            self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()
        with self._lock:
            for connection in self._open:
                with contextlib.suppress(OSError):
                    connection.shutdown(socket.SHUT_RDWR)
        self._thread.join(WAIT_S)

    # ------------------------------------------------------------- helpers

    def _say_target(self, request: RecordedRequest) -> None:
        body = b"" if request.method == b"HEAD" else b"origin: " + request.target
        request.send(build_response(body, b"Cache-Control: no-store"))

    def _accept(self) -> None:
        while True:
            try:
                connection, _ = self._listener.accept()
            except OSError:
                return
            connection.settimeout(WAIT_S)
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            stream = bytearray()
            with self._lock:
                self._open.add(connection)
                self.streams.append(stream)
                number = len(self.streams) - 1
            threading.Thread(
                target=self._serve, args=(connection, stream, number), daemon=True
            ).start()

    def _serve(self, connection: socket.socket, stream: bytearray, number: int) -> None:
        reader = _Reader(connection, stream, self._lock)
        try:
            while (request := _read_head(reader, number)) is not None:
                request.socket = connection
                if (early := self.early_responses.get(request.target)) is not None:
                    _respond(request, early)
                elif (request.get(b"expect") or b"").lower() == b"100-continue":
                    request.send(b"HTTP/1.1 100 Continue\r\n\r\n")
                if not _read_body(reader, request):
                    return
                with self._lock:
                    self.requests.append(request)
                    self.request_counts[request.target.decode("latin-1")] += 1
                if early is not None:
                    continue
                response = self.responses.get(request.target.partition(b"?")[0], self.default)
                _respond(request, response)
        except ValueError as error:
            self.faults.append(f"{error}: {bytes(stream[-500:])!r}")
        except OSError:
            pass
        finally:
            with self._lock:
                self._open.discard(connection)
            connection.close()


def start_tagging_origin() -> RecordingOrigin:
    """Start an origin with tagged, numbered responses. It holds the first request for `/held`."""
    origin = RecordingOrigin()

    def respond(request: RecordedRequest) -> None:
        target, number = request.target, origin.request_counts[request.target.decode("latin-1")]
        if target == b"/held" and number == 1:
            origin.hold()
        headers = [
            b"Cache-Control: max-age=600, stale-while-revalidate=600",
            b"Surrogate-Key: all-pages page" + target.replace(b"/", b"-"),
            *([b"Vary: X-Kind"] if target.startswith(b"/vary") else []),
        ]
        request.respond(b"%b %d" % (target, number), *headers)

    origin.default = respond
    return origin


def _respond(request: RecordedRequest, response: bytes | Handler) -> None:
    if isinstance(response, bytes):
        request.send(response)
    else:
        response(request)


class _Reader:
    def __init__(self, connection: socket.socket, stream: bytearray, lock: threading.Lock) -> None:
        self._connection = connection
        self._stream = stream
        self._lock = lock
        self._buffer = b""

    def _fill(self, bytes_max: int = 1 << 18) -> bool:
        data = self._connection.recv(bytes_max)
        with self._lock:
            self._stream += data
        self._buffer += data
        return bool(data)

    def until(self, end: bytes) -> bytes | None:
        while end not in self._buffer:
            if not self._fill(8192):  # Leaves a large body unread for `early_responses`.
                return None
        found, self._buffer = self._buffer.split(end, 1)
        return found

    def exactly(self, count: int) -> bytes | None:
        while len(self._buffer) < count:
            if not self._fill():
                return None
        found, self._buffer = self._buffer[:count], self._buffer[count:]
        return found


def _read_head(reader: _Reader, number: int) -> RecordedRequest | None:
    head = reader.until(b"\r\n\r\n")
    if head is None:
        return None
    first, *rest = head.split(b"\r\n")
    args = first.split(b" ")
    if len(args) != 3 or args[2] not in (b"HTTP/1.1", b"HTTP/1.0"):
        raise ValueError(f"request line {first!r}")
    lines: list[tuple[bytes, bytes]] = []
    for line in rest:
        name, colon, value = line.partition(b":")
        if not colon or not name or name != name.strip() or b"\n" in line or b"\r" in line:
            raise ValueError(f"field line {line!r}")
        lines.append((name, value.strip(b" \t")))
    return RecordedRequest(args[0], args[1], lines, b"", number)


def _read_body(reader: _Reader, request: RecordedRequest) -> bool:
    """Read the body and return whether it was complete."""
    lengths, codings = request.get_all(b"content-length"), request.get_all(b"transfer-encoding")
    if len(lengths) + len(codings) > 1:
        raise ValueError(f"framed twice: {lengths} {codings}")
    body: bytes | None = b""
    if lengths:
        if not lengths[0].isdigit():
            raise ValueError(f"length {lengths[0]!r}")
        body = reader.exactly(int(lengths[0]))
    elif codings:
        if codings[0] != b"chunked":
            raise ValueError(f"coding {codings[0]!r}")
        body = _read_chunks(reader, request)
    request.body = body or b""
    return body is not None


def _read_chunks(reader: _Reader, request: RecordedRequest) -> bytes | None:
    parts: list[bytes] = []
    while (line := reader.until(b"\r\n")) is not None:
        if not line or line.strip(b"0123456789abcdefABCDEF"):
            raise ValueError(f"chunk size {line!r}")
        size = int(line, 16)
        if size == 0:
            trailer = reader.until(b"\r\n")
            if trailer is None:
                return None
            request.trailer = trailer
            return b"".join(parts)
        data = reader.exactly(size + 2)
        if data is None:
            return None
        if data[-2:] != b"\r\n":
            raise ValueError("chunk without its end")
        parts.append(data[:-2])
    return None
