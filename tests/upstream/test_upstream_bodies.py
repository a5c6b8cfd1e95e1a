"""Tests of streaming, backpressure and cancellation of request and response bodies."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Any, cast

import pytest

from neuro.proxy import passthrough
from neuro.upstream.request import UpstreamRequest
from tests.upstream.upstream_fixtures import (
    OK,
    fetch,
    get,
    make_pool,
    pieces,
)

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

    from neuro.rules.response_transform import BodySource


async def test_streamed_body_arrives_chunked_and_whole(origin: Any) -> None:
    received = bytearray()

    async def script(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await origin.read_head(reader)
        while not received.endswith(b"0\r\n\r\n"):
            received.extend(await reader.read(65_536))
        writer.write(OK)
        await reader.read()

    origin.scripts.append(script)
    pool = make_pool(origin)
    request = UpstreamRequest(
        b"POST",
        b"/",
        [(b"Host", b"o"), (b"Transfer-Encoding", b"chunked")],
        body=pieces(b"one", b"two"),
    )
    assert await fetch(pool, request) == (200, b"hello", True)
    assert bytes(received) == b"3\r\none\r\n3\r\ntwo\r\n0\r\n\r\n"
    pool.close()


async def test_early_response_stops_the_upload(origin: Any) -> None:
    pieces_read = 0

    async def endless() -> AsyncIterator[bytes]:
        nonlocal pieces_read
        while True:
            pieces_read += 1
            yield b"x" * 65_536
            await asyncio.sleep(0)

    origin.says(b"HTTP/1.1 413 Too Large\r\nContent-Length: 0\r\nConnection: close\r\n\r\n")
    pool = make_pool(origin)
    request = UpstreamRequest(
        b"POST", b"/", [(b"Host", b"o"), (b"Transfer-Encoding", b"chunked")], body=endless()
    )
    assert await fetch(pool, request) == (413, b"", True)
    before = pieces_read
    for _ in range(20):
        await asyncio.sleep(0)
    assert pieces_read <= before + 1
    assert pool.read_stats()["connections_idle"] == 0
    pool.close()


async def test_expected_continue_holds_the_body_back(origin: Any) -> None:
    started = asyncio.Event()

    async def body() -> AsyncIterator[bytes]:
        started.set()
        yield b"data"

    origin.says(b"HTTP/1.1 417 Expectation Failed\r\nContent-Length: 0\r\n\r\n")
    pool = make_pool(origin)
    request = UpstreamRequest(
        b"POST",
        b"/",
        [(b"Host", b"o"), (b"Content-Length", b"4"), (b"Expect", b"100-continue")],
        body=body(),
        expects_continue=True,
    )
    assert (await fetch(pool, request))[0] == 417
    assert not started.is_set()
    pool.close()


async def test_slow_reader_holds_the_origin_back(origin: Any) -> None:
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
    pool = make_pool(origin)
    response = await pool.fetch(get())
    last = -1
    while last != sent:  # until the origin cannot send any more
        last = sent
        await asyncio.sleep(0.1)
    assert sent < 32 << 20
    assert len(await response.read()) <= 1 << 20
    response.close()
    pool.close()


async def test_informational_responses_are_passed_on(origin: Any) -> None:
    seen: list[tuple[int, list[tuple[bytes, bytes]]]] = []
    origin.says(b"HTTP/1.1 103 Early Hints\r\nLink: </a.css>\r\n\r\n" + OK)
    pool = make_pool(origin)
    request = get(on_informational=lambda status, lines: seen.append((status, list(lines))))
    await fetch(pool, request)
    assert seen == [(103, [(b"Link", b"</a.css>")])]
    pool.close()


@pytest.mark.parametrize(
    ("method", "response", "count"),
    [
        (b"GET", OK, 2),
        (b"DELETE", OK, 2),
        (b"POST", OK, 1),
        (b"POST", b"HTTP/1.1 405 No\r\nContent-Length: 0\r\n\r\n", 2),
    ],
)
async def test_a_body_that_may_not_have_been_read_is_never_the_next_request(
    origin: Any, method: bytes, response: bytes, count: int
) -> None:
    async def script(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await origin.read_head(reader)
        await reader.readexactly(4)
        writer.write(response)
        await origin.read_head(reader)
        writer.write(OK)

    origin.scripts.append(script)
    origin.says(OK)
    pool = make_pool(origin)
    lines = [(b"Host", b"o"), (b"Content-Length", b"4")]
    await fetch(pool, UpstreamRequest(method, b"/", lines, body=pieces(b"data")))
    assert (await fetch(pool))[0] == 200
    assert origin.connection_count == count
    pool.close()


# -- An unwanted body does not hold a connection indefinitely.


class Body:
    """Gives some pieces, and then nothing more and no end."""

    def __init__(self, *pieces: bytes) -> None:
        self._pieces = list(pieces)
        self.is_closed = False

    async def read(self) -> bytes:
        if not self._pieces:
            await asyncio.Event().wait()
        return self._pieces.pop(0)

    def close(self) -> None:
        self.is_closed = True


@pytest.mark.parametrize(
    "body",
    [Body(b"ping"), Body(b"all", b""), Body(b"x" * 70_000)],
    ids=["endless", "short", "long"],
)
async def test_an_unwanted_body_ends(body: Body, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(passthrough, "DISCARD_S_MAX", 0.01)
    async with asyncio.timeout(10):
        await passthrough.discard(cast("BodySource", body))
    assert body.is_closed


async def test_hundreds_of_large_bodies_can_be_open_at_once(origin: Any) -> None:
    origin.says(b"HTTP/1.1 200 OK\r\nContent-Length: 1000000\r\n\r\nbegun")
    pool = make_pool(origin, connections_max=300)
    responses = [await pool.fetch(get()) for _ in range(300)]
    for response in responses:
        assert await response.read() == b"begun"
        response.close()
    pool.close()
