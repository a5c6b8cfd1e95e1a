"""No client can monopolize the limited connections to an origin."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from pathlib import Path

import pytest

from neuro.config import load_config
from neuro.engine.settings import UpstreamTimeouts
from neuro.util.fd_limits import raise_limit
from tests.support.edge import Edge, StartEdge
from tests.support.scripted_origin import OriginRequest, ScriptedOrigin
from tests.support.waiting import Until

SLOW_COUNT = 16
CALM = UpstreamTimeouts(20_000, 20_000, 20_000, 5_000)


@pytest.mark.parametrize(
    ("head", "begun"),
    [
        ([b"Content-Length: 1000000"], b"x"),
        ([b"Content-Length: 1000000"], b"x" * 100_000),
        ([b"Content-Length: 1000000", b"Expect: 100-continue"], b""),
        ([b"Transfer-Encoding: chunked"], b"1\r\nx\r\n"),
    ],
    ids=["one-byte", "a-tenth", "expect", "chunked"],
)
async def test_slow_uploads_leave_space_for_a_miss(
    start_edge: StartEdge, origin: ScriptedOrigin, head: list[bytes], begun: bytes
) -> None:
    @origin.on(b"/up")
    async def take(request: OriginRequest) -> None:
        await request.read_body()

    origin.gives(b"/miss", b"here", b"Cache-Control: no-store")
    async with start_edge(origin.url, connections_max=SLOW_COUNT) as edge:
        clients = [await edge.connect() for _ in range(SLOW_COUNT)]
        for client in clients:
            client.send(b"POST", b"/up", head)
            client.writer.write(begun)
        assert (await edge.get(b"/miss")).status == 200
        for client in clients:
            client.close()


async def test_slow_uploads_make_space_for_another_upload(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    @origin.on(b"/up")
    async def take(request: OriginRequest) -> None:
        await request.respond(await request.read_body())

    async with start_edge(origin.url, connections_max=4) as edge:
        clients = [await edge.connect() for _ in range(4)]
        for client in clients:
            client.send(b"POST", b"/up", [b"Content-Length: 1000000"])
            client.writer.write(b"x" * 100_000)
        reply = await edge.request(b"POST", b"/up", body=b"mine")
        assert (reply.status, reply.body) == (200, b"mine")
        for client in clients:
            client.close()


@pytest.mark.slow
async def test_slow_readers_are_evicted_when_others_wait(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    body = b"z" * (24 << 20)  # This exceeds all socket buffers on the path.
    origin.gives(b"/large", body, b"Cache-Control: no-store")
    origin.gives(b"/miss", b"here", b"Cache-Control: no-store")
    async with start_edge(origin.url, connections_max=3) as edge:
        clients = [await edge.connect() for _ in range(3)]
        for client in clients:
            client.send(b"GET", b"/large")
            await client.read_head()
        assert (await edge.get(b"/miss")).status == 200
        for client in clients:
            client.close()


async def test_full_pool_is_a_503(
    start_edge: StartEdge, origin: ScriptedOrigin, until: Until
) -> None:
    go_on = asyncio.Event()

    @origin.on(b"/busy")
    async def respond(request: OriginRequest) -> None:
        await go_on.wait()
        await request.respond(b"x")

    timeouts = replace(CALM, queue_ms=50)
    async with start_edge(origin.url, connections_max=1, timeouts=timeouts) as edge:
        first = asyncio.create_task(edge.get(b"/busy?1"))
        await until(lambda: len(origin.requests) == 1)
        reply = await edge.get(b"/busy?2")
        assert (reply.status, reply.get(b"retry-after")) == (503, b"1")
        go_on.set()
        assert (await first).status == 200


@pytest.mark.slow
@pytest.mark.parametrize(
    "lines",
    [
        [b"Content-Type: text/event-stream", b"Cache-Control: max-age=5"],
        [b"Content-Type: text/event-stream", b'ETag: "x"'],
        [b"Content-Type: text/plain", b'ETag: "x"'],
        [b"Content-Type: text/plain", b"Cache-Control: max-age=5", b"Content-Length: 1000000"],
    ],
    ids=["events", "events-with-a-tag", "endless-text", "drip"],
)
async def test_unread_streams_end(
    start_edge: StartEdge, origin: ScriptedOrigin, lines: list[bytes]
) -> None:
    @origin.on(b"/stream")
    async def drip(request: OriginRequest) -> None:
        await request.send(b"HTTP/1.1 200 OK\r\n" + b"\r\n".join(lines) + b"\r\n\r\nevent\n\n")
        await request.reader.read()

    origin.gives(b"/miss", b"here", b"Cache-Control: no-store")
    async with start_edge(origin.url, connections_max=3) as edge:
        clients = [await edge.connect() for _ in range(3)]
        for index, client in enumerate(clients):
            client.send(b"GET", b"/stream?%d" % index)
            await client.read_head()
        for client in clients:
            client.close()
        assert (await edge.get(b"/miss")).status == 200


@pytest.mark.slow
async def test_slow_fill_with_a_reader_continues(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:

    @origin.on(b"/drip")
    async def drip(request: OriginRequest) -> None:
        await request.send(
            b"HTTP/1.1 200 OK\r\nCache-Control: max-age=9\r\nContent-Length: 9\r\n\r\n"
        )
        for _ in range(9):
            await asyncio.sleep(0.4)  # In total, longer than a fill without readers may take.
            await request.send(b"x")

    async with start_edge(origin.url) as edge:
        first, second = await asyncio.gather(edge.get(b"/drip"), edge.get(b"/drip"))
        assert (first.body, second.body) == (b"x" * 9, b"x" * 9)
        assert origin.counts[b"/drip"] == 1


@pytest.mark.slow
async def test_waiters_on_an_unshareable_response_do_not_serialize(
    edge: Edge, origin: ScriptedOrigin
) -> None:
    """The origin responds only after all three requests have arrived."""
    all_arrived = asyncio.Barrier(3)

    @origin.on(b"/slow")
    async def respond(request: OriginRequest) -> None:
        await all_arrived.wait()
        await request.respond(b"yours", b"Cache-Control: no-store")

    async with asyncio.timeout(30):
        replies = await asyncio.gather(*(edge.get(b"/slow") for _ in range(3)))
    assert [reply.body for reply in replies] == [b"yours"] * 3


async def test_live_streams_leave_space_for_the_pages_of_a_site(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    @origin.on(b"/events")
    async def drip(request: OriginRequest) -> None:
        await request.send(b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n\r\nevent\n\n")
        await request.reader.read()

    origin.gives(b"/page", b"here", b"Cache-Control: no-store")
    async with start_edge(origin.url, connections_max=3) as edge:
        clients = [await edge.connect() for _ in range(3)]
        for index, client in enumerate(clients):
            client.send(b"GET", b"/events?%d" % index)
            await client.read_head()
        assert (await edge.get(b"/page")).status == 200
        for client in clients:
            client.close()


async def test_abandoned_slow_responses_are_evicted(
    start_edge: StartEdge, origin: ScriptedOrigin, until: Until
) -> None:
    @origin.on(b"/slow")
    async def think(request: OriginRequest) -> None:
        await request.reader.read()

    origin.gives(b"/page", b"here", b"Cache-Control: no-store")
    async with start_edge(origin.url, connections_max=3) as edge:
        clients = [await edge.connect() for _ in range(3)]
        for index, client in enumerate(clients):
            client.send(b"GET", b"/slow?%d" % index)
        await until(lambda: len(origin.requests) == 3)
        for client in clients:
            client.close()
        assert (await edge.get(b"/page")).status == 200


EVENTS = b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n\r\nevent\n\n"


async def test_excess_live_stream_is_rejected_but_pages_are_not(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    @origin.on(b"/events")
    async def drip(request: OriginRequest) -> None:
        await request.send(EVENTS)
        await request.reader.read()

    origin.gives(b"/page", b"here", b"Cache-Control: no-store")
    async with start_edge(origin.url, connections_max=2) as edge:
        clients = [await edge.connect() for _ in range(5)]
        for index, client in enumerate(clients):
            client.send(b"GET", b"/events?%d" % index)
            assert (await client.read_head()).status == (200 if index < 2 else 503)
        assert (await edge.get(b"/page")).status == 200
        for client in clients:
            client.close()


@pytest.mark.slow
async def test_hundreds_of_long_polls_and_streams_block_no_client(
    start_edge: StartEdge, origin: ScriptedOrigin, until: Until, tmp_path: Path
) -> None:
    count, go_on = 300, asyncio.Event()
    assert raise_limit(16 * count) >= 16 * count

    @origin.on(b"/events")
    async def drip(request: OriginRequest) -> None:
        await request.send(EVENTS)
        await request.reader.read()

    @origin.on(b"/poll")
    async def think(request: OriginRequest) -> None:
        await request.read_body()
        await go_on.wait()
        await request.respond(b"item")

    origin.gives(b"/long", b"x" * 1_000_000, b"Cache-Control: no-store")
    default = load_config({}, {}, directory=tmp_path).config.origin.connections_max
    async with start_edge(origin.url, connections_max=default) as edge:
        listeners = [await edge.connect() for _ in range(count)]
        for index, client in enumerate(listeners):
            client.send(b"GET", b"/events?%d" % index)
            assert (await client.read_head()).status == 200
        polls = asyncio.gather(*(edge.request(b"POST", b"/poll", body=b"?") for _ in range(count)))
        await until(lambda: origin.counts[b"/poll"] == count)
        assert len((await edge.get(b"/long")).body) == 1_000_000
        go_on.set()
        assert {reply.body for reply in await polls} == {b"item"}
        for client in listeners:
            client.close()
