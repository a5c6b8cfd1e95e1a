"""Origin connections of a node: connection reuse, retries and rejected responses."""

from __future__ import annotations

import asyncio
from dataclasses import replace

import pytest

from tests.edge.origins.proxy_fixtures import StartProxy, fetch, fetch_error, origin_stats
from tests.edge.origins.upstream_fixtures import CALM, OK
from tests.support.scripted_origin import ScriptedOrigin
from tests.support.waiting import wait_for

pytestmark = pytest.mark.asyncio


async def test_clean_connection_is_reused(origin: ScriptedOrigin, start_proxy: StartProxy) -> None:
    origin.says(OK, OK, OK)
    edge = await start_proxy()
    for _ in range(3):
        assert await fetch(edge) == (200, b"hello")
    assert origin.connection_count == 1
    assert origin_stats(edge).items() >= {"connects": 1, "reused": 2, "connections_idle": 1}.items()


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
    origin: ScriptedOrigin, start_proxy: StartProxy, response: bytes, status: int, body: bytes
) -> None:
    origin.says(response, OK)
    edge = await start_proxy()
    assert await fetch(edge) == (status, body)
    assert await fetch(edge) == (200, b"hello")
    assert origin.connection_count == 1


async def test_response_split_at_every_byte_reads_the_same(
    origin: ScriptedOrigin, start_proxy: StartProxy
) -> None:
    response = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n0\r\nX: y\r\n\r\n"

    async def dribble(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        for _ in range(2):
            await origin.read_head(reader)
            for index in range(len(response)):
                writer.write(response[index : index + 1])
                await writer.drain()
                await asyncio.sleep(0)

    origin.scripts.append(dribble)
    edge = await start_proxy()
    assert await fetch(edge) == (200, b"abc")
    assert await fetch(edge) == (200, b"abc")
    assert origin.connection_count == 1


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
    origin: ScriptedOrigin, start_proxy: StartProxy, method: bytes, response: bytes, status: int
) -> None:
    """RFC 9112 section 6.3, rule 1. An origin that announces a body may send one, so do not reuse."""
    origin.says(response)
    origin.says(OK)
    edge = await start_proxy()
    assert await fetch(edge, method) == (status, b"")
    assert await fetch(edge) == (200, b"hello")
    assert origin.connection_count == 2


@pytest.mark.parametrize("end", [b"\n", b"\r\n"])
async def test_lines_may_end_with_lf_alone(
    origin: ScriptedOrigin, start_proxy: StartProxy, end: bytes
) -> None:
    body = b"a\r\n\r\nb"  # looks like the end of a head
    origin.says(b"HTTP/1.1 200 OK\nX: y" + end + b"Content-Length: 6\n" + end + body)
    edge = await start_proxy()
    assert await fetch(edge) == (200, body)


async def test_body_until_close_is_complete_at_close_and_not_reused(
    origin: ScriptedOrigin, start_proxy: StartProxy
) -> None:
    origin.says(b"HTTP/1.0 200 OK\r\n\r\nuntil the end", close=True)
    edge = await start_proxy()
    assert await fetch(edge) == (200, b"until the end")
    assert origin_stats(edge)["connections_idle"] == 0


@pytest.mark.slow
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
    origin: ScriptedOrigin, start_proxy: StartProxy, response: bytes
) -> None:
    origin.says(response)
    edge = await start_proxy()
    assert await fetch_error(edge) == "http_protocol_error"
    assert origin.connection_count == 1
    await wait_for(lambda: origin_stats(edge)["errors"] == {"upstream_protocol": 1})
    assert origin_stats(edge)["connections_idle"] == 0


@pytest.mark.parametrize(
    "response",
    [
        b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n0x3\r\nabc\r\n0\r\n\r\n",
        b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabcd\r\n0\r\n\r\n",
        b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n" + b"f" * 21 + b"\r\n",
    ],
)
async def test_broken_chunks_fail_the_body(
    origin: ScriptedOrigin, start_proxy: StartProxy, response: bytes
) -> None:
    origin.says(response)
    edge = await start_proxy()
    assert await fetch_error(edge) == "http_protocol_error"


@pytest.mark.parametrize(
    "response",
    [
        b"HTTP/1.1 200 OK\r\nContent-Length: 10\r\n\r\nhello",
        b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nhello\r\n",
        b"HTTP/1.1 200 OK\r\nContent-Le",
    ],
)
async def test_premature_close_is_seen(
    origin: ScriptedOrigin, start_proxy: StartProxy, response: bytes
) -> None:
    origin.says(response, close=True)
    edge = await start_proxy()
    assert await fetch_error(edge) in ("aborted", "connection_terminated")
    assert origin.connection_count == 1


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
async def test_extra_bytes_prevent_caching_and_drop_the_connection(
    origin: ScriptedOrigin, start_proxy: StartProxy, response: bytes, status: int
) -> None:
    origin.says(response.replace(b"\r\n", b"\r\nCache-Control: max-age=600\r\n", 1))
    origin.says(OK)
    edge = await start_proxy()
    got, body = await fetch(edge)
    assert got == status
    assert b"poison" not in body
    assert await fetch(edge) == (200, b"hello")
    assert origin.connection_count == 2


async def test_idle_connection_on_which_the_origin_speaks_is_dropped(
    origin: ScriptedOrigin, start_proxy: StartProxy
) -> None:
    release = asyncio.Event()

    async def script(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await origin.read_head(reader)
        writer.write(OK)
        await release.wait()
        writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 6\r\n\r\npoison")
        await reader.read()

    origin.scripts.append(script)
    origin.says(OK)
    edge = await start_proxy()
    assert await fetch(edge) == (200, b"hello")
    release.set()
    async with asyncio.timeout(30):
        while origin_stats(edge)["unsolicited"] == 0:
            await asyncio.sleep(0.005)
    assert await fetch(edge) == (200, b"hello")
    assert origin.connection_count == 2


async def test_reused_connection_that_died_is_retried_for_get(
    origin: ScriptedOrigin, start_proxy: StartProxy
) -> None:
    async def script(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await origin.read_head(reader)
        writer.write(OK)
        await origin.read_head(reader)  # the second request is swallowed

    origin.scripts.append(script)
    origin.says(OK)
    edge = await start_proxy()
    assert await fetch(edge) == (200, b"hello")
    assert await fetch(edge) == (200, b"hello")
    assert (origin.connection_count, origin_stats(edge)["retries"]) == (2, 1)


@pytest.mark.parametrize("method", [b"POST", b"PATCH", b"MOVE", b"LOCK"])
async def test_non_idempotent_request_is_never_sent_twice(
    origin: ScriptedOrigin, start_proxy: StartProxy, method: bytes
) -> None:
    async def script(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await origin.read_head(reader)

    origin.scripts.append(script)
    edge = await start_proxy()
    assert await fetch_error(edge, method) == "connection_terminated"
    assert origin.connection_count == 1


async def test_silent_origin_runs_into_the_head_deadline(
    origin: ScriptedOrigin, start_proxy: StartProxy
) -> None:
    origin.says(b"")
    edge = await start_proxy(timeouts=replace(CALM, first_byte_ms=300))
    assert await fetch_error(edge) == "http_response_timeout"


async def test_stalled_body_runs_into_the_body_deadline(
    origin: ScriptedOrigin, start_proxy: StartProxy
) -> None:
    origin.says(b"HTTP/1.1 200 OK\r\nContent-Length: 10\r\n\r\nhello")
    edge = await start_proxy(timeouts=replace(CALM, between_bytes_ms=300))
    assert await edge.assert_cut(b"/") == b"hello"


@pytest.mark.slow
async def test_connection_limit_queues_then_rejects(
    origin: ScriptedOrigin, start_proxy: StartProxy
) -> None:
    origin.says(b"HTTP/1.1 200 OK\r\nContent-Length: 10\r\n\r\nhello")
    origin.says(OK)
    edge = await start_proxy(connections_max=1, timeouts=replace(CALM, connect_ms=2_500))
    first = await edge.connect()
    first.send(b"GET", b"/first")
    await first.read_head()
    assert await fetch_error(edge) == "connection_limit_reached"
    waiting = asyncio.create_task(fetch(edge))
    await asyncio.sleep(0)
    assert origin_stats(edge)["connections_open"] == 1
    first.close()
    assert await waiting == (200, b"hello")
    assert origin.connection_count == 2
