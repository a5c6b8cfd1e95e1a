"""Ordinary misses, on several engine threads."""

from __future__ import annotations

import asyncio
import re
import socket
from typing import TYPE_CHECKING

import pytest

from neuro.abi import constants
from tests.engine.engine_driver import listen_settings
from tests.support.edge import Edge, poll_until, run_edge
from tests.support.repository import ROOT

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

    from tests.support.scripted_origin import OriginRequest, ScriptedOrigin


FRESH = b"Cache-Control: max-age=600"
NO_STORE = b"Cache-Control: no-store"
BROWSER = (b"Accept: text/html,*/*", b"Accept-Encoding: gzip, br", b"Cookie: _ga=GA1.2.3")
THREADS = listen_settings(port=0, thread_count=4)


@pytest.fixture
async def edge(origin: ScriptedOrigin) -> AsyncIterator[Edge]:
    async with run_edge(origin.url, listen=THREADS) as running:
        yield running


@pytest.mark.parametrize(
    ("method", "lines", "request_count"),
    [
        (b"GET", (NO_STORE, b"Set-Cookie: a=1", b"Set-Cookie: b=2"), 80),
        (b"GET", (FRESH,), 40),
        (b"GET", (FRESH, b"Vary: Accept-Encoding"), 40),
        (b"GET", (FRESH, b"Vary: Accept-Language, Accept-Encoding"), 40),
        (b"POST", (), 80),
    ],
    ids=["page", "new", "coding", "language", "post"],
)
@pytest.mark.slow
async def test_plain_misses_do_not_reach_python(
    origin: ScriptedOrigin, edge: Edge, method: bytes, lines: tuple[bytes, ...], request_count: int
) -> None:
    @origin.on(b"/a")
    async def respond(request: OriginRequest) -> None:
        said = await request.read_body() if request.method == b"POST" else b""
        await request.respond(request.target + said, b'ETag: "%b"' % request.target, *lines)

    body, client = b"form" * (method == b"POST"), await edge.connect()
    for number in range(80):
        target = b"/a?%d" % (number // 2)
        client.send(method, target, BROWSER, body)
        assert (await client.read()).body == target + body
    client.close()
    assert len(origin.requests) == request_count
    assert edge.count("slow_path") == 0


@pytest.mark.parametrize("count", [1, 4_000, 20_000])  # A long body has its Date rebased on read.
@pytest.mark.slow
async def test_a_validation_that_changes_times_only(
    origin: ScriptedOrigin, edge: Edge, count: int
) -> None:
    body = b"hello" * count

    @origin.on(b"/a")
    async def respond(request: OriginRequest) -> None:
        lines = (b"Cache-Control: no-cache", b'ETag: "1"', b"Date: Thu, 01 Jan 2026 00:00:00 GMT")
        is_same = request.get(b"if-none-match") == b'"1"'
        await request.respond(
            b"" if is_same else body, *lines, status=b"304" if is_same else b"200"
        )

    replies = [await edge.get(b"/a") for _ in range(10)]
    assert {(reply.status, reply.body) for reply in replies} == {(200, body)}
    assert b"fwd-status=304" in replies[-1].cache_status
    assert (await edge.get(b"/a", b'If-None-Match: "1"')).status == 304
    assert origin.counts[b"/a"] == 11


async def test_the_limit_of_an_origin_holds_over_all_threads(origin: ScriptedOrigin) -> None:
    inside = most = 0

    @origin.on(b"/a")
    async def respond(request: OriginRequest) -> None:
        nonlocal inside, most
        inside += 1
        most = max(most, inside)
        await asyncio.sleep(0.002)
        inside -= 1
        await request.respond(b"hello", NO_STORE)

    async with run_edge(origin.url, listen=THREADS, connections_max=6) as edge:
        replies = await asyncio.gather(*(edge.get(b"/a?%d" % number) for number in range(120)))
        assert {reply.status for reply in replies} == {200}
        assert most <= 6


async def test_a_post_whose_connection_dies_is_not_sent_again(
    origin: ScriptedOrigin, edge: Edge
) -> None:
    @origin.on(b"/pay")
    async def respond(request: OriginRequest) -> None:
        if await request.read_body() == b"last":
            request.cut()
        else:
            await request.respond(b"paid")

    client = await edge.connect()
    for body, status in ((b"first", 200), (b"next", 200), (b"last", 502)):
        client.send(b"POST", b"/pay", (), body)
        assert (await client.read()).status == status
    client.close()
    assert origin.counts[b"/pay"] == 3


async def test_dialing_stops_when_the_client_leaves() -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent:  # It never starts a handshake.
        async with run_edge(f"https://127.0.0.1:{silent.getsockname()[1]}") as edge:
            (pool,) = edge.service._pools.values()
            client = await edge.connect()
            client.send(b"POST", b"/", (), b"form")
            await poll_until(lambda: pool.read_stats()["connections_open"] == 1)
            client.close()
            # The limit is half of the connect timeout.
            await poll_until(lambda: pool.read_stats()["connections_open"] == 0, 10)


@pytest.mark.parametrize(
    ("name", "prefix"),
    [
        ("FetchEventKind", "NC_FETCH_EVENT"),
        ("FetchCommand", "NC_FETCH_COMMAND"),
        ("Failure", "NC_FAILURE"),
        ("AttemptOutcome", "NC_ATTEMPT"),
        ("Balance", "NC_BALANCE"),
        ("Breaker", "NC_BREAKER"),
        ("Health", "NC_HEALTH"),
    ],
)
def test_python_enums_match_the_c_header(name: str, prefix: str) -> None:
    header = (ROOT / "zig/include/neurocache.h").read_text()
    code = re.sub(r"/\*.*?\*/", "", header, flags=re.DOTALL)
    assert re.findall(rf"{prefix}_(\w+)", code) == list(getattr(constants, name).__members__)


async def test_browser_reload_of_a_configured_ttl_is_a_hit_in_the_engine(
    origin: ScriptedOrigin,
) -> None:
    origin.gives(b"/a", b"hello")
    async with run_edge(origin.url, default_ttl_s=600) as edge:
        await edge.get(b"/a")
        for _ in range(2):
            assert (await edge.get(b"/a", b"Cache-Control: max-age=0")).body == b"hello"
        assert (origin.counts[b"/a"], edge.count("slow_path")) == (1, 0)


async def test_unusual_requests_are_handled_in_the_engine(
    origin: ScriptedOrigin, edge: Edge
) -> None:
    for target in (b"/a", b"*", b"/.env", b"/.well-known/acme-challenge/unknown"):
        origin.gives(target, b"origin")
    many = [b"X-%d: %b" % (number, b"x" * 100) for number in range(90)]
    for request, status in (
        ((b"GET", b"/a", *many), 200),
        ((b"GET", b"/.env"), 200),
        ((b"GET", b"/.well-known/acme-challenge/unknown"), 200),
        ((b"OPTIONS", b"*"), 200),
        ((b"OPTIONS", b"/a", b"Max-Forwards: 0"), 204),
        ((b"TRACE", b"/a"), 405),
        ((b"GET", b"/a", *[b"CDN-Loop: neurocache-1"] * 4), 508),
    ):
        assert (await edge.request(*request)).status == status, request[:2]
    assert (len(origin.requests), edge.count("slow_path")) == (4, 0)
