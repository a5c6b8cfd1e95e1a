"""Nonstandard behavior of real servers and clients."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Any

import pytest

from neuro.config.sites.rules import ErrorPage
from neuro.config.sites.schema import SiteConfig
from neuro.config.sites.site_value_types import OriginEntry, StatusRange
from tests.support.edge import Edge, StartEdge
from tests.support.scripted_origin import OriginRequest, ScriptedOrigin

FRESH = b"Cache-Control: max-age=3600"
EXPIRED = (FRESH, b"Age: 3601")


async def test_other_origin_ports_are_not_exposed(edge: Edge, origin: ScriptedOrigin) -> None:
    @origin.on(b"/a")
    async def respond(request: OriginRequest) -> None:
        other = b'Alt-Svc: h3=":8443"'
        await request.send(b"HTTP/1.1 103 Early Hints\r\n" + other + b"\r\n\r\n")
        await request.respond(b"end", FRESH, other)

    client = await edge.connect()
    for method in (b"GET", b"GET", b"POST"):
        client.send(method, b"/a")
        assert b"8443" not in await client.reader.readuntil(b"\r\n\r\nend")
    client.close()


@pytest.mark.parametrize(("zone", "count"), [(b"GMT", 1), (b"UTC", 2), (b"+0000", 2)])
async def test_what_expires_in_another_zone_than_gmt_has_expired(
    edge: Edge, origin: ScriptedOrigin, zone: bytes, count: int
) -> None:
    """No heuristic freshness applies instead. Source: RFC 9111 sections 4.2 and 5.3."""
    old = b"Last-Modified: Sun, 06 Nov 1994 08:49:37 GMT"
    origin.gives(b"/a", b"x", b"Expires: Thu, 18 Aug 2050 02:01:18 " + zone, old)
    for _ in range(2):
        assert (await edge.get(b"/a")).body == b"x"
    assert origin.counts[b"/a"] == count


async def test_the_end_of_an_empty_file_is_all_of_it(edge: Edge, origin: ScriptedOrigin) -> None:
    origin.gives(b"/empty", b"", FRESH)
    await edge.get(b"/empty")
    for requested, status in ((b"-5", 200), (b"-5,-7", 200), (b"-0", 416), (b"0-", 416)):
        assert (await edge.get(b"/empty", b"Range: bytes=" + requested)).status == status
    assert origin.counts[b"/empty"] == 1


async def test_a_416_from_the_cache_keeps_the_cors_headers(
    edge: Edge, origin: ScriptedOrigin
) -> None:
    origin.gives(b"/tiles", b"short", FRESH, b"Access-Control-Allow-Origin: *")
    await edge.get(b"/tiles")
    for ranges in (b"100-", b"100-200,900-"):
        reply = await edge.get(b"/tiles", b"Range: bytes=" + ranges)
        assert (reply.status, reply.get(b"access-control-allow-origin")) == (416, b"*")
        assert not reply.get(b"cache-control")


@pytest.mark.parametrize("method", [b"DELETE", b"MKCOL", b"OPTIONS", b"PROPFIND"])
async def test_a_length_of_zero_reaches_the_origin(
    edge: Edge, origin: ScriptedOrigin, method: bytes
) -> None:
    @origin.on(b"/a")
    async def respond(request: OriginRequest) -> None:
        await request.respond(request.get(b"content-length") or b"absent")

    assert (await edge.request(method, b"/a", b"Content-Length: 0")).body == b"0"


async def test_client_tag_is_compared_if_a_revalidation_is_not_stored(
    edge: Edge, origin: ScriptedOrigin
) -> None:
    origin.gives(b"/a", b"old", *EXPIRED, b"Cache-Control: public", b'ETag: "1"')
    await edge.get(b"/a")
    origin.gives(b"/a", b"new", b"Cache-Control: private", b'ETag: "2"')
    assert (await edge.get(b"/a", b"Authorization: Bearer x", b'If-None-Match: "2"')).status == 304


@pytest.mark.parametrize("told", [b"bytes 0-199/200", b"items 0-24/319"])
async def test_a_content_range_of_a_200_is_in_no_part_of_it(
    edge: Edge, origin: ScriptedOrigin, told: bytes
) -> None:
    origin.gives(b"/a", b"x" * 200, FRESH, b"Content-Range: " + told)
    for _ in range(2):
        # Some APIs use it for pagination.
        assert (await edge.get(b"/a")).get(b"content-range") == told
    assert (await edge.get(b"/a", b"Range: bytes=1-2")).get(b"content-range") == b"bytes 1-2/200"
    several = await edge.get(b"/a", b"Range: bytes=1-2,190-")
    assert (several.status, several.get(b"content-range")) == (206, None)
    assert origin.counts[b"/a"] == 1


async def test_partial_body_with_status_200_is_not_stored_as_complete(
    edge: Edge, origin: ScriptedOrigin
) -> None:
    @origin.on(b"/a")
    async def respond(request: OriginRequest) -> None:
        if request.get(b"range"):
            await request.respond(b"01", FRESH, b"Content-Range: bytes 0-1/10")
        else:
            await request.respond(b"0123456789", FRESH)

    await edge.get(b"/a", b"Range: bytes=0-1")
    assert (await edge.get(b"/a")).body == b"0123456789"


@pytest.mark.parametrize(
    ("stored", "known"),
    [(b'"1-gzip"', b'"1"'), (b'"1-gzip"', b'"1-gzip"'), (b'W/"1"', b'W/"1"')],
    ids=["Apache", "Jetty", "nginx"],
)
async def test_304_revalidates_a_response_compressed_under_another_etag(
    edge: Edge, origin: ScriptedOrigin, stored: bytes, known: bytes
) -> None:
    @origin.on(b"/a")
    async def respond(request: OriginRequest) -> None:
        if known in (request.get(b"if-none-match") or b"").split(b", "):
            await request.respond(b"", FRESH, b'ETag: "1"', status=b"304 Not Modified")
        else:
            await request.respond(b"zip", *EXPIRED, b"Content-Encoding: gzip", b"ETag: " + stored)

    for _ in range(3):
        reply = await edge.get(b"/a", b"Accept-Encoding: gzip")
        assert (reply.body, reply.get(b"etag")) == (b"zip", stored)
    assert origin.counts[b"/a"] == 2


@pytest.mark.slow
async def test_many_variants_that_are_requested_in_turn_are_all_hits(
    edge: Edge, origin: ScriptedOrigin
) -> None:
    @origin.on(b"/a")
    async def respond(request: OriginRequest) -> None:
        await request.respond(request.get(b"x-town") or b"", FRESH, b"Vary: X-Town")

    client = await edge.connect()
    for town in [b"%040d" % number for number in range(300)] * 2:
        client.send(b"GET", b"/a", [b"X-Town: " + town])
        assert (await client.read()).body == town
    client.close()
    assert origin.counts[b"/a"] == 300


@pytest.mark.parametrize(
    ("status", "allows", "is_stale"),
    [
        (502, b"public", True),
        (504, b"public", True),
        (500, b"public", False),
        (503, b"stale-if-error=600", True),
        (502, b"must-revalidate", False),
    ],
)
async def test_stale_page_is_served_if_the_application_behind_a_proxy_is_down(
    edge: Edge, origin: ScriptedOrigin, status: int, allows: bytes, is_stale: bool
) -> None:
    origin.gives(b"/a", b"old", *EXPIRED, b"Cache-Control: " + allows, b'ETag: "1"')
    await edge.get(b"/a")
    origin.gives(b"/a", b"nginx", status=b"%d Dead" % status)
    reply = await edge.get(b"/a")
    assert (reply.status, reply.body) == ((200, b"old") if is_stale else (status, b"nginx"))
    assert origin.counts[b"/a"] == 2


@pytest.mark.parametrize(("replaces", "replaced"), [(None, {502, 504}), (False, set())])
async def test_error_page_replaces_only_proxy_errors(
    start_edge: StartEdge,
    origin: ScriptedOrigin,
    tmp_path: Path,
    replaces: bool | None,
    replaced: set[int],
) -> None:
    (tmp_path / "sorry.html").write_text("sorry")
    said: dict[str, Any] = {} if replaces is None else {"replace_origin": replaces}
    page = ErrorPage(status=(StatusRange(500, 599),), file=tmp_path / "sorry.html", **said)
    rules = SiteConfig(hosts=("*",), origins=(OriginEntry(origin.url),), error_page=(page,))
    async with start_edge(origin.url, rules=rules) as edge:
        for status in (500, 502, 503, 504):
            origin.gives(b"/a", b"own", status=b"%d Dead" % status)
            reply = await edge.get(b"/a")
            assert (reply.status, reply.body) == (
                status,
                b"sorry" if status in replaced else b"own",
            )


@pytest.mark.parametrize(("method", "body"), [(b"GET", b""), (b"POST", b"form")])
async def test_half_closed_client_gets_its_responses(
    edge: Edge, origin: ScriptedOrigin, method: bytes, body: bytes
) -> None:
    has_begun = asyncio.Event()

    @origin.on(b"/a")
    async def respond(request: OriginRequest) -> None:
        got = await request.read_body() if body else b""
        await has_begun.wait()
        await request.respond(b"got " + got)

    client = await edge.connect()
    for _ in range(2):
        client.send(method, b"/a", body=body)
    client.writer.write_eof()
    async with asyncio.timeout(60):
        first = await client.reader.readexactly(1)  # the node has seen the end
        has_begun.set()
        before, *responses = (first + await client.reader.read()).split(b"HTTP/1.1 200 OK\r\n")
    assert before == b""
    assert [each.partition(b"\r\n\r\n")[2] for each in responses] == [b"got " + body] * 2
    client.writer.close()
