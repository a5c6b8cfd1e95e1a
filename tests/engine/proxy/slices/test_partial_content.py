"""Storing and combining partial responses (RFC 9111 sections 3.3 and 3.4)."""

from __future__ import annotations

import base64
import hashlib
from collections.abc import AsyncIterator

import pytest
import pytest_asyncio

from tests.support.edge import Edge, poll_until, run_edge
from tests.support.ranges import Span, parse_range
from tests.support.scripted_origin import OriginRequest, ScriptedOrigin

SLICE = 4_096
WHOLE = bytes(range(256)) * 64
ETAG = b'ETag: "one"'
FRESH = b"Cache-Control: max-age=60"
OLD_DATE = b"Sun, 06 Nov 1994 08:49:37 GMT"
PARTIAL = b"206 Partial Content"


@pytest_asyncio.fixture
async def edge(origin: ScriptedOrigin) -> AsyncIterator[Edge]:
    async with run_edge(origin.url, slice_bytes=SLICE) as running:
        yield running


def serve_ranges(
    origin: ScriptedOrigin,
    target: bytes,
    *lines: bytes,
    status: bytes = PARTIAL,
    bytes_max: int = len(WHOLE),
) -> list[tuple[bytes | None, ...]]:
    """Serve ranges, and return a list that collects each request's (Range, If-Range)."""
    requested: list[tuple[bytes | None, ...]] = []

    @origin.on(target)
    async def respond(request: OriginRequest) -> None:
        value = request.get(b"range")
        requested.append((value, request.get(b"if-range")))
        span = None if value is None else parse_range(value, len(WHOLE))
        if isinstance(span, Span):
            span = Span(span.offset, min(span.length, bytes_max))
            body = WHOLE[span.offset : span.end]
            field = b"Content-Range: " + span.content_range(len(WHOLE))
            await request.respond(body, FRESH, field, *lines, status=status)
        else:
            await request.respond(WHOLE, FRESH, *lines)

    return requested


@pytest.mark.parametrize("status", [PARTIAL, b"200 OK"])
async def test_stored_slice_serves_ranges_within_it(
    edge: Edge, origin: ScriptedOrigin, status: bytes
) -> None:
    requested = serve_ranges(origin, b"/p", ETAG, status=status)
    first = await edge.get(b"/p", b"Range: bytes=100-199")
    assert (first.status, first.body) == (206, WHOLE[100:200])
    inner = await edge.get(b"/p", b"Range: bytes=120-129")
    assert (inner.status, inner.body) == (206, WHOLE[120:130])
    assert inner.get(b"content-range") == b"bytes 120-129/16384"
    assert inner.cache_status.startswith(b"NeuroCache; hit")
    assert (await edge.get(b"/p", b"Range: bytes=20000-")).status == 416
    assert requested == [(b"bytes=0-4095", None)]


@pytest.mark.parametrize(
    ("wanted", "sent"),
    [
        (b"5000-5001", b"4096-8191"),
        (b"4095-4096", b"0-8191"),
        (b"5000-", b"4096-"),
        (b"5000-" + b"9" * 30, b"4096-"),
        (b"-10", b"-10"),
    ],
)
async def test_range_is_extended_to_slice_boundaries(
    edge: Edge, origin: ScriptedOrigin, wanted: bytes, sent: bytes
) -> None:
    requested = serve_ranges(origin, b"/p", ETAG)
    assert (await edge.get(b"/p", b"Range: bytes=" + wanted)).is_whole
    assert requested == [(b"bytes=" + sent, None)]


async def test_suffix_is_cached_once_the_length_is_known(
    edge: Edge, origin: ScriptedOrigin
) -> None:
    requested = serve_ranges(origin, b"/e", ETAG)
    replies = [await edge.get(b"/e", b"Range: bytes=-1000") for _ in range(3)]
    assert {reply.body for reply in replies} == {WHOLE[-1000:]}
    assert replies[1].cache_status == b"NeuroCache; fwd=partial; stored; detail=slice"
    assert requested == [(b"bytes=-1000", None), (b"bytes=12288-", b'"one"')]


@pytest.mark.parametrize("validator", [ETAG, b"Last-Modified: " + OLD_DATE])
async def test_get_requests_only_what_is_missing(
    edge: Edge, origin: ScriptedOrigin, validator: bytes
) -> None:
    requested = serve_ranges(origin, b"/c", validator)
    await edge.get(b"/c", b"Range: bytes=0-99")
    for _ in range(2):
        whole = await edge.get(b"/c")
        assert (whole.status, whole.body) == (200, WHOLE)
        assert whole.get(b"content-range") is None
    assert requested[1:] == [(b"bytes=4096-", validator.partition(b": ")[2])]


@pytest.mark.parametrize(
    "lines",
    [
        (),
        (b'ETag: W/"one"', b"Last-Modified: " + OLD_DATE),
        (b"Last-Modified: Fri, 01 Jan 2100 00:00:00 GMT",),
        (ETAG, b"Cache-Control: private"),
    ],
)
async def test_range_needs_a_strong_validator_and_permission_to_be_stored(
    edge: Edge, origin: ScriptedOrigin, lines: tuple[bytes, ...]
) -> None:
    requested = serve_ranges(origin, b"/c", *lines)
    for _ in range(2):
        assert (await edge.get(b"/c", b"Range: bytes=5-9")).body == WHOLE[5:10]
    assert (await edge.get(b"/c")).body == WHOLE
    assert [value for value, _ in requested] == [b"bytes=0-4095", b"bytes=5-9", None]


@pytest.mark.parametrize("bytes_max", [3_000, 5_000])
async def test_origin_may_return_less_than_the_range(
    edge: Edge, origin: ScriptedOrigin, bytes_max: int
) -> None:
    serve_ranges(origin, b"/c", ETAG, bytes_max=bytes_max)
    for _ in range(2):
        assert (await edge.get(b"/c", b"Range: bytes=0-")).body == WHOLE


@pytest.mark.parametrize(
    ("etag", "content_range"),
    [
        (b'"two"', b"4096-16383/16384"),
        (b'W/"one"', b"4096-16383/16384"),
        (b'"one"', b"4096-16383/20000"),
        (b'"one"', b"4095-16382/16384"),
        (b'"one"', b"4096-16383/*"),
        (b'"one"', b"4096-8191/16384"),
    ],
)
async def test_mismatched_range_causes_a_full_fetch(
    edge: Edge, origin: ScriptedOrigin, etag: bytes, content_range: bytes
) -> None:
    serve_ranges(origin, b"/x", ETAG)
    await edge.get(b"/x", b"Range: bytes=0-99")

    @origin.on(b"/x")
    async def respond(request: OriginRequest) -> None:
        if request.get(b"range") is None:
            await request.respond(b"new", FRESH)
        else:
            lines = (b"Content-Range: bytes " + content_range, b"ETag: " + etag)
            await request.respond(bytes(3 * SLICE), FRESH, *lines, status=PARTIAL)

    assert (await edge.get(b"/x")).body == b"new"
    assert (await edge.get(b"/x", b"Range: bytes=0-1")).body == b"ne"


async def test_unsolicited_206_is_neither_sent_nor_stored(
    edge: Edge, origin: ScriptedOrigin
) -> None:
    @origin.on(b"/u")
    async def respond(request: OriginRequest) -> None:
        await request.respond(b"01234", FRESH, ETAG, b"Content-Range: bytes 0-4/10", status=PARTIAL)

    assert (await edge.get(b"/u")).status == 502
    assert (origin.counts[b"/u"], edge.slab.stats()["objects_live"]) == (2, 0)


@pytest.mark.parametrize("is_intact", [True, False])
async def test_slice_is_checked_against_its_digest(
    edge: Edge, origin: ScriptedOrigin, is_intact: bool
) -> None:
    digest = base64.b64encode(hashlib.sha256(WHOLE[:SLICE] if is_intact else b"").digest())
    requested = serve_ranges(origin, b"/d", ETAG, b"Content-Digest: sha-256=:%b:" % digest)
    reply = await edge.get(b"/d", b"Range: bytes=0-9")
    assert (reply.body, reply.get(b"content-digest")) == (WHOLE[:10], None)
    await poll_until(lambda: edge.slab.stats()["objects_filling"] == 0)
    assert (edge.slab.stats()["objects_live"], len(requested)) == (2 * is_intact, 1)


@pytest.mark.parametrize(
    ("line", "caching", "is_stored"),
    [
        (b"Referer: https://player.test/", b"max-age=600", True),
        (b"Cookie: session=1", b"max-age=600", True),
        (b"Cookie: session=1", b"private", False),
        (b"X-Api-Key: 1", b"max-age=600", False),
    ],
)
async def test_later_slices_are_requested_with_the_clients_headers(
    edge: Edge, origin: ScriptedOrigin, line: bytes, caching: bytes, is_stored: bool
) -> None:
    serve_ranges(origin, b"/a", ETAG)
    await edge.get(b"/a", b"Range: bytes=0-9")
    serve_ranges(origin, b"/a", ETAG, b"CDN-Cache-Control: " + caching)
    assert (await edge.get(b"/a", line)).body == WHOLE
    name, _, value = line.lower().partition(b": ")
    last = origin.requests[-1]
    assert (last.get(b"range"), last.get(name)) == (b"bytes=4096-", value)
    assert (await edge.get(b"/a")).body == WHOLE
    assert (origin.requests[-1] is last) == is_stored


async def test_head_with_a_range_describes_the_full_representation(
    edge: Edge, origin: ScriptedOrigin
) -> None:
    @origin.on(b"/h")
    async def respond(request: OriginRequest) -> None:  # as nginx does
        is_part = request.get(b"range") is not None
        field = b"Content-Range: bytes 0-9/16384"
        body, status = (WHOLE[:10], b"206 Partial Content") if is_part else (WHOLE, b"200 OK")
        await request.respond(body, b"Cache-Control: no-store", field, status=status)

    head = await edge.request(b"HEAD", b"/h", b"Range: bytes=0-9")
    assert (head.status, head.get(b"content-length")) == (200, b"%d" % len(WHOLE))


async def test_a_part_with_the_wrong_length_is_not_stored(
    edge: Edge, origin: ScriptedOrigin
) -> None:
    @origin.on(b"/w")
    async def respond(request: OriginRequest) -> None:
        field = b"Content-Range: bytes 4-9/10"
        await request.respond(b"01234", FRESH, ETAG, field, status=b"206 Partial Content")

    assert (await edge.get(b"/w", b"Range: bytes=-6")).body == b"01234"
    await edge.get(b"/w", b"Range: bytes=-6")
    assert origin.counts[b"/w"] == 2
