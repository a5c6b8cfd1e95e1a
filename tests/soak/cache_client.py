"""Soak client that checks every response against what the origin may have sent.

It picks the kind of request (plain, conditional, range, HEAD or purge). The caller picks the URL
and the time.
"""

from __future__ import annotations

import asyncio
import random
import re
import zlib
from collections import Counter
from typing import Final

from tests.soak.cache_node import PURGE_TOKEN, CacheNode
from tests.support.faulty_origin import (
    FaultyOrigin,
    content,
    etag_of,
    hang_up,
    is_video,
    length_of,
    page_of,
)

_ETAG: Final = re.compile(rb'(W/)?"(\d+)-(\d+)"')
_RANGE: Final = re.compile(rb"bytes (\d+)-(\d+)/(\d+)")
_PROXY_ERROR: Final = re.compile(rb"error=([a-z_]+)")
_ERRORS: Final = (500, 502, 503, 504)


class Truncated(Exception):
    """The response ended before its framing did, which is how a node signals truncation."""


class CheckingClient:
    """One client with one connection, which it reopens after a failure."""

    def __init__(self, node: CacheNode, origin: FaultyOrigin, seed: int) -> None:
        self._node = node
        self._origin = origin
        self._chance = random.Random(seed)
        self._streams: tuple[asyncio.StreamReader, asyncio.StreamWriter] | None = None
        self.words: Counter[str] = Counter()
        """Response counts by `X-Cache` value."""
        self.responses: Counter[str] = Counter()
        """Counts of statuses, multipart responses, truncations and purges."""
        self.errors: Counter[str] = Counter()
        """Counts of 5xx responses, by status and `Proxy-Status` reason."""

    async def send(self, target: bytes) -> None:
        """Send one request and check the response.

        Raises:
            AssertionError: The response is wrong.
        """
        kind, page = self._chance.random(), page_of(target)
        lines, method = [], "GET"
        if kind < 0.01:
            await self._purge(target)
            return
        if kind < 0.1 or (is_video(page) and kind < 0.4):
            reach = length_of(page) if is_video(page) else 4_000
            count = 1 if kind < 0.08 else self._chance.randrange(1, 4)
            firsts = [self._chance.randrange(reach) for _ in range(count)]
            spans = [f"{first}-{first + self._chance.randrange(3_000)}" for first in firsts]
            lines.append("Range: bytes=" + ",".join(spans))
        elif kind < 0.2:
            version = self._origin.version_of(page)
            lines.append(f"If-None-Match: {etag_of(page, version).decode()}")
        elif kind < 0.25:
            method = "HEAD"
        if self._chance.random() < 0.5:
            lines.append(
                "Accept-Encoding: " + self._chance.choice(("gzip", "gzip, br;q=0.1", "*;q=0.1"))
            )
        first = f"{method} {target.decode('ascii')} HTTP/1.1"
        request = "".join(f"{line}\r\n" for line in (first, "Host: a", *lines))
        try:
            async with asyncio.timeout(30):
                await self._exchange(request.encode() + b"\r\n", page, method, lines)
        except (Truncated, ConnectionError, asyncio.IncompleteReadError):
            self.responses["cut"] += 1
            await self.close()
        except TimeoutError:
            raise AssertionError(f"no end within 30 s: {request!r}") from None

    async def _purge(self, target: bytes) -> None:
        """Hard- or soft-purge one URL, which must not be served as fresh afterwards."""
        line = self._chance.choice((b"", b"NeuroCache-Purge-Soft: 1\r\n"))
        request = b"PURGE %b HTTP/1.1\r\nHost: a\r\n" % target
        request += b"Authorization: Bearer %b\r\n" % PURGE_TOKEN.encode()
        reader, writer = await asyncio.open_connection("127.0.0.1", self._node.port)
        try:
            async with asyncio.timeout(30):
                writer.write(request + line + b"\r\n")
                head = await reader.readuntil(b"\r\n\r\n")
            assert head.startswith(b"HTTP/1.1 200 "), head
            self.responses["purge"] += 1
        finally:
            await hang_up([writer])

    async def close(self) -> None:
        streams, self._streams = self._streams, None
        if streams is not None:
            await hang_up([streams[1]])

    async def _exchange(self, request: bytes, page: int, method: str, lines: list[str]) -> None:
        if self._streams is None:
            self._streams = await asyncio.open_connection(
                "127.0.0.1", self._node.port, limit=1 << 20
            )
        reader, writer = self._streams
        writer.write(request)
        head = await reader.readuntil(b"\r\n\r\n")
        first, *rest = head[:-4].split(b"\r\n")
        status = int(first.split(b" ")[1])
        fields = {
            name.lower(): value for name, _, value in (line.partition(b": ") for line in rest)
        }
        body = b""
        if method != "HEAD" and status not in (204, 304):
            body = await read_body(reader, fields)
        if fields.get(b"connection") == b"close":
            await self.close()
        self._check_response(page, method, lines, status, fields, body)

    def _check_response(
        self,
        page: int,
        method: str,
        lines: list[str],
        status: int,
        fields: dict[bytes, bytes],
        body: bytes,
    ) -> None:
        told = f"page {page}, {method} {lines}: {status} {fields}"
        word = fields.get(b"x-cache", b"none").decode()
        self.words[word] += 1
        self.responses[str(status)] += 1
        if status in _ERRORS:
            why = _PROXY_ERROR.search(fields.get(b"proxy-status", b""))
            self.errors[f"{status} {why[1].decode() if why else 'from the origin'}"] += 1
            return
        if status == 404:
            assert page % 17 == 0, told
            assert method == "HEAD" or body == b"no page %d\n" % page, told
            return
        if status == 416:
            assert any(line.startswith("Range") for line in lines), told
            return
        assert status in (200, 206, 304), told
        match = _ETAG.fullmatch(fields.get(b"etag", b""))
        if match is None:  # A bogus 304 from the origin, to the client's own conditional request.
            assert status == 304, told
            return
        assert int(match[2]) == page and int(match[3]) <= self._origin.version_of(page), told
        check_age(fields, told)
        if method == "HEAD" or status == 304:
            return
        right = content(page, int(match[3]))
        if status == 206:
            self._check_part(fields, body, right, is_weak=bool(match[1]), told=told)
            return
        if fields.get(b"content-encoding") == b"gzip":
            assert any("Accept-Encoding" in line for line in lines), told
            body = zlib.decompress(body, 31)
        assert body == right, f"wrong bytes: {told}: {len(body)} of {len(right)}"

    def _check_part(
        self, fields: dict[bytes, bytes], body: bytes, right: bytes, *, is_weak: bool, told: str
    ) -> None:
        if fields.get(b"content-type", b"").startswith(b"multipart/byteranges"):
            self._check_multipart(fields, body, right, is_weak=is_weak, told=told)
            return
        span = _RANGE.fullmatch(fields.get(b"content-range", b""))
        assert span is not None, told
        first, last, total = (int(number) for number in span.groups())
        assert len(body) == last - first + 1, told
        if fields.get(b"content-encoding") == b"gzip":
            assert is_weak, told
            return
        if total == 10 and body == b"pa":
            # A client that sent a range request trusts the origin.
            self.responses["unasked part"] += 1
            return
        # While a body streams, its length is the announced one, which a faulty origin overstates by
        # 10.
        assert total in (len(right), len(right) + 10), f"wrong length: {told}"
        assert body == right[first : last + 1], f"wrong part: {told}"

    def _check_multipart(
        self, fields: dict[bytes, bytes], body: bytes, right: bytes, *, is_weak: bool, told: str
    ) -> None:
        boundary = fields[b"content-type"].partition(b"boundary=")[2]
        first, *parts, last = body.split(b"--" + boundary)
        assert (first, last) == (b"", b"--\r\n"), told
        assert len(parts) > 1, told
        self.responses["multipart"] += 1
        for part in parts:
            head, _, content_of_part = part.partition(b"\r\n\r\n")
            span = _RANGE.search(head)
            assert span is not None, told
            start, end, total = (int(number) for number in span.groups())
            assert len(content_of_part) == end - start + 3, f"wrong length: {told}"
            if fields.get(b"content-encoding") == b"gzip":
                assert is_weak, told
                continue
            assert total in (len(right), len(right) + 10), told
            assert content_of_part == right[start : end + 1] + b"\r\n", f"wrong part: {told}"


async def read_body(reader: asyncio.StreamReader, fields: dict[bytes, bytes]) -> bytes:
    """The body by its framing.

    Raises:
        Broken, IncompleteReadError: it ended before.
    """
    if b"content-length" in fields:
        return await reader.readexactly(int(fields[b"content-length"]))
    if fields.get(b"transfer-encoding") != b"chunked":
        raise Truncated
    parts = []
    while size := int((await reader.readuntil(b"\r\n")).strip(), 16):
        parts.append(await reader.readexactly(size))
        await reader.readexactly(2)
    await reader.readexactly(2)
    return b"".join(parts)


def check_age(fields: dict[bytes, bytes], told: str) -> None:
    """Check that a response labeled as a fresh hit is younger than its TTL."""
    status = fields.get(b"cache-status", b"")
    lifetime = re.search(rb"(?:s-maxage|max-age)=(\d+)", fields.get(b"cache-control", b""))
    if b"; hit" in status and b"detail" not in status and lifetime is not None:
        assert int(fields[b"age"]) < int(lifetime[1]), f"stale and called fresh: {told}"
