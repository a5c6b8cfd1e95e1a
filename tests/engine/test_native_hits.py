"""Variant, stale and negative hits that the engine serves without Python.

A response counts as native if the slow-path request counter does not change.
"""

from __future__ import annotations

import asyncio
import gzip
from typing import TYPE_CHECKING, Any

import pytest

from neuro.config.sites.rules import CompressionConfig
from neuro.config.sites.schema import SiteConfig
from neuro.config.sites.site_value_types import OriginEntry

if TYPE_CHECKING:
    from tests.support.edge import Edge, StartEdge
    from tests.support.scripted_origin import OriginRequest, ScriptedOrigin
    from tests.support.waiting import Until


def slow_path_count(edge: Edge) -> int:
    return int(edge.service.stats()["slow_path"])


async def settle(edge: Edge, target: bytes, *lines: bytes) -> Any:
    """Repeat a request until the engine serves it natively."""
    async with asyncio.timeout(30):
        while True:
            before = slow_path_count(edge)
            reply = await edge.get(target, *lines)
            if slow_path_count(edge) == before:
                return reply


async def test_each_coding_is_a_native_hit_once_stored(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    body = b"all work and no play " * 500
    origin.gives(b"/a", body, b"Cache-Control: max-age=600", b"Content-Type: text/html")
    rules = SiteConfig(
        hosts=("*",),
        origins=(OriginEntry("http://unused"),),
        compression=CompressionConfig(encodings=("br", "gzip")),
    )
    encodings = (
        b"Accept-Encoding: gzip;q=0.8, br",
        b"Accept-Encoding: gzip, deflate",
        b"Accept: */*",
    )
    async with start_edge(origin.url, rules=rules) as edge:
        for line in encodings:
            assert (await settle(edge, b"/a", line)).status == 200
        before = slow_path_count(edge)
        # Equivalent header values select the same variant.
        for line in (*encodings, b"accept-encoding: GZIP", b"Accept-Encoding: br, gzip;q=0.80"):
            reply = await edge.get(b"/a", line)
            assert reply.cache_status.startswith(b"NeuroCache; hit; ttl=")
            coding = reply.get(b"content-encoding")
            if coding == b"gzip":
                assert gzip.decompress(reply.body) == body
                ranged = await edge.get(b"/a", line, b"Range: bytes=0-9")
                assert (ranged.status, ranged.body) == (206, body[:10])
            elif coding is None:
                assert reply.body == body
        assert slow_path_count(edge) == before
        assert origin.counts[b"/a"] == 3


async def test_origin_vary_is_selected_natively(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    @origin.on(b"/a")
    async def respond(request: OriginRequest) -> None:
        kind = request.get(b"x-kind") or b"none"
        await request.respond(kind, b"Cache-Control: max-age=600", b"Vary: X-Kind, Accept-Language")

    async with start_edge(origin.url) as edge:
        for kind in (b"one", b"two"):
            assert (await settle(edge, b"/a", b"X-Kind: " + kind)).body == kind
        before = slow_path_count(edge)
        for kind in (b"one", b"two", b"one"):
            assert (await edge.get(b"/a", b"X-Kind: " + kind)).body == kind
        assert slow_path_count(edge) == before
        assert (await edge.get(b"/a", b"X-Kind: three")).body == b"three"
        assert origin.counts[b"/a"] == 3


@pytest.mark.parametrize("status", [b"404 Not Found", b"410 Gone", b"301 Moved Permanently"])
async def test_negative_hits_are_native(
    start_edge: StartEdge, origin: ScriptedOrigin, status: bytes
) -> None:
    origin.gives(b"/gone", b"no such page", status=status)
    async with start_edge(origin.url, negative_ttl_s=60, default_ttl_s=60) as edge:
        await settle(edge, b"/gone")
        before = slow_path_count(edge)
        for _ in range(3):
            reply = await edge.get(b"/gone", b"Range: bytes=0-1")
            assert (reply.status, reply.body) == (int(status[:3]), b"no such page")
            assert reply.cache_status.startswith(b"NeuroCache; hit")
        assert slow_path_count(edge) == before
        assert origin.counts[b"/gone"] == 1


async def test_a_stale_hit_is_revalidated_once_and_its_crowd_is_served_natively(
    start_edge: StartEdge, origin: ScriptedOrigin, until: Until
) -> None:
    release = asyncio.Event()

    @origin.on(b"/a")
    async def respond(request: OriginRequest) -> None:
        if origin.counts[b"/a"] == 1:
            # Stale on arrival, because its age equals its lifetime.
            lines = (b"Cache-Control: max-age=10, stale-while-revalidate=600", b"Age: 10")
            await request.respond(b"old", *lines)
        else:
            await release.wait()
            await request.respond(b"new", b"Cache-Control: max-age=600")

    async with start_edge(origin.url) as edge:
        assert (await edge.get(b"/a")).body == b"old"
        before = slow_path_count(edge)
        replies = await asyncio.gather(*(edge.get(b"/a") for _ in range(50)))
        assert {reply.body for reply in replies} == {b"old"}
        assert all(b"detail=stale-while-revalidate" in reply.cache_status for reply in replies)
        assert slow_path_count(edge) == before
        await until(lambda: origin.counts[b"/a"] == 2)
        release.set()
        async with asyncio.timeout(30):
            while (await edge.get(b"/a")).body != b"new":
                await asyncio.sleep(0.01)
        assert origin.counts[b"/a"] == 2


async def test_request_directives_are_obeyed_where_the_site_says_so(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    origin.gives(b"/a", b"x", b"Cache-Control: max-age=600", b'ETag: "1"')
    async with start_edge(origin.url, request_directives=True) as edge:
        await settle(edge, b"/a")
        assert origin.counts[b"/a"] == 1
        await edge.get(b"/a", b"Cache-Control: no-cache")
        assert origin.counts[b"/a"] == 2
    async with start_edge(origin.url) as edge:
        await settle(edge, b"/a", b"Cache-Control: no-cache")
        assert origin.counts[b"/a"] == 3
