"""HTTP/3 error handling: the RFC 9114 and RFC 9204 cases of h3spec.

The client writes raw stream bytes. The server must close the connection, or at least the request,
with the right error code. The QUIC cases are in test_quic_errors.py.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing

import pytest
from aioquic.h3.connection import encode_frame
from aioquic.quic.events import StreamDataReceived, StreamReset

from tests.engine.engine_driver import HOST, EngineDriver
from tests.engine.protocols.quic_client import Mute, QuicClient
from tests.support.certificates import make_certificate

CLOSED_CRITICAL_STREAM, FRAME_UNEXPECTED, SETTINGS_ERROR = 0x104, 0x105, 0x109
MISSING_SETTINGS, MESSAGE_ERROR = 0x10A, 0x10E
DECOMPRESSION_FAILED, ENCODER_STREAM_ERROR, DECODER_STREAM_ERROR = 0x200, 0x201, 0x202

REQUEST, CONTROL, ENCODER, DECODER = 0, 2, 6, 10
"""The first client-initiated stream of each type (RFC 9114 section 6)."""
DATA, HEADERS, CANCEL_PUSH, SETTINGS, MAX_PUSH_ID = 0, 1, 3, 4, 13

GET, HTTPS, ROOT, STATUS_100 = b"\xd1", b"\xd7", b"\xc1", b"\xff\x00"
"""Entries of the QPACK static table (RFC 9204 appendix A)."""
AUTHORITY = b"\x50" + bytes((len(HOST),)) + HOST.encode()
FOO = b"\x23foo\3bar"
PREFIX = b"\0\0"
HEAD = PREFIX + GET + HTTPS + AUTHORITY + ROOT

EMPTY_SETTINGS = encode_frame(SETTINGS, b"")
REQUEST_FRAME = encode_frame(HEADERS, HEAD)

MISTAKES: dict[str, tuple[dict[int, bytes], int]] = {
    "DATA before a head": ({REQUEST: encode_frame(DATA, b"") + REQUEST_FRAME}, FRAME_UNEXPECTED),
    "a pseudo-header stands twice": (
        {REQUEST: encode_frame(HEADERS, HEAD + GET)},
        MESSAGE_ERROR,
    ),
    "neither :authority nor host": (
        {REQUEST: encode_frame(HEADERS, PREFIX + GET + HTTPS + ROOT)},
        MESSAGE_ERROR,
    ),
    "a pseudo-header that does not exist": (
        {REQUEST: encode_frame(HEADERS, HEAD + b"\x24:foo\3bar")},
        MESSAGE_ERROR,
    ),
    "a pseudo-header behind a field": (
        {REQUEST: encode_frame(HEADERS, PREFIX + GET + HTTPS + AUTHORITY + FOO + ROOT)},
        MESSAGE_ERROR,
    ),
    "another frame before the settings": (
        {CONTROL: encode_frame(MAX_PUSH_ID, b"\1") + EMPTY_SETTINGS},
        MISSING_SETTINGS,
    ),
    "DATA on the control stream": (
        {CONTROL: EMPTY_SETTINGS + encode_frame(DATA, b"")},
        FRAME_UNEXPECTED,
    ),
    "HEADERS on the control stream": (
        {CONTROL: EMPTY_SETTINGS + encode_frame(HEADERS, b"")},
        FRAME_UNEXPECTED,
    ),
    "settings come twice": ({CONTROL: EMPTY_SETTINGS + EMPTY_SETTINGS}, FRAME_UNEXPECTED),
    "a setting of HTTP/2": ({CONTROL: encode_frame(SETTINGS, b"\2\1")}, SETTINGS_ERROR),
    "CANCEL_PUSH within a request": (
        {REQUEST: encode_frame(CANCEL_PUSH, b"\0") + REQUEST_FRAME},
        FRAME_UNEXPECTED,
    ),
    "a field that the static table does not have": (
        {REQUEST: encode_frame(HEADERS, HEAD + b"\xff\x24")},
        DECOMPRESSION_FAILED,
    ),
    "a dynamic table larger than allowed": (
        {ENCODER: b"\x3f\xe1\xc7\xaf\xa0\x25"},
        ENCODER_STREAM_ERROR,
    ),
    "an Insert Count Increment of 0": ({DECODER: b"\0"}, DECODER_STREAM_ERROR),
}


@pytest.fixture(scope="module")
def port() -> Iterator[int]:
    with EngineDriver() as driver:
        driver.engine.set_certificates([make_certificate(HOST)])
        driver.put(key=f"https://{HOST}/".encode(), body=b"hello")
        yield driver.engine.port


def talk(port: int, streams: dict[int, bytes], *ended: int) -> QuicClient:
    """Open a connection and send these streams. All other streams are valid."""
    client = QuicClient(port, http=Mute)
    client.pump(lambda: client.quic._handshake_confirmed)
    usual = {CONTROL: EMPTY_SETTINGS, ENCODER: b"", DECODER: b"", REQUEST: REQUEST_FRAME}
    kinds = {CONTROL: b"\0", ENCODER: b"\2", DECODER: b"\3", REQUEST: b""}
    for stream, data in (usual | streams).items():
        client.quic.send_stream_data(stream, kinds[stream] + data, stream in (REQUEST, *ended))
    return client


def read_code(client: QuicClient) -> int:
    """Return the connection or stream error code. A server may use either (RFC 9114 section 8)."""

    def codes() -> list[int]:
        end = client.quic.closing_event
        resets = [event.error_code for event in client.events if isinstance(event, StreamReset)]
        return [*resets, end.error_code] if end else resets

    client.pump(lambda: bool(codes()))
    return codes()[0]


def has_ended(client: QuicClient, stream: int) -> bool:
    return any(
        event.end_stream and event.data.endswith(b"hello")
        for event in client.events
        if isinstance(event, StreamDataReceived) and event.stream_id == stream
    )


@pytest.mark.parametrize("mistake", MISTAKES)
def test_protocol_violation_gets_its_error_code(port: int, mistake: str) -> None:
    streams, code = MISTAKES[mistake]
    with closing(talk(port, streams)) as client:
        assert read_code(client) == code


def test_the_control_stream_stays_open(port: int) -> None:
    with closing(talk(port, {}, CONTROL)) as client:
        assert read_code(client) == CLOSED_CRITICAL_STREAM


def test_valid_request_gets_a_response(port: int) -> None:
    with closing(talk(port, {})) as client:
        client.pump(lambda: has_ended(client, REQUEST))
