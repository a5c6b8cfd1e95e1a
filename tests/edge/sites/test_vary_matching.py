"""Tests that `Vary` matches the headers that the origin saw, not those the client sent."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from neuro.config.sites.rules import CompressionConfig, RequestHeaderRule
from neuro.config.sites.schema import SiteConfig
from neuro.config.sites.site_value_types import OriginEntry
from tests.support.edge import Edge, StartEdge
from tests.support.scripted_origin import OriginRequest, ScriptedOrigin
from tests.support.waiting import DEADLINE_S, Until

FRESH = b"Cache-Control: max-age=600"


def site(**rules: Any) -> SiteConfig:
    return SiteConfig(hosts=("site.test",), origins=(OriginEntry("http://unused"),), **rules)


def varies(origin: ScriptedOrigin, path: bytes, name: bytes) -> None:
    """Make the origin select by a header and list it in `Vary`."""

    @origin.on(path)
    async def respond(request: OriginRequest) -> None:
        value = request.get(name) or b"none"
        await request.respond(value, FRESH, b"Vary: " + name, b"Content-Type: text/plain")


async def test_a_header_that_connection_lists_selects_nothing(
    edge: Edge, origin: ScriptedOrigin
) -> None:
    varies(origin, b"/n", b"RSC")
    assert (await edge.get(b"/n", b"RSC: 1", b"Connection: RSC")).body == b"none"
    assert (await edge.get(b"/n", b"RSC: 1")).body == b"1"
    assert (await edge.get(b"/n")).body == b"none"
    # both are stored now, and the engine finds them by itself
    hidden = await edge.get(b"/n", b"RSC: 1", b"Connection: keep-alive, rsc")
    assert hidden.body == b"none"
    assert b"hit" in hidden.cache_status
    assert (await edge.get(b"/n", b"RSC: 1", b"Connection: keep-alive")).body == b"1"
    assert origin.counts[b"/n"] == 2


@pytest.mark.parametrize(
    ("name", "expected"),
    [
        (b"Host", None),
        (b"X-Forwarded-Host", b"site.test"),
        (b"X-Forwarded-Proto", b"http"),
        (b"X-Original-URL", b"none"),
        (b"Proxy-Authorization", b"none"),
        (b"TE", b"none"),
    ],
)
async def test_a_header_that_this_node_writes_or_drops_selects_by_what_the_origin_saw(
    edge: Edge, origin: ScriptedOrigin, name: bytes, expected: bytes | None
) -> None:
    varies(origin, b"/n", name)
    first = await edge.get(b"/n", *([] if name == b"Host" else [name + b": evil"]))
    assert expected in (None, first.body)
    second = await edge.get(b"/n")
    assert second.body == first.body
    assert b"hit" in second.cache_status


async def test_accept_encoding_selects_by_its_normal_form(
    edge: Edge, origin: ScriptedOrigin
) -> None:
    varies(origin, b"/n", b"Accept-Encoding")
    first = await edge.get(b"/n", b"Accept-Encoding: gzip;q=1.0, BR")
    assert first.body == b"br,gzip"
    assert b"hit" in (await edge.get(b"/n", b"Accept-Encoding: br, gzip")).cache_status
    hidden = await edge.get(b"/n", b"Accept-Encoding: br", b"Connection: Accept-Encoding")
    assert hidden.body == b"none"


@pytest.mark.parametrize(
    ("edit", "value"),
    [
        (RequestHeaderRule(remove=("Cookie",)), b"none"),
        (RequestHeaderRule(set=(("Cookie", "ours"),)), b"ours"),
    ],
)
async def test_edits_of_the_site_come_before_vary(
    start_edge: StartEdge, origin: ScriptedOrigin, edit: RequestHeaderRule, value: bytes
) -> None:
    varies(origin, b"/n", b"Cookie")
    async with start_edge(origin.url, rules=site(request_headers=(edit,))) as edge:
        assert (await edge.get(b"/n", b"Cookie: bob")).body == value
        second = await edge.get(b"/n", b"Cookie: carol")
        assert second.body == value
        assert b"hit" in second.cache_status


async def test_credentials_added_by_the_site_do_not_make_a_response_private(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    varies(origin, b"/n", b"Authorization")
    edit = RequestHeaderRule(set=(("Authorization", "Basic b3Vycw=="),))
    async with start_edge(origin.url, rules=site(request_headers=(edit,))) as edge:
        await edge.get(b"/n", b"Authorization: Basic Ym9i")
        second = await edge.get(b"/n")
        assert second.body == b"Basic b3Vycw=="
        assert b"hit" in second.cache_status


async def test_site_may_request_identity_and_compress_at_the_edge(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    origin.gives(b"/n", b"text " * 1_000, FRESH, b"Content-Type: text/plain")
    edit = RequestHeaderRule(set=(("Accept-Encoding", "identity"),))
    rules = site(request_headers=(edit,), compression=CompressionConfig(encodings=("gzip",)))
    async with start_edge(origin.url, rules=rules) as edge:
        packed = await edge.get(b"/n", b"Accept-Encoding: gzip")
        assert packed.get(b"content-encoding") == b"gzip"
        assert (await edge.get(b"/n")).get(b"content-encoding") is None
    assert origin.requests[0].get(b"accept-encoding") == b"identity"


# --------------------------------------------------------------- what a 304 changes


def changes_its_mind(origin: ScriptedOrigin, *later: bytes, first: tuple[bytes, ...] = ()) -> None:
    """Make the origin serve a public response, then send other headers on revalidation."""

    @origin.on(b"/n")
    async def respond(request: OriginRequest) -> None:
        who = request.get(b"cookie") or b"guest"
        tag = b'ETag: "v1"'
        if request.get(b"if-none-match") == b'"v1"' and who != b"carol":
            await request.respond(b"", tag, *later, status=b"304 Not Modified")
        elif origin.counts[b"/n"] == 1:
            await request.respond(who, tag, b"Cache-Control: max-age=1", b"Age: 2", *first)
        else:
            await request.respond(who, b'ETag: "%b"' % who, *later)


async def test_a_304_may_add_what_selects(edge: Edge, origin: ScriptedOrigin) -> None:
    changes_its_mind(origin, FRESH, b"Vary: Cookie")
    await edge.get(b"/n", b"Cookie: bob")
    assert (await edge.get(b"/n", b"Cookie: bob")).get(b"vary") == b"Cookie"
    assert (await edge.get(b"/n", b"Cookie: carol")).body == b"carol"
    assert (await edge.get(b"/n")).body == b"guest"
    for _ in range(2):
        again = await edge.get(b"/n", b"Cookie: bob")
        assert again.body == b"bob"
        assert b"hit" in again.cache_status
    assert origin.counts[b"/n"] == 4


async def test_a_304_may_add_to_what_selects_already(edge: Edge, origin: ScriptedOrigin) -> None:
    encoding = b"Vary: Accept-Encoding"
    changes_its_mind(origin, FRESH, b"Vary: Cookie", first=(encoding,))
    gzip = b"Accept-Encoding: gzip"
    await edge.get(b"/n", b"Cookie: bob", gzip)
    revalidated = await edge.get(b"/n", b"Cookie: bob", gzip)
    assert revalidated.get(b"vary") == b"Accept-Encoding, Cookie"
    assert (await edge.get(b"/n", b"Cookie: carol", gzip)).body == b"carol"
    assert b"hit" in (await edge.get(b"/n", b"Cookie: bob", gzip)).cache_status
    assert b"hit" not in (await edge.get(b"/n", b"Cookie: bob")).cache_status


async def test_a_304_in_the_background_may_add_what_selects(
    edge: Edge, origin: ScriptedOrigin, until: Until
) -> None:
    stale = b"Cache-Control: max-age=0, stale-while-revalidate=60"
    changes_its_mind(origin, FRESH, b"Vary: Cookie", first=(stale,))
    origin_respond = origin.paths[b"/n"]

    @origin.on(b"/n")
    async def respond(request: OriginRequest) -> None:
        if origin.counts[b"/n"] == 1:
            await request.respond(b"bob", b'ETag: "v1"', stale)
        else:
            await origin_respond(request)

    await edge.get(b"/n", b"Cookie: bob")
    assert (await edge.get(b"/n", b"Cookie: bob")).body == b"bob"
    await until(lambda: origin.counts[b"/n"] == 2)
    async with asyncio.timeout(DEADLINE_S):
        while (await edge.get(b"/n", b"Cookie: carol")).body != b"carol":
            pass
    assert (await edge.get(b"/n", b"Cookie: bob")).body == b"bob"


@pytest.mark.parametrize(
    "line",
    [
        b"Cache-Control: private, max-age=600",
        b"Cache-Control: no-store",
        b"Cache-Control: max-age=600\r\nSet-Cookie: session=bob",
        b"Cache-Control: max-age=600\r\nVary: *",
        b"Cache-Control: max-age=600\r\nVary: a,b,c,d,e,f,g,h,i",
    ],
)
async def test_a_304_may_end_the_sharing(edge: Edge, origin: ScriptedOrigin, line: bytes) -> None:
    changes_its_mind(origin, line)
    await edge.get(b"/n", b"Cookie: bob")
    assert (await edge.get(b"/n", b"Cookie: bob")).body == b"bob"
    other = await edge.get(b"/n", b"Cookie: carol")
    assert other.body == b"carol"
    assert origin.requests[-1].get(b"if-none-match") is None


async def test_a_head_may_add_what_selects(edge: Edge, origin: ScriptedOrigin) -> None:
    @origin.on(b"/n")
    async def respond(request: OriginRequest) -> None:
        who = request.get(b"cookie") or b"bob"
        lines = [b'ETag: "v1"', FRESH, b"Vary: Cookie"]
        if origin.counts[b"/n"] == 1:
            lines = [b'ETag: "v1"', b"Cache-Control: max-age=0"]
        await request.respond(who, *lines)

    await edge.get(b"/n", b"Cookie: bob")
    await edge.request(b"HEAD", b"/n", b"Cookie: bob")
    assert (await edge.get(b"/n", b"Cookie: eve")).body == b"eve"


# ------------------------------------------------- what servers leave out of Vary


async def test_encoding_is_not_served_to_a_client_that_did_not_accept_it(
    edge: Edge, origin: ScriptedOrigin
) -> None:
    """As nginx does by default: `gzip on` without `gzip_vary`."""

    @origin.on(b"/n")
    async def respond(request: OriginRequest) -> None:
        if b"gzip" in (request.get(b"accept-encoding") or b""):
            await request.respond(b"packed", FRESH, b"Content-Encoding: gzip")
        else:
            await request.respond(b"plain", FRESH)

    await edge.get(b"/n", b"Accept-Encoding: gzip")
    packed = await edge.get(b"/n", b"Accept-Encoding: gzip")
    assert packed.body == b"packed"
    assert b"hit" in packed.cache_status
    assert (await edge.get(b"/n")).body == b"plain"


async def test_access_for_one_web_origin_is_not_given_to_another(
    edge: Edge, origin: ScriptedOrigin
) -> None:
    @origin.on(b"/n")
    async def respond(request: OriginRequest) -> None:
        requester = request.get(b"origin") or b"https://own.test"
        await request.respond(b"x", FRESH, b"Access-Control-Allow-Origin: " + requester)

    for requester in (b"https://evil.test", b"https://app.test"):
        await edge.get(b"/n", b"Origin: " + requester)
        reply = await edge.get(b"/n", b"Origin: " + requester)
        assert reply.get(b"access-control-allow-origin") == requester
        assert b"hit" in reply.cache_status


@pytest.mark.parametrize(
    "status", [b"400 Bad Request", b"406 Not Acceptable", b"415 No", b"431 No"]
)
async def test_client_error_response_is_not_stored(
    edge: Edge, origin: ScriptedOrigin, status: bytes
) -> None:
    """Cache-poisoned denial of service, through an ignored header with a bad value."""

    @origin.on(b"/n")
    async def respond(request: OriginRequest) -> None:
        is_odd = len(request.get(b"user-agent") or b"") > 8_000
        await request.respond(b"x", FRESH, status=status if is_odd else b"200 OK")

    long = await edge.get(b"/n", b"User-Agent: " + b"a" * 9_000)
    assert long.status == int(status[:3])
    assert (await edge.get(b"/n")).status == 200
