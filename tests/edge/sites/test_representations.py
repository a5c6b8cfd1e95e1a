"""Tests that codings, ranges and validators agree, whichever request comes first."""

from __future__ import annotations

import functools
import gzip
import itertools
from dataclasses import replace
from typing import Any

import pytest

from neuro.config.sites.rules import CompressionConfig
from neuro.config.sites.schema import SiteConfig
from neuro.config.sites.site_value_types import OriginEntry
from tests.support.edge import StartEdge
from tests.support.peer_cluster import run_cluster
from tests.support.scripted_origin import OriginRequest, ScriptedOrigin

BODY = b"".join(b"line %d\n" % (number % 97) for number in range(2500))
FRESH, HTML = b"Cache-Control: max-age=600", b"Content-Type: text/html"
TILE = b"Content-Type: application/vnd.mapbox-vector-tile"
BROWSER, RANGE = b"Accept-Encoding: gzip, deflate, br, zstd", b"Range: bytes=9000-9099"
MODIFIED = b"Last-Modified: Mon, 01 Jan 2024 00:00:00 GMT"
IF_DATE = MODIFIED.replace(b"Last-Modified", b"If-Range")
REQUESTS = (
    (BROWSER,),
    (BROWSER, b"Via: 1.1 proxy"),
    (BROWSER, RANGE),
    (RANGE,),
    (b"Accept-Encoding: deflate",),
    (),
)


def make_site(*encodings: str) -> SiteConfig:
    compression = CompressionConfig(encodings=encodings)
    return SiteConfig(hosts=("*",), origins=(OriginEntry("http://o"),), compression=compression)


def serve(
    origin: ScriptedOrigin, *lines: bytes, compresses: bool = False, tag: bytes = b'"1"'
) -> None:
    """Respond as nginx does by default: without Vary, and uncompressed if the request has Via."""

    @origin.on(b"/a")
    async def respond(request: OriginRequest) -> None:
        etag, offer = b"ETag: " + tag, request.get(b"accept-encoding") or b""
        if request.get(b"if-match") not in (None, tag):
            await request.respond(b"", status=b"412 Precondition Failed")
        elif request.get(b"if-none-match") == tag:
            await request.respond(b"", etag, status=b"304 Not Modified")
        elif compresses and b"gzip" in offer and not request.get(b"via"):
            coded = (b"Content-Encoding: gzip", b"ETag: W/" + tag, b"Accept-Ranges: bytes")
            await request.respond(gzip.compress(BODY), *coded, *lines)
        elif wanted := request.get(b"range"):
            first, last = (int(bound or len(BODY)) for bound in wanted[6:].split(b"-"))
            part = BODY[first : last + 1]
            span = b"Content-Range: bytes %d-%d/%d" % (first, first + len(part) - 1, len(BODY))
            await request.respond(part, etag, span, *lines, status=b"206 Partial Content")
        else:
            await request.respond(BODY, etag, b"Accept-Ranges: bytes", *lines)


async def check_all_orders(*edges: Any) -> None:
    turns = itertools.cycle(edges)
    for number, first in enumerate(REQUESTS):
        for lines in (first, *REQUESTS, (BROWSER,)):
            reply = await next(turns).get(b"/a?%d" % number, *lines)
            if RANGE in lines:
                assert (reply.status, reply.body) == (206, BODY[9000:9100]), (first, lines)
            elif BROWSER in lines:
                assert reply.get(b"content-encoding") == b"gzip", (first, lines)
                assert gzip.decompress(reply.body) == BODY
            else:
                assert (reply.get(b"accept-ranges"), reply.body) == (b"bytes", BODY), (first, lines)


@pytest.mark.slow
@pytest.mark.parametrize("slice_bytes", [4096, 1 << 20])
@pytest.mark.parametrize("control", [FRESH, b"Cache-Control: no-cache", b"Cache-Control: private"])
@pytest.mark.parametrize("encodings", [(), ("zstd",), ("gzip",)])
async def test_response_does_not_depend_on_earlier_requests(
    start_edge: StartEdge,
    origin: ScriptedOrigin,
    encodings: tuple[str, ...],
    control: bytes,
    slice_bytes: int,
) -> None:
    is_left_to_node = "gzip" in encodings
    serve(origin, control, HTML if is_left_to_node else TILE, compresses=not is_left_to_node)
    async with start_edge(origin.url, rules=make_site(*encodings), slice_bytes=slice_bytes) as edge:
        await check_all_orders(edge)


@pytest.mark.usefixtures("patient_peers")
@pytest.mark.parametrize("compresses", [False, True])
async def test_response_does_not_depend_on_requests_to_peers(
    start_edge: StartEdge, origin: ScriptedOrigin, compresses: bool
) -> None:
    serve(origin, FRESH, HTML, compresses=compresses)
    start = functools.partial(start_edge, rules=make_site() if compresses else make_site("gzip"))
    async with run_cluster(start, origin.url, count=2) as cluster:
        await check_all_orders(*(member.edge for member in cluster.ranked(b"/a")))


async def test_sliced_compressed_file_does_not_offer_ranges(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    """A cache in front of the node would request slices, and get uncompressed bytes."""
    packed = gzip.compress(BODY, compresslevel=0)
    lines = (FRESH, HTML, b'ETag: "gz"', b"Content-Encoding: gzip", b"Accept-Ranges: bytes")

    @origin.on(b"/a")
    async def respond(request: OriginRequest) -> None:
        await request.respond(packed, *lines)

    async with start_edge(origin.url, slice_bytes=4096, object_bytes_max=16_384) as edge:
        reply = await edge.get(b"/a", BROWSER)
    assert b"stored" in reply.require(b"cache-status")
    assert (reply.body, reply.get(b"accept-ranges")) == (packed, None)


async def test_client_with_only_gzip_does_not_disable_compression(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    serve(origin, FRESH, HTML)
    async with start_edge(origin.url, rules=make_site("br")) as edge:
        await edge.get(b"/a", b"Accept-Encoding: gzip")
        assert (await edge.get(b"/a", BROWSER)).get(b"content-encoding")


@pytest.mark.parametrize("tag", [b'"1"', b'W/"1"'])
@pytest.mark.parametrize("control", [FRESH, b"Cache-Control: private"])
async def test_tag_of_a_compressed_response_works_in_preconditions(
    start_edge: StartEdge, origin: ScriptedOrigin, tag: bytes, control: bytes
) -> None:
    serve(origin, control, HTML, tag=tag)
    async with start_edge(origin.url, rules=make_site("gzip")) as edge:
        held = (await edge.get(b"/a", BROWSER)).require(b"etag")
        assert held.startswith(b"W/")
        assert (await edge.request(b"HEAD", b"/a", BROWSER)).get(b"etag") == held
        for target in (b"/a", b"/a?cold"):
            reply = await edge.get(target, BROWSER, b"If-None-Match: " + held)
            assert (reply.status, reply.get(b"etag")) == (304, held)
        assert (await edge.get(b"/a?range", RANGE, b"If-None-Match: " + held)).status == 304
        for sent, status in ((held, 200), (held.replace(b"1", b"2"), 412)):
            assert (await edge.request(b"PUT", b"/a", b"If-Match: " + sent)).status == status
        await edge.request(b"DELETE", b"/a", b"If: (<urn:lock> [%b]) ([%b])" % (held, held))
        assert origin.requests[-1].get(b"if") == b"(<urn:lock> [%b]) ([%b])" % (tag, tag)


async def test_private_page_is_not_compressed_for_another_site(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    serve(origin, b"Cache-Control: private", HTML)
    async with start_edge(origin.url, rules=make_site("gzip")) as edge:
        get = functools.partial(edge.get, b"/a", BROWSER, b"Cookie: session=1")
        assert gzip.decompress((await get(b"Sec-Fetch-Site: same-origin")).body) == BODY
        reply = await get(b"Sec-Fetch-Site: cross-site")
        assert (reply.get(b"content-encoding"), reply.body) == (None, BODY)


async def test_event_stream_is_not_compressed(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    serve(origin, b"Content-Type: text/event-stream")
    async with start_edge(origin.url, rules=make_site("gzip")) as edge:
        assert (await edge.get(b"/a", BROWSER)).body == BODY


@pytest.mark.parametrize("compresses", [False, True])
async def test_no_transform_in_a_request_gets_the_coding_of_the_origin(
    start_edge: StartEdge, origin: ScriptedOrigin, compresses: bool
) -> None:
    serve(origin, FRESH, HTML, compresses=compresses)
    async with start_edge(origin.url, rules=make_site("gzip")) as edge:
        for _ in range(2):
            reply = await edge.get(b"/a", BROWSER, b"Cache-Control: no-transform")
            assert (reply.get(b"content-encoding") == b"gzip") == compresses
            assert (await edge.get(b"/a", BROWSER)).get(b"content-encoding") == b"gzip"
    assert [each.get(b"accept-encoding") for each in origin.requests] == [
        b"br,deflate,gzip,zstd"
    ] * 2


@pytest.mark.parametrize("control", [b"Cache-Control: no-cache", b"Cache-Control: private"])
async def test_page_that_is_not_compressed_for_another_site_keeps_its_cookie(
    start_edge: StartEdge, origin: ScriptedOrigin, control: bytes
) -> None:
    serve(origin, control, HTML, b"Set-Cookie: id=1")
    site = make_site("gzip")
    site = replace(site, cache=replace(site.cache, set_cookie="strip"))
    async with start_edge(origin.url, rules=site) as edge:
        reply = await edge.get(b"/a", BROWSER, b"Cookie: _ga=1", b"Sec-Fetch-Site: cross-site")
        assert (reply.get(b"set-cookie"), reply.body) == (b"id=1", BODY)


@pytest.mark.parametrize("lines", [(), (b"Cache-Control: no-transform",), (b"Connection: x",)])
async def test_unusual_offers_share_variants(
    start_edge: StartEdge, origin: ScriptedOrigin, lines: tuple[bytes, ...]
) -> None:
    serve(origin, FRESH, HTML)
    forms = (b"gzip, x%d", b"gzip;q=0.%d", b"gzip, gzip, br;q=x%d", b"x%d", b"identity;q=0.%d")
    async with start_edge(origin.url, rules=make_site("br")) as edge:
        for form, number in itertools.product(forms, range(1, 4)):
            await edge.get(b"/a", b"Accept-Encoding: " + form % number, *lines)
    assert [each.get(b"accept-encoding") for each in origin.requests] == [b"gzip", None]


async def check_resumption(*edges: Any) -> None:
    for edge in edges:
        assert (await edge.get(b"/a", BROWSER)).get(b"accept-ranges") is None
        for target in (b"/a", b"/a?cold") * 2:
            reply = await edge.get(target, BROWSER, RANGE, IF_DATE)
            assert (reply.status, reply.body) == (200, BODY)
        for lines in ((b"Accept-Encoding: identity", IF_DATE), (BROWSER, b'If-Range: "1"')):
            assert (await edge.get(b"/a", RANGE, *lines)).body == BODY[9000:9100]


@pytest.mark.slow
@pytest.mark.parametrize("slice_bytes", [0, 4096, 1 << 20])
@pytest.mark.parametrize("control", [FRESH, b"Cache-Control: no-cache", b"Cache-Control: private"])
@pytest.mark.parametrize("encodings", [(), ("gzip",)])
async def test_compressed_download_is_not_resumed_with_uncompressed_bytes(
    start_edge: StartEdge,
    origin: ScriptedOrigin,
    encodings: tuple[str, ...],
    control: bytes,
    slice_bytes: int,
) -> None:
    serve(origin, control, HTML, MODIFIED, compresses=not encodings)
    async with start_edge(origin.url, rules=make_site(*encodings), slice_bytes=slice_bytes) as edge:
        await check_resumption(edge)
        serve(origin, control, b"Content-Type: video/mp4", MODIFIED)
        for _ in range(2):
            assert (await edge.get(b"/a?video", BROWSER, RANGE, IF_DATE)).body == BODY[9000:9100]


@pytest.mark.usefixtures("patient_peers")
async def test_compressed_download_is_not_resumed_by_a_peer(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    serve(origin, FRESH, HTML, MODIFIED, compresses=True)
    start = functools.partial(start_edge, slice_bytes=4096)
    async with run_cluster(start, origin.url, count=2) as cluster:
        await check_resumption(*(member.edge for member in cluster.ranked(b"/a")[::-1]))


async def test_unquoted_tag_of_a_compressed_response_is_weak(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    serve(origin, FRESH, HTML, tag=b"abc")
    async with start_edge(origin.url, rules=make_site("gzip")) as edge:
        assert (await edge.get(b"/a", BROWSER)).get(b"etag") == b"W/abc"
