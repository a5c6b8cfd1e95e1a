"""QUIC error handling: the RFC 9000 and RFC 9001 cases of h3spec.

A real client commits each violation, and the server must close the connection with the right error
code. `MISSES` lists the exceptions with their reasons. The HTTP/3 cases are in
test_http3_errors.py.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import closing

import pytest
from aioquic.buffer import Buffer
from aioquic.tls import ClientHello, Epoch

from tests.engine.engine_driver import HOST, EngineDriver
from tests.engine.protocols.quic_client import QuicClient, hello_changed, varint
from tests.support.certificates import make_certificate

FLOW_CONTROL_ERROR, STREAM_LIMIT_ERROR, STREAM_STATE_ERROR = 3, 4, 5
FRAME_ENCODING_ERROR, TRANSPORT_PARAMETER_ERROR, PROTOCOL_VIOLATION = 7, 8, 10
UNEXPECTED_MESSAGE, MISSING_EXTENSION, NO_APPLICATION_PROTOCOL = 0x10A, 0x16D, 0x178
"""TLS alerts as QUIC error codes (RFC 9001 section 4.8)."""
SERVED = 0
"""The server does not treat the case as an error."""

MISSES = {
    "a parameter stands twice": (
        "RFC 9000 section 7.4 says SHOULD, and libngtcp2 takes the second one",
        SERVED,
    ),
    "RESET_STREAM for a stream that only the server sends on": (
        "libngtcp2 has the general code, which may stand for any (RFC 9000 section 11)",
        PROTOCOL_VIOLATION,
    ),
}
"""Cases that get a different error code, with the code and the reason."""

KEY_UPDATE = b"\x18\0\0\1\0"
END_OF_EARLY_DATA = b"\x05\0\0\0"

TOO_MANY = varint((1 << 60) + 1)
TOKEN = bytes(16)
FRAMES = {
    "STREAM far behind its window": (
        b"\x0e\0" + varint(100_000_000) + b"\3GET",
        FLOW_CONTROL_ERROR,
    ),
    "STREAM of more streams than allowed": (
        b"\x0a" + varint(1_000_000_000) + b"\3GET",
        STREAM_LIMIT_ERROR,
    ),
    "a frame that does not exist": (b"\x20", FRAME_ENCODING_ERROR),
    "a packet without frames": (b"", PROTOCOL_VIOLATION),
    "RESET_STREAM for a stream that only the server sends on": (
        b"\x04\3\0\0",
        STREAM_STATE_ERROR,
    ),
    "STOP_SENDING for a stream that does not exist": (
        b"\x05" + varint(101) + b"\0",
        STREAM_STATE_ERROR,
    ),
    "NEW_TOKEN": (b"\x07\5DUMMY", PROTOCOL_VIOLATION),
    "STREAM for a stream that the server has not opened": (b"\x0a\1\0", STREAM_STATE_ERROR),
    "STREAM for a stream that only the server sends on": (b"\x0a\3\0", STREAM_STATE_ERROR),
    "MAX_STREAM_DATA for a stream that does not exist": (
        b"\x11" + varint(101) + varint(1_000_000),
        STREAM_STATE_ERROR,
    ),
    "MAX_STREAM_DATA for a stream that only the client sends on": (
        b"\x11\2" + varint(1_000_000),
        STREAM_STATE_ERROR,
    ),
    "MAX_STREAMS beyond all numbers": (b"\x12" + TOO_MANY, FRAME_ENCODING_ERROR),
    "STREAMS_BLOCKED beyond all numbers": (b"\x16" + TOO_MANY, FRAME_ENCODING_ERROR),
    "NEW_CONNECTION_ID that retires itself": (
        b"\x18\x09\x0a\x08" + bytes(8) + TOKEN,
        FRAME_ENCODING_ERROR,
    ),
    "NEW_CONNECTION_ID without one": (b"\x18\x09\0\0" + TOKEN, FRAME_ENCODING_ERROR),
    "HANDSHAKE_DONE": (b"\x1e", PROTOCOL_VIOLATION),
}

ADDRESS = bytes.fromhex("7f00000101bb") + bytes(18) + b"\x08" + bytes(8) + TOKEN
Parameters = list[tuple[int, bytes]]
PARAMETERS: dict[str, Callable[[Parameters], Parameters]] = {
    "no initial_source_connection_id": lambda own: [pair for pair in own if pair[0] != 0x0F],
    "original_destination_connection_id": lambda own: [*own, (0x00, b"DUMMY")],
    "preferred_address": lambda own: [*own, (0x0D, ADDRESS)],
    "retry_source_connection_id": lambda own: [*own, (0x10, b"DUMMY")],
    "stateless_reset_token": lambda own: [*own, (0x02, TOKEN)],
    "max_udp_payload_size below 1200": lambda own: set_number(own, 0x03, 1090),
    "ack_delay_exponent above 20": lambda own: set_number(own, 0x0A, 30),
    "max_ack_delay of 2^14": lambda own: set_number(own, 0x0B, 1 << 14),
    "a parameter stands twice": lambda own: [*own, own[0]],
}


def set_number(own: Parameters, name: int, value: int) -> Parameters:
    return [*(pair for pair in own if pair[0] != name), (name, varint(value))]


@pytest.fixture(scope="module")
def port() -> Iterator[int]:
    with EngineDriver() as driver:
        driver.engine.set_certificates([make_certificate(HOST)])
        driver.put(key=f"https://{HOST}/a".encode(), body=b"hello")
        yield driver.engine.port
        with closing(QuicClient(driver.engine.port)) as client:
            assert client.get("/a").body == b"hello"


def expected(mistake: str, code: int) -> int:
    return MISSES[mistake][1] if mistake in MISSES else code


def read_parameters(data: bytes) -> Parameters:
    """Parse transport parameters (RFC 9000 section 18)."""
    buffer = Buffer(data=data)
    found = []
    while not buffer.eof():
        name = buffer.pull_uint_var()
        found.append((name, buffer.pull_bytes(buffer.pull_uint_var())))
    return found


def write_parameters(found: Parameters) -> bytes:
    return b"".join(varint(name) + varint(len(value)) + value for name, value in found)


def reach(client: QuicClient, epoch: Epoch) -> None:
    """Advance the handshake until the client has keys for `epoch`, without completing it."""
    if epoch is Epoch.ONE_RTT:
        client.pump(lambda: client.quic._handshake_confirmed)
    else:
        client.send()
        client.listen(client.quic._cryptos[epoch].send.is_valid)


@pytest.mark.parametrize("mistake", FRAMES)
def test_a_wrong_frame_ends_the_connection(port: int, mistake: str) -> None:
    frames, code = FRAMES[mistake]
    with closing(QuicClient(port)) as client:
        reach(client, Epoch.ONE_RTT)
        client.send_frames(frames)
        assert client.read_close() == expected(mistake, code)


@pytest.mark.parametrize("mistake", PARAMETERS)
def test_wrong_transport_parameters_end_the_handshake(port: int, mistake: str) -> None:
    def change(hello: ClientHello) -> None:
        ((kind, data),) = hello.other_extensions
        changed = PARAMETERS[mistake](read_parameters(data))
        hello.other_extensions = [(kind, write_parameters(changed))]

    with hello_changed(change), closing(QuicClient(port)) as client:
        client.send()
        if expected(mistake, TRANSPORT_PARAMETER_ERROR) == SERVED:
            assert client.get("/a").body == b"hello"
        else:
            assert client.read_close() == TRANSPORT_PARAMETER_ERROR


@pytest.mark.parametrize("epoch", [Epoch.HANDSHAKE, Epoch.ONE_RTT])
def test_reserved_bits_are_zero(port: int, epoch: Epoch) -> None:
    with closing(QuicClient(port)) as client:
        reach(client, epoch)
        client.send_frames(b"\x01", epoch, reserved_bits=8)
        assert client.read_close() == PROTOCOL_VIOLATION


def test_a_path_is_not_challenged_within_the_handshake(port: int) -> None:
    with closing(QuicClient(port)) as client:
        reach(client, Epoch.HANDSHAKE)
        client.send_frames(b"\x1a01234567", Epoch.HANDSHAKE)
        assert client.read_close() == PROTOCOL_VIOLATION


@pytest.mark.parametrize(
    ("epoch", "message"),
    [
        (Epoch.HANDSHAKE, KEY_UPDATE),
        (Epoch.ONE_RTT, KEY_UPDATE),
        (Epoch.HANDSHAKE, END_OF_EARLY_DATA),
    ],
)
def test_tls_messages_forbidden_in_quic_are_rejected(
    port: int, epoch: Epoch, message: bytes
) -> None:
    """RFC 9001 sections 6 and 8.3; the others are in tests/engine/protocols/test_http3_handshake.py."""
    with closing(QuicClient(port)) as client:
        reach(client, epoch)
        client.send_frames(b"\x06\0" + varint(len(message)) + message, epoch)
        assert client.read_close() == UNEXPECTED_MESSAGE


def test_unknown_alpn_protocol_is_rejected(port: int) -> None:
    with closing(QuicClient(port, alpn_protocols=["dummy"])) as client:
        client.send()
        assert client.read_close() == NO_APPLICATION_PROTOCOL


@pytest.mark.parametrize("name", [None, 0xFFA5])
def test_a_hello_without_transport_parameters_is_rejected(port: int, name: int | None) -> None:
    """Parameters under the extension number of the QUIC drafts do not count either."""

    def change(hello: ClientHello) -> None:
        ((_, data),) = hello.other_extensions
        hello.other_extensions = [] if name is None else [(name, data)]

    with hello_changed(change), closing(QuicClient(port)) as client:
        client.send()
        assert client.read_close() == MISSING_EXTENSION
