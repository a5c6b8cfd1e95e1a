"""Endless responses such as event streams may be idle for a long time."""

from __future__ import annotations

import asyncio
import contextlib
from dataclasses import replace

import pytest

from tests.engine.engine_driver import listen_settings
from tests.support.edge import CALM, StartEdge, poll_until
from tests.support.peer_cluster import run_cluster
from tests.support.scripted_origin import OriginRequest, ScriptedOrigin
from tests.support.site_toml import FRESH

HEAD = b"HTTP/1.1 200 OK\r\nContent-Type: %b\r\nTransfer-Encoding: chunked\r\n\r\n"
EVENT = b"9\r\ndata: 1\n\n\r\n"
WAIT_S = 30
QUIET = replace(CALM, between_bytes_ms=100)


@pytest.mark.slow
@pytest.mark.usefixtures("patient_peers")
@pytest.mark.parametrize("node_count", [1, 2])
@pytest.mark.parametrize(
    "lines",
    [b"text/event-stream; charset=utf-8", b"application/x-ndjson", b"text/plain\r\n" + FRESH],
)
async def test_response_without_a_length_may_be_silent_for_longer_than_one_with_a_length(
    origin: ScriptedOrigin, start_edge: StartEdge, lines: bytes, node_count: int
) -> None:
    origin.on(b"/events")(lambda request: request.send(HEAD % lines + EVENT))
    origin.on(b"/page")(lambda r: r.send(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\na"))
    async with (
        run_cluster(start_edge, origin.url, count=node_count, timeouts=QUIET) as cluster,
        asyncio.timeout(WAIT_S),
    ):
        edge = cluster.ranked(b"/events")[-1].edge
        with contextlib.closing(await edge.connect()) as client:
            client.send(b"GET", b"/events")
            reply = await client.read_head()
            for rest in (EVENT, b"0\r\n\r\n"):
                for _ in range(2):
                    await edge.assert_cut(b"/page")  # This takes the ordinary timeout.
                await origin.requests[0].send(rest)
            await client.read_body(reply)
    assert reply.is_whole and reply.body.count(b"data: 1") == 2


@pytest.mark.parametrize(
    ("media_type", "idle_timeout_ms"), [(b"text/plain", 600), (b"text/html", 600_000)]
)
async def test_stalled_fill_ends_after_the_idle_timeout_or_earlier_if_it_is_a_page(
    origin: ScriptedOrigin, start_edge: StartEdge, media_type: bytes, idle_timeout_ms: int
) -> None:
    may_start = asyncio.Event()

    @origin.on(b"/page")
    async def stall(request: OriginRequest) -> None:
        await may_start.wait()
        await request.send(HEAD % (media_type + b"\r\n" + FRESH) + EVENT)

    listen = listen_settings(tunnel_idle_timeout_ms=idle_timeout_ms)
    async with (
        start_edge(origin.url, timeouts=QUIET, listen=listen) as edge,
        asyncio.timeout(WAIT_S),
    ):
        stalled = asyncio.gather(*(edge.assert_cut(b"/page") for _ in range(3)))
        await poll_until(lambda: edge.begun_count == 3)
        may_start.set()
        await stalled
        origin.gives(b"/page", b"complete", FRESH)
        assert (await edge.get(b"/page")).body == b"complete"


async def test_quiet_stream_frees_its_origin_slot_and_ends_when_its_client_leaves(
    origin: ScriptedOrigin, start_edge: StartEdge
) -> None:
    has_ended = asyncio.Event()

    @origin.on(b"/events")
    async def stall(request: OriginRequest) -> None:
        await request.send(HEAD % b"application/json" + EVENT)
        await request.wait_until_closed()
        has_ended.set()

    origin.gives(b"/page", b"page")
    async with (
        start_edge(origin.url, timeouts=QUIET, connections_max=1) as edge,
        asyncio.timeout(WAIT_S),
    ):
        with contextlib.closing(await edge.connect()) as client:
            client.send(b"GET", b"/events")
            await client.reader.readuntil(b"data: 1")
            assert (await edge.get(b"/page")).body == b"page"
            assert not has_ended.is_set()
        await has_ended.wait()


async def test_client_with_all_stream_slots_loses_its_newest(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    @origin.on(b"/events")
    async def stream(request: OriginRequest) -> None:
        await request.send(b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n\r\n")
        await request.reader.read()

    async with start_edge(origin.url, connections_max=2) as edge, asyncio.timeout(30):
        clients = [await edge.connect(local_addr=(f"127.0.0.{host}", 0)) for host in (2, 2, 2, 3)]
        replies = []
        for client in clients:
            client.send(b"GET", b"/events")
            replies.append(await client.read_head())
        assert [reply.status for reply in replies] == [200, 200, 503, 200]
        await clients[1].read_body(replies[1])
        assert not replies[1].is_whole
        for client in clients:
            client.close()
