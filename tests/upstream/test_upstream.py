"""Tests of the upstream client: connection reuse, retries and rejected responses."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from typing import Any

import pytest

from neuro.errors import (
    UpstreamBusy,
    UpstreamClosed,
    UpstreamProtocolError,
    UpstreamTimeout,
)
from neuro.upstream.request import UpstreamRequest
from tests.upstream.upstream_fixtures import (
    CALM,
    OK,
    fetch,
    get,
    make_pool,
    read_counts,
)

pytestmark = pytest.mark.asyncio


async def test_clean_connection_is_reused(origin: Any) -> None:
    origin.says(OK, OK, OK)
    pool = make_pool(origin)
    for _ in range(3):
        assert await fetch(pool) == (200, b"hello", True)
    assert origin.connection_count == 1
    assert read_counts(pool, "connects", "reused", "connections_idle") == (1, 2, 1)
    pool.close()


@pytest.mark.parametrize(
    ("response", "status", "body"),
    [
        (
            b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n2;x=y\r\nde\r\n0\r\n\r\n",
            200,
            b"abcde",
        ),
        pytest.param(b"HTTP/1.1 102 Processing\r\n\r\n" * 100 + OK, 200, b"hello", id="many-102"),
        (b"HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\n" + OK, 200, b"hello"),
        (b"HTTP/1.1 204 No Content\r\n\r\n", 204, b""),
        (b"HTTP/1.1 304 Not Modified\r\nContent-Length: 70\r\n\r\n", 304, b""),
        (b"HTTP/1.1 200\r\nContent-Length: 0\r\n\r\n", 200, b""),
        (
            b"HTTP/1.1 302 Found\r\nLocation: http://169.254.169.254/\r\nContent-Length: 0\r\n\r\n",
            302,
            b"",
        ),
    ],
)
async def test_valid_responses_leave_the_connection_usable(
    origin: Any, response: bytes, status: int, body: bytes
) -> None:
    origin.says(response, OK)
    pool = make_pool(origin)
    assert await fetch(pool) == (status, body, True)
    assert await fetch(pool) == (200, b"hello", True)
    assert origin.connection_count == 1
    pool.close()


async def test_response_split_at_every_byte_reads_the_same(origin: Any) -> None:
    response = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n0\r\nX: y\r\n\r\n"

    async def dribble(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        for _ in range(2):
            await origin.read_head(reader)
            for index in range(len(response)):
                writer.write(response[index : index + 1])
                await writer.drain()
                await asyncio.sleep(0)

    origin.scripts.append(dribble)
    pool = make_pool(origin)
    assert await fetch(pool) == (200, b"abc", True)
    assert await fetch(pool) == (200, b"abc", True)
    assert origin.connection_count == 1
    pool.close()


@pytest.mark.parametrize(
    ("method", "response", "status"),
    [
        (b"DELETE", b"HTTP/1.1 204 Gone\r\nTransfer-Encoding: chunked\r\n\r\n", 204),
        (b"DELETE", b"HTTP/1.1 204 Gone\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n", 204),
        (b"DELETE", b"HTTP/1.1 204 Gone\r\nContent-Length: 5\r\n\r\nhello", 204),
        (b"GET", b"HTTP/1.1 304 Same\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n", 304),
        (b"HEAD", b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n", 200),
    ],
)
async def test_what_has_no_body_ends_at_its_head_whatever_it_announces(
    origin: Any, method: bytes, response: bytes, status: int
) -> None:
    """RFC 9112 section 6.3, rule 1. An origin that announces a body may send one, so do not reuse."""
    origin.says(response)
    origin.says(OK)
    pool = make_pool(origin)
    got, body, _ = await fetch(pool, UpstreamRequest(method, b"/", [(b"Host", b"o")]))
    assert (got, body) == (status, b"")
    assert await fetch(pool) == (200, b"hello", True)
    assert origin.connection_count == 2
    pool.close()


@pytest.mark.parametrize("end", [b"\n", b"\r\n"])
async def test_lines_may_end_with_lf_alone(origin: Any, end: bytes) -> None:
    body = b"a\r\n\r\nb"  # looks like the end of a head
    origin.says(b"HTTP/1.1 200 OK\nX: y" + end + b"Content-Length: 6\n" + end + body)
    pool = make_pool(origin)
    assert await fetch(pool) == (200, body, True)
    pool.close()


async def test_body_until_close_is_complete_at_close_and_not_reused(origin: Any) -> None:
    origin.says(b"HTTP/1.0 200 OK\r\n\r\nuntil the end", close=True)
    pool = make_pool(origin)
    assert await fetch(pool) == (200, b"until the end", True)
    assert pool.read_stats()["connections_idle"] == 0
    pool.close()


@pytest.mark.parametrize(
    "response",
    [
        b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n",
        b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\nContent-Length: 6\r\n\r\nhello!",
        b"HTTP/1.1 200 OK\r\nContent-Length: +5\r\n\r\nhello",
        b"HTTP/1.1 200 OK\r\nTransfer-Encoding: xchunked\r\n\r\n0\r\n\r\n",
        b"HTTP/1.0 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n",
        b"HTTP/1.1 200 OK\r\nContent-Length: 18446744073709551616\r\n\r\n",
        b"HTTP/1.1 200 OK\r\nContent-Length: 9223372036854775808\r\n\r\n",
        b"HTTP/1.1 101 Switching Protocols\r\nUpgrade: x\r\n\r\n",
        b"HTTP/2.0 200 OK\r\nContent-Length: 0\r\n\r\n",
        b"HTTP/1.1 99 Odd\r\n\r\n",
        b"HTTP/1.1 600 Odd\r\nContent-Length: 0\r\n\r\n",
        b"HTTP/1.1 200 OK\r\nX: a\x01b\r\nContent-Length: 0\r\n\r\n",
        b"HTTP/1.1 200 OK\r\nBad Name: x\r\nContent-Length: 0\r\n\r\n",
        b"HTTP/1.1 200 OK\r\nX: a\x00b\r\nContent-Length: 0\r\n\r\n",
        b"HTTP/1.1 200 OK\r\n" + b"X: y\r\n" * 201 + b"Content-Length: 0\r\n\r\n",
        b"HTTP/1.1 200 OK\r\nX: " + b"y" * 70_000 + b"\r\nContent-Length: 0\r\n\r\n",
        b"HTTP/1.1 103 Early Hints\r\n\r\n" * 17 + OK,
        pytest.param(b"HTTP/1.1 102 Processing\r\n\r\n" * 1_025 + OK, id="endless-102"),
        b"SSH-2.0-OpenSSH_9.2\r\n\r\n",
    ],
)
async def test_broken_response_is_an_error_and_drops_the_connection(
    origin: Any, response: bytes
) -> None:
    origin.says(response)
    pool = make_pool(origin)
    with pytest.raises(UpstreamProtocolError):
        await fetch(pool)
    assert origin.connection_count == 1
    assert pool.stats.errors == {"upstream_protocol": 1}
    assert pool.read_stats()["connections_idle"] == 0
    pool.close()


@pytest.mark.parametrize(
    "response",
    [
        b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n0x3\r\nabc\r\n0\r\n\r\n",
        b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabcd\r\n0\r\n\r\n",
        b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n" + b"f" * 21 + b"\r\n",
    ],
)
async def test_broken_chunks_fail_the_body(origin: Any, response: bytes) -> None:
    origin.says(response)
    pool = make_pool(origin)
    with pytest.raises(UpstreamProtocolError):
        await fetch(pool)
    pool.close()


@pytest.mark.parametrize(
    "response",
    [
        b"HTTP/1.1 200 OK\r\nContent-Length: 10\r\n\r\nhello",
        b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nhello\r\n",
        b"HTTP/1.1 200 OK\r\nContent-Le",
    ],
)
async def test_premature_close_is_seen(origin: Any, response: bytes) -> None:
    origin.says(response, close=True)
    pool = make_pool(origin)
    with pytest.raises((UpstreamClosed, UpstreamProtocolError)):
        await fetch(pool)
    assert origin.connection_count == 1
    pool.close()


@pytest.mark.parametrize(
    ("response", "status"),
    [
        (OK + b"HTTP/1.1 200 OK\r\nContent-Length: 6\r\n\r\npoison", 200),
        (b"HTTP/1.1 304 Not Modified\r\n\r\npoison", 304),
        (b"HTTP/1.1 204 No Content\r\n\r\npoison", 204),
        (
            b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nhello\r\n0\r\n\r\npoison",
            200,
        ),
    ],
)
async def test_extra_bytes_make_the_response_unclean_and_drop_the_connection(
    origin: Any, response: bytes, status: int
) -> None:
    origin.says(response)
    origin.says(OK)
    pool = make_pool(origin)
    got, body, is_clean = await fetch(pool)
    assert (got, is_clean) == (status, False)
    assert b"poison" not in body
    assert await fetch(pool) == (200, b"hello", True)
    assert origin.connection_count == 2
    pool.close()


async def test_idle_connection_on_which_the_origin_speaks_is_dropped(origin: Any) -> None:
    release = asyncio.Event()

    async def script(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await origin.read_head(reader)
        writer.write(OK)
        await release.wait()
        writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 6\r\n\r\npoison")
        await reader.read()

    origin.scripts.append(script)
    origin.says(OK)
    pool = make_pool(origin)
    assert await fetch(pool) == (200, b"hello", True)
    release.set()
    async with asyncio.timeout(30):
        while pool.read_stats()["unsolicited"] == 0:
            await asyncio.sleep(0.005)
    assert await fetch(pool) == (200, b"hello", True)
    assert origin.connection_count == 2
    pool.close()


async def test_reused_connection_that_died_is_retried_for_get(origin: Any) -> None:
    async def script(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await origin.read_head(reader)
        writer.write(OK)
        await origin.read_head(reader)  # the second request is swallowed

    origin.scripts.append(script)
    origin.says(OK)
    pool = make_pool(origin)
    assert await fetch(pool) == (200, b"hello", True)
    assert await fetch(pool) == (200, b"hello", True)
    assert (origin.connection_count, pool.read_stats()["retries"]) == (2, 1)
    pool.close()


async def test_post_is_never_sent_twice(origin: Any) -> None:
    async def script(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await origin.read_head(reader)

    origin.scripts.append(script)
    pool = make_pool(origin)
    with pytest.raises(UpstreamClosed):
        await fetch(pool, UpstreamRequest(b"POST", b"/", [(b"Host", b"o")]))
    assert origin.connection_count == 1
    pool.close()


async def test_silent_origin_runs_into_the_head_deadline(origin: Any) -> None:
    origin.says(b"")
    pool = make_pool(origin, timeouts=replace(CALM, first_byte_ms=300))
    with pytest.raises(UpstreamTimeout) as caught:
        await fetch(pool)
    assert caught.value.phase == "head"
    pool.close()


async def test_stalled_body_runs_into_the_body_deadline(origin: Any) -> None:
    origin.says(b"HTTP/1.1 200 OK\r\nContent-Length: 10\r\n\r\nhello")
    pool = make_pool(origin, timeouts=replace(CALM, between_bytes_ms=300))
    with pytest.raises(UpstreamTimeout) as caught:
        await fetch(pool)
    assert caught.value.phase == "body"
    pool.close()


async def test_connection_limit_queues_then_rejects(origin: Any) -> None:
    origin.says(b"HTTP/1.1 200 OK\r\nContent-Length: 10\r\n\r\nhello")
    origin.says(OK)
    pool = make_pool(origin, connections_max=1, timeouts=replace(CALM, connect_ms=1_000))
    first = await pool.fetch(get())
    with pytest.raises(UpstreamBusy) as caught:
        await pool.fetch(get())
    assert caught.value.limit == 1
    waiting = asyncio.create_task(fetch(pool))
    await asyncio.sleep(0)
    assert pool.read_stats()["connections_open"] == 1
    first.close()
    assert await waiting == (200, b"hello", True)
    assert origin.connection_count == 2
    pool.close()
