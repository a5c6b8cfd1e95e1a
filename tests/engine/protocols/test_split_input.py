"""The result of an HTTP/2 or HTTP/3 session must not depend on how its input is split or reordered.

Each session has at most one error. With several, the first one that arrives would decide.
"""

from __future__ import annotations

import ctypes
import os
import random
import struct
from collections.abc import Iterator
from contextlib import closing
from typing import Any, NamedTuple

import pytest
from aioquic.h3.connection import encode_frame
from aioquic.quic.events import StreamDataReceived, StreamReset

from tests.engine.engine_driver import HOST, EngineDriver
from tests.engine.protocols import http2_client as h2
from tests.engine.protocols.http3_streams import (
    BEGIN,
    DATA,
    GOAWAY,
    HEADERS,
    MAX_PUSH_ID,
    PRIORITY_UPDATE,
    SETTINGS,
    UNKNOWN,
)
from tests.engine.protocols.quic_client import RESET_STREAM, STREAMS_MAX, Mute, QuicClient, varint
from tests.support.certificates import make_certificate

M_PERTURB = -6
REQUEST_BODY = b"0123456789"


@pytest.fixture
def driver() -> Iterator[EngineDriver]:
    """Yield an engine whose freed memory reads as SETTINGS frames, which no request may contain."""
    mallopt = ctypes.CDLL(None).mallopt
    mallopt(M_PERTURB, SETTINGS)
    try:
        with EngineDriver(header_timeout_ms=600_000) as driver:
            driver.engine.set_certificates([make_certificate(HOST)])
            for scheme in ("http", "https"):
                driver.put(key=f"{scheme}://{HOST}/a".encode(), body=b"hello")
            yield driver
    finally:
        mallopt(M_PERTURB, int(os.environ.get("MALLOC_PERTURB_", "0")))


def accept_body(driver: EngineDriver) -> None:
    request = driver.next_origin_request()
    assert (request.target, request.get(b"foo"), request.body) == (b"/held", b"bar", REQUEST_BODY)
    request.respond(b"hello")


# -- HTTP/3

REQUEST, LAST_REQUEST, CONTROL, ENCODER, DECODER, RESERVED = 0, 4, 2, 6, 10, 14
"""Stream IDs."""
PATH, FOO = b"\x51\2/a", b"\x23foo\3bar"
GET = encode_frame(HEADERS, BEGIN + PATH)
POST = BEGIN.replace(b"\xd1", b"\xd4") + b"\x51\5/held"
BODY = (
    encode_frame(DATA, REQUEST_BODY[:3])
    + encode_frame(DATA, b"")
    + encode_frame(DATA, REQUEST_BODY[3:])
)
GREASE = encode_frame(UNKNOWN + 31 * 1000, b"abc")
PREFACE = b"\0" + encode_frame(SETTINGS, b"\1\x60\0\7\x10\x40\x40\0")
VALID_STREAMS = {CONTROL: PREFACE, ENCODER: b"\2", DECODER: b"\3", REQUEST: GET}

HTTP3_SESSIONS = {
    "priority": (CONTROL, PREFACE + encode_frame(PRIORITY_UPDATE, b"\0u=1"), "served"),
    "long priority": (CONTROL, PREFACE + encode_frame(PRIORITY_UPDATE, b"\0u=1, i=?0"), "served"),
    "invalid priority": (CONTROL, PREFACE + encode_frame(PRIORITY_UPDATE, b"\0u="), "closed 0x101"),
    "control frames": (
        CONTROL,
        PREFACE + GREASE + encode_frame(MAX_PUSH_ID, varint(99)) + encode_frame(GOAWAY, b"\0"),
        "served",
    ),
    "second settings": (CONTROL, PREFACE + encode_frame(SETTINGS, b""), "closed 0x105"),
    "table capacity": (ENCODER, b"\2\x20\x20", "served"),
    "excessive table capacity": (ENCODER, b"\2\x3f\xe1\xc7\x01", "closed 0x201"),
    "stream cancellation": (DECODER, b"\3\x7f\x81\x01", "served"),
    "invalid increment": (DECODER, b"\3\x3f\x81\x01", "closed 0x202"),
    "reserved stream type": (RESERVED, GREASE, "served"),
    "hit": (REQUEST, GREASE + GET + GREASE, "served"),
    "request body": (
        REQUEST,
        encode_frame(HEADERS, POST + FOO) + BODY + encode_frame(HEADERS, b"\0\0" + FOO),
        "served",
    ),
    "invalid value": (REQUEST, encode_frame(HEADERS, POST + b"\x21x\3a\0b") + BODY, "reset 0x10e"),
    "second path": (REQUEST, encode_frame(HEADERS, BEGIN + PATH + PATH), "closed 0x10e"),
    "truncated headers": (REQUEST, GET[:-1], "closed 0x106"),
    "body before headers": (REQUEST, BODY + GET, "closed 0x105"),
}
"""The stream that differs from `VALID_STREAMS`, its bytes, and the result of the request."""


class Piece(NamedTuple):
    """The contents of one STREAM frame (RFC 9000 section 19.8)."""

    stream: int
    offset: int
    data: bytes
    is_end: bool

    def encode(self) -> bytes:
        numbers = (0x0E | self.is_end, self.stream, self.offset, len(self.data))
        return b"".join(map(varint, numbers)) + self.data


def split(stream: int, data: bytes, *cuts: int) -> list[Piece]:
    """Split a stream. A cut at the end of a request puts its FIN into a frame of its own."""
    bounds = zip((0, *cuts), (*cuts, None), strict=True)
    return [Piece(stream, at, data[at:end], end is None and stream % 4 == 0) for at, end in bounds]


def connect(driver: EngineDriver) -> QuicClient:
    client = QuicClient(driver.engine.port, http=Mute)
    client.pump(lambda: client.quic._handshake_confirmed)
    return client


def send_pieces(client: QuicClient, pieces: list[Piece]) -> None:
    for piece in sorted(pieces):
        # aioquic must know the stream to accept a response, and its size to reset it.
        sender = client.quic._get_or_create_stream_for_send(piece.stream).sender
        sender.highest_offset = max(sender.highest_offset, piece.offset + len(piece.data))
    # These packets are never retransmitted, so they must all fit into the socket's buffer.
    step = len(pieces) // 16 + 1
    for at in range(0, len(pieces), step):
        client.send_frames(b"".join(piece.encode() for piece in pieces[at : at + step]))


def find_result(client: QuicClient, stream: int) -> str | None:
    if end := client.quic.closing_event:
        return f"closed {end.error_code:#x}"
    received = b""
    for event in client.events:
        if isinstance(event, StreamReset) and event.stream_id == stream:
            return f"reset {event.error_code:#x}"
        if isinstance(event, StreamDataReceived) and event.stream_id == stream:
            received += event.data
            if event.end_stream:
                return "served" if received.endswith(b"hello") else repr(received)
    return None


def run_http3(driver: EngineDriver, name: str, pieces: list[Piece]) -> str | None:
    with closing(connect(driver)) as client:
        # The response to the last request shows that the server has read everything.
        send_pieces(client, pieces + split(LAST_REQUEST, GET))
        if name == "request body":
            accept_body(driver)
        client.pump(lambda: all(find_result(client, one) for one in (REQUEST, LAST_REQUEST)))
        return find_result(client, REQUEST)


@pytest.mark.slow
@pytest.mark.parametrize("name", HTTP3_SESSIONS)
def test_http3_result_is_the_same_for_any_order_of_bytes(driver: EngineDriver, name: str) -> None:
    stream, data, expected = HTTP3_SESSIONS[name]
    streams = (VALID_STREAMS | {stream: data}).items()
    whole = [piece for one in streams for piece in split(*one)]
    single = [piece for one, text in streams for piece in split(one, text, *range(1, len(text)))]
    # Without the last byte, the server has a reason to stop the stream while it reads the rest.
    last_byte_late = [*single[-2::-1], single[-1]]
    shuffled = [random.Random(seed).sample(single, len(single)) for seed in range(2)]
    for pieces in (whole, single, single[::-1], last_byte_late, *shuffled):
        assert run_http3(driver, name, pieces) == expected, pieces


@pytest.mark.slow
@pytest.mark.parametrize("name", HTTP3_SESSIONS)
def test_http3_result_is_the_same_for_every_cut(driver: EngineDriver, name: str) -> None:
    stream, data, expected = HTTP3_SESSIONS[name]
    others = [split(*one)[0] for one in VALID_STREAMS.items() if one[0] != stream]
    for cut in range(1, len(data) + 1):
        for order in (1, -1):
            pieces = split(stream, data, cut)[::order]
            assert run_http3(driver, name, pieces + others) == expected, pieces


@pytest.mark.parametrize("arrived_bytes", [0, 1, 10, len(GET)])
def test_http3_reset_that_overtakes_its_request_ends_the_stream(
    driver: EngineDriver, arrived_bytes: int
) -> None:
    """Otherwise the stream would count toward the client's limit until the connection ends."""
    with closing(connect(driver)) as client:
        send_pieces(client, [Piece(REQUEST, 0, GET[:arrived_bytes], False)])
        client.send_frames(b"".join(map(varint, (RESET_STREAM, REQUEST, 0x10C, len(GET)))))
        client.pump(lambda: find_result(client, REQUEST) == "reset 0x10c")
        client.pump(lambda: client.quic._remote_max_streams_bidi == STREAMS_MAX + 1)


# -- HTTP/2

H2_GET = h2.block(*h2.request_headers())
H2_POST = h2.block(*h2.request_headers("/held", "POST"), ("foo", "bar"))
COMPLETE, PADDED, H2_PRIORITY_UPDATE = h2.END_HEADERS | h2.END_STREAM, 8, 0x10
H2_BODY = h2.frame(h2.DATA, PADDED, 1, b"\2" + REQUEST_BODY + bytes(2))

HTTP2_SESSIONS = {
    "control frames": (
        h2.frame(h2.SETTINGS, 0, 0, struct.pack(">HI", 4, 1000))
        + h2.frame(H2_PRIORITY_UPDATE, 0, 0, b"\0\0\0\1u=1")
        + h2.frame(UNKNOWN, 0, 0, b"abc")
        + h2.frame(h2.HEADERS, COMPLETE, 1, H2_GET),
        "served",
    ),
    "continuation": (
        h2.frame(h2.HEADERS, 0, 1, H2_GET[:20])
        + h2.frame(h2.CONTINUATION, h2.END_HEADERS, 1, H2_GET[20:])
        + h2.frame(h2.DATA, h2.END_STREAM, 1),
        "served",
    ),
    "request body": (
        h2.frame(h2.HEADERS, h2.END_HEADERS, 1, H2_POST)
        + H2_BODY
        + h2.frame(h2.HEADERS, COMPLETE, 1, h2.block(("a", "b"))),
        "served",
    ),
    "invalid value": (
        h2.frame(h2.HEADERS, h2.END_HEADERS, 1, H2_POST + h2.block(("x", "a\0b"))) + H2_BODY,
        "error 1",
    ),
    "invalid index": (h2.frame(h2.HEADERS, COMPLETE, 1, H2_GET + b"\xff\x10"), "error 9"),
    "empty window update": (h2.frame(h2.WINDOW_UPDATE, 0, 0, bytes(4)), "error 1"),
}


def run_http2(driver: EngineDriver, name: str, pieces: list[bytes]) -> str:
    driver.wait_for_stat("connections_open", 0)
    with closing(h2.Http2Client(driver.engine.port)) as client:
        client.opens_windows = False
        client.ping()
        client.ping()  # The server has now read the acknowledgment of its settings too.
        response = client.responses[client.open_stream()]
        for piece in pieces[:-1]:
            before: Any = driver.stats()["bytes_received"]
            client.send(piece)
            driver.wait_for_stat("bytes_received", before + len(piece))
        client.send(pieces[-1])
        if name == "request body":
            accept_body(driver)
        while not response.is_whole:
            client.read_frame()
            if code := response.reset or client.goaway:
                return f"error {code}"
        return "served" if response.body == b"hello" else repr(response)


@pytest.mark.slow
@pytest.mark.parametrize("name", HTTP2_SESSIONS)
def test_http2_result_is_the_same_for_single_bytes(driver: EngineDriver, name: str) -> None:
    data, expected = HTTP2_SESSIONS[name]
    for pieces in ([data], [bytes((byte,)) for byte in data]):
        assert run_http2(driver, name, pieces) == expected


@pytest.mark.slow
@pytest.mark.parametrize("name", HTTP2_SESSIONS)
def test_http2_result_is_the_same_for_every_cut(driver: EngineDriver, name: str) -> None:
    data, expected = HTTP2_SESSIONS[name]
    for cut in range(1, len(data)):
        assert run_http2(driver, name, [data[:cut], data[cut:]]) == expected, cut
