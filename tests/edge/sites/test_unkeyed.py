"""Tests that a response to a request with unkeyed headers is served only to that client."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from neuro.config.sites.rules import RequestHeaderRule
from neuro.config.sites.schema import KeyConfig, SiteConfig
from neuro.config.sites.site_value_types import OriginEntry
from tests.support.edge import Edge, StartEdge
from tests.support.explain import explain
from tests.support.scripted_origin import OriginRequest, ScriptedOrigin
from tests.support.waiting import Until, wait_for

FRESH = b"Cache-Control: max-age=600"
EVIL = b"X-Evil: <script>"


def site(**rules: Any) -> SiteConfig:
    return SiteConfig(hosts=("site.test",), origins=(OriginEntry("http://unused"),), **rules)


def reflects(origin: ScriptedOrigin, path: bytes, *lines: bytes, name: bytes = b"x-evil") -> None:
    """Make the origin reflect a request header into its response."""

    @origin.on(path)
    async def respond(request: OriginRequest) -> None:
        await request.respond(request.get(name) or b"clean", *lines)


async def test_response_to_an_unkeyed_header_is_not_stored(
    edge: Edge, origin: ScriptedOrigin
) -> None:
    reflects(origin, b"/a", FRESH)
    own = await edge.get(b"/a", EVIL)
    assert own.body == b"<script>"
    assert b"detail=unkeyed-header" in own.cache_status
    assert (await edge.get(b"/a")).body == b"clean"
    hit = await edge.get(b"/a", EVIL)  # This client may still get the shared response.
    assert hit.body == b"clean"
    assert b"hit" in hit.cache_status


async def test_client_cannot_strip_location_from_cached_next_js_redirects(
    edge: Edge, origin: ScriptedOrigin
) -> None:
    """CVE-2026-44572; what its routers fetch by the same field may be stored."""
    data = b"X-NextJS-Data: 1"
    for path, body in ((b"/old", b"clean"), (b"/_next/data/1/a.json", b"1")):
        reflects(origin, path, FRESH, name=b"x-nextjs-data")
        await edge.get(path, data)
        assert (await edge.get(path)).body == body
    assert b"unkeyed" in (await edge.get(b"/old?/_next/data/", data)).cache_status


async def test_headers_added_by_a_node_do_not_prevent_caching_upstream(
    edge: Edge, origin: ScriptedOrigin
) -> None:
    """Two installations in a row, or a shield: both keep what they get."""
    reflects(origin, b"/a", FRESH)
    reflects(origin, b"/b", FRESH)
    await edge.get(b"/a", b'Surrogate-Capability: esi="ESI/1.0"')
    sent = origin.requests[0]
    assert sent.get(b"surrogate-capability") == b'NeuroCache="Surrogate/1.0"'
    own = (b"host", b"via", b"cdn-loop")
    lines = [b"%b: %b" % line for line in sent.lines if line[0].lower() not in own]
    assert b"stored" in (await edge.get(b"/b", *lines)).cache_status


async def test_requests_do_not_collapse_onto_one_with_an_unkeyed_header(
    edge: Edge, origin: ScriptedOrigin, until: Until
) -> None:
    release = asyncio.Event()

    @origin.on(b"/a")
    async def respond(request: OriginRequest) -> None:
        if request.get(b"x-evil") is not None:
            await release.wait()
        await request.respond(request.get(b"x-evil") or b"clean", FRESH)

    attack = asyncio.create_task(edge.get(b"/a", EVIL))
    await until(lambda: origin.counts[b"/a"] == 1)
    visits = await asyncio.gather(*(edge.get(b"/a") for _ in range(5)))
    assert {reply.body for reply in visits} == {b"clean"}
    release.set()
    assert (await attack).body == b"<script>"
    assert (await edge.get(b"/a")).body == b"clean"
    assert origin.counts[b"/a"] == 2


async def test_a_body_still_arriving_is_not_joined(
    edge: Edge, origin: ScriptedOrigin, until: Until
) -> None:
    release = asyncio.Event()

    @origin.on(b"/a")
    async def respond(request: OriginRequest) -> None:
        if request.get(b"x-evil") is None:
            await request.respond(b"clean", FRESH)
            return
        await request.send(b"HTTP/1.1 200 OK\r\n" + FRESH + b"\r\nContent-Length: 9\r\n\r\n<scr")
        await release.wait()
        await request.send(b"ipt>!")

    attack = asyncio.create_task(edge.get(b"/a", EVIL))
    await until(lambda: origin.counts[b"/a"] == 1)
    assert (await edge.get(b"/a")).body == b"clean"
    release.set()
    assert (await attack).body == b"<script>!"


async def test_background_revalidation_omits_unkeyed_headers(
    edge: Edge, origin: ScriptedOrigin, until: Until
) -> None:
    reflects(origin, b"/a", b"Cache-Control: max-age=0, stale-while-revalidate=600")
    await edge.get(b"/a")
    stale = await edge.get(b"/a", EVIL)
    assert stale.body == b"clean"
    await until(lambda: origin.counts[b"/a"] == 2)
    assert origin.requests[-1].get(b"x-evil") is None
    assert (await edge.get(b"/a")).body == b"clean"


async def test_304_to_an_unkeyed_header_does_not_refresh(
    edge: Edge, origin: ScriptedOrigin
) -> None:
    @origin.on(b"/a")
    async def respond(request: OriginRequest) -> None:
        if request.get(b"if-none-match") is None:
            await request.respond(b"clean", b"Cache-Control: max-age=0", b'ETag: "1"')
            return
        link = b"Link: " + (request.get(b"x-evil") or b"clean")
        await request.respond(b"", FRESH, b'ETag: "1"', link, status=b"304 Not Modified")

    await edge.get(b"/a")
    own = await edge.get(b"/a", EVIL)
    assert (own.status, own.body) == (200, b"clean")
    assert (await edge.get(b"/a")).get(b"link") == b"clean"
    assert origin.counts[b"/a"] == 3


async def test_response_to_an_unkeyed_header_evicts_nothing(
    edge: Edge, origin: ScriptedOrigin
) -> None:
    @origin.on(b"/a")
    async def respond(request: OriginRequest) -> None:
        if request.get(b"x-evil") is not None:
            await request.respond(b"no", b"Cache-Control: no-store", status=b"404 Not Found")
        elif request.get(b"if-none-match") is not None:
            await request.respond(b"", FRESH, b'ETag: "1"', status=b"304 Not Modified")
        else:
            await request.respond(b"clean", b"Cache-Control: max-age=0", b'ETag: "1"')

    await edge.get(b"/a")
    assert (await edge.get(b"/a", EVIL)).status == 404
    assert (await edge.get(b"/a")).body == b"clean"
    assert origin.requests[-1].get(b"if-none-match") == b'"1"'
    client = await edge.request(b"HEAD", b"/a", EVIL)
    assert client.status == 200


async def test_slices_that_are_fetched_with_an_unknown_header_are_not_stored(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    body = bytes(range(256)) * 1024
    slice_bytes = 65_536

    @origin.on(b"/big")
    async def respond(request: OriginRequest) -> None:
        data = body if request.get(b"x-evil") is None else b"!" * len(body)
        wanted = (request.get(b"range") or b"").removeprefix(b"bytes=")
        if not wanted:
            await request.respond(data, FRESH, b'ETag: "1"', b"Accept-Ranges: bytes")
            return
        first, last = (int(part or len(data)) for part in wanted.split(b"-"))
        last = min(last, len(data) - 1)
        place = b"Content-Range: bytes %d-%d/%d" % (first, last, len(data))
        piece = data[first : last + 1]
        await request.respond(piece, FRESH, b'ETag: "1"', place, status=b"206 Partial Content")

    async with start_edge(origin.url, slice_bytes=slice_bytes) as edge:
        own = await edge.get(b"/big", b"Range: bytes=0-9", EVIL)
        assert own.body == b"!" * 10
        assert (await edge.get(b"/big", b"Range: bytes=0-9")).body == body[:10]
        assert (await edge.get(b"/big", EVIL)).body[slice_bytes:].strip(b"!") == b""
        assert (await edge.get(b"/big")).body == body


async def test_a_header_in_vary_is_a_part_of_the_key(edge: Edge, origin: ScriptedOrigin) -> None:
    reflects(origin, b"/a", FRESH, b"Vary: RSC", name=b"rsc")
    assert (await edge.get(b"/a", b"RSC: 1")).body == b"1"
    assert (await edge.get(b"/a")).body == b"clean"
    again = await edge.get(b"/a", b"RSC: 1")
    assert again.body == b"1"
    assert b"hit" in again.cache_status
    assert b"unkeyed" in (await edge.get(b"/a", b"RSC: 2", EVIL)).cache_status
    assert b"hit" not in (await edge.get(b"/a", b"RSC: 2")).cache_status


@pytest.mark.parametrize(
    "rules",
    [
        {"key": KeyConfig(headers=("X-Evil",))},
        {"key": KeyConfig(ignored_headers=("x-ev*",))},
        {"request_headers": (RequestHeaderRule(remove=("X-Evil",)),)},
        {"request_headers": (RequestHeaderRule(set=(("X-Evil", "ours"),)),)},
    ],
)
async def test_the_operator_says_what_becomes_of_a_header(
    start_edge: StartEdge, origin: ScriptedOrigin, rules: dict[str, Any]
) -> None:
    reflects(origin, b"/a", FRESH)
    async with start_edge(origin.url, rules=site(**rules)) as edge:
        assert b"stored" in (await edge.get(b"/a", EVIL)).cache_status
        assert b"hit" in (await edge.get(b"/a", EVIL)).cache_status


async def test_post_response_with_an_unkeyed_header_is_not_stored(
    edge: Edge, origin: ScriptedOrigin
) -> None:
    reflects(origin, b"/a", FRESH, b"Content-Location: /a")
    assert (await edge.request(b"POST", b"/a", EVIL, body=b"x")).body == b"<script>"
    assert (await edge.get(b"/a")).body == b"clean"


async def test_explain_lists_unkeyed_headers(edge: Edge, origin: ScriptedOrigin) -> None:
    reflects(origin, b"/a", FRESH)
    await edge.get(b"/a", EVIL)
    await wait_for(lambda: explain(edge, b"/a")["storability"])
    told = explain(edge, b"/a", b"X-Evil: 1", b"Accept: */*")
    assert told["key"]["unkeyed"] == ["x-evil"]
    assert told["storability"]["reason"] == "unkeyed-header"


async def test_a_stored_part_is_not_completed_with_an_unknown_header(
    edge: Edge, origin: ScriptedOrigin
) -> None:
    body = b"0123456789" * 10

    @origin.on(b"/p")
    async def respond(request: OriginRequest) -> None:
        data = body if request.get(b"x-evil") is None else b"!" * len(body)
        wanted = request.get(b"range")
        if wanted is None:
            await request.respond(data, FRESH, b'ETag: "1"')
            return
        first, _, last = wanted.removeprefix(b"bytes=").partition(b"-")
        end = int(last or len(body) - 1)
        place = b"Content-Range: bytes %d-%d/%d" % (int(first), end, len(data))
        piece = data[int(first) : end + 1]
        await request.respond(piece, FRESH, b'ETag: "1"', place, status=b"206 Partial Content")

    await edge.get(b"/p", b"Range: bytes=0-49")
    assert (await edge.get(b"/p", EVIL)).body == b"!" * len(body)
    assert (await edge.get(b"/p", EVIL, b"Range: bytes=60-69")).body == b"!" * 10
    assert (await edge.get(b"/p")).body == body


async def test_requests_with_equal_unkeyed_headers_collapse(
    edge: Edge, origin: ScriptedOrigin, until: Until
) -> None:
    release = asyncio.Event()

    @origin.on(b"/a")
    async def respond(request: OriginRequest) -> None:
        await release.wait()
        await request.respond(request.get(b"rsc") or b"page", FRESH, b"Vary: RSC")

    tasks = [asyncio.create_task(edge.get(b"/a", b"RSC: 1")) for _ in range(10)]
    tasks += [asyncio.create_task(edge.get(b"/a")) for _ in range(10)]
    await until(lambda: edge.begun_count == 20)
    release.set()
    assert [(await task).body for task in tasks] == [b"1"] * 10 + [b"page"] * 10
    assert origin.counts[b"/a"] <= 4  # two markers may be made at once, and one wins


@pytest.mark.slow
@pytest.mark.parametrize(
    "name",
    [
        *(b"X-Forwarded-Prefix", b"X-Forwarded-Server", b"X-Forwarded-Context", b"X-Host"),
        *(b"X-Original-Host", b"CF-Visitor", b"Remote-User", b"X-Real-IP", b"X-Scheme"),
    ],
)
async def test_a_trusted_proxy_that_hands_on_what_clients_claim_poisons_nothing(
    start_edge: StartEdge, origin: ScriptedOrigin, name: bytes
) -> None:
    reflects(origin, b"/a", FRESH, name=name)
    async with start_edge(
        origin.url, trusted_proxies=("127.0.0.1",), trusts_forwarded_host=True
    ) as edge:
        await edge.get(b"/a", name + b": //evil.example")
        assert b"evil" not in (await edge.get(b"/a")).body
