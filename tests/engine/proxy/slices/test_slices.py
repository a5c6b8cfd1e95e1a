"""Large objects are fetched in slices on demand, once for all clients."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator

import pytest
import pytest_asyncio

from tests.support.edge import Edge, StartEdge, poll_until
from tests.support.ranges import Span, parse_range
from tests.support.scripted_origin import OriginRequest, ScriptedOrigin
from tests.support.video import MIB, SLICE, Video


@pytest_asyncio.fixture
async def edge(origin: ScriptedOrigin, start_edge: StartEdge) -> AsyncIterator[Edge]:
    async with start_edge(origin.url, slice_bytes=SLICE, object_bytes_max=MIB) as running:
        yield running


async def test_a_range_pulls_its_slices_and_no_more(origin: ScriptedOrigin, edge: Edge) -> None:
    video = Video(origin, 40 * SLICE)
    reply = await edge.get(b"/clip", b"Range: bytes=1000000-1065535")
    assert (reply.status, reply.body) == (206, video.body[1_000_000:1_065_536])
    assert reply.get(b"content-range") == b"bytes 1000000-1065535/%d" % video.length
    assert b"fwd=uri-miss" in reply.cache_status
    assert video.sent_bytes <= 2 * SLICE
    again = await edge.get(b"/clip", b"Range: bytes=1000000-1065535")
    assert (again.body, again.get(b"etag")) == (reply.body, video.etag)
    assert b"hit" in again.cache_status
    assert video.ranges == [b"bytes=%d-%d" % (15 * SLICE, 17 * SLICE - 1)]


@pytest.mark.parametrize(
    ("value", "start", "end"),
    [
        (b"bytes=-1000", 40 * SLICE - 1_000, 40 * SLICE),
        (b"bytes=2600000-", 2_600_000, 40 * SLICE),
        (b"bytes=0-0", 0, 1),
        (b"bytes=65535-65536", SLICE - 1, SLICE + 1),
        (b"bytes=0-9999999", 0, 40 * SLICE),
    ],
)
async def test_ranges_of_every_form_are_right_cold_and_warm(
    origin: ScriptedOrigin, edge: Edge, value: bytes, start: int, end: int
) -> None:
    video = Video(origin, 40 * SLICE)
    for _ in range(2):
        reply = await edge.get(b"/clip", b"Range: " + value)
        assert (reply.status, reply.is_whole) == (206, True)
        assert reply.body == video.body[start:end]
    # A large response is stored only up to the object size limit.
    assert video.sent_bytes <= 2 * (end - start) + 2 * SLICE


async def test_what_lies_outside_is_not_satisfiable(origin: ScriptedOrigin, edge: Edge) -> None:
    video = Video(origin, 20 * SLICE)
    for _ in range(2):
        reply = await edge.get(b"/clip", b"Range: bytes=9999999-")
        assert reply.status == 416
        assert reply.get(b"content-range") == b"bytes */%d" % video.length
        await edge.get(b"/clip", b"Range: bytes=0-1")


@pytest.mark.parametrize("tail", [b"bytes=-700", b"bytes=-1500000", b"bytes=1300000-"])
async def test_the_whole_comes_after_its_last_bytes(
    origin: ScriptedOrigin, edge: Edge, tail: bytes
) -> None:
    video = Video(origin, 20 * SLICE)  # Larger than the object size limit.
    for _ in range(2):
        last = await edge.get(b"/clip", b"Range: " + tail)
        assert last.status == 206
        assert video.body.endswith(last.body)
        for _ in range(2):
            whole = await edge.get(b"/clip")
            assert (whole.status, whole.body) == (200, video.body)
        head = await edge.request(b"HEAD", b"/clip")
        assert (head.status, head.get(b"content-length")) == (200, b"%d" % video.length)


async def test_a_complete_body_is_put_together_and_kept(origin: ScriptedOrigin, edge: Edge) -> None:
    video = Video(origin, 20 * SLICE + 77)
    for _ in range(2):
        reply = await edge.get(b"/clip")
        assert (reply.status, reply.body) == (200, video.body)
        assert reply.get(b"content-range") is None
    head = await edge.request(b"HEAD", b"/clip")
    assert (head.status, head.get(b"content-length")) == (200, b"%d" % video.length)
    assert (await edge.get(b"/clip", b"If-None-Match: " + video.etag)).status == 304
    # The first response was the full body, which was then split into slices.
    assert video.ranges[0] is None
    assert all(value is not None for value in video.ranges[1:])


@pytest.mark.slow
@pytest.mark.parametrize("lines", [(), (b"Range: bytes=1000000-",)])
async def test_a_download_costs_a_few_requests_however_many_slices_it_has(
    origin: ScriptedOrigin, start_edge: StartEdge, lines: tuple[bytes, ...]
) -> None:
    video = Video(origin, 200 * SLICE)  # Each request would cost a round trip to a distant origin.
    async with start_edge(origin.url, slice_bytes=SLICE, object_bytes_max=4 * MIB) as edge:
        reply = await edge.get(b"/clip", *lines)
        assert reply.body == video.body[1_000_000 if lines else 0 :]
        assert len(video.ranges) <= 3
        count = len(video.ranges)
        assert (await edge.get(b"/clip", b"Range: bytes=1000000-2000000")).is_whole
        assert len(video.ranges) == count  # The first part was stored.


async def test_many_clients_of_one_slice_make_one_request(
    origin: ScriptedOrigin, edge: Edge
) -> None:
    video = Video(origin, 40 * SLICE)
    await edge.get(b"/clip", b"Range: bytes=0-1")
    video.gate.clear()
    offset = 10 * SLICE
    lines = (b"Range: bytes=%d-%d" % (offset, offset + 99),)
    pending = [asyncio.create_task(edge.get(b"/clip", *lines)) for _ in range(50)]
    await asyncio.sleep(0.1)
    video.gate.set()
    for reply in await asyncio.gather(*pending):
        assert reply.body == video.body[offset : offset + 100]
    assert len(video.ranges) == 2


async def test_cold_clients_collapse_too(origin: ScriptedOrigin, edge: Edge) -> None:
    video = Video(origin, 40 * SLICE)
    video.gate.clear()
    pending = [
        asyncio.create_task(edge.get(b"/clip", b"Range: bytes=%d-%d" % (n, n + 9)))
        for n in range(30)
    ]
    await asyncio.sleep(0.1)
    video.gate.set()
    for number, reply in enumerate(await asyncio.gather(*pending)):
        assert reply.body == video.body[number : number + 10]
    assert len(video.ranges) == 1


async def test_a_changed_representation_is_never_mixed_with_the_old(
    origin: ScriptedOrigin, edge: Edge
) -> None:
    video = Video(origin, 40 * SLICE)
    await edge.get(b"/clip", b"Range: bytes=0-1")
    video.version, video.length = 2, 30 * SLICE
    # Nothing is stored for this range, so the origin returns its current version.
    reply = await edge.get(b"/clip", b"Range: bytes=700000-800000")
    assert (reply.get(b"etag"), reply.body) == (b'"v2"', video.body[700_000:800_001])
    assert (await edge.get(b"/clip", b"Range: bytes=0-9")).body == video.body[:10]


@pytest.mark.slow
async def test_a_change_on_the_way_concerns_the_next_client(
    origin: ScriptedOrigin, edge: Edge
) -> None:
    video = Video(origin, 200 * SLICE)
    first = video.body
    client = await edge.connect(limit=4_096)
    client.send(b"GET", b"/clip")
    reply = await client.read_head()
    assert reply.status == 200
    video.version = 2
    await client.read_body(reply)
    client.close()
    assert (reply.is_whole, reply.body) == (True, first)
    assert len(video.ranges) == 1
    again = await edge.get(b"/clip")
    assert (again.get(b"etag"), again.body) == (b'"v2"', video.body)


async def test_origin_without_ranges_gets_only_full_requests_afterwards(
    origin: ScriptedOrigin, edge: Edge
) -> None:
    video = Video(origin, 10 * SLICE)
    video.supports_ranges = False
    reply = await edge.get(b"/clip", b"Range: bytes=100-199")
    assert (reply.status, reply.body) == (206, video.body[100:200])
    assert (await edge.get(b"/clip", b"Range: bytes=300-399")).body == video.body[300:400]
    assert len(video.ranges) == 1
    large = Video(origin, 30 * SLICE, b"/large")
    large.supports_ranges = False
    for _ in range(2):
        await edge.get(b"/large", b"Range: bytes=100-199")
    assert large.ranges[0] != large.ranges[1] == b"bytes=100-199"


async def test_origin_that_drops_range_support_gets_the_plain_request(
    origin: ScriptedOrigin, edge: Edge
) -> None:
    video = Video(origin, 40 * SLICE)
    await edge.get(b"/clip", b"Range: bytes=0-1")
    video.supports_ranges = False
    reply = await edge.get(b"/clip", b"Range: bytes=700000-800000")
    assert reply.is_whole
    assert reply.status in (200, 206)
    assert reply.body in (video.body, video.body[700_000:800_001])


async def test_a_small_body_requested_in_a_range_is_stored_whole(
    origin: ScriptedOrigin, edge: Edge
) -> None:
    video = Video(origin, 1_000)
    reply = await edge.get(b"/clip", b"Range: bytes=100-199")
    assert (reply.status, reply.body) == (206, video.body[100:200])
    assert reply.get(b"content-range") == b"bytes 100-199/1000"
    whole = await edge.get(b"/clip")
    assert (whole.status, whole.body) == (200, video.body)
    assert b"hit" in whole.cache_status
    assert len(video.ranges) == 1


async def test_weak_validator_forwards_the_clients_range(
    origin: ScriptedOrigin, edge: Edge
) -> None:
    ranges: list[bytes] = []

    @origin.on(b"/weak")
    async def respond(request: OriginRequest) -> None:
        value = request.require(b"range")
        ranges.append(value)
        span = parse_range(value, 10 * SLICE)
        assert isinstance(span, Span)
        lines = (b"Cache-Control: max-age=60", b'ETag: W/"a"')
        line = b"Content-Range: " + span.content_range(10 * SLICE)
        await request.respond(b"x" * span.length, line, *lines, status=b"206 Partial Content")

    for _ in range(2):
        reply = await edge.get(b"/weak", b"Range: bytes=5-9")
        assert (reply.status, reply.body) == (206, b"xxxxx")
    assert ranges[:2] == [b"bytes=0-65535", b"bytes=5-9"]


async def test_validation_concerns_the_whole_and_costs_no_body(
    origin: ScriptedOrigin, edge: Edge
) -> None:
    video = Video(origin, 40 * SLICE)
    video.cache_control = b"max-age=0"
    await edge.get(b"/clip", b"Range: bytes=0-9")
    sent = video.sent_bytes
    reply = await edge.get(b"/clip", b"Range: bytes=10-19")
    assert (reply.status, reply.body) == (206, video.body[10:20])
    assert b"fwd-status=304" in reply.cache_status
    assert video.sent_bytes == sent
    video.version = 2
    changed = await edge.get(b"/clip", b"Range: bytes=700000-700009")
    assert (changed.get(b"etag"), changed.body) == (b'"v2"', video.body[700_000:700_010])
    assert video.sent_bytes <= sent + SLICE


async def test_origin_failure_gives_an_error_before_headers_and_an_abort_after(
    origin: ScriptedOrigin, edge: Edge
) -> None:
    video = Video(origin, 40 * SLICE)
    await edge.get(b"/clip", b"Range: bytes=0-9")

    @origin.on(b"/clip")
    async def fail(request: OriginRequest) -> None:
        await may_fail.wait()
        await request.respond(b"no", status=b"500 Oh")

    may_fail = asyncio.Event()
    may_fail.set()
    reply = await edge.get(b"/clip", b"Range: bytes=700000-700009")
    assert reply.status == 502
    may_fail.clear()
    client = await edge.connect()
    client.send(b"GET", b"/clip", [b"Range: bytes=0-700009"])
    cut = await client.read_head()
    may_fail.set()
    await client.read_body(cut)
    client.close()
    assert (cut.status, cut.is_whole) == (206, False)
    assert (await edge.get(b"/clip", b"Range: bytes=5-9")).body == video.body[5:10]


async def test_invalidation_reaches_slices_through_their_manifest(
    origin: ScriptedOrigin, edge: Edge
) -> None:
    video = Video(origin, 40 * SLICE)
    await edge.get(b"/clip", b"Range: bytes=0-9")
    origin.gives(b"/clip", b"done")
    await edge.request(b"POST", b"/clip", body=b"x")
    video = Video(origin, 40 * SLICE)
    video.version = 2
    reply = await edge.get(b"/clip", b"Range: bytes=0-9")
    assert reply.body == video.body[:10]


async def test_one_response_does_not_store_more_than_one_object_may(
    origin: ScriptedOrigin, start_edge: StartEdge
) -> None:
    video = Video(origin, 100 * SLICE)
    async with start_edge(origin.url, slice_bytes=SLICE, object_bytes_max=8 * SLICE) as edge:
        reply = await edge.get(b"/clip")
        assert reply.body == video.body
        # The rest arrived as one response that bypassed the slab.
        assert len(video.ranges) < 15
        assert edge.slab.stats()["objects_live"] < 15


@pytest.mark.slow
async def test_concurrent_downloads_share_the_response_of_a_stalled_client(
    origin: ScriptedOrigin, start_edge: StartEdge
) -> None:
    video = Video(origin, 400 * SLICE)
    async with start_edge(origin.url, slice_bytes=SLICE, object_bytes_max=32 * MIB) as edge:
        stalled = await edge.connect(limit=4_096)
        stalled.send(b"GET", b"/clip", [b"Range: bytes=0-"])
        first = await stalled.read_head()
        others = await asyncio.gather(*(edge.get(b"/clip") for _ in range(3)))
        await stalled.read_body(first)
        stalled.close()
    assert all(reply.body == video.body for reply in (first, *others))
    assert len(video.ranges) == 1


@pytest.mark.parametrize("break_count", [1, 99])
async def test_broken_response_is_resumed_unless_it_makes_no_progress(
    origin: ScriptedOrigin, edge: Edge, break_count: int
) -> None:
    video = Video(origin, 4 * SLICE)
    await edge.get(b"/clip", b"Range: bytes=0-%d" % (SLICE - 1))

    @origin.on(b"/clip")
    async def respond(request: OriginRequest) -> None:
        if origin.counts[b"/clip"] > 1 + break_count:
            await video.respond(request)
            return
        span = Span(SLICE, 3 * SLICE)
        head = b"HTTP/1.1 206 \r\nETag: %b\r\nContent-Length: %d\r\nContent-Range: %b\r\n\r\n"
        head %= (video.etag, span.length, span.content_range(video.length))
        await request.send(head + video.body[SLICE : SLICE + 999])
        request.writer.close()

    reply = await edge.get(b"/clip")
    assert video.body.startswith(reply.body)
    assert (reply.is_whole, origin.counts[b"/clip"]) == (break_count == 1, 3)
    await poll_until(lambda: edge.slab.stats()["objects_filling"] == 0)
