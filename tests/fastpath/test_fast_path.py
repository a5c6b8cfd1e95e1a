"""Fast-path misses: the engine fetches them itself and preserves all guarantees.

Python shadow-checks every one, and `run_edge` fails on a mismatch.
"""

from __future__ import annotations

import asyncio
import re
import socket
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

from neuro.engine import abi_constants
from neuro.fastpath import mismatch_suspensions, response_templates, shadow_check
from tests.engine.engine_driver import listen_settings
from tests.nodes.edge import Edge, Origin, OriginRequest, poll_until, run_edge
from tests.nodes.node_process import wait_until

if TYPE_CHECKING:
    from collections.abc import AsyncIterator


FRESH = b"Cache-Control: max-age=600"
NO_STORE = b"Cache-Control: no-store"
BROWSER = (b"Accept: text/html,*/*", b"Accept-Encoding: gzip, br", b"Cookie: _ga=GA1.2.3")
THREADS = listen_settings(port=0, thread_count=4)


@pytest.fixture
async def edge(origin: Origin) -> AsyncIterator[Edge]:
    async with run_edge(origin.url, listen=THREADS, check_every=1) as running:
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
async def test_one_upcall_per_request_and_response_signature(
    origin: Origin, edge: Edge, method: bytes, lines: tuple[bytes, ...], request_count: int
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
    # Python allocates the first slab pages, because it may block.
    assert edge.count("shadow_checks") == edge.count("fast_path_fetches") >= request_count - 5
    assert edge.count("questions") == 2


@pytest.mark.parametrize("count", [1, 4_000, 20_000])  # A long body has its Date rebased on read.
async def test_a_validation_that_changes_times_only(origin: Origin, edge: Edge, count: int) -> None:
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
    assert edge.count("fast_path_fetches") >= 10 or count > 1  # Slow responses fall back to Python.


async def test_burst_on_all_threads_is_one_origin_request(
    origin: Origin, edge: Edge, monkeypatch: pytest.MonkeyPatch
) -> None:
    # After this wait, some waiters fetch on their own.
    monkeypatch.setattr("neuro.cache.request_collapsing.COLD_WAIT_MS", 60_000)
    go = asyncio.Event()

    @origin.on(b"/a")
    async def respond(request: OriginRequest) -> None:
        await go.wait()
        await request.respond(b"hello", FRESH)

    for number in range(5):
        go.clear()
        before = edge.count("requests")
        crowd = asyncio.gather(*(edge.get(b"/a?%d" % number) for _ in range(24)))
        await poll_until(lambda: edge.count("requests") == before + 24)  # noqa: B023
        go.set()
        assert {reply.body for reply in await crowd} == {b"hello"}
    assert set(origin.counts.values()) == {1}


async def test_the_limit_of_an_origin_holds_over_all_threads_and_python(origin: Origin) -> None:
    inside = most = 0

    @origin.on(b"/a")
    async def respond(request: OriginRequest) -> None:
        nonlocal inside, most
        inside += 1
        most = max(most, inside)
        await asyncio.sleep(0.002)
        inside -= 1
        await request.respond(b"hello", NO_STORE)

    async with run_edge(origin.url, listen=THREADS, connections_max=6, check_every=1) as edge:
        replies = await asyncio.gather(*(edge.get(b"/a?%d" % number) for number in range(120)))
        assert {reply.status for reply in replies} == {200}
        assert most <= 6
        assert 0 < edge.count("fast_path_fetches") < 120


async def test_a_post_whose_connection_dies_is_not_sent_again(origin: Origin, edge: Edge) -> None:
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
    assert (origin.counts[b"/pay"], edge.count("fast_path_fetches")) == (3, 2)


async def test_dialing_stops_when_the_client_leaves() -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent:  # It never starts a handshake.
        async with run_edge(f"https://127.0.0.1:{silent.getsockname()[1]}", check_every=1) as edge:
            (pool,) = edge.service._pools.values()
            client = await edge.connect()
            client.send(b"POST", b"/", (), b"form")
            await poll_until(lambda: bool(pool._dialing))
            client.close()
            await poll_until(lambda: not pool._dialing, 10)  # Half of the connect timeout.


async def test_random_signatures_cause_bounded_upcalls(origin: Origin) -> None:
    origin.gives(b"/a", b"hello", NO_STORE)
    async with run_edge(origin.url, check_every=1) as edge:
        clients = [await edge.connect() for _ in range(100)]
        for number, client in enumerate(clients):
            client.send(b"GET", b"/a", [b"X-%d: 1" % number])
        # This blocks the event loop.
        wait_until(lambda: edge.service.stats()["requests"] == 100, "all")
        assert {(await client.read()).body for client in clients} == {b"hello"}
        assert edge.count("questions") < 25
        for client in clients:
            client.close()


async def test_wrong_template_is_detected_and_suspends_the_fast_path(
    origin: Origin, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    origin.gives(b"/a", b"hello", b"X-Lost: 1", NO_STORE)
    find = response_templates._find_actions
    monkeypatch.setattr(
        response_templates,
        "_find_actions",
        lambda *cases: (b"\0" + find(*cases)[0][1:], find(*cases)[1]),
    )
    with pytest.raises(AssertionError, match="differ"):
        async with run_edge(origin.url, check_every=1) as edge:
            assert (await edge.get(b"/a")).get(b"x-lost") is None
            await poll_until(lambda: edge.count("shadow_mismatches") == 1)
            assert (await edge.get(b"/a")).get(b"x-lost") == b"1"
    (record,) = (each for each in caplog.records if "fast path suspended" in each.getMessage())
    assert vars(record)["mismatch"] == "client response"


async def is_fetched_natively(edge: Edge, target: bytes, *lines: bytes) -> bool:
    before = edge.count("fast_path_fetches")
    assert (await edge.get(target, *lines)).status == 200
    return edge.count("fast_path_fetches") > before


@pytest.mark.parametrize("difference", ["client response", shadow_check.STORED_DIFFERS])
async def test_a_mismatch_suspends_only_what_it_affects_and_only_for_a_time(
    origin: Origin, monkeypatch: pytest.MonkeyPatch, difference: str
) -> None:
    origin.gives(b"/a", b"hello", NO_STORE)
    monkeypatch.setattr(
        "neuro.fastpath.engine_event_handler.find_difference",
        lambda _site, facts, _report: difference if facts.target == b"/a?odd" else None,
    )
    with pytest.raises(AssertionError, match="the engine and the rules differ"):
        async with run_edge(origin.url, check_every=1) as edge:
            await edge.get(b"/a?odd", b"X-Odd: 1")
            await poll_until(lambda: edge.count("fast_path_suspensions") == 1)
            assert not await is_fetched_natively(edge, b"/a?1", b"x-odd: 2")
            assert await is_fetched_natively(edge, b"/a?2") == (difference == "client response")

    monkeypatch.setattr(mismatch_suspensions, "SUSPENSION_S", 0.0)
    with pytest.raises(AssertionError, match="the engine and the rules differ"):
        async with run_edge(origin.url, check_every=1) as edge:
            await edge.get(b"/a?odd", b"X-Odd: 1")
            await poll_until(lambda: edge.count("shadow_mismatches") == 1)
            await poll_until(lambda: edge.count("fast_path_suspensions") == 0)
            assert await is_fetched_natively(edge, b"/a?3", b"X-Odd: 1")


@pytest.mark.parametrize(
    ("name", "prefix"),
    [
        ("FetchEventKind", "NC_FETCH_EVENT"),
        ("FetchCommand", "NC_FETCH_COMMAND"),
        ("FetchFlag", "NC_FETCH_FLAG"),
        ("Handshake", "NC_HANDSHAKE"),
        ("Failure", "NC_FAILURE"),
        ("AttemptOutcome", "NC_ATTEMPT"),
        ("Balance", "NC_BALANCE"),
        ("Breaker", "NC_BREAKER"),
        ("Health", "NC_HEALTH"),
        ("Control", "NC_CONTROL"),
    ],
)
def test_python_enums_match_the_c_header(name: str, prefix: str) -> None:
    header = (Path(__file__).parents[2] / "zig/include/neurocache.h").read_text()
    code = re.sub(r"/\*.*?\*/", "", header, flags=re.DOTALL)
    assert re.findall(rf"{prefix}_(\w+)", code) == list(getattr(abi_constants, name).__members__)
