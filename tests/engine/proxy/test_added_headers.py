"""What the node adds to a response by itself is safe behind a proxy, declared or not."""

from __future__ import annotations

from collections.abc import AsyncIterator

import pytest

from tests.support.edge import Edge, Reply, StartEdge
from tests.support.http2_client import get_over_http2
from tests.support.prefetch import AGENT, GENEROUS
from tests.support.scripted_origin import OriginRequest, ScriptedOrigin
from tests.support.site_toml import FRESH, read_site

NGINX_BUFFER_BYTES = 4_096
HTML = b"Content-Type: text/html"
NAVIGATION = (AGENT, b"Sec-Fetch-Mode: navigate", b"Accept-Encoding: gzip, zstd")
PAGE = b" ".join(b"%d" % n**5 for n in range(400))
SITE = """
predictive_delivery = true
challenge = [{ path = ["/challenged*"] }]
response_headers = [{ path = ["/ruled"], set = { Content-Security-Policy = "%s" } }]
""" % ("a" * 3_000)


@pytest.fixture
async def edge(origin: ScriptedOrigin, start_edge: StartEdge) -> AsyncIterator[Edge]:
    async with start_edge(origin.url, prediction=GENEROUS, rules=read_site(SITE)) as running:
        yield running


def measure_head(reply: Reply) -> int:
    lines = (name + b": " + value for name, value in reply.lines)
    return len(b"\r\n".join((b"HTTP/1.1 200 OK", *lines, b"", b"")))


async def test_early_hints_of_the_origin_do_not_go_to_an_http1_proxy(
    origin: ScriptedOrigin, edge: Edge
) -> None:
    @origin.on(b"/page")
    async def respond(request: OriginRequest) -> None:
        await request.send(b"HTTP/1.1 103 Early Hints\r\nLink: </a.css>\r\n\r\n")
        await request.respond(b"page", b"Cache-Control: no-store")

    for line in (b"Sec-Fetch-Mode: navigate", b"Accept: text/html", b"X-Real-IP: 192.0.2.1"):
        assert (await edge.get(b"/page", line)).informed == []
        assert (await get_over_http2(edge, b"/page", line))[0] == [b"</a.css>"]
    assert (await edge.get(b"/page")).informed == [103]


async def test_added_headers_leave_the_head_within_the_buffer_of_nginx(
    origin: ScriptedOrigin, edge: Edge
) -> None:
    has_rules = {}
    for target, policy_bytes in (
        (b"/small", 10),
        (b"/medium", 3_000),
        (b"/large", 3_740),
        (b"/larger", 3_850),
        (b"/ruled", 0),
        (b"/long/" + b"a/" * 240, 3_000),
    ):
        origin.gives(target.partition(b"?")[0], PAGE, HTML, FRESH, b"X-A: " + b"a" * policy_bytes)
        miss, hit = [await edge.get(target, *NAVIGATION) for _ in range(2)]
        for reply in (miss, hit):
            assert measure_head(reply) <= NGINX_BUFFER_BYTES, target
            assert reply.get(b"x-a") == b"a" * policy_bytes
        has_rules[target] = bool(hit.get(b"speculation-rules"))
        _, direct = await get_over_http2(edge, target, *NAVIGATION)
        assert direct.get(b"speculation-rules")
    assert has_rules[b"/small"]
    assert not has_rules[b"/larger"]


async def test_large_head_keeps_the_headers_of_the_origin(
    origin: ScriptedOrigin, edge: Edge
) -> None:
    own = {
        b"Link": b"</%b>; rel=preload; as=style" % (b"a" * 5_000),
        b"Speculation-Rules": b'"/rules.json"',
        b"Use-As-Dictionary": b'match="/*"',
    }
    origin.gives(b"/page", PAGE, HTML, FRESH, *(b"%b: %b" % line for line in own.items()))
    for _ in ("miss", "hit"):
        reply = await edge.get(b"/page", *NAVIGATION)
        assert {name: reply.get(name) for name in own} == own
        assert reply.cache_status


async def test_challenge_of_a_long_url_fits_into_the_buffer_of_nginx(edge: Edge) -> None:
    for site, refresh in ((b"none", b"10"), (b"cross-site", None)):
        reply = await edge.get(b"/challenged?" + b"a" * 6_000, b"Sec-Fetch-Site: " + site)
        assert (reply.status, reply.get(b"refresh")) == (403, refresh)
        assert measure_head(reply) <= NGINX_BUFFER_BYTES
