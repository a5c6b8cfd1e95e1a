"""HTTP/3 early data (0-RTT): address validation and replay protection."""

from __future__ import annotations

import subprocess
import sys
import time
from collections.abc import Iterator
from datetime import timedelta

import pytest
from aioquic.tls import Epoch

from tests.engine.engine_driver import HOST, EngineDriver
from tests.engine.protocols.quic_client import QuicClient
from tests.engine.protocols.tls_transports import (
    Transport,
    visit,
)
from tests.support.certificates import make_certificate
from tests.support.repository import ROOT

OWN = make_certificate(HOST)
TICKET_KEY = bytes(range(48))
LONG = ("content-security-policy", "script-src 'none'; object-src 'none'; base-uri 'none'")
"""Two bytes on the wire (RFC 9204 appendix A)."""
TOO_EARLY = 425
REQUEST_CANCELLED = 0x10C
FORGED = "127.0.0.9"
HEAD = [
    (b":method", b"GET"),
    (b":scheme", b"https"),
    (b":authority", HOST.encode()),
    (b":path", b"/held"),
]
CLOSE = b"\x1c\0\0\0"
PADDING_BYTES = 1160
"""An Initial packet is padded to fill its datagram (RFC 9000 section 14.1)."""
OTHER_PROCESS = f"""
import sys
from tests.engine.engine_driver import EngineDriver
from tests.engine.protocols.tls_client import OWN
with EngineDriver() as driver:
    driver.engine.set_ticket_keys([{TICKET_KEY!r}])
    driver.engine.set_certificates([OWN])
    print(driver.engine.port, flush=True)
    sys.stdin.read()
"""


@pytest.fixture
def driver() -> Iterator[EngineDriver]:
    with EngineDriver() as driver:
        set_up(driver)
        yield driver


def set_up(driver: EngineDriver) -> None:
    driver.engine.set_ticket_keys([TICKET_KEY])
    driver.engine.set_certificates([OWN])
    driver.put(key=f"https://{HOST}/a".encode(), body=b"hello")


def connect(driver: EngineDriver, **options: object) -> QuicClient:
    client = QuicClient(driver.engine.port, **options)  # type: ignore[arg-type]
    driver.clients.append(client)  # type: ignore[arg-type]
    return client


def resume(driver: EngineDriver, *, is_known: bool = True, ahead_s: float = 0) -> QuicClient:
    """Return a client that resumes with a ticket, and with an address token if `is_known`."""
    first = connect(driver)
    first.pump(lambda: bool(first.tickets and first.tokens))
    ticket = first.tickets[0]
    ticket.not_valid_before -= timedelta(seconds=ahead_s)
    return connect(driver, session_ticket=ticket, token=first.tokens[0] if is_known else b"")


def assert_no_request(driver: EngineDriver) -> None:
    """Assert that no request arrived, after the same thread has served another client."""
    assert connect(driver).get("/a").body == b"hello"
    driver.assert_not_forwarded()


def open_websocket(client: QuicClient) -> int:
    """Open a WebSocket (RFC 9220) with a first message, which an observer could replay."""
    stream = client.begin("/chat", (":protocol", "websocket"), method="CONNECT", is_end=False)
    client.send_body(stream, b"\x81\x85\0\0\0\0hello")
    return stream


def test_validated_client_may_send_early_requests(driver: EngineDriver) -> None:
    """Only safe methods are allowed, because an observer can replay the datagram (RFC 8470)."""
    client = resume(driver)
    hit, miss, unsafe = client.begin("/a"), client.begin("/b"), client.begin("/c", method="POST")
    chat = open_websocket(client)
    request = driver.next_origin_request()
    assert (request.target, request.get(b"Early-Data")) == (b"/b", b"1")
    assert client.read(hit).body == b"hello"
    assert client.read(miss).body == b"origin: /b"
    assert client.read(unsafe).status == TOO_EARLY
    assert client.read(chat).status == TOO_EARLY
    assert client.quic.tls.early_data_accepted
    driver.assert_not_forwarded()
    # After the handshake all methods are allowed.
    late = client.begin("/c", method="POST")
    assert client.read(late).body == b"origin: /c"


def test_early_request_from_an_unvalidated_address_waits(driver: EngineDriver) -> None:
    """A datagram's source address can be spoofed (RFC 9000 section 8.1)."""
    client = resume(driver, is_known=False)
    stream = client.begin("/b")
    ended = client.begin("/a", is_end=False)
    client.send_body(ended, b"", is_end=True)
    client.quic.reset_stream(client.begin("/d", is_end=False), REQUEST_CANCELLED)
    with_body = client.begin("/c", is_end=False)
    client.send_body(with_body, b"x", is_end=True)
    assert_no_request(driver)
    # Completing the handshake validates the address, and the request then proceeds normally.
    assert client.read(stream).body == b"origin: /b"
    assert client.quic.tls.early_data_accepted
    assert driver.next_origin_request().get(b"Early-Data") is None
    assert client.read(ended).body == b"hello"
    assert client.read(with_body).status == TOO_EARLY


def test_a_token_proves_one_address(driver: EngineDriver) -> None:
    client = resume(driver)
    client.socket.close()
    client.socket = client.open_socket(FORGED)
    client.begin("/b")
    assert_no_request(driver)


def test_waiting_requests_are_bounded(driver: EngineDriver) -> None:
    client = resume(driver, is_known=False)
    responses = [client.responses[client.begin("/a", *[LONG] * 90)] for _ in range(30)]
    client.pump(lambda: all(response.is_over for response in responses))
    assert {response.status for response in responses} == {200, TOO_EARLY}


@pytest.mark.parametrize("ahead_s", [0.0, 0.9])
def test_a_clients_clock_need_not_run_as_ours(driver: EngineDriver, ahead_s: float) -> None:
    """Chrome counts whole seconds and may be 1 s ahead."""
    client = resume(driver, ahead_s=ahead_s)
    assert client.get("/a").body == b"hello"
    assert client.quic.tls.early_data_accepted


def test_consecutive_clients_can_resume(driver: EngineDriver) -> None:
    guests = [resume(driver) for _ in range(3)]
    for client in guests:
        assert client.get("/a").body == b"hello"
        assert client.quic.tls.early_data_accepted


@pytest.mark.slow
def test_replayed_early_data_is_processed_once(driver: EngineDriver) -> None:
    """This holds after the original connection closes, which an attacker can force, and with
    another engine in the process.
    """
    client = resume(driver)
    stream = client.quic.get_next_available_stream_id()
    client.http.send_headers(stream, HEAD, end_stream=True)
    flight = [data for data, _ in client.quic.datagrams_to_send(now=time.monotonic())]
    for data in flight:
        client.socket.send(data)
    request = driver.next_origin_request()
    client.send_frames(CLOSE + bytes(PADDING_BYTES), Epoch.INITIAL)
    driver.wait_for_stat("access_recorded", 1)  # The request has been aborted.
    request.respond(b"once", b"Cache-Control: no-store")
    driver.wait_for_stat("requests_in_flight", 0)
    with EngineDriver() as restarted:
        for one in (driver, restarted):
            set_up(one)
            client.socket.connect(("127.0.0.1", one.engine.port))
            for data in flight:
                client.socket.send(data)
            assert_no_request(one)


@pytest.mark.slow
def test_ticket_of_another_process_resumes_without_early_data(driver: EngineDriver) -> None:
    """Another node, or this one after a restart, cannot know whether the data is a replay."""
    command, pipe = [sys.executable, "-c", OTHER_PROCESS], subprocess.PIPE
    with subprocess.Popen(command, cwd=ROOT, stdin=pipe, stdout=pipe) as other:
        assert other.stdout is not None
        first = visit(Transport.QUIC, int(other.stdout.readline()))
    second = visit(Transport.QUIC, driver.engine.port, ticket=first.ticket)
    assert (second.is_resumed, second.has_early_data) == (True, False)
    assert visit(Transport.QUIC, driver.engine.port, ticket=second.ticket).has_early_data
