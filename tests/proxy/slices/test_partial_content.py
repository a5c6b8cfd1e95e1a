"""Partial responses through a real engine: storing, reusing, combining and completing them."""

from __future__ import annotations

from typing import Any

from neuro.http.content.ranges import Span
from tests.ranges import parse_range

WHOLE = bytes(range(256)) * 64
ETAG = b'ETag: "one"'
FRESH = b"Cache-Control: max-age=60"


def serve_ranges(origin: Any, target: bytes, *lines: bytes) -> list[tuple[bytes | None, ...]]:
    """Serve ranges, and return a list that collects each request's (Range, If-Range)."""
    requested: list[tuple[bytes | None, ...]] = []

    @origin.on(target)
    async def respond(request: Any) -> None:
        value = request.get(b"range")
        requested.append((value, request.get(b"if-range")))
        span = None if value is None else parse_range(value, len(WHOLE))
        if isinstance(span, Span):
            body = WHOLE[span.offset : span.end]
            field = b"Content-Range: " + span.content_range(len(WHOLE))
            await request.respond(body, FRESH, field, *lines, status=b"206 Partial Content")
        else:
            await request.respond(WHOLE, FRESH, *lines)

    return requested


async def test_a_stored_part_serves_ranges_within_it(edge: Any, origin: Any) -> None:
    requested = serve_ranges(origin, b"/p", ETAG)
    first = await edge.get(b"/p", b"Range: bytes=100-199")
    assert (first.status, first.body) == (206, WHOLE[100:200])
    inner = await edge.get(b"/p", b"Range: bytes=120-129")
    assert (inner.status, inner.body) == (206, WHOLE[120:130])
    assert inner.get(b"content-range") == b"bytes 120-129/16384"
    assert inner.cache_status.startswith(b"NeuroCache; hit")
    assert requested == [(b"bytes=100-199", None)]


async def test_a_range_beyond_the_part_is_fetched_and_joined(edge: Any, origin: Any) -> None:
    requested = serve_ranges(origin, b"/j", ETAG)
    await edge.get(b"/j", b"Range: bytes=0-99")
    more = await edge.get(b"/j", b"Range: bytes=50-299")
    assert (more.status, more.body) == (206, WHOLE[50:300])
    joined = await edge.get(b"/j", b"Range: bytes=10-290")
    assert (joined.status, joined.body) == (206, WHOLE[10:291])
    assert len(requested) == 2


async def test_a_get_completes_the_stored_part(edge: Any, origin: Any) -> None:
    requested = serve_ranges(origin, b"/c", ETAG)
    await edge.get(b"/c", b"Range: bytes=0-99")
    whole = await edge.get(b"/c")
    assert (whole.status, whole.body) == (200, WHOLE)
    assert whole.get(b"content-length") == b"%d" % len(WHOLE)
    assert whole.get(b"content-range") is None
    assert requested[1:] == [(b"bytes=100-", b'"one"')]
    assert (await edge.get(b"/c")).body == WHOLE
    assert len(requested) == 2


async def test_a_stored_end_is_completed_at_its_front(edge: Any, origin: Any) -> None:
    requested = serve_ranges(origin, b"/e", ETAG)
    await edge.get(b"/e", b"Range: bytes=-1000")
    whole = await edge.get(b"/e")
    assert (whole.status, whole.body) == (200, WHOLE)
    assert requested[1:] == [(b"bytes=0-15383", b'"one"')]


async def test_uncacheable_remainder_is_not_stored_as_complete(edge: Any, origin: Any) -> None:
    serve_ranges(origin, b"/s", ETAG)
    await edge.get(b"/s", b"Range: bytes=0-99")
    serve_ranges(origin, b"/s", ETAG, b"Set-Cookie: seen=1")
    for _ in range(2):
        whole = await edge.get(b"/s")
        assert (whole.status, whole.body) == (200, WHOLE)


async def test_head_with_a_range_describes_the_full_representation(edge: Any, origin: Any) -> None:
    @origin.on(b"/h")
    async def respond(request: Any) -> None:  # as nginx does
        is_part = request.get(b"range") is not None
        field = b"Content-Range: bytes 0-9/16384"
        body, status = (WHOLE[:10], b"206 Partial Content") if is_part else (WHOLE, b"200 OK")
        await request.respond(body, b"Cache-Control: no-store", field, status=status)

    head = await edge.request(b"HEAD", b"/h", b"Range: bytes=0-9")
    assert (head.status, head.get(b"content-length")) == (200, b"%d" % len(WHOLE))


async def test_a_changed_representation_replaces_the_part(edge: Any, origin: Any) -> None:
    serve_ranges(origin, b"/v", ETAG)
    await edge.get(b"/v", b"Range: bytes=0-99")
    origin.gives(b"/v", b"new", FRESH, b'ETag: "two"')
    assert (await edge.get(b"/v")).body == b"new"
    assert (await edge.get(b"/v", b"Range: bytes=0-1")).body == b"ne"


async def test_mismatched_part_causes_a_full_refetch(edge: Any, origin: Any) -> None:
    serve_ranges(origin, b"/x", ETAG)
    await edge.get(b"/x", b"Range: bytes=0-99")
    seen: list[bytes | None] = []

    @origin.on(b"/x")
    async def respond(request: Any) -> None:
        seen.append(request.get(b"range"))
        if request.get(b"range") is None:
            await request.respond(WHOLE, FRESH, b'ETag: "two"')
        else:  # Violates the RFC by sending another representation despite If-Range.
            field = b"Content-Range: bytes 100-199/16384"
            await request.respond(
                WHOLE[100:200], FRESH, field, b'ETag: "two"', status=b"206 Partial Content"
            )

    assert (await edge.get(b"/x")).body == WHOLE
    assert seen == [b"bytes=100-", None]


async def test_a_part_with_the_wrong_length_is_not_stored(edge: Any, origin: Any) -> None:
    @origin.on(b"/w")
    async def respond(request: Any) -> None:
        field = b"Content-Range: bytes 4-9/10"
        await request.respond(b"01234", FRESH, ETAG, field, status=b"206 Partial Content")

    assert (await edge.get(b"/w", b"Range: bytes=-6")).body == b"01234"
    await edge.get(b"/w", b"Range: bytes=-6")
    assert origin.counts[b"/w"] == 2


async def test_a_response_to_post_that_names_the_target_serves_later_gets(
    edge: Any, origin: Any
) -> None:
    origin.gives(b"/post", b"made", FRESH, b"Content-Location: /post")
    made = await edge.request(b"POST", b"/post", body=b"ab")
    assert (made.status, made.body) == (200, b"made")
    assert (await edge.get(b"/post")).body == b"made"
    assert origin.counts[b"/post"] == 1


async def test_a_response_to_post_that_names_something_else_is_not_stored(
    edge: Any, origin: Any
) -> None:
    origin.gives(b"/post2", b"made", FRESH, b"Content-Location: /other")
    await edge.request(b"POST", b"/post2", body=b"ab")
    await edge.get(b"/post2")
    assert origin.counts[b"/post2"] == 2
