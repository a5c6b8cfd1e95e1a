"""Faulty origin that fails, stalls, truncates and sends wrong headers.

A body depends only on its object number and version (`content`), and the ETag contains the version.
A client can therefore verify every byte on its own.
"""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import random
from collections import Counter
from collections.abc import Iterable
from typing import Final

from tests.support.ranges import Span, parse_range

BODY_BYTES_MAX: Final = 300_000
STALL_S: Final = 3.0
"""Longer than the node waits for a byte."""


def page_of(target: bytes) -> int:
    """The page's number, which begins each path: `/7/any/path?of=a+log`."""
    return int(target.split(b"/", 2)[1])


def is_video(page: int) -> bool:
    """Whether the origin serves ranges of this object, so that the node may store it in slices."""
    return page % 5 == 2 and page % 17 != 0


def length_of(page: int) -> int:
    """Most pages are small, some exceed what the engine copies, a few take several slots."""
    seed = int.from_bytes(hashlib.blake2b(b"%d" % page, digest_size=4).digest(), "little")
    if is_video(page):
        return 70_000 + seed % 400_000
    return (seed % 4_000, seed % 40_000, seed % BODY_BYTES_MAX)[
        0 if seed % 10 < 7 else 1 + seed % 2
    ]


def content(page: int, version: int) -> bytes:
    """The body of a page in one of its versions."""
    block = hashlib.blake2b(b"%d %d" % (page, version)).hexdigest().encode() * 8
    length = length_of(page)
    return (b"page %d version %d\n" % (page, version) + block * (length // len(block) + 1))[:length]


def etag_of(page: int, version: int) -> bytes:
    """A strong entity-tag that names page and version."""
    return b'"%d-%d"' % (page, version)


class FaultyOrigin:
    """Origin that serves `/<page>/...`. `faults` is the fraction of requests that get a fault."""

    def __init__(self, seed: int, faults: float) -> None:
        self._chance = random.Random(seed)
        self._faults = faults
        self._versions: Counter[int] = Counter()
        self._server: asyncio.Server | None = None
        self._tasks: set[asyncio.Task[None]] = set()
        self._writers: set[asyncio.StreamWriter] = set()
        self.met: Counter[str] = Counter()
        self.port = 0

    async def start(self) -> None:
        self._server = await asyncio.start_server(self._serve, "127.0.0.1", 0)
        self.port = self._server.sockets[0].getsockname()[1]

    async def close(self) -> None:
        if self._server is not None:
            self._server.close()
        for task in list(self._tasks):
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        await hang_up(self._writers)

    def version_of(self, page: int) -> int:
        """The newest version that was ever sent."""
        return self._versions[page]

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        task = asyncio.current_task()
        assert task is not None
        self._tasks.add(task)
        self._writers.add(writer)
        try:
            while await self._respond(await reader.readuntil(b"\r\n\r\n"), writer):
                await writer.drain()
        except (asyncio.IncompleteReadError, ConnectionError, asyncio.CancelledError):
            pass
        finally:
            self._tasks.discard(task)
            with contextlib.suppress(ConnectionError):
                writer.close()
                await writer.wait_closed()
                self._writers.discard(writer)

    async def _respond(self, head: bytes, writer: asyncio.StreamWriter) -> bool:
        """Send one response. Return False if the connection must close."""
        first, *rest = head[:-4].split(b"\r\n")
        method, target, _ = first.split(b" ")
        requested = {
            name.lower(): value for name, _, value in (line.partition(b": ") for line in rest)
        }
        page = page_of(target)
        if self._chance.random() < 0.2:
            self._versions[page] += 1
        version = self._versions[page]
        if self._chance.random() < self._faults:
            fault = self._chance.choice(FAULTS)
            self.met[fault] += 1
            return await self._fail(fault, page, version, writer)
        self.met["none"] += 1
        etag = etag_of(page, version)
        if page % 17 == 0:
            body = b"no page %d\n" % page
            writer.write(b"HTTP/1.1 404 Not Found\r\nCache-Control: max-age=2\r\n")
            writer.write(b"Content-Length: %d\r\n\r\n" % len(body) + body)
        elif requested.get(b"if-none-match", b"").removeprefix(b"W/") == etag:
            writer.write(b"HTTP/1.1 304 Not Modified\r\n" + self._lines(page, etag) + b"\r\n")
        elif is_video(page) and (span := parse_span(requested, etag, length_of(page))) is not None:
            return self._send_part(page, version, span, writer)
        else:
            body = content(page, version)
            lines = self._lines(page, etag)
            if self._chance.random() < 0.3:
                writer.write(b"HTTP/1.1 200 OK\r\n" + lines + b"Transfer-Encoding: chunked\r\n\r\n")
                if method != b"HEAD":
                    writer.write(chunked(body) + b"0\r\n\r\n")
            else:
                writer.write(b"HTTP/1.1 200 OK\r\n" + lines)
                writer.write(b"Content-Length: %d\r\n\r\n" % len(body))
                writer.write(b"" if method == b"HEAD" else body)
        return True

    def _send_part(self, page: int, version: int, span: Span, writer: asyncio.StreamWriter) -> bool:
        """Send a range of a video, occasionally truncated so that only its length shows it."""
        body = content(page, version)
        part = body[span.offset : span.end]
        writer.write(b"HTTP/1.1 206 Partial Content\r\n")
        writer.write(self._lines(page, etag_of(page, version)))
        writer.write(b"Content-Range: " + span.content_range(len(body)) + b"\r\n")
        is_short = self._chance.random() < self._faults / 3
        self.met["short-part" if is_short else "part"] += 1
        writer.write(b"Content-Length: %d\r\n\r\n" % len(part))
        writer.write(part[: len(part) // 2] if is_short else part)
        return not is_short

    def _lines(self, page: int, etag: bytes) -> bytes:
        lifetime = (
            b"max-age=1",
            b"max-age=2, stale-while-revalidate=3",
            b"max-age=60",
            b"s-maxage=3",
        )
        media = b"text/html" if page % 3 else b"image/png"
        return b"Cache-Control: %b, stale-if-error=2\r\nETag: %b\r\nContent-Type: %b\r\n" % (
            lifetime[page % len(lifetime)], etag, media,
        )  # fmt: skip

    async def _fail(
        self, fault: str, page: int, version: int, writer: asyncio.StreamWriter
    ) -> bool:
        body = content(page, version)
        lines = self._lines(page, etag_of(page, version))
        head = b"HTTP/1.1 200 OK\r\n" + lines
        sized = head + b"Content-Length: %d\r\n\r\n"
        half = body[: len(body) // 2]
        match fault:
            case "error":
                status = self._chance.choice((b"500 Oops", b"503 Busy", b"502 Bad"))
                writer.write(b"HTTP/1.1 " + status + b"\r\nContent-Length: 5\r\n\r\noops\n")
                return True
            case "reset":
                writer.transport.abort()
            case "silence":
                await asyncio.sleep(STALL_S)
            case "stall":
                writer.write(sized % len(body) + half)
                await asyncio.sleep(STALL_S)
            case "truncated":
                writer.write(sized % (len(body) + 10) + body)
            case "truncated-chunks":
                writer.write(head + b"Transfer-Encoding: chunked\r\n\r\n" + chunked(half))
            case "excess":
                writer.write(sized % len(body) + body + b"HTTP/1.1 200 OK\r\n\r\nof another page")
            case "wrong-digest":
                digest = b"Content-Digest: sha-256=:" + b"A" * 43 + b"=:\r\n"
                writer.write(head + digest + b"Content-Length: %d\r\n\r\n" % len(body) + body)
            case "two-lengths":
                writer.write(head + b"Content-Length: 5\r\n")
                writer.write(b"Content-Length: %d\r\n\r\n" % len(body) + body)
            case "garbage":
                writer.write(b"\x16\x03\x01 no HTTP at all \r\n\r\n")
            case "unasked-304":
                writer.write(b'HTTP/1.1 304 Not Modified\r\nETag: "other"\r\n\r\n')
            case "unasked-part":
                writer.write(b"HTTP/1.1 206 Partial Content\r\n" + lines)
                writer.write(
                    b"Content-Range: bytes 0-1/%d\r\nContent-Length: 2\r\n\r\n" % 10 + b"pa"
                )
            case "bad-chunk":
                writer.write(head + b"Transfer-Encoding: chunked\r\n\r\nzz\r\n" + half)
            case _:
                raise AssertionError(fault)
        with contextlib.suppress(ConnectionError):
            await writer.drain()
        return False


FAULTS: Final = (
    "error", "reset", "silence", "stall", "truncated", "truncated-chunks", "excess", "wrong-digest",
    "two-lengths", "garbage", "unasked-304", "unasked-part", "bad-chunk",
)  # fmt: skip


def parse_span(requested: dict[bytes, bytes], etag: bytes, total: int) -> Span | None:
    """Return the range to serve, or None for a full response."""
    if requested.get(b"if-range", etag) != etag or b"range" not in requested:
        return None
    span = parse_range(requested[b"range"], total)
    return span if isinstance(span, Span) else None


async def hang_up(writers: Iterable[asyncio.StreamWriter]) -> None:
    """Ends connections at once and waits until the loop has let go of them."""
    known = list(writers)
    for writer in known:
        writer.transport.abort()
    await asyncio.gather(*(writer.wait_closed() for writer in known), return_exceptions=True)


def chunked(body: bytes) -> bytes:
    """The body in chunks, without the last one."""
    size = 7_001
    pieces = (body[at : at + size] for at in range(0, len(body), size))
    return b"".join(b"%x\r\n%b\r\n" % (len(piece), piece) for piece in pieces)
