"""Headers that rules add at delivery or to origin requests, and CORS."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from typing import Any

import pytest

from tests.engine.engine_driver import HOST
from tests.engine.protocols.http2_client import Http2Client
from tests.engine.protocols.quic_client import QuicClient
from tests.support.certificates import make_certificate
from tests.support.edge import Edge, poll_until, run_edge
from tests.support.peer_cluster import run_cluster
from tests.support.scripted_origin import OriginRequest, ScriptedOrigin
from tests.support.site_toml import read_site, reload_site

FRESH = b"Cache-Control: max-age=600"


def policy(value: str) -> str:
    return f"""
    response_headers = [{{ remove = ["X-Powered-*"], set = {{ X-Policy = "{value}" }} }}]
    redirect = [{{ path = "/old", to = "/a" }}]
    """


async def test_delivery_headers_are_on_every_response_and_change_without_a_purge(
    edge: Edge, origin: ScriptedOrigin
) -> None:
    origin.gives(b"/a", b"page", FRESH, b'ETag: "1"', b"X-Policy: origin", b"X-Powered-By: PHP")
    for value in ("one", "two"):
        await reload_site(edge, policy(value))
        cases: list[tuple[Any, ...]] = [
            *[(200, b"/a")] * 2,
            *[(200, b"/a?%b%d" % (value.encode(), number)) for number in range(3)],
            (304, b"/a", b'If-None-Match: "1"'),
            (206, b"/a", b"Range: bytes=0-1"),
            (206, b"/a", b"Range: bytes=0-0,2-2"),
            (416, b"/a", b"Range: bytes=9-"),
            (308, b"/old"),
            (502, b"/broken"),
        ]
        for status, target, *lines in cases:
            reply = await edge.get(target, *lines)
            found = (reply.status, reply.get(b"x-policy"), reply.get(b"x-powered-by"))
            assert found == (status, value.encode(), None)
    assert origin.counts[b"/a"] == 1


async def test_a_request_keeps_its_rules_across_reloads(edge: Edge, origin: ScriptedOrigin) -> None:
    release = asyncio.Event()

    @origin.on(b"/slow")
    async def respond(request: OriginRequest) -> None:
        await release.wait()
        await request.respond(b"late", b"Cache-Control: no-store")

    tasks = []
    for number in range(4):
        await reload_site(edge, policy(str(number) * 100))
        tasks.append(asyncio.create_task(edge.get(b"/slow?%d" % number)))
        await poll_until(lambda: len(origin.requests) == len(tasks))
    tasks.pop().cancel()
    await reload_site(edge, "")
    release.set()
    values = [reply.get(b"x-policy") for reply in await asyncio.gather(*tasks)]
    assert values == [b"0" * 100, b"1" * 100, b"2" * 100]


async def test_the_largest_added_headers_fit_beside_large_heads(
    origin: ScriptedOrigin, monkeypatch: pytest.MonkeyPatch
) -> None:
    # aioquic accepts 64 KiB of headers. Chrome accepts 256 KiB.
    monkeypatch.setattr("aioquic.h3.connection.MAX_FIELD_SECTION_SIZE", 256 << 10)
    added = ", ".join(f'X-Added-{number:02} = "{"a" * 1_009}"' for number in range(32))
    text = f'response_headers = [{{ set = {{ {added} }} }}]\ncors.origins = ["https://*.a.test"]\n'
    text += 'redirect = [{ path = "/old/*", to = "/$1$1$1" }]'
    lines = [b"X-Origin-%d: %b" % (number, b"o" * 4_000) for number in range(12)]
    origin.gives(b"/a", b"b" * 16_000, FRESH, *lines)

    def fetch_in_streams(port: int) -> None:
        http2, http3 = Http2Client(port), QuicClient(port)
        for _ in range(2):
            assert http2.fetch("/a").body == http3.get("/a").body == b"b" * 16_000
        http2.close()
        http3.close()

    async with run_edge(origin.url, rules=replace(read_site(text), hosts=("*",))) as edge:
        client = await edge.connect(limit=1 << 20)
        targets = [(b"/a", 200), (b"/a", 200), (b"/old/" + b"a" * 8_000, 308)] * 3
        for target, _ in targets:
            client.send(b"GET", target, [b"Origin: https://%b.a.test" % (b"a" * 250)])
        for _, status in targets:
            reply = await client.read()
            assert (reply.status, reply.get(b"x-added-31")) == (status, b"a" * 1_009)
        client.close()
        edge.service.engine.set_certificates([make_certificate(HOST)])
        await asyncio.to_thread(fetch_in_streams, edge.service.port)


async def test_a_wildcard_origin_allows_only_subdomains(edge: Edge, origin: ScriptedOrigin) -> None:
    await reload_site(edge, 'cors = { origins = ["https://*.a.test"], credentials = true }')
    origin.gives(b"/a", b"page", FRESH, b"Access-Control-Allow-Origin: *")
    allowed = [b"https://b.a.test", b"https://c.b.a.test"]
    others = [b"https://a.test", b"https://ba.test", b"http://b.a.test", b"https://b.a.test.evil"]
    others += [b"https://evil%bb.a.test" % mark for mark in (b"/", b"?", b"#", b"@", b":", b", ")]
    for value in allowed + others:
        for method, *lines in ((b"GET",), (b"OPTIONS", b"Access-Control-Request-Method: GET")):
            reply = await edge.request(method, b"/a", b"Origin: " + value, *lines)
            assert reply.get(b"access-control-allow-origin") == (
                value if value in allowed else None
            )
            assert b"Origin" in (reply.get(b"vary") or b"")
    assert origin.counts[b"/a"] == 1


async def test_removed_cookies_reach_no_origin_and_prevent_no_hit(
    edge: Edge, origin: ScriptedOrigin
) -> None:
    await reload_site(edge, 'request_headers = [{ remove_cookies = ["track_*"] }]')
    origin.gives(b"/a", b"page", FRESH)
    await edge.get(b"/a", b"Cookie: track_a=1")
    await edge.get(b"/a", b"Cookie: track_b=2")
    await edge.request(b"POST", b"/a", b"Cookie: track_a=1; id=1", b"Cookie: track_b; b=track_c")
    assert [request.get(b"cookie") for request in origin.requests] == [None, b"id=1; b=track_c"]


@pytest.mark.parametrize(
    "forged", [b"X-Real-IP: 192.0.2.1", b"Connection: X-Real-IP", b"X_Real_IP: 192.0.2.1"]
)
async def test_the_client_address_cannot_be_forged_or_select_another_variant(
    origin: ScriptedOrigin, forged: bytes
) -> None:
    @origin.on(b"/a")
    async def respond(request: OriginRequest) -> None:
        # CGI gives both spellings the same name.
        values = [v for name, v in request.lines if name.lower() in (b"x-real-ip", b"x_real_ip")]
        await request.respond(b",".join(values), FRESH, b"Vary: X-Real-IP")

    site = read_site('request_headers = [{ set = { X-Real-IP = "$remote_addr" } }]')
    async with run_edge(origin.url, trusted_proxies=("127.0.0.1",), rules=site) as edge:
        for address in (b"192.0.2.1", b"192.0.2.2", b"2001:db8::1") * 2:
            assert (await edge.get(b"/a", b"X-Forwarded-For: " + address, forged)).body == address


async def test_rules_for_one_client_reach_no_other_through_a_peer(origin: ScriptedOrigin) -> None:
    @origin.on(b"/a")
    async def respond(request: OriginRequest) -> None:
        body = (request.get(b"x-rule") or b"shared") + b" " + (request.get(b"x-real-ip") or b"")
        await request.respond(body, FRESH, b"Vary: X-Real-IP")

    site = read_site("""
    request_headers = [
      { set = { X-Real-IP = "$remote_addr" } },
      { unless = { cookies = ["_ga"] }, cache = false, set = { X-Rule = "own" } },
    ]
    response_headers = [{ networks = ["192.0.2.1"], set = { X-Policy = "office" } }]
    """)
    options = {node: {"rules": site} for node in (1, 2)}
    async with run_cluster(
        run_edge, origin.url, count=2, own_options=options, trusted_proxies=("127.0.0.1",)
    ) as cluster:
        owner, other = cluster.ranked(b"/a")
        for member in (other, other, owner):
            for address, header in ((b"192.0.2.1", b"office"), (b"192.0.2.2", None)):
                for body, *lines in ((b"own ",), (b"shared ", b"Cookie: _ga=1")):
                    reply = await member.edge.get(b"/a", b"X-Forwarded-For: " + address, *lines)
                    assert (reply.body, reply.get(b"x-policy")) == (body + address, header)


async def test_a_response_from_before_a_cookie_was_keyed_is_not_served(
    edge: Edge, origin: ScriptedOrigin
) -> None:
    @origin.on(b"/a")
    async def respond(request: OriginRequest) -> None:
        await request.respond(request.get(b"cookie") or b"", b"Cache-Control: public, max-age=600")

    await edge.get(b"/a")
    for names in ('"a"', '"a", "b"', '"b"'):
        await reload_site(edge, f"key.cookies = [{names}]")
        for cookie in (names[-2].encode() + b"=%d" % (number % 2) for number in range(4)):
            assert (await edge.get(b"/a", b"Cookie: " + cookie)).body == cookie
