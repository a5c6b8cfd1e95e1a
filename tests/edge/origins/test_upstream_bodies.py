"""Tests of streaming, backpressure and cancellation of request and response bodies."""

from __future__ import annotations

import asyncio

import pytest

from tests.edge.origins.proxy_fixtures import StartProxy, fetch, origin_stats
from tests.edge.origins.upstream_fixtures import OK
from tests.support.scripted_origin import ScriptedOrigin
from tests.support.waiting import wait_for


async def test_streamed_body_arrives_chunked_and_whole(
    origin: ScriptedOrigin, start_proxy: StartProxy
) -> None:
    received = bytearray()

    async def script(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await origin.read_head(reader)
        while not received.endswith(b"0\r\n\r\n"):
            received.extend(await reader.read(65_536))
        writer.write(OK)
        await reader.read()

    origin.scripts.append(script)
    edge = await start_proxy()
    client = await edge.connect()
    client.send(b"POST", b"/", [b"Transfer-Encoding: chunked", b"Incremental: ?1"])
    client.writer.write(b"3;a=b\r\none\r\n")
    await wait_for(lambda: b"one" in received)
    client.writer.write(b"03\r\ntwo\r\n0\r\nTrailer: dropped\r\n\r\n")
    assert (await client.read()).body == b"hello"
    assert bytes(received) == b"3\r\none\r\n3\r\ntwo\r\n0\r\n\r\n"
    client.close()


async def test_early_response_stops_the_upload(
    origin: ScriptedOrigin, start_proxy: StartProxy
) -> None:
    origin.says(b"HTTP/1.1 413 Too Large\r\nContent-Length: 0\r\n\r\n")
    edge = await start_proxy()
    client = await edge.connect()
    client.send(b"POST", b"/", [b"Transfer-Encoding: chunked", b"Incremental: ?1"])
    client.writer.write(b"3\r\none\r\n")
    reply = await client.read()
    assert (reply.status, reply.get(b"connection")) == (413, b"close")
    assert origin_stats(edge)["connections_open"] == 0
    client.close()


async def test_expected_continue_holds_the_body_back(
    origin: ScriptedOrigin, start_proxy: StartProxy
) -> None:
    origin.says(b"HTTP/1.1 417 Expectation Failed\r\nContent-Length: 0\r\n\r\n")
    edge = await start_proxy()
    reply = await edge.request(b"POST", b"/", b"Content-Length: 4", b"Expect: 100-continue")
    assert (reply.status, reply.informed) == (417, [])
    assert b"\r\nExpect: 100-continue\r\n" in origin.heads[0]


@pytest.mark.slow
async def test_origin_that_does_not_read_holds_the_client_back(
    origin: ScriptedOrigin, start_proxy: StartProxy
) -> None:
    size, may_read = 64 << 20, asyncio.Event()

    async def script(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await origin.read_head(reader)
        await may_read.wait()
        await reader.readexactly(size)
        writer.write(OK)

    origin.scripts.append(script)
    edge = await start_proxy()
    put = asyncio.create_task(edge.request(b"PUT", b"/", body=bytes(size)))
    await wait_for(lambda: len(origin.heads) == 1)
    last = -1
    while last != (last := edge.count("bytes_received")):
        await asyncio.sleep(0.1)
    assert last < size // 2
    may_read.set()
    assert (await put).body == b"hello"


@pytest.mark.parametrize(("scheme", "count"), [(b"NTLM", 2), (b"negotiate", 2), (b"Basic", 1)])
async def test_authenticated_connection_is_not_reused(
    origin: ScriptedOrigin, start_proxy: StartProxy, scheme: bytes, count: int
) -> None:
    origin.says(OK, OK)
    edge = await start_proxy()
    await edge.get(b"/", b"Authorization: %b abcd" % scheme)
    assert await fetch(edge) == (200, b"hello")
    assert origin.connection_count == count


async def test_slow_reader_holds_the_origin_back(
    origin: ScriptedOrigin, start_proxy: StartProxy
) -> None:
    sent = 0

    async def script(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        nonlocal sent
        await origin.read_head(reader)
        writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 104857600\r\n\r\n")
        for _ in range(1_600):
            writer.write(b"x" * 65_536)
            await writer.drain()
            sent += 65_536

    origin.scripts.append(script)
    edge = await start_proxy()
    client = await edge.connect()
    client.send(b"GET", b"/")
    await client.read_head()
    last = -1
    while last != sent:  # until the origin cannot send any more
        last = sent
        await asyncio.sleep(0.1)
    assert sent < 32 << 20
    client.close()


async def test_informational_responses_are_passed_on(
    origin: ScriptedOrigin, start_proxy: StartProxy
) -> None:
    origin.says(b"HTTP/1.1 103 Early Hints\r\nLink: </a.css>\r\n\r\n" + OK)
    edge = await start_proxy()
    client = await edge.connect()
    client.send(b"GET", b"/")
    head = await client.reader.readuntil(b"\r\n\r\n")
    assert head == b"HTTP/1.1 103 Early Hints\r\nLink: </a.css>\r\n\r\n"
    client.close()


@pytest.mark.parametrize(
    ("method", "response", "count"),
    [
        (b"GET", OK, 2),
        (b"DELETE", OK, 2),
        (b"PROPFIND", OK, 2),
        (b"POST", OK, 1),
        (b"POST", b"HTTP/1.1 405 No\r\nContent-Length: 0\r\n\r\n", 2),
    ],
)
async def test_a_body_that_may_not_have_been_read_is_never_the_next_request(
    origin: ScriptedOrigin, start_proxy: StartProxy, method: bytes, response: bytes, count: int
) -> None:
    async def script(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await origin.read_head(reader)
        await reader.readexactly(4)
        writer.write(response)
        await origin.read_head(reader)
        writer.write(OK)

    origin.scripts.append(script)
    origin.says(OK)
    edge = await start_proxy()
    await edge.request(method, b"/", body=b"data")
    assert (await fetch(edge))[0] == 200
    assert origin.connection_count == count


@pytest.mark.slow
async def test_hundreds_of_large_bodies_can_be_open_at_once(
    origin: ScriptedOrigin, start_proxy: StartProxy
) -> None:
    origin.says(b"HTTP/1.1 200 OK\r\nContent-Length: 1000000\r\n\r\nbegun")
    edge = await start_proxy(connections_max=400)
    clients = [await edge.connect() for _ in range(300)]
    for client in clients:
        client.send(b"GET", b"/")
        await client.read_head()
    for client in clients:
        assert await client.reader.readexactly(5) == b"begun"
        client.close()
