"""What the node adds to a response by itself is safe behind a proxy, declared or not."""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import Any

import pytest

from tests.support.edge import Edge, Reply, poll_until
from tests.support.http2_client import get_over_http2
from tests.support.parsing import wait_for_parser
from tests.support.prefetch import AGENT, GENEROUS
from tests.support.site_toml import FRESH, read_site

NGINX_BUFFER_BYTES = 4_096
HTML = b"Content-Type: text/html"
NAVIGATION = (AGENT, b"Sec-Fetch-Mode: navigate", b"Accept-Encoding: gzip, zstd")
PAGE = b"".join(b"<link rel=stylesheet href=/%d/%b.css>" % (n, b"a/" * 80) for n in range(8))
PAGE += b" ".join(b"%d" % n**5 for n in range(200))
SITE = """
predictive_delivery = true
challenge = [{ path = ["/challenged*"] }]
response_headers = [{ path = ["/ruled"], set = { Content-Security-Policy = "%s" } }]
""" % ("a" * 3_000)


@pytest.fixture
async def edge(origin: Any, start_edge: Any) -> AsyncIterator[Edge]:
    options = {"prediction": GENEROUS, "rules": read_site(SITE), "trusted_proxies": ("127.0.0.9",)}
    async with start_edge(origin.url, **options) as running:
        yield running


async def learn_links(edge: Edge, target: bytes) -> None:
    """Return when the next request for a page is a miss whose links are known."""
    await edge.get(target, *NAVIGATION)
    await edge.request(b"POST", target)  # This invalidates the page.
    await poll_until(lambda: edge.begun_count == 0)  # This also delivers the sample.
    assert edge.service.prediction is not None
    await wait_for_parser(edge.service.prediction.parser)


def measure_head(reply: Reply) -> int:
    lines = (name + b": " + value for name, value in reply.lines)
    return len(b"\r\n".join((b"HTTP/1.1 200 OK", *lines, b"", b"")))


def list_values(reply: Reply, name: bytes) -> list[bytes]:
    return [value for each, value in reply.lines if each.lower() == name]


async def test_early_hints_go_only_to_a_direct_http2_connection(origin: Any, edge: Edge) -> None:
    origin.gives(b"/page", PAGE, HTML, FRESH)
    await learn_links(edge, b"/page")
    assert (await edge.get(b"/page", *NAVIGATION)).informed == []
    for lines, address, count in (
        ((), "127.0.0.9", 0),
        ((b"X-Forwarded-For: 192.0.2.1",), "127.0.0.1", 0),
        ((b"Via: 2.0 proxy",), "127.0.0.1", 0),
        ((), "127.0.0.1", 8),
    ):
        await edge.request(b"POST", b"/page")
        hints, reply = await get_over_http2(edge, b"/page", *NAVIGATION, *lines, address=address)
        assert (len(hints), reply.status) == (count, 200)


async def test_early_hints_of_the_origin_do_not_go_to_an_http1_proxy(
    origin: Any, edge: Edge
) -> None:
    @origin.on(b"/page")
    async def respond(request: Any) -> None:
        await request.send(b"HTTP/1.1 103 Early Hints\r\nLink: </a.css>\r\n\r\n")
        await request.respond(b"page", b"Cache-Control: no-store")

    for line in (b"Sec-Fetch-Mode: navigate", b"Accept: text/html", b"X-Real-IP: 192.0.2.1"):
        assert (await edge.get(b"/page", line)).informed == []
        assert (await get_over_http2(edge, b"/page", line))[0] == [b"</a.css>"]
    assert (await edge.get(b"/page")).informed == [103]


async def test_added_headers_leave_the_head_within_the_buffer_of_nginx(
    origin: Any, edge: Edge
) -> None:
    link_counts = []
    for target, policy_bytes in (
        (b"/small", 10),
        (b"/medium", 3_000),
        (b"/large", 3_740),
        (b"/larger", 3_850),
        (b"/ruled", 0),
        (b"/long/" + b"a/" * 240, 3_000),
    ):
        origin.gives(target.partition(b"?")[0], PAGE, HTML, FRESH, b"X-A: " + b"a" * policy_bytes)
        await learn_links(edge, target)
        miss, hit = [await edge.get(target, *NAVIGATION) for _ in range(2)]
        for reply in (miss, hit):
            assert measure_head(reply) <= NGINX_BUFFER_BYTES, target
            assert reply.get(b"x-a") == b"a" * policy_bytes
        link_counts.append(len(list_values(hit, b"link")))
        _, direct = await get_over_http2(edge, target, *NAVIGATION)
        assert len(list_values(direct, b"link")) == 8
        assert direct.get(b"speculation-rules")
        assert direct.get(b"use-as-dictionary")
    assert link_counts[0] == 8
    assert 0 < link_counts[1] < 8


async def test_large_head_keeps_the_headers_of_the_origin(origin: Any, edge: Edge) -> None:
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
