"""Endless responses such as event streams may be idle for a long time."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable
from typing import Any

from neuro.engine.settings import UpstreamTimeouts
from tests.support.edge import Edge
from tests.support.scripted_origin import OriginRequest, ScriptedOrigin

HEAD = b"HTTP/1.1 200 OK\r\nContent-Type: %b\r\nTransfer-Encoding: chunked\r\n\r\n"
EVENT = b"9\r\ndata: 1\n\n\r\n"
WAIT_S = 30


def serve_events(origin: ScriptedOrigin, event: asyncio.Event) -> None:
    @origin.on(b"/events")
    async def respond(request: OriginRequest) -> None:
        await request.send(HEAD % b"text/event-stream; charset=utf-8" + EVENT)
        await event.wait()
        await request.send(EVENT + b"0\r\n\r\n")


async def test_an_event_stream_may_be_silent_for_longer_than_a_page(
    origin: ScriptedOrigin, start_edge: Callable[..., contextlib.AbstractAsyncContextManager[Edge]]
) -> None:
    event = asyncio.Event()
    serve_events(origin, event)

    @origin.on(b"/page")
    async def stall(request: OriginRequest) -> None:
        await request.send(HEAD % b"text/plain" + EVENT)
        await request.reader.read()

    timeouts = UpstreamTimeouts(WAIT_S * 1_000, WAIT_S * 1_000, 300, 5_000)
    async with start_edge(origin.url, timeouts=timeouts) as edge, asyncio.timeout(WAIT_S):
        client = await edge.connect()
        client.send(b"GET", b"/events")
        assert (await client.read_head()).status == 200
        await edge.assert_cut(b"/page")  # This takes the idle timeout of a normal response.
        event.set()
        assert (await client.reader.readuntil(b"0\r\n\r\n")).count(b"data: 1") == 2
        client.close()


async def test_client_with_all_stream_slots_loses_its_newest(start_edge: Any, origin: Any) -> None:
    @origin.on(b"/events")
    async def stream(request: Any) -> None:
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
