"""Upgraded connections in the engine: bidirectional relay, half-close, resets and timeouts."""

from __future__ import annotations

import socket
import struct
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.engine.engine_driver import WAIT_S, Client, EngineDriver
from tests.engine.proxy_driver import UPGRADE_HEADERS, ProxyDriver, read_exactly, run_proxy
from tests.support.certificate_files import certificate

__all__ = ["certificate"]  # A fixture.


@pytest.fixture
def proxy() -> Iterator[ProxyDriver]:
    with run_proxy() as proxy:
        yield proxy


@pytest.fixture
def driver() -> Iterator[EngineDriver]:
    with EngineDriver() as driver:
        yield driver


def join(proxy: ProxyDriver, early: bytes = b"", rest: bytes = b"") -> tuple[Client, socket.socket]:
    """Return the client and origin sockets after the 101 response."""
    client = proxy.client()
    client.get("/chat", *UPGRADE_HEADERS)
    if early:
        client.send(early)
    far = proxy.accept_upgrade(rest)
    head = client.read_head()
    assert head.status == 101
    assert (head.get(b"Connection"), head.get(b"Upgrade")) == (b"Upgrade", b"websocket")
    return client, far


def read_to_end(end: socket.socket) -> bytes:
    parts = []
    while data := end.recv(1 << 18):
        parts.append(data)
    return b"".join(parts)


def test_bytes_pass_in_both_directions(proxy: ProxyDriver) -> None:
    client, far = join(proxy, early=b"GET /a HTTP/1.1\r\nHost: a\r\n\r\n", rest=b"hello")
    assert client.read_exactly(5) == b"hello"
    assert read_exactly(far, 28) == b"GET /a HTTP/1.1\r\nHost: a\r\n\r\n"
    assert proxy.stats()["requests_in_flight"] == 0
    far.sendall(b"to client")
    assert client.read_exactly(9) == b"to client"
    client.send(b"to origin")
    assert read_exactly(far, 9) == b"to origin"
    client.close()
    assert read_to_end(far) == b""
    far.close()
    proxy.wait_for_stat("tunnels_open", 0)
    proxy.wait_for_stat("connections_open", 0)
    assert proxy.stats()["requests_in_flight"] == 0


@pytest.mark.parametrize("is_client_first", [True, False])
def test_half_closed_side_still_receives(proxy: ProxyDriver, is_client_first: bool) -> None:
    client, far = join(proxy)
    first, second = (client.socket, far) if is_client_first else (far, client.socket)
    first.sendall(b"last words")
    first.shutdown(socket.SHUT_WR)
    assert read_to_end(second) == b"last words"
    second.sendall(b"a payload")
    second.shutdown(socket.SHUT_WR)
    assert read_to_end(first) == b"a payload"
    proxy.wait_for_stat("tunnels_open", 0)


@pytest.mark.parametrize("reader_is_client", [True, False])
@pytest.mark.slow
def test_a_slow_reader_holds_the_other_end_back_and_loses_nothing(
    proxy: ProxyDriver, reader_is_client: bool
) -> None:
    client, far = join(proxy)
    reader, writer = (client.socket, far) if reader_is_client else (far, client.socket)
    data = bytes(range(256)) * (64 << 10)  # 16 MiB, which exceeds the socket buffers.
    writer.setblocking(False)
    sent = 0
    try:
        while sent < len(data):
            sent += writer.send(data[sent : sent + (1 << 20)])
            # The sender is blocked once it makes no more progress.
    except BlockingIOError:
        pass
    writer.settimeout(WAIT_S)
    thread = threading.Thread(target=writer.sendall, args=(data[sent:],))
    thread.start()
    assert read_exactly(reader, len(data)) == data
    thread.join(WAIT_S)


@pytest.mark.parametrize("early_bytes", [1, 20_000, 70_000])
def test_no_tls_record_waits_for_a_later_one(
    certificate: tuple[Path, Path], early_bytes: int
) -> None:
    with run_proxy(certificate) as proxy:
        client, far = join(proxy, rest=bytes(early_bytes))
        assert client.read_exactly(early_bytes) == bytes(early_bytes)
        far.setsockopt(socket.IPPROTO_TCP, socket.TCP_CORK, 1)
        for _ in range(50):
            far.sendall(b"record")
        far.setsockopt(socket.IPPROTO_TCP, socket.TCP_CORK, 0)
        assert client.read_exactly(300) == b"record" * 50


def reset(end: socket.socket) -> None:
    end.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    end.close()


@pytest.mark.parametrize("is_client", [True, False])
def test_data_sent_before_a_reset_is_delivered(proxy: ProxyDriver, is_client: bool) -> None:
    client, far = join(proxy)
    dying, other = (client.socket, far) if is_client else (far, client.socket)
    dying.sendall(b"the end")
    assert read_exactly(other, 7) == b"the end"
    reset(dying)
    assert read_to_end(other) == b""
    proxy.wait_for_stat("tunnels_open", 0)


@pytest.mark.slow
def test_only_the_tunnel_idle_timeout_ends_a_tunnel() -> None:
    with run_proxy(
        tunnel_idle_timeout_ms=4_000,
        idle_timeout_ms=2_000,
        send_timeout_ms=2_000,
        body_timeout_ms=2_000,
    ) as proxy:
        client, far = join(proxy)
        assert read_to_end(far) == b""
        client.assert_closed()
        proxy.wait_for_stat("tunnels_open", 0)
        assert proxy.stats()["timeouts_idle"] == 1


def test_a_close_frame_waits_for_the_end_of_the_current_frame(proxy: ProxyDriver) -> None:
    """RFC 6455 sections 5.4 and 7.4.1."""
    client, far = join(proxy)
    far.sendall(b"\x81\x06bef")
    assert client.read_exactly(5) == b"\x81\x06bef"
    proxy.engine.drain()
    proxy.engine.end_tunnels()
    assert read_to_end(far)[:2] == b"\x88\x82"
    far.sendall(b"ore\x81\x05after")
    assert client.read_rest() == b"ore\x88\x02\x03\xe9"
    far.close()
    client.close()
    proxy.wait_for_stat("tunnels_open", 0)
    proxy.wait_for_stat("connections_open", 0)


def test_what_follows_an_upgrade_is_never_a_request(driver: EngineDriver) -> None:
    client = driver.client()
    client.get("/chat", *UPGRADE_HEADERS)
    client.get("/admin")
    assert driver.next_origin_request().target == b"/chat"
    response = client.read_response()
    assert (response.status, response.body) == (200, b"origin: /chat")
    assert response.get(b"Connection") == b"close"
    client.assert_closed()
    driver.assert_not_forwarded()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("method", "version", "lines"),
    [
        ("GET", "1.1", ("Connection: Upgrade, HTTP2-Settings", "Upgrade: h2c")),
        ("GET", "1.1", ("Connection: Upgrade", "Upgrade: websocket, h2c")),
        ("GET", "1.1", ("Connection: Upgrade", "Upgrade: websocket", "Upgrade: websocket")),
        ("GET", "1.1", ("Upgrade: websocket",)),
        ("GET", "1.1", ("Connection: Upgrade",)),
        ("GET", "1.0", ("Connection: Upgrade, keep-alive", "Upgrade: websocket")),
        ("GET", "1.1", (*UPGRADE_HEADERS, "Content-Length: 1")),
        *(
            ("POST", "1.1", ("Connection: Upgrade", f"Upgrade: {value}"))
            for value in (
                "a,H2C-14",
                "h2",
                "h2-14",
                "TLS1.2",
                "a, HTTP/2.0",
                "tls/1.2",
                "a TLS",
                '"h2"',
                "a/",
                ",",
            )
        ),
    ],
)
def test_unsafe_or_malformed_upgrade_is_ignored(
    driver: EngineDriver, method: str, version: str, lines: tuple[str, ...]
) -> None:
    client = driver.client()
    client.get("/chat", *lines, method=method, version=version)
    client.send(b"x" if "Content-Length: 1" in lines else b"")
    assert driver.next_origin_request().get(b"Upgrade") is None


def test_a_hit_is_native_for_clients_that_offer_another_protocol(driver: EngineDriver) -> None:
    body = driver.put("/a")
    client = driver.client()
    client.get("/a", "Connection: Upgrade, HTTP2-Settings", "Upgrade: h2c", "HTTP2-Settings: AA")
    assert client.read_response().body == body
    client.get("/a", *UPGRADE_HEADERS)
    assert driver.next_origin_request().get(b"Upgrade") == b"websocket"
