"""A large file that a scripted origin serves in ranges."""

from __future__ import annotations

import asyncio
import functools
import hashlib
import random

from tests.support.ranges import Span, parse_range
from tests.support.scripted_origin import OriginRequest, ScriptedOrigin

SLICE = 65_536
MIB = 1 << 20


@functools.lru_cache(maxsize=4)
def make_body(version: int, length: int) -> bytes:
    """Build the body once, because rebuilding it for each slice would exceed the client timeout."""
    seed = hashlib.blake2b(b"%d" % version).digest()
    return random.Random(seed).randbytes(length)


class Video:
    """An origin path that serves ranges of a large body and counts what it sends."""

    def __init__(self, origin: ScriptedOrigin, length: int, path: bytes = b"/clip") -> None:
        self.version = 1
        self.length = length
        self.supports_ranges = True
        self.cache_control = b"max-age=600"
        self.lines: list[bytes] = []  # Additional response headers.
        self.ranges: list[bytes | None] = []
        self.sent_bytes = 0
        self.gate = asyncio.Event()
        self.gate.set()
        origin.on(path)(self.respond)

    @property
    def body(self) -> bytes:
        return make_body(self.version, self.length)

    @property
    def etag(self) -> bytes:
        return b'"v%d"' % self.version

    async def respond(self, request: OriginRequest) -> None:
        value = request.get(b"range")
        self.ranges.append(value)
        await self.gate.wait()
        lines = [b"Cache-Control: " + self.cache_control, b"ETag: " + self.etag]
        lines.append(b"Accept-Ranges: bytes")
        lines += [b"Content-Type: video/x", *self.lines]
        if request.get(b"if-none-match") == self.etag:
            await request.send(b"HTTP/1.1 304 Not Modified\r\nETag: " + self.etag + b"\r\n\r\n")
            return
        condition = request.get(b"if-range")
        span = None
        if value is not None and self.supports_ranges and condition in (None, self.etag):
            span = parse_range(value, self.length)
        if isinstance(span, Span):
            part = self.body[span.offset : span.end]
            lines.append(b"Content-Range: " + span.content_range(self.length))
            self.sent_bytes += len(part)
            await request.respond(part, *lines, status=b"206 Partial Content")
        elif span is not None:
            lines.append(b"Content-Range: bytes */%d" % self.length)
            await request.respond(b"", *lines, status=b"416 Range Not Satisfiable")
        else:
            self.sent_bytes += self.length
            await request.respond(self.body, *lines)
