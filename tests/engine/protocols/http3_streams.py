"""Seeded generator of HTTP/3 stream bytes (RFC 9114, RFC 9204).

Frames and instructions come in any order, and most are well formed.
"""

from __future__ import annotations

import random

from aioquic.h3.connection import encode_frame

from tests.engine.engine_driver import HOST
from tests.engine.protocols.quic_client import LARGEST, TELLING, varint

DATA, HEADERS, SETTINGS, GOAWAY, MAX_PUSH_ID, PRIORITY_UPDATE, UNKNOWN = 0, 1, 4, 7, 13, 0xF0700, 33
PRIORITIES = (b"", b"u=0, i", b"u=7", b"u=3, i=?0", b"u=9", b"x" * 300)
BEGIN = b"\0\0\xd1\xd7\x50" + bytes((len(HOST),)) + HOST.encode()
"""Encoded GET method, https scheme and authority (RFC 9204 appendix A)."""
INSERTS = (b"\x20", b"\x3f\x01", b"\0", b"\xc0\1a", b"\x41a\1b")
"""Instructions that fill a dynamic table, which the server does not have."""


class Streams:
    """Stream generator for one seed."""

    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)

    def settings(self) -> bytes:
        """Return settings that often allow a dynamic table and blocked streams."""
        draw = self.random
        pairs = (varint(draw.choice((1, 1, 7, 7, 6, 8, 33))) + self._number() for _ in range(2))
        return encode_frame(SETTINGS, b"".join(pairs) if draw.random() < 0.5 else b"\1\x60\0\7\x10")

    def control(self) -> bytes:
        draw = self.random
        kind = draw.choice((PRIORITY_UPDATE, PRIORITY_UPDATE, MAX_PUSH_ID, GOAWAY, UNKNOWN, DATA))
        value = draw.choice(PRIORITIES) if kind == PRIORITY_UPDATE else b""
        return encode_frame(kind, self._number() + value) if kind or draw.random() < 0.1 else b""

    def decoder(self) -> bytes:
        """Return a section acknowledgment, a stream cancellation or an insert count increment."""
        small = self.random.choice((0, 0, 4, 8, 12, 1, 2, 20))
        return bytes((self.random.choice((0x80, 0x80, 0x40, 0)) | small,))

    def encoder(self) -> bytes:
        return self.random.choice(INSERTS) if self.random.random() < 0.1 else b""

    def request(self) -> bytes:
        """Return a few request frames, possibly truncated."""
        draw = self.random
        frames = b"".join(self._frame() for _ in range(draw.choice((1, 1, 1, 2, 4))))
        return frames[: draw.randrange(len(frames) + 1)] if draw.random() < 0.2 else frames

    def _frame(self) -> bytes:
        draw = self.random
        kind = draw.choice((HEADERS, HEADERS, HEADERS, DATA, UNKNOWN))
        if kind == HEADERS:
            path = draw.choice((b"/a", b"/large", b"/miss", b"/cache/a"))
            trailer = b"\0\0\x23foo\3bar"
            head = BEGIN + b"\x51" + bytes((len(path),)) + path
            return encode_frame(HEADERS, draw.choice((head, head, head, trailer)))
        return encode_frame(kind, draw.randbytes(draw.choice((0, 1, 100, 20_000))))

    def _number(self) -> bytes:
        draw = self.random
        return varint(draw.choice((0, 0, 4, 8, 12, 16, draw.choice((*TELLING, LARGEST)))))
