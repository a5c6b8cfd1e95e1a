"""Upgrades to protocols other than WebSocket are tunneled after the origin's 101."""

from __future__ import annotations

import asyncio
import contextlib

import pytest

from tests.engine.proxy_driver import buffering
from tests.support.edge import Client, Edge, StartEdge
from tests.support.scripted_origin import OriginRequest, ScriptedOrigin

SWITCH = b"HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: %b\r\n\r\n"
SMUGGLED = b"GET /smuggled HTTP/1.1\r\nHost: site.test\r\n\r\n"


async def offer(edge: Edge, protocols: bytes, rest: bytes, length: int = 0) -> Client:
    """Send a POST that offers an upgrade, and `rest` right after its head."""
    client = await edge.connect()
    client.writer.write(
        b"POST /a HTTP/1.1\r\nHost: site.test\r\nConnection: Upgrade\r\nUpgrade: %b\r\n"
        b"Content-Length: %d\r\n\r\n%b" % (protocols, length, rest)
    )
    return client


@pytest.mark.parametrize("mode", ["auto", "off"])
@pytest.mark.parametrize("body", [b"", b"{}"])
async def test_origin_chooses_an_offered_protocol_after_the_body(
    start_edge: StartEdge, origin: ScriptedOrigin, body: bytes, mode: str
) -> None:
    @origin.on(b"/a")
    async def echo(request: OriginRequest) -> None:
        assert (request.get(b"upgrade"), await request.read_body()) == (b"tcp, SPDY/3.1", body)
        await request.send(SWITCH % b"spdy/3.1" + b"<")
        await request.send(await request.reader.readexactly(10) + b">")
        request.writer.close()

    async with start_edge(origin.url, rules=buffering(mode)) as edge, asyncio.timeout(30):
        with contextlib.closing(
            await offer(edge, b"tcp, SPDY/3.1", body + b"early", len(body))
        ) as client:
            head = await client.reader.readuntil(b"\r\n\r\n")
            assert head.startswith(b"HTTP/1.1 101 ") and b"\r\nUpgrade: spdy/3.1\r\n" in head
            client.writer.write(b"later")
            assert await client.reader.read() == b"<earlylater>"


@pytest.mark.parametrize(
    ("response", "status"),
    [
        (b"HTTP/1.1 200 OK\r\nUpgrade: tcp\r\nContent-Length: 0\r\n\r\n", 200),
        (SWITCH % b"websocket", 502),
        (SWITCH % b"tcp, h2c", 502),
        (SWITCH % b"tcp\r\nUpgrade: h2c", 502),
        (SWITCH % b"", 502),
    ],
)
async def test_early_bytes_go_nowhere_without_a_101_for_an_offered_protocol(
    edge: Edge, origin: ScriptedOrigin, response: bytes, status: int
) -> None:
    received = asyncio.Future[bytes]()

    @origin.on(b"/a")
    async def respond(request: OriginRequest) -> None:
        await request.send(response)
        received.set_result(await request.reader.read())

    async with asyncio.timeout(30):
        with contextlib.closing(await offer(edge, b"tcp", SMUGGLED)) as client:
            assert (await client.read()).status == status
            assert await client.reader.read() == b""
        assert (await received, len(origin.requests)) == (b"", 1)


async def test_101_before_the_end_of_the_body_is_an_origin_error(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    origin.on(b"/a")(lambda request: request.send(SWITCH % b"tcp"))
    async with start_edge(origin.url, rules=buffering("off")) as edge, asyncio.timeout(30):
        with contextlib.closing(await offer(edge, b"tcp", b"half", 8)) as client:
            assert (await client.read()).status == 502


async def test_shutdown_adds_no_websocket_frame_to_another_protocol(
    edge: Edge, origin: ScriptedOrigin
) -> None:
    origin.on(b"/a")(lambda request: request.send(SWITCH % b"tcp"))
    async with asyncio.timeout(30):
        with contextlib.closing(await offer(edge, b"tcp", b"")) as client:
            await client.reader.readuntil(b"\r\n\r\n")
            finishing = asyncio.create_task(edge.service.finish(0))
            assert await client.reader.read() == b""
        await finishing
