"""A challenge admits what browsers request without cookies, and no page in its place."""

from __future__ import annotations

import asyncio
import contextlib
from pathlib import Path

import pytest

from neuro.config.sites.access import STRICT_BURST
from tests.edge.access.configured_edge import open_edge
from tests.engine.engine_driver import HOST
from tests.engine.protocols.quic_client import QuicClient
from tests.support.certificates import make_certificate
from tests.support.edge import StartEdge
from tests.support.http2_client import get_over_http2
from tests.support.scripted_origin import ScriptedOrigin
from tests.support.site_toml import FRESH, read_site
from tests.support.video import MIB, SLICE, Video

RULES = "challenge = [{ difficulty = 8 }]"
HTML = b"Content-Type: text/html"
PNG = b"Content-Type: image/png"
PREFLIGHT = (b"Origin: https://app.test", b"Access-Control-Request-Method: PUT")
FILES = {
    b"/site.webmanifest": b"application/manifest+json",
    b"/app.webmanifest?v=1.2": b"application/octet-stream",
    b"/static/manifest.json": b"application/json; charset=utf-8",
    b"/img/192.png": b"image/png",
    b"/img/converted.png": b"image/avif",
    b"/apple-icon": b"image/jpeg",
    b"/favicon.ico": b"image/x-icon",
    b"/icon?3f9a": b"image/svg+xml",
    b"/opensearch.xml": b"application/opensearchdescription+xml",
    b"/.well-known/assetlinks.json": b"application/json",
}


@pytest.mark.parametrize("applies_to", ["all", "misses"])
async def test_manifest_and_icons_need_no_pass(
    origin: ScriptedOrigin, tmp_path: Path, applies_to: str
) -> None:
    rules = f'challenge = [{{ difficulty = 8, applies_to = "{applies_to}" }}]'
    async with open_edge(tmp_path, origin.url, rules) as edge:
        for target, media_type in FILES.items():
            origin.gives(target.partition(b"?")[0], b"file", FRESH, b"Content-Type: " + media_type)
            assert [(await edge.get(target)).body for _ in range(2)] == [b"file"] * 2
            assert origin.counts[target] == 1


async def test_other_requests_do_not_reach_the_origin(
    origin: ScriptedOrigin, tmp_path: Path
) -> None:
    async with open_edge(tmp_path, origin.url, RULES) as edge:
        for method, target, line in (
            (b"GET", b"/page", b"Sec-Fetch-Dest: manifest"),
            (b"GET", b"/page?a.png", b"Sec-Fetch-Dest: image"),
            (b"GET", b"/manifest/page", b"Sec-Fetch-Dest: manifest"),
            (b"GET", b"/api.php/manifest.json?title=Page", b"Sec-Fetch-Dest: manifest"),
            (b"GET", b"/api.php/manifest.json?v=1&title=Page", b"Sec-Fetch-Dest: manifest"),
            (b"GET", b"/manifesto.txt", b"Sec-Fetch-Dest: manifest"),
            (b"GET", b"/api/page;manifest.json", b"Sec-Fetch-Dest: manifest"),
            (b"GET", b"/api/7-manifest.json", b"Sec-Fetch-Dest: manifest"),
            (b"GET", b"/api/7%3F.webmanifest", b"Sec-Fetch-Dest: manifest"),
            (b"GET", b"/api/manifest?Main_Page", b"Sec-Fetch-Dest: manifest"),
            (b"GET", b"/.well-known/page", b"Accept: */*"),
            (b"GET", b"/wiki/File:A.png", b"Sec-Fetch-Mode: navigate"),
            (b"POST", b"/site.webmanifest", b"Sec-Fetch-Dest: manifest"),
            (b"OPTIONS", b"/page", b"Accept: */*"),
        ):
            reply = await edge.request(method, target, line)
            assert (reply.status, b"<script>" in reply.body) == (403, True), target
    assert not origin.requests


@pytest.mark.parametrize("caching", [FRESH, b"Cache-Control: no-store"])
@pytest.mark.parametrize("size_bytes", [10, 2 * MIB])
async def test_page_under_the_name_of_an_icon_is_withheld(
    origin: ScriptedOrigin, tmp_path: Path, caching: bytes, size_bytes: int
) -> None:
    ranges = (b"Accept: */*", b"Range: bytes=0-4", b"Range: bytes=0-1,4-5")
    async with open_edge(tmp_path, origin.url, RULES) as edge:
        for target in (b"/index.php/a.png", b"/wiki/manifest"):
            origin.gives(target, b"x" * size_bytes, HTML, caching)
            replies = await asyncio.gather(*(edge.get(target) for _ in range(3)))
            client = await edge.connect()
            for line in ranges:  # No rest of a body may follow on the connection.
                client.send(b"GET", target, [line])
                replies.append(await client.read())
            client.close()
            replies.append((await get_over_http2(edge, target))[1])
            assert {(reply.status, reply.body) for reply in replies} == {(403, b"")}


async def test_page_of_a_respond_rule_is_withheld(origin: ScriptedOrigin, tmp_path: Path) -> None:
    rules = f"""{RULES}
    respond = [
        {{ path = ["/page/*"], status = 200, body = "page", content_type = "text/html" }},
        {{ path = ["/manifest.json"], body = "1", content_type = "application/json" }},
    ]"""
    async with open_edge(tmp_path, origin.url, rules) as edge:
        replies = (
            await edge.get(b"/page/a.png"),
            await edge.request(b"OPTIONS", b"/page/a", *PREFLIGHT),
            await edge.get(b"/manifest.json"),
        )
    assert [(each.status, each.body) for each in replies] == [(403, b""), (200, b""), (200, b"1")]


async def test_sliced_file_under_the_name_of_an_icon_is_withheld(
    origin: ScriptedOrigin, start_edge: StartEdge
) -> None:
    Video(origin, 2 * MIB)
    rules = read_site(RULES + '\nrewrite = [{ path = "/a.png", to = "/clip" }]')
    options = {"rules": rules, "slice_bytes": SLICE, "object_bytes_max": MIB}
    async with start_edge(origin.url, **options) as edge:
        for lines in ((), (b"Range: bytes=0-9",), (b"Range: bytes=-9",), ()):
            replies = (
                await edge.get(b"/a.png", *lines),
                (await get_over_http2(edge, b"/a.png", *lines))[1],
            )
            assert {(reply.status, reply.body) for reply in replies} == {(403, b"")}


@pytest.mark.parametrize("size_bytes", [0, 2, 2 * MIB])
async def test_preflight_loses_only_its_body(
    origin: ScriptedOrigin, tmp_path: Path, size_bytes: int
) -> None:
    origin.gives(b"/api", b"x" * size_bytes, HTML, b"Access-Control-Allow-Origin: *")
    async with open_edge(tmp_path, origin.url, RULES) as edge:
        replies = [(await get_over_http2(edge, b"/api", *PREFLIGHT, method=b"OPTIONS"))[1]]
        client = await edge.connect()
        for _ in range(2):  # No rest of a body may follow on the connection.
            client.send(b"OPTIONS", b"/api", list(PREFLIGHT))
            replies.append(await client.read())
        client.close()
    for reply in replies:
        allowed = reply.get(b"access-control-allow-origin")
        assert (reply.status, allowed, reply.body) == (200, b"*", b"")


@pytest.mark.parametrize("caching", [FRESH, b"Cache-Control: no-store"])
@pytest.mark.parametrize("size_bytes", [10, 2 * MIB])
async def test_redirect_loses_only_its_body(
    origin: ScriptedOrigin, tmp_path: Path, caching: bytes, size_bytes: int
) -> None:
    body, location = b"x" * size_bytes, b"Location: /static/file"
    rules = 'challenge = [{ difficulty = 8, unless = { user_agents = ["monitor"] } }]'
    async with open_edge(tmp_path, origin.url, rules) as edge:
        for target in (b"/favicon.ico", b"/manifest.json"):
            origin.gives(target, body, HTML, caching, location, status=b"301 Moved Permanently")
            replies = [await edge.get(target), (await get_over_http2(edge, target))[1]]
            # The cache has the whole response or none.
            assert (await edge.get(target, b"User-Agent: monitor")).body == body
            request_count = origin.counts[target]
            replies += [await edge.get(target), (await get_over_http2(edge, target))[1]]
            assert (origin.counts[target] == request_count) == (caching == FRESH)
            outcomes = {(reply.status, reply.get(b"location"), reply.body) for reply in replies}
            assert outcomes == {(301, b"/static/file", b"")}


async def test_preflight_and_redirect_lose_only_their_body_over_http3(
    origin: ScriptedOrigin, tmp_path: Path
) -> None:
    origin.gives(b"/api", b"OK", b"Access-Control-Allow-Origin: *")
    origin.gives(b"/favicon.ico", b"Moved", HTML, FRESH, b"Location: /a", status=b"301 Moved")

    def visit(port: int) -> None:
        with contextlib.closing(QuicClient(port)) as client:
            lines = ("origin", "https://app.test"), ("access-control-request-method", "PUT")
            reply = client.get("/api", *lines, method="OPTIONS")
            allowed = reply.get(b"access-control-allow-origin")
            assert (reply.status, allowed, reply.body) == (200, b"*", b"")
            for _ in range(2):
                reply = client.get("/favicon.ico")
                assert (reply.status, reply.get(b"location"), reply.body) == (301, b"/a", b"")

    async with open_edge(tmp_path, origin.url, RULES) as edge:
        edge.service.engine.set_certificates([make_certificate(HOST)])
        await asyncio.to_thread(visit, edge.service.port)


async def test_only_misses_count_toward_the_limit(origin: ScriptedOrigin, tmp_path: Path) -> None:
    origin.gives(b"/a.png", b"icon", FRESH, PNG)
    rules = 'challenge = [{ path = ["/a*"], rate = "1/h" }]'
    async with open_edge(tmp_path, origin.url, rules) as edge:
        statuses = [(await edge.get(b"/a.png?v=%d" % n)).status for n in range(STRICT_BURST + 1)]
        assert statuses == [200] * STRICT_BURST + [429]
        assert (await edge.get(b"/a.png?v=0")).status == 200
