"""Raw HTTP/2 client that sends exactly the given frames (RFC 9113), including invalid ones.

Header blocks are uncompressed (RFC 7541 section 6.2.3). Only the status of responses is decoded;
the curl and nghttp tests cover the rest.
"""

from __future__ import annotations

import struct
from dataclasses import dataclass, field

from tests.engine.engine_driver import HOST, Client

PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
DATA, HEADERS, PRIORITY, RST_STREAM, SETTINGS, PING = 0, 1, 2, 3, 4, 6
GOAWAY, WINDOW_UPDATE, CONTINUATION = 7, 8, 9
END_STREAM, ACK, END_HEADERS = 1, 1, 4
NO_ERROR, PROTOCOL_ERROR, REFUSED_STREAM, ENHANCE_YOUR_CALM = 0, 1, 7, 11
WINDOW_BYTES = 65535

# The server's header blocks start with an index into the static table (RFC 7541 appendix A).
_STATUS = {0x88: 200, 0x89: 204, 0x8A: 206, 0x8B: 304, 0x8C: 400, 0x8D: 404, 0x8E: 500}


@dataclass(frozen=True)
class Frame:
    """One frame received from the server."""

    kind: int
    flags: int
    stream: int
    payload: bytes


@dataclass
class Http2Response:
    """The response received on one stream. `reset` is the RST_STREAM error code."""

    status: int = 0
    body: bytes = b""
    reset: int | None = None
    is_whole: bool = False
    heads: list[bytes] = field(default_factory=list)


def frame(kind: int, flags: int, stream: int, payload: bytes = b"") -> bytes:
    return struct.pack(">I", len(payload))[1:] + struct.pack(">BBI", kind, flags, stream) + payload


def _integer(value: int) -> bytes:
    """Encode an integer with a 7-bit prefix (RFC 7541 section 5.1)."""
    if value < 127:
        return bytes((value,))
    value -= 127
    parts = [127]
    while value >= 128:
        parts.append(value % 128 + 128)
        value //= 128
    return bytes((*parts, value))


def block(*headers: tuple[str | bytes, str | bytes]) -> bytes:
    """Encode a header block of never-indexed literals."""
    texts = [text.encode() if isinstance(text, str) else text for pair in headers for text in pair]
    parts = [_integer(len(text)) + text for text in texts]
    return b"".join(
        b"\x10" + name + value for name, value in zip(parts[::2], parts[1::2], strict=True)
    )


def request_headers(path: str = "/a", method: str = "GET") -> tuple[tuple[str, str], ...]:
    return ((":method", method), (":scheme", "http"), (":authority", HOST), (":path", path))


class Http2Client(Client):
    """HTTP/2 client that sends the preface and empty settings on connect."""

    def __init__(
        self, port: int, *, settings: dict[int, int] | None = None, address: str = ""
    ) -> None:
        super().__init__(port, address=address)
        self.next_stream = 1
        self.responses: dict[int, Http2Response] = {}
        self.goaway: int | None = None
        self.credit: dict[int, int] = {0: WINDOW_BYTES}
        self.opens_windows = True
        payload = b"".join(struct.pack(">HI", *pair) for pair in (settings or {}).items())
        self.send(PREFACE + frame(SETTINGS, 0, 0, payload))

    def send_request(
        self, path: str = "/a", *headers: tuple[str, str], method: str = "GET", is_end: bool = True
    ) -> int:
        """Send request headers and return the stream ID."""
        payload = block(*request_headers(path, method), *headers)
        return self.send_header_block(payload, is_end=is_end)

    def open_stream(self) -> int:
        stream = self.next_stream
        self.next_stream += 2
        self.responses[stream] = Http2Response()
        self.credit[stream] = WINDOW_BYTES
        return stream

    def send_header_block(self, payload: bytes, *, is_end: bool = True) -> int:
        """Send a header block that fits in one frame as a request."""
        stream = self.open_stream()
        self.send(frame(HEADERS, END_HEADERS | (END_STREAM if is_end else 0), stream, payload))
        return stream

    def read_frame(self) -> Frame:
        """Read the next frame, and update the responses and flow control windows."""
        head = self.read_exactly(9)
        length = int.from_bytes(head[:3], "big")
        kind, flags, stream = struct.unpack(">BBI", head[3:])
        found = Frame(kind, flags, stream, self.read_exactly(length))
        self._record_frame(found)
        return found

    def _record_frame(self, found: Frame) -> None:
        response = self.responses.get(found.stream, Http2Response())
        if found.kind == HEADERS:
            # A dynamic table size update may come first.
            first = found.payload.lstrip(b"\x20")[0]
            response.heads.append(found.payload)
            response.status = _STATUS.get(first, -1)
        elif found.kind == DATA:
            response.body += found.payload
            if self.opens_windows and found.payload:
                update = struct.pack(">I", len(found.payload))
                both = frame(WINDOW_UPDATE, 0, 0, update)
                if not found.flags & END_STREAM:
                    both += frame(WINDOW_UPDATE, 0, found.stream, update)
                self.send(both)
        elif found.kind == RST_STREAM:
            response.reset = int.from_bytes(found.payload, "big")
        elif found.kind == WINDOW_UPDATE:
            self.credit[found.stream] = self.credit.get(found.stream, 0) + int.from_bytes(
                found.payload, "big"
            )
        elif found.kind == GOAWAY:
            self.goaway = int.from_bytes(found.payload[4:8], "big")
        elif found.kind == SETTINGS and not found.flags & ACK:
            self.send(frame(SETTINGS, ACK, 0))
        if found.kind in (HEADERS, DATA) and found.flags & END_STREAM:
            response.is_whole = True

    def read_stream(self, stream: int) -> Http2Response:
        """Read until the stream ends, and return its response."""
        response = self.responses[stream]
        while not response.is_whole and response.reset is None:
            self.read_frame()
        return response

    def fetch(
        self, path: str = "/a", *headers: tuple[str, str], method: str = "GET"
    ) -> Http2Response:
        return self.read_stream(self.send_request(path, *headers, method=method))

    def read_goaway(self) -> int:
        """Read until GOAWAY, and return its error code."""
        while self.goaway is None:
            self.read_frame()
        return self.goaway

    def ping(self) -> None:
        """Wait until the server has processed all frames sent so far."""
        self.send(frame(PING, 0, 0, b"01234567"))
        while True:
            found = self.read_frame()
            if found.kind == PING and found.flags & ACK:
                return
