"""Tests of response framing: lenient cases, rejected cases and a comparison with h11.

zig/src/upstream/response_reader.zig tests that the result does not depend on how the bytes are
split.
"""

from __future__ import annotations

import random

import h11
import pytest

from neuro.edge.origins.client import serialize_request
from neuro.errors import UpstreamProtocolError
from tests.edge.origins.proxy_fixtures import StartProxy, fetch, fetch_error, origin_stats
from tests.edge.origins.upstream_fixtures import OK
from tests.support.scripted_origin import ScriptedOrigin

OVERLONG = b"HTTP/1.1 200 OK\r\nCache-Control: max-age=600\r\nContent-Length: 3\r\n\r\nabcdef"
UNKNOWN = b"HTTP/1.1 200 OK\r\nA: 1\r\nTransfer-Encoding: odd\r\nB: 2\r\n\r\nabc"
RESPONSES = (
    OK,
    b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2;a=b\r\nhe\r\n3\r\nllo\r\n0\r\n\r\n",
    b"HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 1\r\n\r\nx",
    b"HTTP/1.0 200 OK\r\nContent-Length: 1\r\n\r\nx",
    b"HTTP/1.1 200 OK\r\n\r\nuntil close",
    b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 204 N\r\n\r\n",
)
either = pytest.mark.parametrize("is_lenient", [False, True])


async def test_head_response_has_no_body_whatever_it_announces(
    origin: ScriptedOrigin, start_proxy: StartProxy
) -> None:
    origin.says(b"HTTP/1.1 200 OK\r\nContent-Length: 500\r\n\r\n", OK)
    edge = await start_proxy()
    assert (await edge.request(b"HEAD", b"/")).get(b"content-length") == b"500"
    assert await fetch(edge) == (200, b"hello")
    assert origin.connection_count == 1


@pytest.mark.parametrize(
    ("method", "target", "line"),
    [
        (b"G T", b"/", (b"X", b"y")),
        (b"GET", b"/a b", (b"X", b"y")),
        (b"GET", b"/\r\nX: y", (b"X", b"y")),
        (b"GET", b"/", (b"A\r\nB", b"y")),
        (b"GET", b"/", (b"", b"y")),
        (b"GET", b"/", (b"X", b"y\r\nZ: z")),
        (b"GET", b"/", (b"X", b"\n")),
    ],
)
def test_a_written_request_has_exactly_its_own_lines(
    method: bytes, target: bytes, line: tuple[bytes, bytes]
) -> None:
    with pytest.raises(UpstreamProtocolError):
        serialize_request(method, target, [(b"Host", b"o"), line])


def read_by_h11(response: bytes) -> tuple[int, bytes] | None:
    connection = h11.Connection(h11.CLIENT)
    connection.send(h11.Request(method=b"GET", target=b"/", headers=[(b"Host", b"o")]))
    connection.send(h11.EndOfMessage())
    connection.receive_data(response)
    connection.receive_data(b"")
    status, body = 0, b""
    try:
        while not isinstance(event := connection.next_event(), h11.EndOfMessage):
            status = getattr(event, "status_code", status)
            body += getattr(event, "data", b"")
    except h11.RemoteProtocolError:
        return None
    return status, body


@pytest.mark.slow
async def test_mutated_responses_are_rejected_or_read_as_h11_reads_them(
    origin: ScriptedOrigin, start_proxy: StartProxy
) -> None:
    dice, edge, agreed = random.Random(9110), await start_proxy(idle_connections_max=0), 0
    alphabet = b"\r\n :;0123456789abcdefHTTP/.\x00\xff"
    for _ in range(600):
        response = bytearray(dice.choice(RESPONSES))
        at, byte = dice.randrange(len(response)), bytes([dice.choice(alphabet)])
        response[at : at + dice.randrange(2)] = byte * dice.randrange(2)
        origin.scripts.clear()
        origin.says(bytes(response), close=True)
        try:
            reply = await edge.get(b"/")
        except EOFError, ConnectionError:
            continue
        assert reply.status != 503 or b" 503" in response
        if not reply.is_whole or reply.get(b"proxy-status"):
            continue
        if (expected := read_by_h11(bytes(response))) is not None:  # it knows no other coding
            assert (reply.status, reply.body) == expected, response
            agreed += 1
    assert agreed > 200


@either
async def test_bytes_beyond_the_length_are_dropped_with_the_connection(
    origin: ScriptedOrigin, start_proxy: StartProxy, is_lenient: bool
) -> None:
    origin.says(OVERLONG)
    edge = await start_proxy(tolerates_loose_framing=is_lenient)
    for _ in range(2):
        assert await fetch(edge) == (200, b"abc")
        assert origin_stats(edge)["connections_open"] == 0
    assert origin.connection_count == (1 if is_lenient else 2)  # Only a lenient node caches it.


@either
async def test_9112_6_3_an_unknown_coding_is_read_to_the_end_of_the_connection(
    origin: ScriptedOrigin, start_proxy: StartProxy, is_lenient: bool
) -> None:
    origin.says(UNKNOWN + b"\r\nTransfer-Encoding: chunked\r\n", close=True)
    edge = await start_proxy(tolerates_loose_framing=is_lenient)
    reply = await edge.get(b"/")
    assert [reply.get(name) for name in (b"A", b"Transfer-Encoding", b"B")] == [
        b"1",
        b"chunked",
        b"2",
    ]
    assert await fetch(edge) == (200, b"abc\r\nTransfer-Encoding: chunked\r\n")


@pytest.mark.parametrize("name", [b"gzip", b"x-gzip", b"deflate", b"odd, GZIP", b"chunked, odd"])
async def test_a_coding_that_would_have_to_be_undone_is_rejected(
    origin: ScriptedOrigin, start_proxy: StartProxy, name: bytes
) -> None:
    origin.says(UNKNOWN.replace(b"odd", name), close=True)
    assert (
        await fetch_error(await start_proxy(tolerates_loose_framing=False)) == "http_protocol_error"
    )


@either
@pytest.mark.parametrize(
    "lines",
    [
        b"Transfer-Encoding: chunked\r\nContent-Length: 3",
        b"Transfer-Encoding: odd\r\nContent-Length: 3",
        b"Content-Length: 3\r\nContent-Length: 4",
        b"Content-Length: -3",
        b"A : 1",
        b"A\x00: 1",
    ],
)
async def test_other_faults_are_rejected_all_the_same(
    origin: ScriptedOrigin, start_proxy: StartProxy, lines: bytes, is_lenient: bool
) -> None:
    origin.says(b"HTTP/1.1 200 OK\r\n" + lines + b"\r\n\r\nabc", close=True)
    assert (
        await fetch_error(await start_proxy(tolerates_loose_framing=is_lenient))
        == "http_protocol_error"
    )
