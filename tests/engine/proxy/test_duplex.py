"""Full duplex: an origin may respond before it has read the request body."""

from __future__ import annotations

import asyncio

import pytest

from neuro.engine.settings import UpstreamTimeouts
from tests.engine.engine_driver import listen_settings
from tests.engine.proxy_driver import buffering
from tests.support.edge import Edge, StartEdge
from tests.support.scripted_origin import OriginRequest, ScriptedOrigin

HEAD = b"HTTP/1.1 200 OK\r\nCache-Control: no-store\r\n"
LENGTH = b"Content-Length: 3000000"
STREAM = [b"Transfer-Encoding: chunked", b"Content-Type: application/connect+proto"]
WAIT_S = 30.0
PIECE = b"x" * 100_000


def begin_and_read_on(origin: ScriptedOrigin) -> asyncio.Event:
    """Make the origin respond at once and keep reading. Return an event for the connection's end."""
    closed = asyncio.Event()

    @origin.on(b"/early")
    async def respond(request: OriginRequest) -> None:
        await request.send(HEAD + b"Content-Length: 6\r\n\r\nhel")
        await request.wait_until_closed()
        closed.set()
        request.writer.close()

    return closed


def stop_reading(request: OriginRequest) -> None:
    transport = request.writer.transport
    assert hasattr(transport, "pause_reading")  # A writer's type declares only the sending half.
    transport.pause_reading()


@pytest.mark.parametrize("is_chunked", [False, True])
async def test_echo_is_streamed_incrementally(
    edge: Edge, origin: ScriptedOrigin, is_chunked: bool
) -> None:
    count = 30

    @origin.on(b"/echo")
    async def echo(request: OriginRequest) -> None:
        await request.send(HEAD + b"Transfer-Encoding: chunked\r\n\r\n")
        left = count * len(PIECE)
        while left:
            size = int(await request.reader.readline(), 16) if is_chunked else len(PIECE)
            data = await request.reader.readexactly(size)
            if is_chunked:
                await request.reader.readline()
            await request.send(b"%x\r\n%b\r\n" % (size, data))
            left -= size
        if is_chunked:
            assert await request.reader.readexactly(5) == b"0\r\n\r\n"
        await request.send(b"0\r\n\r\n")

    origin.gives(b"/next", b"next")
    client = await edge.connect()
    client.send(b"POST", b"/echo", STREAM if is_chunked else [LENGTH])
    piece = b"%x\r\n%b\r\n" % (len(PIECE), PIECE) if is_chunked else PIECE
    client.writer.write(piece)
    async with asyncio.timeout(WAIT_S):
        reply = await client.read_head()
        for number in range(count):
            if number > 0:
                client.writer.write(piece)
            got = 0
            while got < len(PIECE):
                size = int(await client.reader.readline(), 16)
                await client.reader.readexactly(size + 2)
                got += size
        client.writer.write(b"0\r\n\r\n" if is_chunked else b"")
        assert await client.reader.readexactly(5) == b"0\r\n\r\n"
        assert reply.get(b"connection") == b"close"
        assert await client.reader.read() == b""
    client.close()
    assert (await edge.get(b"/next")).body == b"next"


@pytest.mark.slow
@pytest.mark.parametrize("is_reset", [False, True])
@pytest.mark.parametrize("piece_count", [1, 20])
async def test_a_client_that_leaves_ends_both_sides(
    edge: Edge, origin: ScriptedOrigin, is_reset: bool, piece_count: int
) -> None:
    closed = begin_and_read_on(origin)
    client = await edge.connect()
    client.send(b"POST", b"/early", [LENGTH])
    client.writer.write(PIECE * piece_count)
    await client.read_head()
    if is_reset:
        client.close()
    else:
        client.writer.close()
    await asyncio.wait_for(closed.wait(), WAIT_S)


async def test_a_client_that_leaves_is_noticed_while_the_origin_does_not_read(
    edge: Edge, origin: ScriptedOrigin
) -> None:
    ended = asyncio.Event()

    @origin.on(b"/busy")
    async def think(request: OriginRequest) -> None:
        stop_reading(request)
        try:
            while not request.writer.transport.is_closing():
                await request.send(b"HTTP/1.1 102 Processing\r\n\r\n")
                await asyncio.sleep(0.02)
        finally:
            ended.set()

    client = await edge.connect()
    client.send(b"POST", b"/busy", [b"Content-Length: 100000000"])
    for _ in range(200):  # This exceeds the origin's socket buffer and the window.
        client.writer.write(PIECE)
    await client.reader.readuntil(b"\r\n\r\n")
    client.close()
    async with asyncio.timeout(WAIT_S):
        await ended.wait()


@pytest.mark.slow
async def test_a_client_that_stalls_is_aborted_although_its_response_has_begun(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    closed = begin_and_read_on(origin)
    listen = listen_settings(port=0, body_timeout_ms=3_000)
    async with start_edge(origin.url, listen=listen, rules=buffering("off")) as edge:
        client = await edge.connect()
        client.send(b"POST", b"/early", [LENGTH])
        client.writer.write(PIECE)
        reply = await client.read_head()
        await client.read_body(reply)
        client.close()
        assert (reply.body, reply.is_whole) == (b"hel", False)
        await asyncio.wait_for(closed.wait(), WAIT_S)


@pytest.mark.slow
async def test_an_origin_that_reads_no_further_still_gives_its_response(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    @origin.on(b"/refused")
    async def refuse(request: OriginRequest) -> None:
        stop_reading(request)
        await request.send(HEAD + b"Content-Length: 10\r\n\r\n")
        for digit in b"0123456789":
            await asyncio.sleep(0.4)  # In total, longer than the timeout between bytes.
            await request.send(bytes([digit]))

    timeouts = UpstreamTimeouts(20_000, 20_000, 3_000, 5_000)
    async with start_edge(origin.url, timeouts=timeouts) as edge:
        client = await edge.connect()
        client.send(b"POST", b"/refused", [b"Content-Length: 50000000"])
        client.writer.write(PIECE * 200)
        async with asyncio.timeout(WAIT_S):
            reply = await client.read_head()
            await client.read_body(reply)
        assert reply.body == b"0123456789"
        client.close()


async def test_client_that_sends_before_reading_gets_the_early_response(
    edge: Edge, origin: ScriptedOrigin
) -> None:
    @origin.on(b"/no")
    async def refuse(request: OriginRequest) -> None:
        await request.respond(b"too large", status=b"413 Content Too Large")
        request.cut()

    client = await edge.connect()
    client.send(b"POST", b"/no", [b"Content-Length: 20000000", b"Connection: close"])
    async with asyncio.timeout(WAIT_S):
        for _ in range(200):
            client.writer.write(PIECE)
            await client.writer.drain()
        reply = await client.read()
    client.close()
    assert (reply.status, reply.body) == (413, b"too large")


@pytest.mark.slow
async def test_final_response_instead_of_continue_is_not_aborted(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    @origin.on(b"/expect")
    async def refuse(request: OriginRequest) -> None:
        await request.send(HEAD + b"Content-Length: 3\r\n\r\n")
        for digit in b"012":
            await asyncio.sleep(0.5)  # In total, longer than the request body timeout.
            await request.send(bytes([digit]))

    async with start_edge(origin.url, listen=listen_settings(port=0, body_timeout_ms=300)) as edge:
        reply = await edge.request(b"POST", b"/expect", LENGTH, b"Expect: 100-continue")
        assert (reply.body, reply.informed) == (b"012", [])
