"""Response invariants hold on every path that stores, rebuilds or transforms a response.

Each invariant is tested on each path, both on a miss and on a hit.
"""

from __future__ import annotations

import asyncio
import base64
import contextlib
import functools
import hashlib
from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass, replace
from typing import Any

import pytest

from neuro.config.sites.rules import CompressionConfig
from neuro.config.sites.schema import SiteConfig
from neuro.config.sites.site_value_types import OriginEntry
from tests.support.content_codings import DECODERS
from tests.support.edge import Edge, StartEdge
from tests.support.peer_cluster import run_cluster
from tests.support.ranges import Span, parse_range
from tests.support.scripted_origin import OriginRequest, ScriptedOrigin

BODY = b"".join(b"%d bottles of beer on the wall\n" % number for number in range(6_000))
SLICE = 65_536


@dataclass(frozen=True)
class Path:
    """One delivery path from the origin to the client."""

    name: str
    coding: bytes | None = None
    control: bytes = b"max-age=600"
    vary: bytes | None = None
    is_peer: bool = False
    is_sliced: bool = False
    target: bytes = b"/"

    @property
    def is_stored(self) -> bool:
        return self.control != b"no-store"

    @property
    def request_headers(self) -> list[bytes]:
        return [b"Accept-Encoding: " + (self.coding or b"identity"), b"Accept-Language: de"]

    @property
    def lines(self) -> list[bytes]:
        lines = [b"Cache-Control: " + self.control, b"Content-Type: text/plain"]
        return lines if self.vary is None else [*lines, b"Vary: " + self.vary]

    def decode(self, reply: Any) -> bytes:
        coding = reply.get(b"content-encoding")
        assert coding == self.coding
        return DECODERS[coding]()(reply.body)


PATHS = (
    Path("plain"),
    Path("variant", vary=b"Accept-Language"),
    Path("gzip", b"gzip"),
    Path("br", b"br"),
    Path("zstd", b"zstd"),
    Path("gzip-variant", b"gzip", vary=b"Accept-Language"),
    Path("unstored", control=b"no-store"),
    Path("unstored-gzip", b"gzip", control=b"no-store"),
    Path("peer", is_peer=True),
    Path("peer-gzip", b"gzip", is_peer=True),
    Path("sliced", is_sliced=True),
    Path("sliced-gzip", b"gzip", is_sliced=True),
    Path("sliced-variant", vary=b"Accept-Language", is_sliced=True),
    Path("sliced-peer", is_sliced=True, is_peer=True),
    Path("validated", control=b"max-age=0"),
    Path("validated-gzip", b"gzip", control=b"max-age=0"),
)


@contextlib.asynccontextmanager
async def run_path(
    path: Path, start_edge: StartEdge, origin: ScriptedOrigin
) -> AsyncIterator[Callable[[bytes], Any]]:
    """Yield a function that returns the edge to use for a target."""
    rules = SiteConfig(
        hosts=("site.test",),
        origins=(OriginEntry("http://unused"),),
        compression=CompressionConfig(encodings=("gzip", "br", "zstd") if path.coding else ()),
    )
    start = functools.partial(start_edge, rules=rules)
    options: dict[str, Any] = {}
    if path.is_sliced:
        options |= {"slice_bytes": SLICE, "object_bytes_max": SLICE}
    if path.is_peer:
        async with run_cluster(start, origin.url, count=2, **options) as cluster:
            # This node fetches from the other one.
            yield lambda target: cluster.ranked(target)[1].edge
    else:
        async with start(origin.url, **options) as edge:
            yield lambda _target: edge


def digest_of(body: bytes) -> bytes:
    return b"sha-256=:" + base64.b64encode(hashlib.sha256(body).digest()) + b":"


def give(
    origin: ScriptedOrigin, path: Path, body: bytes, *lines: bytes, digest: bytes = b""
) -> None:
    """Program an origin that supports ranges and conditional requests."""
    etag = b'"v1"'
    digest = digest or digest_of(body)

    @origin.on(path.target)
    async def respond(request: OriginRequest) -> None:
        own = [*path.lines, b"ETag: " + etag, b"Accept-Ranges: bytes", *lines]
        tags = request.get(b"if-none-match") or b""
        if etag in tags:
            head = b"".join(line + b"\r\n" for line in own if not line.startswith(b"Content-"))
            await request.send(b"HTTP/1.1 304 Not Modified\r\n" + head + b"\r\n")
            return
        value = request.get(b"range")
        span = None
        if value is not None and request.get(b"if-range") in (None, etag):
            span = parse_range(value, len(body))
        part, status = body, b"200 OK"
        if isinstance(span, Span):
            part, status = body[span.offset : span.end], b"206 Partial Content"
            own.append(b"Content-Range: " + span.content_range(len(body)))
        own.append(b"Repr-Digest: " + digest)
        own.append(b"Content-Digest: " + (digest_of(part) if part != body else digest))
        await request.respond(part, *own, status=status)


Promise = Callable[[Path, Any, Any], Any]


async def keeps_the_body(path: Path, edge: Edge, origin: ScriptedOrigin) -> None:
    give(origin, path, BODY)
    for is_again in (False, True):
        reply = await edge.get(path.target, *path.request_headers)
        assert reply.is_whole
        assert path.decode(reply) == BODY
        for name in (b"repr-digest", b"content-digest"):
            assert reply.get(name) in (None, digest_of(reply.body))
        is_hit = is_again and path.is_stored
        assert any(word in reply.cache_status for word in (b"hit", b"fwd-status=304")) is is_hit


async def streams_each_event(path: Path, edge: Edge, origin: ScriptedOrigin) -> None:
    heard = asyncio.Event()

    @origin.on(path.target)
    async def respond(request: OriginRequest) -> None:
        head = [b"HTTP/1.1 200 OK", *path.lines, b"Transfer-Encoding: chunked"]
        # An event stream is never compressed, so other text stands in for it.
        media_type = b"text/plain" if path.coding else b"text/event-stream"
        text = b"\r\n".join(head).replace(b"text/plain", media_type)
        await request.send(text + b"\r\n\r\n")
        for number in range(4):
            event = b"data: %d\n\n" % number
            await request.send(b"%x\r\n%b\r\n" % (len(event), event))
            await heard.wait()
            heard.clear()
        await request.send(b"0\r\n\r\n")

    client = await edge.connect()
    client.send(b"GET", path.target, path.request_headers)
    async with asyncio.timeout(30):
        reply = await client.read_head()
        decode = DECODERS[reply.get(b"content-encoding")]()
        assert reply.get(b"content-encoding") == path.coding
        for number in range(4):
            text = b""
            while text != b"data: %d\n\n" % number:
                size = int(await client.reader.readline(), 16)
                text += decode((await client.reader.readexactly(size + 2))[:-2])
            heard.set()
        while size := int(await client.reader.readline(), 16):
            await client.reader.readexactly(size + 2)
    client.close()


async def cuts_what_breaks_off(path: Path, edge: Edge, origin: ScriptedOrigin) -> None:
    @origin.on(path.target)
    async def respond(request: OriginRequest) -> None:
        head = [b"HTTP/1.1 200 OK", *path.lines, b"Content-Length: %d" % len(BODY)]
        await request.send(b"\r\n".join(head) + b"\r\n\r\n" + BODY[:-1])
        request.cut()

    for _ in range(2):
        await edge.assert_cut(path.target, *path.request_headers)
    give(origin, path, BODY)
    assert path.decode(await edge.get(path.target, *path.request_headers)) == BODY


async def is_consistent_for_head_and_conditionals(
    path: Path, edge: Edge, origin: ScriptedOrigin
) -> None:
    give(origin, path, BODY)
    names = (b"etag", b"vary", b"content-encoding", b"content-type", b"cache-control")
    early = await edge.request(b"HEAD", path.target, *path.request_headers)
    reply = await edge.get(path.target, *path.request_headers)
    late = await edge.request(b"HEAD", path.target, *path.request_headers)
    for head in (early, late):
        assert [head.get(name) for name in names] == [reply.get(name) for name in names]
        assert head.get(b"content-length") in (None, b"%d" % len(reply.body))
    for target in (path.target, path.target + b"?new", path.target + b"?new"):
        same = await edge.get(
            target, *path.request_headers, b"If-None-Match: " + reply.require(b"etag")
        )
        assert (same.status, same.get(b"etag")) == (304, reply.get(b"etag"))
        assert same.get(b"vary") == reply.get(b"vary")


async def serves_ranges_of_the_uncompressed_body(
    path: Path, edge: Edge, origin: ScriptedOrigin
) -> None:
    give(origin, path, BODY)
    whole = await edge.get(path.target, *path.request_headers)
    for value in (b"bytes=10-19", b"bytes=10-19,30-39", b"bytes=%d-" % (1 << 30)):
        part = await edge.get(path.target, *path.request_headers, b"Range: " + value)
        if part.status == 200:
            assert part.body == BODY
        elif part.status == 206:
            assert BODY[10:20] in part.body
            assert part.get(b"content-digest") in (None, digest_of(part.body))
            assert part.get(b"repr-digest") in (None, digest_of(BODY))
        else:
            assert (part.status, value) == (416, b"bytes=%d-" % (1 << 30))
    # A client that has a prefix must never get the remainder of different bytes.
    tag = whole.require(b"etag")
    rest = await edge.get(
        path.target, *path.request_headers, b"Range: bytes=100-", b"If-Range: " + tag
    )
    assert rest.body == (whole.body[100:] if rest.status == 206 else BODY)


async def joins_parts_and_the_whole(path: Path, edge: Edge, origin: ScriptedOrigin) -> None:
    give(origin, path, BODY)
    for value in (b"bytes=0-99999", b"bytes=100000-", b"bytes=-1", b"bytes=70000-130000"):
        part = await edge.get(path.target, *path.request_headers, b"Range: " + value)
        assert part.is_whole
        span = parse_range(value, len(BODY))
        assert isinstance(span, Span)
        if part.get(b"content-encoding") is None:
            assert part.body == (BODY if part.status == 200 else BODY[span.offset : span.end])
            assert part.get(b"content-digest") in (None, digest_of(part.body))
            assert part.get(b"repr-digest") in (None, digest_of(BODY))
    for _ in range(2):
        whole = await edge.get(path.target, *path.request_headers)
        assert path.decode(whole) == BODY
        assert whole.get(b"content-digest") in (None, digest_of(whole.body))


async def keeps_nothing_whose_digest_is_wrong(
    path: Path, edge: Edge, origin: ScriptedOrigin
) -> None:
    give(origin, path, BODY[: SLICE // 2], digest=digest_of(b"other"))
    for count in (1, 2):
        await edge.get(path.target, *path.request_headers)
        assert origin.counts[path.target] >= count


async def transforms_nothing_against_the_origins_will(
    path: Path, edge: Edge, origin: ScriptedOrigin
) -> None:
    give(origin, path, BODY, b"Cache-Control: no-transform")
    for _ in range(2):
        reply = await edge.get(path.target, *path.request_headers)
        assert (reply.body, reply.get(b"content-encoding")) == (BODY, None)
        assert reply.get(b"etag") == b'"v1"'


async def transforms_nothing_against_the_clients_will(
    path: Path, edge: Edge, origin: ScriptedOrigin
) -> None:
    give(origin, path, BODY)
    for line in (b"Cache-Control: max-age=9", b"Cache-Control: no-transform") * 2:
        reply = await edge.get(path.target, *path.request_headers, line)
        assert reply.get(b"content-encoding") == (None if b"no-t" in line else path.coding)
        assert DECODERS[reply.get(b"content-encoding")]()(reply.body) == BODY


async def sends_empty_bodies(path: Path, edge: Edge, origin: ScriptedOrigin) -> None:
    give(origin, path, b"")
    for _ in range(2):
        reply = await edge.get(path.target, *path.request_headers)
        assert (reply.status, reply.body, reply.is_whole) == (200, b"", True)


PROMISES: tuple[Promise, ...] = (
    keeps_the_body,
    streams_each_event,
    cuts_what_breaks_off,
    is_consistent_for_head_and_conditionals,
    serves_ranges_of_the_uncompressed_body,
    joins_parts_and_the_whole,
    keeps_nothing_whose_digest_is_wrong,
    transforms_nothing_against_the_origins_will,
    transforms_nothing_against_the_clients_will,
    sends_empty_bodies,
)


@pytest.mark.parametrize("path", PATHS, ids=lambda path: path.name)
@pytest.mark.slow
async def test_invariant_holds_on_every_path(
    path: Path, start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    async with run_path(path, start_edge, origin) as edge_for:
        for promise in PROMISES:
            target = b"/" + promise.__name__.encode()
            await promise(replace(path, target=target), edge_for(target), origin)
