"""Reuse, revalidation, Vary, serving stale and invalidation, over real sockets."""

from __future__ import annotations

import asyncio
import os
import time

import pytest

from neuro.engine.http.dates import format_date, parse_date_s
from tests.support.edge import Edge
from tests.support.scripted_origin import OriginRequest, ScriptedOrigin
from tests.support.waiting import Until

FRESH = b"Cache-Control: max-age=600"
BODY = os.urandom(300_000)
OLD = b"Last-Modified: " + format_date(int(time.time()) - 864_000)


async def test_vary_keeps_variants_apart_and_hits_each(edge: Edge, origin: ScriptedOrigin) -> None:
    @origin.on(b"/v")
    async def respond(request: OriginRequest) -> None:
        language = request.get(b"accept-language") or b"none"
        await request.respond(b"in " + language, FRESH, b"Vary: Accept-Language")

    for language in (b"de", b"en", b"de", b"en", b"de"):
        reply = await edge.get(b"/v", b"Accept-Language: " + language)
        assert reply.body == b"in " + language
    assert (await edge.get(b"/v")).body == b"in none"
    assert origin.counts[b"/v"] == 3


async def test_readers_of_another_variant_get_their_own(
    edge: Edge, origin: ScriptedOrigin, until: Until
) -> None:
    go_on = asyncio.Event()

    @origin.on(b"/v")
    async def respond(request: OriginRequest) -> None:
        await go_on.wait()
        await request.respond(request.get(b"x-kind") or b"", FRESH, b"Vary: X-Kind")

    tasks = [
        asyncio.create_task(edge.get(b"/v", b"X-Kind: %d" % (index % 2))) for index in range(20)
    ]
    await until(lambda: edge.begun_count == 20)
    go_on.set()
    for index, task in enumerate(tasks):
        assert (await task).body == b"%d" % (index % 2)
    assert origin.counts[b"/v"] <= 4


async def test_vary_star_is_never_reused(edge: Edge, origin: ScriptedOrigin) -> None:
    origin.gives(b"/star", b"x", FRESH, b"Vary: *")
    for count in (1, 2):
        await edge.get(b"/star")
        assert origin.counts[b"/star"] == count


@pytest.mark.parametrize("extra", [[], [b"X-New: 1"]])
async def test_stale_object_is_revalidated_and_a_304_freshens_it(
    edge: Edge, origin: ScriptedOrigin, extra: list[bytes]
) -> None:
    body = b"b" * 300_000

    @origin.on(b"/r")
    async def respond(request: OriginRequest) -> None:
        if request.get(b"if-none-match") == b'"1"':
            lines = [b"HTTP/1.1 304 Not Modified", b'ETag: "1"', FRESH, *extra, b"", b""]
            await request.send(b"\r\n".join(lines))
        else:
            await request.respond(body, b"Cache-Control: max-age=0", b'ETag: "1"')

    assert (await edge.get(b"/r")).body == body
    second = await edge.get(b"/r")
    assert second.body == body
    assert second.cache_status == b"NeuroCache; fwd=stale; fwd-status=304; stored"
    third = await edge.get(b"/r")
    assert (third.body, origin.counts[b"/r"]) == (body, 2)
    assert third.cache_status.startswith(b"NeuroCache; hit")
    assert third.get(b"x-new") == (b"1" if extra else None)


async def test_validator_that_no_longer_holds_brings_the_new_body(
    edge: Edge, origin: ScriptedOrigin
) -> None:
    version = iter((b"1", b"2"))

    @origin.on(b"/r")
    async def respond(request: OriginRequest) -> None:
        tag = next(version)
        await request.respond(b"v" + tag, b"Cache-Control: max-age=0", b'ETag: "' + tag + b'"')

    assert (await edge.get(b"/r")).body == b"v1"
    assert (await edge.get(b"/r")).body == b"v2"
    assert origin.requests[1].get(b"if-none-match") == b'"1"'


async def test_client_conditional_is_served_on_miss_hit_and_revalidation(
    edge: Edge, origin: ScriptedOrigin
) -> None:
    origin.gives(b"/c", b"body", FRESH, b'ETag: "1"')
    miss = await edge.get(b"/c", b'If-None-Match: "1"')
    assert (miss.status, miss.body, miss.get(b"etag")) == (304, b"", b'"1"')
    assert origin.requests[0].get(b"if-none-match") is None
    hit = await edge.get(b"/c", b'If-None-Match: W/"1"')
    assert (hit.status, origin.counts[b"/c"]) == (304, 1)
    assert (await edge.get(b"/c", b'If-None-Match: "2"')).body == b"body"


@pytest.mark.parametrize("is_chunked", [False, True])
async def test_cacheable_head_is_forwarded_and_causes_no_other_request(
    edge: Edge, origin: ScriptedOrigin, until: Until, is_chunked: bool
) -> None:
    @origin.on(b"/h")
    async def respond(request: OriginRequest) -> None:
        if is_chunked:
            await request.send(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n")
            body = b"4\r\nbody\r\n0\r\n\r\n" * (request.method == b"GET")
            await request.send(FRESH + b"\r\n\r\n" + body)
        else:
            await request.respond(b"body", FRESH)

    miss = await edge.request(b"HEAD", b"/h")
    assert (miss.status, miss.body) == (200, b"")
    assert miss.get(b"content-length") == (None if is_chunked else b"4")
    await until(lambda: edge.count("background_tasks") == 0)
    assert [request.method for request in origin.requests] == [b"HEAD"]
    assert (await edge.get(b"/h")).body == b"body"
    assert (await edge.request(b"HEAD", b"/h")).get(b"content-length") == b"4"
    assert [request.method for request in origin.requests] == [b"HEAD", b"GET"]


async def test_uncacheable_head_is_forwarded_as_head(edge: Edge, origin: ScriptedOrigin) -> None:
    origin.gives(b"/h", b"body", b"Cache-Control: no-store")
    for _ in range(3):
        reply = await edge.request(b"HEAD", b"/h")
        assert (reply.status, reply.get(b"content-length"), reply.body) == (200, b"4", b"")
    assert [request.method for request in origin.requests] == [b"HEAD"] * 3


async def test_range_on_a_miss_is_forwarded_and_does_not_pull_the_whole(
    edge: Edge, origin: ScriptedOrigin
) -> None:
    @origin.on(b"/range")
    async def respond(request: OriginRequest) -> None:
        if request.get(b"range") == b"bytes=2-3":
            await request.respond(
                b"cd",
                FRESH,
                b"Content-Range: bytes 2-3/9000000000",
                status=b"206 Partial Content",
            )
        else:
            await request.respond(b"abcdef", FRESH)

    part = await edge.get(b"/range", b"Range: bytes=2-3")
    assert (part.status, part.body) == (206, b"cd")
    # Slicing is disabled, so the partial response is not stored.
    assert edge.slab.stats()["objects_live"] == 0
    assert (await edge.get(b"/range")).body == b"abcdef"
    part = await edge.get(b"/range", b"Range: bytes=1-2")
    assert (part.status, part.body, part.get(b"content-range")) == (206, b"bc", b"bytes 1-2/6")
    assert origin.counts[b"/range"] == 2
    assert (await edge.get(b"/range", b"Range: bytes=9-")).status == 416


async def test_stale_while_revalidate_serves_at_once_and_requests_once(
    edge: Edge, origin: ScriptedOrigin, until: Until
) -> None:
    go_on = asyncio.Event()
    go_on.set()

    @origin.on(b"/swr")
    async def respond(request: OriginRequest) -> None:
        await go_on.wait()
        await request.respond(
            b"%d" % origin.counts[b"/swr"], b"Cache-Control: max-age=0, stale-while-revalidate=60"
        )

    assert (await edge.get(b"/swr")).body == b"1"
    go_on.clear()
    for reply in await asyncio.gather(*(edge.get(b"/swr") for _ in range(10))):
        assert reply.body == b"1"
        assert b"hit" in reply.cache_status
    await until(lambda: origin.counts[b"/swr"] == 2)
    go_on.set()
    await until(lambda: edge.service.stats()["background_tasks"] == 0)
    go_on.clear()
    assert (await edge.get(b"/swr")).body == b"2"
    go_on.set()


@pytest.mark.parametrize("failure", ["status", "cut", "down"])
async def test_stale_if_error_responses_when_the_origin_fails(
    edge: Edge, origin: ScriptedOrigin, failure: str
) -> None:
    is_broken = False

    @origin.on(b"/sie")
    async def respond(request: OriginRequest) -> None:
        if not is_broken:
            await request.respond(b"good", b"Cache-Control: max-age=0, stale-if-error=60")
        elif failure == "status":
            await request.respond(b"oops", status=b"503 Service Unavailable")
        else:
            request.cut()

    assert (await edge.get(b"/sie")).body == b"good"
    is_broken = True
    if failure == "down":
        await origin.stop()
    reply = await edge.get(b"/sie")
    assert (reply.status, reply.body) == (200, b"good")
    assert reply.cache_status.startswith(b"NeuroCache; hit;")
    assert b"detail=" in reply.cache_status


async def test_must_revalidate_forbids_the_stale_response(
    edge: Edge, origin: ScriptedOrigin
) -> None:
    origin.gives(
        b"/must",
        b"good",
        b"Cache-Control: max-age=0, must-revalidate, stale-if-error=60",
        b'ETag: "1"',
    )
    assert (await edge.get(b"/must")).body == b"good"
    await origin.stop()
    assert (await edge.get(b"/must")).status == 504  # RFC 9111 section 5.2.2.2


async def test_failed_leader_fails_its_readers_without_a_storm(
    edge: Edge, origin: ScriptedOrigin, until: Until
) -> None:
    go_on = asyncio.Event()

    @origin.on(b"/storm")
    async def respond(request: OriginRequest) -> None:
        await go_on.wait()
        await request.send(b"nonsense\r\n\r\n")

    tasks = [asyncio.create_task(edge.get(b"/storm")) for _ in range(20)]
    await until(lambda: edge.begun_count == 20)
    go_on.set()
    assert {reply.status for reply in await asyncio.gather(*tasks)} == {502}
    assert origin.counts[b"/storm"] == 1


@pytest.mark.parametrize("method", [b"POST", b"PUT", b"DELETE", b"PATCH", b"WEIRD"])
async def test_unsafe_request_invalidates_what_is_stored(
    edge: Edge, origin: ScriptedOrigin, method: bytes
) -> None:
    origin.gives(b"/u", b"x", FRESH)
    await edge.get(b"/u")
    assert (await edge.request(method, b"/u")).status == 200
    await edge.get(b"/u")
    assert origin.counts[b"/u"] == 3


async def test_failed_unsafe_request_invalidates_nothing(
    edge: Edge, origin: ScriptedOrigin
) -> None:
    @origin.on(b"/u")
    async def respond(request: OriginRequest) -> None:
        is_get = request.method == b"GET"
        await request.respond(b"x", FRESH, status=b"200 OK" if is_get else b"403 Forbidden")

    await edge.get(b"/u")
    assert (await edge.request(b"POST", b"/u")).status == 403
    await edge.get(b"/u")
    assert origin.counts[b"/u"] == 2


async def test_post_during_a_fill_keeps_the_fill_out_of_the_slab(
    edge: Edge, origin: ScriptedOrigin, until: Until
) -> None:
    go_on = asyncio.Event()

    @origin.on(b"/race")
    async def respond(request: OriginRequest) -> None:
        if request.method == b"POST":
            await request.respond(b"done")
            return
        await request.send(b"HTTP/1.1 200 OK\r\n" + FRESH + b"\r\nContent-Length: 6\r\n\r\nold")
        await go_on.wait()
        await request.send(b"old")

    reading = asyncio.create_task(edge.get(b"/race"))
    await until(lambda: edge.slab.stats()["objects_filling"] == 1)
    assert (await edge.request(b"POST", b"/race")).status == 200
    go_on.set()
    assert (await reading).body == b"oldold"
    assert edge.slab.stats()["objects_live"] == 0


async def test_authorized_response_is_not_given_to_others(
    edge: Edge, origin: ScriptedOrigin
) -> None:
    @origin.on(b"/auth")
    async def respond(request: OriginRequest) -> None:
        await request.respond(request.get(b"authorization") or b"anonymous", FRESH)

    secret = await edge.get(b"/auth", b"Authorization: Basic c2VjcmV0")
    assert secret.body == b"Basic c2VjcmV0"
    assert (await edge.get(b"/auth")).body == b"anonymous"
    assert (await edge.get(b"/auth", b"Authorization: Basic eA==")).body == b"Basic eA=="


async def test_set_cookie_is_passed_on_and_never_stored(edge: Edge, origin: ScriptedOrigin) -> None:
    origin.gives(b"/cookie", b"x", FRESH, b"Set-Cookie: id=1")
    for count in (1, 2):
        assert (await edge.get(b"/cookie")).get(b"set-cookie") == b"id=1"
        assert origin.counts[b"/cookie"] == count


async def test_no_content_is_stored_and_hit(edge: Edge, origin: ScriptedOrigin) -> None:
    @origin.on(b"/empty")
    async def respond(request: OriginRequest) -> None:
        await request.send(b"HTTP/1.1 204 No Content\r\n" + FRESH + b"\r\n\r\n")

    for _ in range(3):
        assert (await edge.get(b"/empty")).status == 204
    assert origin.counts[b"/empty"] == 1


async def test_empty_body_of_unknown_length_is_stored_and_hit(
    edge: Edge, origin: ScriptedOrigin
) -> None:
    @origin.on(b"/zero")
    async def respond(request: OriginRequest) -> None:
        await request.send(
            b"HTTP/1.1 200 OK\r\n" + FRESH + b"\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n"
        )

    for _ in range(2):
        reply = await edge.get(b"/zero")
        assert (reply.status, reply.body, reply.is_whole) == (200, b"", True)
    assert origin.counts[b"/zero"] == 1


async def test_background_304_freshens_while_nobody_else_holds_the_object(
    edge: Edge, origin: ScriptedOrigin, until: Until
) -> None:
    @origin.on(b"/bg")
    async def respond(request: OriginRequest) -> None:
        if request.get(b"if-none-match"):
            lines = [b"HTTP/1.1 304 Not Modified", b"Cache-Control: max-age=600", b"", b""]
            await request.send(b"\r\n".join(lines))
            return
        await request.respond(
            b"body", b"Cache-Control: max-age=0, stale-while-revalidate=60", b'ETag: "1"'
        )

    await edge.get(b"/bg")
    assert b"stale-while-revalidate" in (await edge.get(b"/bg")).cache_status
    await until(lambda: origin.counts[b"/bg"] == 2)
    await until(lambda: edge.service.stats()["background_tasks"] == 0)
    reply = await edge.get(b"/bg")
    assert (reply.body, origin.counts[b"/bg"]) == (b"body", 2)
    assert reply.cache_status.startswith(b"NeuroCache; hit; ttl=")
    assert edge.service.stats()["handler_failures"] == 0


async def test_readers_share_the_stale_response_when_the_origin_errs(
    edge: Edge, origin: ScriptedOrigin, until: Until
) -> None:
    go_on = asyncio.Event()
    is_broken = False

    @origin.on(b"/weak")
    async def respond(request: OriginRequest) -> None:
        if is_broken:
            await go_on.wait()
            await request.respond(b"oops", status=b"503 Service Unavailable")
        else:
            await request.respond(b"good", b"Cache-Control: max-age=0, stale-if-error=60")

    assert (await edge.get(b"/weak")).body == b"good"
    is_broken = True
    tasks = [asyncio.create_task(edge.get(b"/weak")) for _ in range(20)]
    await until(lambda: edge.begun_count == 20)
    go_on.set()
    assert {reply.body for reply in await asyncio.gather(*tasks)} == {b"good"}
    assert origin.counts[b"/weak"] == 2


@pytest.mark.parametrize("scheme", [b"NTLM", b"Negotiate", b"negotiate"])
async def test_authenticated_connection_is_not_shared(
    edge: Edge, origin: ScriptedOrigin, scheme: bytes
) -> None:
    """Windows authenticates connections, not requests (RFC 4559 section 6)."""
    names: dict[int, bytes] = {}

    @origin.on(b"/")
    async def respond(request: OriginRequest) -> None:
        if request.get(b"authorization") is not None:
            names[id(request.writer)] = b"ann"
        name = names.get(id(request.writer), b"anonymous")
        await request.respond(name, b"Cache-Control: no-store")

    credentials = b"Authorization: " + scheme + b" TlRMTVNTUAAD"
    assert (await edge.get(b"/", credentials)).body == b"ann"
    for _ in range(3):
        assert (await edge.get(b"/")).body == b"anonymous"
    assert origin.connection_count == 2


# -- Revalidating a large response updates its dates without copying the body.


class Dated:
    """An origin path with a test-controlled clock. `lines` are added to each response."""

    def __init__(self, origin: ScriptedOrigin, now_s: int, lifetime_s: int = 0) -> None:
        self.now_s = now_s
        self.lifetime_s = lifetime_s
        self.expires = False
        self.control = b"max-age=%d" % lifetime_s
        origin.on(b"/a")(self.respond)

    async def respond(self, request: OriginRequest) -> None:
        lines = [b'ETag: "a"', b"Date: " + format_date(self.now_s)]
        lines.append(b"Cache-Control: " + self.control)
        if self.expires:
            lines.append(b"Expires: " + format_date(self.now_s + self.lifetime_s))
        if request.get(b"if-none-match") == b'"a"':
            head = b"".join(line + b"\r\n" for line in lines)
            await request.send(b"HTTP/1.1 304 Not Modified\r\n" + head + b"\r\n")
        else:
            await request.respond(BODY, *lines)


def handle_of(edge: Edge) -> int:
    stored = edge.slab.acquire(b"http://site.test/a")
    assert stored is not None
    handle: int = stored.handle
    stored.release()
    return handle


@pytest.mark.parametrize("has_expires", [False, True])
async def test_section_4_3_4_dates_move_and_the_body_stays(
    origin: ScriptedOrigin, edge: Edge, has_expires: bool
) -> None:
    now_s = edge.service.clock.wall_s()
    dated = Dated(origin, now_s - 600)
    dated.expires = has_expires
    assert (await edge.get(b"/a")).body == BODY
    handle = handle_of(edge)
    dated.now_s = edge.service.clock.wall_s()
    reply = await edge.get(b"/a")
    assert (reply.body, reply.get(b"date")) == (BODY, format_date(dated.now_s))
    assert b"fwd-status=304" in reply.cache_status
    assert handle_of(edge) == handle
    dated.control = b"max-age=600"
    fresh = await edge.get(b"/a")
    assert handle_of(edge) != handle  # The headers changed, so the object head is rewritten.
    assert fresh.get(b"cache-control") == b"max-age=600"


async def test_revalidated_date_is_served_to_all_clients(
    origin: ScriptedOrigin, edge: Edge
) -> None:
    now_s = edge.service.clock.wall_s()
    dated = Dated(origin, now_s - 600, lifetime_s=300)
    dated.expires = True
    await edge.get(b"/a")
    handle = handle_of(edge)
    dated.now_s = edge.service.clock.wall_s()
    await edge.get(b"/a")
    assert handle_of(edge) == handle
    lines = ((), (b"Range: bytes=5-9",), (b'If-None-Match: "a"',), (b"Range: bytes=0-1,900-901",))
    for more in lines:
        reply = await edge.get(b"/a", *more)
        assert b"hit" in reply.cache_status
        date_s = parse_date_s(reply.require(b"date"), now_s)
        assert date_s is not None
        assert now_s - 5 <= date_s <= dated.now_s
        assert int(reply.require(b"age")) <= 20
        if reply.status != 304:
            assert parse_date_s(reply.require(b"expires"), now_s) == date_s + 300


# -- Without explicit freshness, a client's request for revalidation is honored.


@pytest.mark.slow
@pytest.mark.parametrize(
    ("stated", "wish", "is_requested"),
    [
        (None, b"Cache-Control: max-age=0", True),
        (None, b"Cache-Control: no-cache", True),
        (None, b"Pragma: no-cache", True),
        (None, b"Cache-Control: max-age=1000", False),
        (None, b"Cache-Control: only-if-cached, no-store", False),
        (None, b"X: y", False),
        (b"Cache-Control: max-age=600", b"Cache-Control: no-cache", False),
        (b"cdn-cache-control: max-age=600", b"Cache-Control: no-cache", False),
        # Uppercase keys are invalid in a targeted header, so the lifetime is heuristic.
        (b"cdn-cache-control: MAX-AGE=600", b"Cache-Control: no-cache", True),
        (b"Expires: Thu, 01 Jan 2099 00:00:00 GMT", b"Cache-Control: max-age=0", False),
    ],
)
async def test_heuristically_fresh_response_is_revalidated_on_request(
    edge: Edge, origin: ScriptedOrigin, stated: bytes | None, wish: bytes, is_requested: bool
) -> None:
    version = b'"1"'

    @origin.on(b"/dists/InRelease")
    async def respond(request: OriginRequest) -> None:
        lines = [OLD, b"ETag: " + version, *([] if stated is None else [stated])]
        if request.get(b"if-none-match") == version:
            head = b"".join(line + b"\r\n" for line in lines)
            await request.send(b"HTTP/1.1 304 Not Modified\r\n" + head + b"\r\n")
        else:
            await request.respond(b"release " + version, *lines)

    await edge.get(b"/dists/InRelease")
    reply = await edge.get(b"/dists/InRelease")
    assert origin.counts[b"/dists/InRelease"] == 1
    assert b"hit" in reply.cache_status
    reply = await edge.get(b"/dists/InRelease", wish)
    assert (reply.status, reply.body) == (200, b'release "1"')
    assert origin.counts[b"/dists/InRelease"] == 1 + is_requested
    version = b'"2"'
    reply = await edge.get(b"/dists/InRelease", wish)
    assert reply.body == (b'release "2"' if is_requested else b'release "1"')
