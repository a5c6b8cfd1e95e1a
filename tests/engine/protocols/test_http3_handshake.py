"""Invalid TLS messages in CRYPTO frames close only their own connection.

The underlying libraries assume a conforming peer, and would abort the process on an unexpected
message.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing

import pytest
from aioquic.quic.packet import QuicStreamFrame
from aioquic.tls import CipherSuite, ClientHello, Epoch, Group, SessionTicket

from neuro.engine.settings import ClientVerification
from tests.engine.engine_driver import HOST, EngineDriver
from tests.engine.protocols.fuzz_budget import LIFETIME_S, seeds
from tests.engine.protocols.quic_client import QuicClient, hello_changed
from tests.engine.protocols.tls_messages import (
    CLIENT_HELLO,
    END_OF_EARLY_DATA,
    FINISHED,
    KEY_UPDATE,
    Messages,
    write,
)
from tests.support.certificates import make_certificate

UNEXPECTED_MESSAGE, MISSING_EXTENSION = 0x10A, 0x16D
ILLEGAL_PARAMETER, CRYPTO_BUFFER_EXCEEDED = 0x12F, 0x0D
BEHIND_THE_HANDSHAKE = {
    "KeyUpdate": write(KEY_UPDATE, b"\0"),
    "KeyUpdate that requests an update": write(KEY_UPDATE, b"\1"),
    "half of a KeyUpdate": write(KEY_UPDATE, b"\0")[:2],
    "ClientHello": write(CLIENT_HELLO, bytes(200)),
    "NewSessionTicket": write(4, bytes(30)),
    "EndOfEarlyData": write(END_OF_EARLY_DATA, b""),
    "Certificate": write(11, bytes(4)),
    "CertificateRequest": write(13, bytes(3)),
    "Finished": write(FINISHED, bytes(32)),
}


@pytest.fixture
def driver() -> Iterator[EngineDriver]:
    with EngineDriver(arena_bytes=32 << 20) as driver:
        driver.engine.set_certificates([make_certificate(HOST)])
        driver.put(key=f"https://{HOST}/a".encode(), body=b"hello", lifetime_s=LIFETIME_S)
        yield driver
        # After any attack, the next client must be served.
        with closing(QuicClient(driver.engine.port)) as client:
            assert client.get("/a").body == b"hello"


def say(client: QuicClient, epoch: Epoch, data: bytes) -> None:
    """Append CRYPTO data at this encryption level. It is sent once the keys are available."""
    client.quic._crypto_streams[epoch].sender.write(data)


def take_ticket(driver: EngineDriver) -> SessionTicket:
    with closing(QuicClient(driver.engine.port)) as client:
        client.pump(lambda: bool(client.tickets))
        return client.tickets[0]


def read_hello(port: int) -> bytes:
    """Return the ClientHello of a client without a ticket."""
    client = QuicClient(port)
    with client.socket:
        return bytes(client.quic._crypto_streams[Epoch.INITIAL].sender._buffer)


def share_no_key(hello: ClientHello) -> None:
    hello.key_share = [(Group.GREASE, b"\0")]


@pytest.mark.parametrize("name", BEHIND_THE_HANDSHAKE)
def test_post_handshake_tls_messages_are_rejected(driver: EngineDriver, name: str) -> None:
    """RFC 9001 sections 4.4 and 6. QUIC signals key updates with a packet header bit."""
    with closing(QuicClient(driver.engine.port)) as client:
        client.pump(lambda: client.quic._handshake_confirmed)
        say(client, Epoch.ONE_RTT, BEHIND_THE_HANDSHAKE[name])
        client.send()
        assert client.read_close() == UNEXPECTED_MESSAGE


def say_oversized(client: QuicClient, epoch: Epoch, kind: int) -> None:
    """Begin a TLS message of 16 MiB. CRYPTO frames have no flow control (RFC 9000 section 7.5)."""
    say(client, epoch, bytes(70_000))
    client.quic._crypto_streams[epoch].sender._buffer[:4] = bytes((kind, 0xFF, 0xFF, 0xFF))


@pytest.mark.slow
def test_oversized_tls_message_is_rejected_before_its_end(driver: EngineDriver) -> None:
    with closing(QuicClient(driver.engine.port)) as client:
        say_oversized(client, Epoch.HANDSHAKE, FINISHED)
        client.pump(lambda: client.quic.closing_event is not None)
        assert client.read_close() in (ILLEGAL_PARAMETER, CRYPTO_BUFFER_EXCEEDED)


def test_only_the_start_of_an_oversized_client_hello_is_accepted() -> None:
    """Anyone can forge Initial packets, so libngtcp2 discards the rest without closing."""
    with EngineDriver(header_timeout_ms=1000) as driver:
        driver.engine.set_certificates([make_certificate(HOST)])
        with closing(QuicClient(driver.engine.port)) as client:
            say_oversized(client, Epoch.INITIAL, CLIENT_HELLO)
            sender = client.quic._crypto_streams[Epoch.INITIAL].sender
            client.pump(lambda: sender._buffer_start > 0)
            client.pump(lambda: driver.engine.stats()["connections_open"] == 0)
            assert sender._buffer_start <= 16 << 10  # The acknowledged bytes.


def test_hello_retry_discards_early_data_and_completes(driver: EngineDriver) -> None:
    """Without a usable key share, the server sends a HelloRetryRequest (RFC 8446 section 4.2.10)."""
    ticket = take_ticket(driver)
    with hello_changed(share_no_key):
        client = QuicClient(driver.engine.port, session_ticket=ticket)
    with closing(client):
        assert client.get("/a").body == b"hello"
        assert not client.quic.tls.early_data_accepted
        client.pump(lambda: bool(client.tickets))


def test_second_hello_must_keep_the_accepted_ticket(driver: EngineDriver) -> None:
    ticket = take_ticket(driver)
    with hello_changed(share_no_key):
        client = QuicClient(driver.engine.port, session_ticket=ticket)
    with closing(client):
        client.quic.tls.session_ticket = None
        client.begin("/b")
        client.pump(lambda: client.quic.closing_event is not None)
        assert client.read_close() == MISSING_EXTENSION
    driver.assert_not_forwarded()


@pytest.mark.parametrize(
    "suite", [CipherSuite.AES_256_GCM_SHA384, CipherSuite.CHACHA20_POLY1305_SHA256]
)
def test_packet_keys_can_be_updated(driver: EngineDriver, suite: CipherSuite) -> None:
    """RFC 9001 section 6."""
    with closing(QuicClient(driver.engine.port, cipher_suites=[suite])) as client:
        client.pump(lambda: client.quic._handshake_confirmed)
        assert client.get("/a").body == b"hello"
        client.quic.request_key_update()
        assert client.get("/a").body == b"hello"


def attack(port: int, messages: Messages, ticket: SessionTicket) -> None:
    """Run a handshake with unexpected messages, complete or fragmented."""
    draw = messages.random
    options = {"session_ticket": ticket} if draw.random() < 0.6 else {}
    with hello_changed(messages.change):
        client = QuicClient(port, **options)  # type: ignore[arg-type]
    with client.socket:
        if draw.random() < 0.4:
            say(client, Epoch.INITIAL, read_hello(port))
        for epoch in (Epoch.INITIAL, Epoch.HANDSHAKE):
            if draw.random() < 0.3:
                say(client, epoch, messages.some())
            if draw.random() < 0.3:
                cut(client, epoch, draw.choice((1, 3, 60, 200)))
        if draw.random() < 0.6:
            client.begin("/a")
        for _ in range(draw.choice((1, 2, 4))):
            client.send()
            client.receive()
            if client.quic.closing_event:
                return
            if draw.random() < 0.3:
                say(client, draw.choice((Epoch.HANDSHAKE, Epoch.ONE_RTT)), messages.some())
        client.send()


def cut(client: QuicClient, epoch: Epoch, size: int) -> None:
    """Limit the frames at this encryption level to `size` bytes."""
    sender = client.quic._crypto_streams[epoch].sender
    get = sender.get_frame

    def get_less(max_size: int, max_offset: int | None = None) -> QuicStreamFrame | None:
        return get(min(max_size, size), max_offset)

    sender.get_frame = get_less  # type: ignore[method-assign]


@pytest.mark.slow
@pytest.mark.parametrize("is_requested", [False, True])
def test_random_messages_end_their_connection_and_nothing_else(
    driver: EngineDriver, is_requested: bool
) -> None:
    """This also holds when client certificates are requested."""
    own = make_certificate(HOST)
    check = ClientVerification(own.chain_pem, is_required=False) if is_requested else None
    driver.engine.set_certificates([own], check)
    ticket = take_ticket(driver)
    honest = QuicClient(driver.engine.port)
    driver.clients.append(honest)  # type: ignore[arg-type]
    for number, seed in enumerate(seeds()):
        attack(driver.engine.port, Messages(seed), ticket)
        if number % 10 == 0:
            assert honest.get("/a").body == b"hello"
