"""Requirements of RFC 9111 that span a client's request and the origin's response."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from tests.support.edge import Edge, poll_until, run_edge

if TYPE_CHECKING:
    from tests.support.scripted_origin import ScriptedOrigin

FRESH = b"Cache-Control: max-age=600"
EXPIRED = b"Cache-Control: max-age=0"
ETAG = b'ETag: "a"'
AUTHORIZATION = b"Authorization: Basic eA=="
NOT_MODIFIED = b"304 Not Modified"
HIT = b"NeuroCache; hit"


async def store(edge: Edge, origin: ScriptedOrigin, *lines: bytes, path: bytes = b"/x") -> None:
    origin.gives(path, b"stored", *lines)
    assert (await edge.get(path)).cache_status.endswith(b"; stored")


@pytest.mark.parametrize(
    ("lines", "body", "reason"),
    [
        ([], b"query", b"request-body"),
        ([b'If-Match: "a"'], b"", b'origin-precondition; cause="header:if-match"'),
        (
            [b"If-Unmodified-Since: Thu, 01 Jan 2015 00:00:00 GMT"],
            b"",
            b'origin-precondition; cause="header:if-unmodified-since"',
        ),
    ],
)
async def test_4_3_2_a_get_for_the_origin_neither_uses_nor_fills_the_cache(
    edge: Edge, origin: ScriptedOrigin, lines: list[bytes], body: bytes, reason: bytes
) -> None:
    await store(edge, origin, FRESH, ETAG)
    origin.gives(b"/x", b"other", FRESH, b"Connection: close")
    reply = await edge.request(b"GET", b"/x", *lines, body=body)
    assert reply.cache_status == b"NeuroCache; fwd=bypass; fwd-status=200; detail=" + reason
    assert (reply.body, (await edge.get(b"/x")).body) == (b"other", b"stored")


async def test_3_5_an_authorized_response_does_not_evict_the_shared_one(
    edge: Edge, origin: ScriptedOrigin
) -> None:
    await store(edge, origin, FRESH)
    origin.gives(b"/x", b"own", FRESH)
    assert (await edge.get(b"/x", AUTHORIZATION)).body == b"own"
    assert (await edge.get(b"/x")).body == b"stored"


async def test_4_1_another_selecting_value_is_a_miss(edge: Edge, origin: ScriptedOrigin) -> None:
    await store(edge, origin, FRESH, b"Vary: Foo")
    assert b"fwd=vary-miss" in (await edge.get(b"/x", b"Foo: 2")).cache_status
    for lines in ([], [b"Foo: 2"], [b"Foo: 3", b"Connection: Foo"]):
        assert (await edge.get(b"/x", *lines)).cache_status.startswith(HIT)


async def test_4_3_1_a_validation_has_the_selecting_headers_and_the_stored_validators(
    edge: Edge, origin: ScriptedOrigin
) -> None:
    origin.gives(b"/x", b"stored", EXPIRED, ETAG, b"Vary: Abc")
    await edge.get(b"/x", b"Abc: 123")
    origin.gives(b"/x", b"", ETAG, status=NOT_MODIFIED)
    reply = await edge.get(b"/x", b"Abc: 123", b'If-None-Match: "z"', b"Range: bytes=0-1")
    sent = origin.requests[-1]
    assert (sent.get(b"abc"), sent.get(b"if-none-match")) == (b"123", b'"a"')
    assert (reply.status, reply.body) == (206, b"st")


async def test_4_3_3_a_304_freshens_and_replaces_headers(
    edge: Edge, origin: ScriptedOrigin
) -> None:
    await store(edge, origin, EXPIRED, ETAG, b"A: 1", b"B: 1")
    origin.gives(b"/x", b"", FRESH, ETAG, b"A: 2", status=NOT_MODIFIED)
    for _ in range(2):
        reply = await edge.get(b"/x")
        assert (reply.body, reply.get(b"a"), reply.get(b"b")) == (b"stored", b"2", b"1")
    assert origin.counts[b"/x"] == 2


async def test_4_3_4_a_304_with_another_strong_validator_updates_nothing(
    edge: Edge, origin: ScriptedOrigin
) -> None:
    await store(edge, origin, EXPIRED, ETAG)
    origin.gives(b"/x", b"", FRESH, b'ETag: "b"', b"A: 2", status=NOT_MODIFIED)
    for _ in range(2):
        reply = await edge.get(b"/x")
        assert (reply.body, reply.get(b"etag"), reply.get(b"a")) == (b"stored", b'"a"', None)
    assert origin.counts[b"/x"] == 3


@pytest.mark.parametrize("status", [NOT_MODIFIED, b"200 OK"])
@pytest.mark.parametrize(
    "line", [b"Cache-Control: no-store", b"Cache-Control: private", b"Set-Cookie: a=b"]
)
async def test_4_3_4_a_validation_that_forbids_storing_drops_the_stored_response(
    edge: Edge, origin: ScriptedOrigin, line: bytes, status: bytes
) -> None:
    await store(edge, origin, EXPIRED, ETAG)
    origin.gives(b"/x", b"", line, status=status)
    assert (await edge.get(b"/x")).status == 200
    origin.gives(b"/x", b"new", FRESH)
    assert b"fwd=uri-miss" in (await edge.get(b"/x")).cache_status


@pytest.mark.parametrize(("directive", "status"), [(b"", 503), (b", stale-if-error=600", 200)])
async def test_4_3_3_a_server_error_on_validation_is_forwarded_or_hidden_by_stale_if_error(
    edge: Edge, origin: ScriptedOrigin, directive: bytes, status: int
) -> None:
    await store(edge, origin, EXPIRED + directive, ETAG)
    origin.gives(b"/x", b"", status=b"503 Service Unavailable")
    assert (await edge.get(b"/x")).status == status
    origin.gives(b"/x", b"", ETAG, status=NOT_MODIFIED)
    assert (await edge.get(b"/x")).body == b"stored"


@pytest.mark.parametrize(("etag", "then"), [(ETAG, b"; hit"), (b'ETag: "b"', b"fwd=uri-miss")])
async def test_4_3_5_a_head_response_freshens_or_drops_the_stored_get(
    origin: ScriptedOrigin, etag: bytes, then: bytes
) -> None:
    async with run_edge(origin.url, request_directives=True) as edge:
        await store(edge, origin, EXPIRED + b", public", ETAG)
        origin.gives(b"/x", b"stored", FRESH + b", public", etag)
        # Either header prevents request collapsing, so the HEAD does not become a GET.
        line = AUTHORIZATION if etag == ETAG else b"Cache-Control: no-store"
        await edge.request(b"HEAD", b"/x", line)
        assert origin.requests[-1].method == b"HEAD"
        assert then in (await edge.get(b"/x")).cache_status


async def test_4_3_5_a_personal_head_does_not_invalidate_the_shared_response(
    edge: Edge, origin: ScriptedOrigin
) -> None:
    await store(edge, origin, EXPIRED + b", public", ETAG)
    origin.gives(b"/x", b"a longer body", FRESH, b'ETag: "b"')
    assert (await edge.request(b"HEAD", b"/x", AUTHORIZATION)).get(b"etag") == b'"b"'
    assert origin.requests[-1].method == b"HEAD"
    origin.gives(b"/x", b"", ETAG, status=NOT_MODIFIED)
    assert (await edge.get(b"/x")).body == b"stored"


async def test_4_4_a_successful_post_invalidates_its_locations(
    edge: Edge, origin: ScriptedOrigin
) -> None:
    for path in (b"/y", b"/z"):
        await store(edge, origin, FRESH, path=path)
    origin.gives(b"/x", b"", b"Location: /y", b"Content-Location: z", status=b"201 Created")
    await edge.request(b"POST", b"/x")
    for path in (b"/y", b"/z"):
        assert b"fwd=uri-miss" in (await edge.get(path)).cache_status


@pytest.mark.parametrize(("status", "forwarded"), [(b"200 OK", b'"z"'), (b"500 Error", None)])
async def test_client_preconditions_are_forwarded_only_if_the_url_is_uncacheable(
    edge: Edge, origin: ScriptedOrigin, status: bytes, forwarded: bytes | None
) -> None:
    origin.gives(b"/x", b"", status=status)
    for _ in range(2):
        await edge.get(b"/x", b'If-None-Match: "z"')
    assert [request.get(b"if-none-match") for request in origin.requests] == [None, forwarded]


async def test_1_2_2_a_huge_lifetime_does_not_overflow(edge: Edge, origin: ScriptedOrigin) -> None:
    await store(edge, origin, b"Cache-Control: max-age=99999999999")
    assert (await edge.get(b"/x")).cache_status.startswith(HIT)


async def test_5_2_1_only_if_cached_and_max_stale_never_reach_the_origin(
    origin: ScriptedOrigin,
) -> None:
    async with run_edge(origin.url, request_directives=True) as edge:
        assert (await edge.get(b"/x", b"Cache-Control: only-if-cached")).status == 504
        await store(edge, origin, EXPIRED, ETAG)
        assert (await edge.get(b"/x", b"Cache-Control: only-if-cached")).status == 504
        reply = await edge.get(b"/x", b"Cache-Control: only-if-cached, max-stale")
        assert (reply.body, origin.counts[b"/x"]) == (b"stored", 1)
        assert reply.cache_status.endswith(b"; detail=max-stale")


@pytest.mark.parametrize("lines", [[], [b"Cache-Control: no-transform"]])
async def test_5861_3_the_background_revalidation_of_a_head_is_a_get(
    origin: ScriptedOrigin, lines: list[bytes]
) -> None:
    async with run_edge(origin.url, request_directives=True) as edge:
        await store(edge, origin, EXPIRED + b", stale-while-revalidate=600", ETAG)
        reply = await edge.request(b"HEAD", b"/x", *lines)
        assert reply.cache_status.endswith(b"; detail=stale-while-revalidate")
        await poll_until(lambda: len(origin.requests) == 2)
        sent = origin.requests[1]
        assert (sent.method, sent.get(b"if-none-match")) == (b"GET", b'"a"')


@pytest.mark.parametrize("query_bytes", [4_000, 8_000])
async def test_variants_of_a_long_url_are_stored_and_revalidated(
    edge: Edge, origin: ScriptedOrigin, query_bytes: int
) -> None:
    target, codings = b"/x?" + b"a" * query_bytes, b"Accept-Encoding: gzip, deflate, br, zstd"
    origin.gives(b"/x", b"stored", EXPIRED, ETAG, b"Vary: Accept-Encoding, Accept-Language")
    for index, language in enumerate((b"de", b"en", b"fr", b"de")):
        reply = await edge.get(target, codings, b"Accept-Language: " + language)
        assert reply.cache_status.endswith(b"; stored")
        assert (b"fwd=stale" in reply.cache_status) == (index == 3)


@pytest.mark.slow
@pytest.mark.parametrize("new", [500, 502, 503, 504])
@pytest.mark.parametrize("stored", [200, 404, 500, 502, 503])
async def test_stale_response_replaces_an_error_unless_it_is_one_itself(
    edge: Edge, origin: ScriptedOrigin, stored: int, new: int
) -> None:
    lifetime = b"Cache-Control: public, max-age=600, stale-if-error=6000"
    origin.gives(b"/", b"old", lifetime, b"Age: 700", status=b"%d X" % stored)
    assert b"stored" in (await edge.get(b"/")).cache_status
    origin.gives(b"/", b"new", lifetime, status=b"%d X" % new)
    bodies = {(await edge.get(b"/")).body for _ in range(2)}
    assert bodies == {b"old" if stored < 500 else b"new"}
    assert stored < 500 or origin.counts[b"/"] == 2
