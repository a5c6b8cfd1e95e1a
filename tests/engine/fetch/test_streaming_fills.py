"""Responses that the engine stores while they arrive, and the requests that read them meanwhile."""

from __future__ import annotations

import asyncio
import gzip
import random
import time
import zlib
from typing import TYPE_CHECKING

import pytest

from neuro.engine.cache.purge_rule import Selector, SelectorKind
from tests.support.edge import Client, Edge, Reply, poll_until, run_edge
from tests.support.scripted_origin import OriginRequest, ScriptedOrigin
from tests.support.site_toml import read_site

if TYPE_CHECKING:
    from pathlib import Path

FRESH = b"Cache-Control: max-age=600"
GZIP = b"Accept-Encoding: gzip"
COMPRESSION = '[site.compression]\nencodings = ["gzip"]'
BODY = random.Random(1).randbytes(300_000).hex().encode()
FIRST_BYTES = 1_000
FRAMINGS = pytest.mark.parametrize("is_chunked", [False, True], ids=["length", "chunked"])


def serve_in_two_parts(
    origin: ScriptedOrigin, *lines: bytes, is_chunked: bool = False, body: bytes = BODY
) -> asyncio.Event:
    """Make `/a` send the start of its body at once, and the rest when the result is set."""
    resume = asyncio.Event()

    def frame(part: bytes) -> bytes:
        return b"%x\r\n%b\r\n" % (len(part), part) if is_chunked else part

    @origin.on(b"/a")
    async def respond(request: OriginRequest) -> None:
        if request.method == b"DELETE":
            await request.respond(status=b"204 No Content")
            return
        framing = b"Transfer-Encoding: chunked" if is_chunked else b"Content-Length: %d" % len(body)
        head = (b"HTTP/1.1 200 OK", framing, b"Content-Type: text/html", *lines, b"", b"")
        await request.send(b"\r\n".join(head) + frame(body[:FIRST_BYTES]))
        await resume.wait()
        await request.send(frame(body[FIRST_BYTES:]) + frame(b""))

    return resume


async def start_reading(edge: Edge, *lines: bytes) -> tuple[Client, Reply]:
    client = await edge.connect()
    client.send(b"GET", b"/a", lines)
    return client, await client.read_head()


async def finish_reading(client: Client, reply: Reply) -> bytes:
    await client.read_body(reply)
    client.close()
    return gzip.decompress(reply.body) if reply.get(b"content-encoding") else reply.body


@FRAMINGS
@pytest.mark.parametrize("rules", ["", COMPRESSION], ids=["plain", "compressed"])
@pytest.mark.slow
async def test_later_requests_read_the_fill_after_its_client_has_left(
    origin: ScriptedOrigin, rules: str, is_chunked: bool
) -> None:
    resume = serve_in_two_parts(origin, FRESH, is_chunked=is_chunked)
    async with run_edge(origin.url, rules=read_site(rules)) as edge:
        first, second = await start_reading(edge, GZIP), await start_reading(edge, GZIP)
        assert b"collapsed" in second[1].cache_status
        first[0].close()
        resume.set()
        assert await finish_reading(*second) == BODY
        assert await finish_reading(*await start_reading(edge, GZIP)) == BODY
        assert (origin.counts[b"/a"], edge.count("slow_path")) == (1, 0)


async def test_range_request_reads_the_fill(origin: ScriptedOrigin) -> None:
    resume = serve_in_two_parts(origin, FRESH, b"Vary: Accept-Encoding")
    async with run_edge(origin.url) as edge:
        first = await start_reading(edge)
        assert (await edge.get(b"/a", b"Range: bytes=10-19")).body == BODY[10:20]
        resume.set()
        assert (await finish_reading(*first), origin.counts[b"/a"]) == (BODY, 1)


@pytest.mark.slow
@FRAMINGS
@pytest.mark.parametrize("cause", ["url", "prefix", "tag", "method", "other-tag"])
async def test_fill_is_discarded_only_by_a_matching_invalidation(
    origin: ScriptedOrigin, tmp_path: Path, cause: str, is_chunked: bool
) -> None:
    lines = (FRESH, b"Surrogate-Key: tag", b"Vary: Accept-Encoding")
    resume = serve_in_two_parts(origin, *lines, is_chunked=is_chunked)
    selector = {
        "url": Selector(SelectorKind.URL, b"http://site.test/a"),
        "prefix": Selector(SelectorKind.PREFIX, b"http://site.test/"),
    }.get(cause, Selector(SelectorKind.TAG, cause.encode()))
    async with run_edge(origin.url, data_dir=tmp_path) as edge:
        assert edge.service.purger is not None
        first = await start_reading(edge)
        if cause == "method":
            await edge.request(b"DELETE", b"/a")
        else:
            await edge.service.purger.purge([selector], is_soft=False, actor="")
        origin.gives(b"/a", b"new", b"Cache-Control: no-store")
        second = await start_reading(edge)
        resume.set()
        assert await finish_reading(*first) == BODY
        expected = BODY if cause == "other-tag" else b"new"
        assert await finish_reading(*second) == (await edge.get(b"/a")).body == expected


@pytest.mark.slow
@pytest.mark.parametrize("rules", ["", COMPRESSION], ids=["plain", "compressed"])
async def test_first_client_gets_a_body_that_outgrows_the_cache(
    origin: ScriptedOrigin, rules: str
) -> None:
    body = BODY * 5
    resume = serve_in_two_parts(origin, FRESH, is_chunked=True, body=body)
    site = read_site(rules)
    async with run_edge(origin.url, rules=site, object_bytes_max=1 << 20) as edge:
        first = await start_reading(edge, GZIP)
        resume.set()
        assert await finish_reading(*first) == body
        assert await finish_reading(*await start_reading(edge, GZIP)) == body
        assert (origin.counts[b"/a"], edge.count("slow_path")) == (2, 0)


@pytest.mark.parametrize("line", [FRESH, b"Cache-Control: no-store"])
async def test_compressed_bytes_arrive_while_the_origin_pauses(
    origin: ScriptedOrigin, line: bytes
) -> None:
    serve_in_two_parts(origin, line, is_chunked=True)
    async with run_edge(origin.url, rules=read_site(COMPRESSION)) as edge:
        client, _ = await start_reading(edge, GZIP)
        decoder, text = zlib.decompressobj(wbits=31), b""
        async with asyncio.timeout(30):
            while len(text) < FIRST_BYTES:
                size = int(await client.reader.readline(), 16)
                text += decoder.decompress((await client.reader.readexactly(size + 2))[:-2])
        client.close()
        assert (text, edge.count("slow_path")) == (BODY[:FIRST_BYTES], 0)


@pytest.mark.parametrize("status", [b"304", b"200"])
async def test_stale_hit_is_revalidated_anonymously_without_python(
    origin: ScriptedOrigin, status: bytes
) -> None:
    stale = (b"Cache-Control: max-age=60, stale-while-revalidate=600", b"Age: 90", b'ETag: "1"')
    origin.gives(b"/a", BODY, *stale, b"Content-Type: text/html")
    async with run_edge(origin.url, rules=read_site(COMPRESSION)) as edge:
        await edge.get(b"/a", GZIP)
        new = BODY[::-1] * (status == b"200")
        origin.gives(b"/a", new, FRESH, b"Content-Type: text/html", status=status)
        reply = await edge.get(b"/a", GZIP, b"Cookie: session=bob")
        assert b"stale-while-revalidate" in reply.cache_status
        await poll_until(lambda: edge.count("background_tasks") == 0)
        assert origin.requests[1].get(b"cookie") is None
        reply = await edge.get(b"/a", GZIP)
        assert (gzip.decompress(reply.body), b"stale" in reply.cache_status) == (new or BODY, False)
        assert (origin.counts[b"/a"], edge.count("slow_path")) == (2, 0)


@pytest.mark.slow
async def test_expired_fill_is_revalidated_only_when_complete(origin: ScriptedOrigin) -> None:
    lines = (b"Cache-Control: max-age=2, stale-while-revalidate=600", b'ETag: "1"')
    resume = serve_in_two_parts(origin, *lines)
    async with run_edge(origin.url) as edge:
        first = await start_reading(edge)
        expires_s = int(time.time()) + 2
        await poll_until(lambda: time.time() > expires_s)
        origin.gives(b"/a", b"", FRESH, status=b"304")
        assert b"collapsed" in (await edge.request(b"HEAD", b"/a")).cache_status
        await poll_until(lambda: edge.count("background_tasks") == 1)  # Only the fill is left.
        assert origin.counts[b"/a"] == 1
        resume.set()
        assert await finish_reading(*first) == BODY
        async with asyncio.timeout(30):
            while origin.counts[b"/a"] == 1:
                await edge.request(b"HEAD", b"/a")
        assert (await edge.get(b"/a")).body == BODY
