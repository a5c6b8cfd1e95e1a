"""Test files on origin servers that disagree about versions and validators.

Everything about a file derives from one number, so a failure is reproducible. `ranges` sends the
requests and checks the responses.
"""

from __future__ import annotations

import functools
import gzip
import random
from dataclasses import dataclass, field
from typing import Any, Final

from neuro.engine.http.dates import format_date
from tests.support.ranges import Span, Unsatisfiable, parse_range
from tests.support.scripted_origin import OriginRequest

SLICE_BYTES: Final = 4_096
OBJECT_BYTES_MAX: Final = 10 * SLICE_BYTES
VERSIONS_MAX: Final = 4

STRONG, WEAK, DATE, NONE, FICKLE = "strong", "weak", "date", "none", "fickle"
"""Validator kinds: strong ETag, weak ETag, date only, none, or a new ETag in each response."""

_FIRST_DATE_S: Final = 1_700_000_000
_DAY_S: Final = 86_400
_CONTROLS: Final = (
    *(b"max-age=600", b"max-age=600", b"max-age=600", b"max-age=0", b"no-store"),
    b"max-age=0, stale-while-revalidate=60",
)


@dataclass(frozen=True)
class Copy:
    """One version of a file as one server has it; servers that share tags are all number 0."""

    version: int
    server: int


@functools.lru_cache(maxsize=256)
def make_bytes(seed: int, length: int) -> bytes:
    """Bytes that tell every place of every version from all others."""
    return random.Random(seed).randbytes(length)


@functools.lru_cache(maxsize=256)
def pack(data: bytes) -> bytes:
    """The compressed bytes, the same ones each time."""
    return gzip.compress(data, 1, mtime=0)


def draw_length(chance: random.Random) -> int:
    """Lengths at the edges of slices and of the largest object, or anywhere."""
    edge = chance.choice((1, SLICE_BYTES, 3 * SLICE_BYTES, OBJECT_BYTES_MAX, 2 * OBJECT_BYTES_MAX))
    near = max(1, edge + chance.choice((-1, 0, 0, 1)))
    return chance.choice((near, chance.randrange(1, 4 * OBJECT_BYTES_MAX)))


@dataclass
class File:
    """One file, its servers, and all copies that clients may see."""

    number: int
    validator: str
    has_own_tags: bool  # each server calls the same bytes by a tag and a date of its own
    supports_ranges: tuple[bool, ...]  # by server
    cache_control: bytes
    coding: str  # "": plain; "streamed": gzip without a length; "stored": gzip with ranges of it
    media_type: bytes
    lengths: list[int]  # by version
    versions: list[int]  # by server
    served: set[Copy] = field(default_factory=set)
    respond_count: int = 0

    @classmethod
    def draw(cls, number: int, server_count: int) -> File:
        """The file of this number."""
        chance = random.Random(number)
        servers = range(server_count)
        new = cls(
            number=number,
            validator=chance.choice((STRONG, STRONG, STRONG, STRONG, WEAK, DATE, NONE, FICKLE)),
            has_own_tags=chance.random() < 0.7,
            supports_ranges=tuple(chance.random() < 0.9 for _ in servers),
            cache_control=chance.choice(_CONTROLS),
            coding=chance.choice(("", "", "", "streamed", "stored")),
            media_type=chance.choice((b"text/plain", b"video/x")),
            lengths=[draw_length(chance) for _ in range(VERSIONS_MAX)],
            # Now and then one server is a deploy ahead.
            versions=[int(server > 0 and chance.random() < 0.2) for server in servers],
        )
        new.forget()
        return new

    @property
    def path(self) -> bytes:
        return b"/%d" % self.number

    def copies(self) -> set[Copy]:
        """What the servers have now."""
        return {self.copy_of(server) for server in range(len(self.versions))}

    def copy_of(self, server: int) -> Copy:
        """What one of them has."""
        return Copy(self.versions[server], server if self.has_own_tags else 0)

    def forget(self) -> None:
        """Forget older copies, which no client may see after a purge."""
        self.served = self.copies()

    def deploy(self, server: int) -> None:
        """A server gets the next version, if there is one."""
        self.versions[server] = min(self.versions[server] + 1, VERSIONS_MAX - 1)
        self.served.add(self.copy_of(server))

    def content(self, copy: Copy) -> bytes:
        """The bytes of a version, which do not depend on the server."""
        return make_bytes(self.number * VERSIONS_MAX + copy.version, self.lengths[copy.version])

    def etag(self, copy: Copy, *, is_packed: bool) -> bytes | None:
        """Return the ETag of a copy."""
        if self.validator in (DATE, NONE):
            return None
        name = b'"%d-%d%b"' % (copy.version, copy.server, b"-gzip" if is_packed else b"")
        is_weak = self.validator == WEAK or (is_packed and self.coding == "streamed")
        return b"W/" + name if is_weak else name

    def modified(self, copy: Copy) -> bytes | None:
        """Return the Last-Modified value of a copy."""
        if self.validator in (NONE, FICKLE):
            return None
        return format_date(_FIRST_DATE_S + _DAY_S * (10 * copy.version + copy.server))

    # ------------------------------------------------------------------- the servers

    async def respond(self, request: OriginRequest, server: int) -> None:
        """Respond to a request as one of the servers."""
        self.respond_count += 1
        if request.method == b"POST":
            await request.respond(b"", status=b"204 No Content")
            return
        copy = self.copy_of(server)
        is_packed = bool(self.coding) and b"gzip" in (request.get(b"accept-encoding") or b"")
        etag, modified = self.etag(copy, is_packed=is_packed), self.modified(copy)
        if etag is not None and self.validator == FICKLE:
            etag = etag[:-1] + b'.%d"' % self.respond_count
        lines = [b"Cache-Control: " + self.cache_control, b"Content-Type: " + self.media_type]
        lines += [] if etag is None else [b"ETag: " + etag]
        lines += [] if modified is None else [b"Last-Modified: " + modified]
        lines += [b"Vary: Accept-Encoding"] if self.coding else []
        lines += [b"Content-Encoding: gzip"] if is_packed else []
        body = pack(self.content(copy)) if is_packed else self.content(copy)
        if is_held(request, etag, modified):
            head = b"".join(line + b"\r\n" for line in lines)
            await request.send(b"HTTP/1.1 304 Not Modified\r\n" + head + b"\r\n")
        elif is_packed and self.coding == "streamed":
            await send_in_chunks(request, lines, body)
        elif self.supports_ranges[server]:
            lines.append(b"Accept-Ranges: bytes")
            await send_range(request, lines, body, find_span(request, etag, modified, len(body)))
        else:
            await request.respond(body, *lines)


def is_held(request: Any, etag: bytes | None, modified: bytes | None) -> bool:
    """Whether the request's conditions match this copy."""
    held = request.get(b"if-none-match")
    if held is not None:
        return etag is not None and etag.removeprefix(b"W/") in held
    since = request.get(b"if-modified-since")
    return since is not None and since == modified


def find_span(
    request: Any, etag: bytes | None, modified: bytes | None, total: int
) -> Span | Unsatisfiable | None:
    """What a server makes of Range and If-Range; as many do, it sends the whole for several."""
    value, condition = request.get(b"range"), request.get(b"if-range")
    if value is None or request.method != b"GET":
        return None
    if condition is not None and (condition.startswith(b"W/") or condition not in (etag, modified)):
        return None
    return parse_range(value, total)


async def send_range(
    request: OriginRequest, lines: list[bytes], body: bytes, span: Span | Unsatisfiable | None
) -> None:
    """The whole, a part of it, or that there is no such part."""
    if isinstance(span, Span):
        line = b"Content-Range: " + span.content_range(len(body))
        part = body[span.offset : span.end]
        await request.respond(part, *lines, line, status=b"206 Partial Content")
    elif span is None:
        await request.respond(body, *lines)
    else:
        line = b"Content-Range: bytes */%d" % len(body)
        await request.respond(b"", *lines, line, status=b"416 Range Not Satisfiable")


async def send_in_chunks(request: OriginRequest, lines: list[bytes], body: bytes) -> None:
    """Send a chunked body without a Content-Length."""
    head = b"".join(line + b"\r\n" for line in (*lines, b"Transfer-Encoding: chunked"))
    await request.send(b"HTTP/1.1 200 OK\r\n" + head + b"\r\n")
    if request.method != b"HEAD":
        pieces = (body[at : at + 7_001] for at in range(0, len(body), 7_001))
        chunks = b"".join(b"%x\r\n%b\r\n" % (len(piece), piece) for piece in pieces)
        await request.send(chunks + b"0\r\n\r\n")
