"""HTTP/3 attacks must never cause a fatal transport error, which would stop the node."""

from __future__ import annotations

import os
import socket
import time
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from typing import Any

import pytest
from aioquic.quic.connection import QuicConnection, QuicConnectionState

from neuro._core.engine import OUTCOME_MISS, RequestEvent
from tests.engine.engine_driver import HOST, WAIT_S, EngineDriver
from tests.engine.protocols.fuzz_budget import FIRST_SEED, LIFETIME_S, seeds
from tests.engine.protocols.http3_streams import Streams
from tests.engine.protocols.quic_client import Frames, Http3Response, Mute, QuicClient
from tests.support.certificates import make_certificate

LARGE = bytes(200_000)
NO_ERROR = 0x100
EXCESSIVE_LOAD = 0x107
REQUEST_REJECTED = 0x10B
REQUEST_CANCELLED = 0x10C


@pytest.fixture
def driver() -> Iterator[EngineDriver]:
    with EngineDriver(header_timeout_ms=600_000) as driver:
        driver.engine.set_certificates([make_certificate(HOST)])
        driver.put(key=f"https://{HOST}/a".encode(), body=b"hello", lifetime_s=LIFETIME_S)
        driver.put(key=f"https://{HOST}/large".encode(), body=LARGE, lifetime_s=LIFETIME_S)
        yield driver


def connect(driver: EngineDriver) -> QuicClient:
    client = QuicClient(driver.engine.port)
    driver.clients.append(client)  # type: ignore[arg-type]
    return client


def handshake(client: QuicClient) -> None:
    client.pump(lambda: client.quic._handshake_confirmed)


def attack(client: QuicClient, frames: Frames) -> None:
    """Complete a handshake, maybe start requests, then send random packets from any address."""
    draw = frames.random
    handshake(client)
    if draw.random() < 0.8:
        for _ in range(draw.choice((1, 2, 4))):
            client.begin("/large")
        for _ in range(draw.choice((0, 2, 10))):
            client.turn()
    if client.quic._state is not QuicConnectionState.CONNECTED:
        return
    for _ in range(draw.choice((1, 2, 5, 20))):
        client.quic._packet_number += draw.choice((0, 0, 0, 1, 8))
        if draw.random() < 0.05:
            client.move()
        client.send_frames(frames.payload(client.quic._packet_number))
    if draw.random() < 0.1:
        client.turn()


def go_on(quic: QuicConnection, streams: Streams, begun: list[int]) -> None:
    """Start a request, or send more data on an open one, or end it."""
    draw = streams.random
    step = draw.randrange(8)
    if step < 3 or not begun:
        begun.append(quic.get_next_available_stream_id())
        quic.send_stream_data(begun[-1], streams.request())
    elif step == 3:
        quic.send_stream_data(draw.choice(begun), streams.request())
    elif step == 4:
        quic.send_stream_data(begun.pop(), streams.request(), end_stream=True)
    elif step == 5:
        quic.reset_stream(begun.pop(draw.randrange(len(begun))), REQUEST_CANCELLED)
    elif step == 6:
        quic.stop_stream(draw.choice(begun), REQUEST_CANCELLED)


def converse(driver: EngineDriver, client: QuicClient, streams: Streams) -> None:
    """Send valid and invalid stream data while some requests get responses."""
    draw, quic = streams.random, client.quic
    handshake(client)
    for stream, data in ((2, b"\0" + streams.settings()), (6, b"\2"), (10, b"\3")):
        quic.send_stream_data(stream, data)
    begun: list[int] = []
    for _ in range(draw.choice((2, 10, 30))):
        # aioquic raises this if the server has reset the stream.
        with suppress(ValueError, RuntimeError):
            go_on(quic, streams, begun)
            quic.send_stream_data(2, streams.control())
            quic.send_stream_data(6, streams.encoder())
            quic.send_stream_data(10, streams.decoder() if draw.random() < 0.3 else b"")
        client.turn()
        if client.closed or quic.closing_event:
            return
        for event in driver.poll():
            if isinstance(event, RequestEvent) and draw.random() < 0.7:
                field = b"X-Number: %d\r\n" % draw.randrange(9)
                driver.engine.respond(event.request, 200, field, length=5, outcome=OUTCOME_MISS)
                driver.engine.write(event.request, b"hello"[: draw.choice((2, 5))])


@pytest.mark.slow
def test_random_frames_end_their_connection_and_nothing_else(driver: EngineDriver) -> None:
    honest = connect(driver)
    for number, seed in enumerate(seeds()):
        client = QuicClient(driver.engine.port)
        try:
            attack(client, Frames(seed))
        finally:
            client.socket.close()
        if number % 10 == 0:
            assert honest.get("/a").body == b"hello"
    assert honest.get("/a").body == b"hello"
    # An open connection needs 59 KB, plus the unacknowledged part of up to 4 responses.
    stats: Any = driver.stats()
    assert stats["buffer_bytes"] < (8 << 20) + stats["connections_accepted"] * 100_000


@pytest.mark.slow
def test_random_streams_end_their_connection_and_nothing_else(driver: EngineDriver) -> None:
    honest = connect(driver)
    for number, seed in enumerate(seeds()):
        client = QuicClient(driver.engine.port, http=Mute)
        with client.socket:
            converse(driver, client, Streams(seed))
        if number % 10 == 0:
            assert honest.get("/a").body == b"hello"


def has_ended(client: QuicClient, stream: int) -> bool:
    response = client.responses[stream]
    return (
        response.is_over or response.reset_code is not None or client.quic.closing_event is not None
    )


@pytest.mark.slow
@pytest.mark.parametrize("is_whole", [True, False])
def test_rapid_reset_closes_the_connection(driver: EngineDriver, is_whole: bool) -> None:
    """Rapid reset (CVE-2023-44487): each request reaches the origin before it is cancelled."""
    client = connect(driver)
    started_s = time.monotonic()
    handshake(client)
    for number in range(1500):
        stream = client.begin("/held", method="POST", is_end=is_whole)
        if is_whole:
            client.quic.stop_stream(stream, REQUEST_CANCELLED)
        else:
            client.quic.reset_stream(stream, REQUEST_CANCELLED)
        client.send()
        if number % 50 == 0:
            client.pump(partial(has_ended, client, stream))
        if client.quic.closing_event:
            break
    assert client.read_close() == EXCESSIVE_LOAD
    driver.wait_for_stat("connections_open", 0)
    refilled = 7 * (time.monotonic() - started_s)  # The budget grows with time.
    assert 0 < driver.stats()["requests"] <= 500 + refilled
    assert connect(driver).get("/a").body == b"hello"


def has_taken(client: QuicClient, post: int, download: Http3Response, wanted: int) -> bool:
    """Whether the request with a body is reset and `wanted` bytes are downloaded, or the connection has closed."""
    is_over = client.responses[post].reset_code is not None and len(download.data) >= wanted
    return is_over or client.closed is not None


@pytest.mark.slow
def test_slow_cancellations_get_one_goaway(driver: EngineDriver) -> None:
    """Thousands of cancelled request bodies during a long download are legitimate.

    The server sends GOAWAY only once. A second one, from a stopping node, would carry a higher
    stream ID, which makes libnghttp3 abort the process.
    """
    body = os.urandom(6 << 20)
    driver.put(key=f"https://{HOST}/long".encode(), body=body)
    client = connect(driver)
    download = client.responses[client.begin("/long")]
    client.pump(lambda: download.status == 200)
    for number in range(650):
        if client.closed:
            break
        post = client.begin("/miss", method="POST", is_end=False)
        client.quic.reset_stream(post, REQUEST_CANCELLED)
        if number % 20 == 0:  # The frame budget grows as the client reads.
            wanted = min(len(download.data) + 90_000, len(body))
            client.pump(partial(has_taken, client, post, download, wanted))
    assert connect(driver).get("/a").body == b"hello"
    late = client.read(client.begin("/a"))
    assert late.reset_code == REQUEST_REJECTED
    assert not download.is_over
    driver.engine.drain()
    while client.closed is None:
        client.turn()
    assert download.body == body
    assert client.closed.error_code == NO_ERROR


@pytest.mark.slow
def test_noise_and_half_open_connections_do_not_lock_out_clients(driver: EngineDriver) -> None:
    """Beyond 64 half-open connections, a client is served after address validation."""
    frames = Frames(FIRST_SEED)
    begun = [QuicClient(driver.engine.port) for _ in range(70)]
    for number, client in enumerate(begun, 1):
        client.send()
        # A burst would overflow the socket's buffer if the engine is not scheduled.
        driver.wait_for_stat("connections_open", min(number, 64))
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as noise:
        for length in (0, 1, 5, 20, 21, 22, 40, 1200, 1500):
            for first in (0x00, 0x40, 0xC0, 0xD0, 0xF0, 0xFF):
                data = bytes([first]) + frames.random.randbytes(length)
                noise.sendto(data, ("127.0.0.1", driver.engine.port))
    client = connect(driver)
    assert client.get("/a").body == b"hello"
    assert client.quic._retry_count == 1
    for client in begun:
        client.socket.close()


@pytest.mark.parametrize("token", [b"", b"\0invented", b"\x36" + bytes(40)])
def test_unvalidated_address_gets_at_most_three_times_its_bytes(
    driver: EngineDriver, token: bytes
) -> None:
    """RFC 9000 section 8.1: spoofing the source address must not give amplification."""
    names = (f"{number:060}.test" for number in range(100))
    driver.engine.set_certificates([make_certificate(HOST, *names)])
    client = QuicClient(driver.engine.port, token=token)
    with client.socket as silent:
        silent.settimeout(WAIT_S)
        (datagram, _), *_ = client.quic.datagrams_to_send(now=time.monotonic())
        silent.send(datagram)
        received = len(silent.recv(2000))
        silent.settimeout(0.3)  # On a busy host, the test may miss a fault but cannot fail.
        with pytest.raises(TimeoutError):
            while True:
                received += len(silent.recv(2000))
    assert 0 < received <= 3 * len(datagram)


def test_unknown_version_gets_version_negotiation(driver: EngineDriver) -> None:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as client:
        client.settimeout(WAIT_S)
        names = b"\x08" + b"d" * 8 + b"\x08" + b"s" * 8
        client.sendto(
            b"\xc0\x1a\x2a\x3a\x4a" + names + bytes(1200), ("127.0.0.1", driver.engine.port)
        )
        response = client.recv(2000)
    assert response[1:23] == bytes(4) + b"\x08" + b"s" * 8 + b"\x08" + b"d" * 8
    assert response[23:] == b"\0\0\0\x01"


def test_http3_clients_leave_slots_for_others() -> None:
    """They can keep a connection alive indefinitely, and it is never evicted."""
    with EngineDriver(connections_max=4) as driver:
        driver.engine.set_certificates([make_certificate(HOST)])
        driver.put("/a", b"hello")
        held = [connect(driver) for _ in range(4)]
        for client in held[:2]:
            handshake(client)
        for client in held[2:]:
            with pytest.raises(AssertionError, match="closed by the server"):
                handshake(client)
        other = driver.client()
        other.get("/a")
        assert other.read_response().body == b"hello"


def test_connection_ids_of_any_length_are_harmless(driver: EngineDriver) -> None:
    """RFC 8999 section 6 allows 255 bytes in version negotiation, which only servers send."""
    client = connect(driver)
    assert client.get("/a").body == b"hello"
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as noise:
        for version in (0, 1, 0x1A2A3A4A):
            head = b"\xc0" + version.to_bytes(4, "big")
            for length in (0, 20, 21, 255):
                name = bytes((length,)) + bytes(length)
                noise.sendto(head + name + name + bytes(1200), ("127.0.0.1", driver.engine.port))
    assert client.get("/a").body == b"hello"


def test_a_lost_connection_is_reset(driver: EngineDriver) -> None:
    """As after a restart, a stateless reset informs the client immediately."""
    client = connect(driver)
    assert client.get("/a").body == b"hello"
    known = client.quic._peer_cid
    driver.engine.set_certificates([make_certificate(HOST)])
    assert client.get("/a").body == b"hello"
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as other:
        other.settimeout(WAIT_S)
        unknown = bytes([known.cid[0]]) + b"unknown"
        other.sendto(b"\x40" + unknown + bytes(60), ("127.0.0.1", driver.engine.port))
        assert len(other.recv(2000)) < 61
