"""WebSocket proxying, tested with an independent client and server."""

from __future__ import annotations

import asyncio
import contextlib
import secrets
import ssl
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
import pytest_asyncio
from websockets.asyncio.client import connect
from websockets.exceptions import ConnectionClosed, ConnectionClosedError, InvalidStatus

from neuro.engine.settings import OriginMember, OriginSettings, OriginsSettings
from tests.engine.engine_driver import listen_settings
from tests.engine.proxy.websocket_chat import MIB, WAIT_S, Chat, run_chat, say
from tests.support.certificate_files import certificate
from tests.support.edge import Client, Edge, StartEdge
from tests.support.scripted_origin import OriginRequest, ScriptedOrigin
from tests.support.waiting import Until

__all__ = ["certificate"]  # A fixture.
UPGRADE_HEADERS = (b"Connection: Upgrade", b"Upgrade: websocket")
ACCEPTS = b"HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n"


@pytest_asyncio.fixture
async def chat() -> AsyncIterator[Chat]:
    async with run_chat() as chat:
        yield chat


@pytest_asyncio.fixture
async def site(chat: Chat, start_edge: StartEdge) -> AsyncIterator[Edge]:
    async with start_edge(chat.url) as edge:
        yield edge


def enter(edge: Edge, path: str = "/chat", **options: Any) -> connect:
    url = f"ws://127.0.0.1:{edge.service.port}{path}"
    options = {"compression": None} | options
    return connect(url, max_size=4 * MIB, ping_interval=None, proxy=None, **options)


async def test_messages_of_every_size_come_back(site: Edge, chat: Chat) -> None:
    async with enter(site, compression="deflate") as client:
        await say(client, "text")
        await say(client, b"")
        await say(client, secrets.token_bytes(MIB))
        async with asyncio.timeout(WAIT_S):
            await (await client.ping())
        assert site.service.stats()["tunnels_open"] == 1
        assert site.service.stats()["requests_in_flight"] == 0
    headers = chat.requests[0].headers
    assert headers["X-Forwarded-For"] == "127.0.0.1"
    assert headers["CDN-Loop"] == "neurocache-1"
    assert await chat.closed.get() == 1_000


async def test_many_talk_at_once_and_ordinary_requests_continue(
    chat: Chat, start_edge: StartEdge
) -> None:
    async with (
        start_edge(chat.url, connections_max=2) as edge,
        contextlib.AsyncExitStack() as stack,
    ):
        clients = [await stack.enter_async_context(enter(edge)) for _ in range(20)]
        await asyncio.gather(*(say(client, b"x" * 200_000) for client in clients))
        assert (await edge.get(b"/refused")).status == 403


async def test_codes_of_the_end_arrive_on_both_sides(site: Edge, chat: Chat) -> None:
    async with enter(site) as client:
        await client.send("bye")
        with pytest.raises(ConnectionClosed) as caught:
            await client.recv()
        assert caught.value.rcvd is not None
        assert (caught.value.rcvd.code, caught.value.rcvd.reason) == (4_321, "as you say")
    async with enter(site) as client:
        await client.close(4_567)
    assert [await chat.closed.get(), await chat.closed.get()] == [4_321, 4_567]


async def test_a_rejection_reaches_the_client(site: Edge) -> None:
    with pytest.raises(InvalidStatus) as caught:
        async with enter(site, "/refused"):
            pass
    response = caught.value.response
    assert (response.status_code, response.body) == (403, b"not you\n")
    assert site.service.stats()["tunnels_open"] == 0


async def test_the_death_of_one_end_is_seen_at_the_other(
    site: Edge, chat: Chat, until: Until
) -> None:
    async with enter(site) as client:
        await client.send("die")
        with pytest.raises(ConnectionClosedError):
            await client.recv()
    async with enter(site) as client:
        await say(client, "here")
        client.transport.abort()
        async with asyncio.timeout(WAIT_S):
            assert [await chat.closed.get(), await chat.closed.get()] == [1_006, 1_006]
    await until(lambda: site.service.stats()["tunnels_open"] == 0)


@pytest.mark.slow
async def test_idle_connection_closes_and_a_full_node_returns_an_error(
    chat: Chat, start_edge: StartEdge
) -> None:
    listen = listen_settings(tunnels_max=1, tunnel_idle_timeout_ms=2_500)
    async with start_edge(chat.url, listen=listen) as edge, enter(edge) as client:
        await say(client, "first")
        with pytest.raises(InvalidStatus) as caught:
            async with enter(edge):
                pass
        assert caught.value.response.status_code == 503
        async with asyncio.timeout(WAIT_S):
            assert await chat.closed.get() == 1_006
            await client.wait_closed()
        async with enter(edge) as second:
            await say(second, "again")


async def test_largest_holder_is_evicted_when_all_slots_are_taken(
    chat: Chat, start_edge: StartEdge
) -> None:
    """Otherwise one client could lock out all others for as long as it stays connected."""
    async with (
        start_edge(chat.url, listen=listen_settings(tunnels_max=2)) as edge,
        enter(edge) as first,
        enter(edge) as second,
    ):
        await asyncio.gather(say(first, "first"), say(second, "second"))
        async with enter(edge, local_addr=("127.0.0.2", 0)) as other:
            await say(other, "other")
            async with asyncio.timeout(WAIT_S):
                await second.wait_closed()
            await say(first, "still here")
            for address in ("127.0.0.1", "127.0.0.2", "127.0.0.3"):
                with pytest.raises(InvalidStatus) as caught:
                    async with enter(edge, local_addr=(address, 0)):
                        pass
                assert caught.value.response.status_code == 503
            stats = edge.service.stats()
            assert (stats["tunnels_open"], stats["tunnels_dropped"]) == (2, 1)


async def test_connections_get_the_drain_period_and_a_close_frame(site: Edge, chat: Chat) -> None:
    async with enter(site) as client:
        await say(client, "here")
        assert not await site.service.drain(0.1)
        await say(client, "still here")
        await site.service.finish(0)
        async with asyncio.timeout(WAIT_S):
            await client.wait_closed()
            assert (client.close_code, await chat.closed.get()) == (1_001, 1_001)


async def test_an_origin_behind_tls_is_reached_the_same_way(
    certificate: tuple[Path, Path],
    start_edge: StartEdge,
) -> None:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(*certificate)
    async with run_chat(context) as chat:
        url = f"https://127.0.0.1:{chat.port}"
        member = OriginMember(
            OriginSettings(url, tls_ca_file=str(certificate[0]), connections_max=2)
        )
        async with start_edge(url, origins=OriginsSettings((member,))) as edge:
            async with enter(edge) as client:
                messages = [secrets.token_bytes(MIB) for _ in range(8)]
                await asyncio.gather(*(client.send(message) for message in messages))
                async with asyncio.timeout(WAIT_S):
                    assert [await client.recv() for _ in messages] == messages
                await client.send("bye")
                await client.wait_closed()
                assert client.close_code == 4_321
            async with enter(edge) as client:
                await say(client, "here")
                client.transport.abort()
                async with asyncio.timeout(WAIT_S):
                    assert [await chat.closed.get(), await chat.closed.get()] == [4_321, 1_006]
            async with enter(edge) as client:
                await client.send("die")
                await client.wait_closed()


# ------------------------------------------------------- invalid handshakes


async def send_request(edge: Edge, path: bytes, early: bytes = b"") -> Client:
    client = await edge.connect()
    client.send(b"GET", path, UPGRADE_HEADERS)
    client.writer.write(early)
    return client


async def test_bytes_behind_a_request_that_is_not_upgraded_go_nowhere(
    edge: Edge, origin: ScriptedOrigin
) -> None:
    """CVE-2026-2833: the origin would parse them as the next request, bypassing all rules."""

    @origin.on(b"/ws")
    async def respond(request: OriginRequest) -> None:
        await request.respond(b"no", b"Cache-Control: max-age=60")

    for _ in range(2):
        client = await send_request(edge, b"/ws", b"GET /admin HTTP/1.1\r\nHost: site.test\r\n\r\n")
        reply = await client.read()
        assert (reply.status, reply.body, reply.get(b"connection")) == (200, b"no", b"close")
        assert await client.reader.read() == b""
        client.writer.close()
    assert origin.counts == {b"/ws": 2}  # nothing was stored either
    assert origin.connection_count == 2


async def test_early_bytes_wait_for_the_origins_101(edge: Edge, origin: ScriptedOrigin) -> None:
    @origin.on(b"/ws")
    async def respond(request: OriginRequest) -> None:
        assert request.get(b"connection") == b"Upgrade"
        assert request.get(b"upgrade") == b"websocket"
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0.2):
                await request.reader.read(1)
        await request.send(ACCEPTS + b"greeting")
        await request.send(b"<" + await request.reader.readexactly(5) + b">")
        request.writer.close()

    client = await send_request(edge, b"/ws", b"early")
    head = await client.reader.readuntil(b"\r\n\r\n")
    assert head.startswith(b"HTTP/1.1 101 Switching Protocols\r\n")
    assert await client.reader.read() == b"greeting<early>"
    client.writer.close()


@pytest.mark.parametrize(
    "response",
    [
        ACCEPTS.replace(b"websocket", b"h2c"),
        ACCEPTS.replace(b"Upgrade: websocket\r\n", b""),
        b"HTTP/1.1 101 x\r\n\r\n",
    ],
)
async def test_upgrade_to_another_protocol_is_an_origin_error(
    edge: Edge, origin: ScriptedOrigin, response: bytes
) -> None:
    @origin.on(b"/ws")
    async def agree(request: OriginRequest) -> None:
        await request.send(response)
        await request.reader.read()

    client = await send_request(edge, b"/ws")
    assert (await client.read()).status == 502
    client.writer.close()


async def test_unsolicited_101_is_an_origin_error(edge: Edge, origin: ScriptedOrigin) -> None:
    @origin.on(b"/page")
    async def agree(request: OriginRequest) -> None:
        await request.send(ACCEPTS)
        await request.reader.read()

    assert (await edge.get(b"/page")).status == 502
    assert (await edge.get(b"/page", b"Connection: Upgrade", b"Upgrade: h2c")).status == 502
