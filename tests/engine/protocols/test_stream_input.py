"""HTTP/2 and HTTP/3 requests whose headers do not indicate whether a body follows."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.engine.engine_driver import HOST, EngineDriver
from tests.engine.protocols.http2_client import (
    DATA,
    END_STREAM,
    RST_STREAM,
    WINDOW_UPDATE,
    Http2Client,
    frame,
)
from tests.engine.protocols.quic_client import QuicClient
from tests.support.certificates import make_certificate

INITIAL_WINDOW_SIZE = 4


@pytest.fixture
def driver() -> Iterator[EngineDriver]:
    with EngineDriver() as driver:
        yield driver


def connect(driver: EngineDriver) -> Http2Client:
    client = Http2Client(driver.engine.port)
    driver.clients.append(client)
    return client


def test_a_get_that_ends_in_a_frame_of_its_own_has_no_body(driver: EngineDriver) -> None:
    driver.put("/a", b"hello")
    client = connect(driver)
    for method, body in (("GET", b"hello"), ("HEAD", b"")):
        stream = client.send_request("/a", method=method, is_end=False)
        client.send(frame(DATA, END_STREAM, stream))
        assert client.read_stream(stream).body == body
    driver.assert_not_forwarded()
    stream = client.send_request("/miss", is_end=False)
    client.send(frame(DATA, END_STREAM, stream))
    assert client.read_stream(stream).body == b"origin: /miss"
    request = driver.next_origin_request()
    assert (request.get(b"Transfer-Encoding"), request.body) == (None, b"")


def test_http3_get_with_a_separate_end_has_no_body(driver: EngineDriver) -> None:
    driver.engine.set_certificates([make_certificate(HOST)])
    driver.put(key=f"https://{HOST}/a".encode(), body=b"hello")
    client = QuicClient(driver.engine.port)
    driver.clients.append(client)  # type: ignore[arg-type]
    stream = client.begin("/a", is_end=False)
    client.send_body(stream, b"", is_end=True)
    assert client.read(stream).body == b"hello"
    driver.assert_not_forwarded()


def test_a_get_with_a_body_is_passed_on_with_it(driver: EngineDriver) -> None:
    driver.put("/a", b"hello")
    client = connect(driver)
    stream = client.send_request("/a", is_end=False)
    client.send(frame(DATA, 0, stream, b"que") + frame(DATA, END_STREAM, stream, b"ry"))
    assert client.read_stream(stream).body == b"origin: /a"
    assert driver.next_origin_request().body == b"query"


def test_a_get_whose_end_never_comes_is_rejected_or_cancelled() -> None:
    with EngineDriver(header_timeout_ms=300) as driver:
        client = connect(driver)
        cancelled = client.send_request("/a", is_end=False)
        client.send(frame(RST_STREAM, 0, cancelled, (8).to_bytes(4, "big")))
        response = client.read_stream(client.send_request("/a", is_end=False))
        assert response.body == b"Request Timeout\n"
        driver.assert_not_forwarded()


def test_end_of_stream_after_rejection_gets_no_second_response() -> None:
    """A second response would have no stream and could reach the next client."""
    with EngineDriver(header_timeout_ms=300) as driver:
        # The window is closed, so the stream outlives the headers of its error response.
        client = Http2Client(driver.engine.port, settings={INITIAL_WINDOW_SIZE: 0})
        driver.clients.append(client)
        stream = client.send_request("/a", is_end=False)
        while not client.responses[stream].heads:
            client.read_frame()
        window = frame(WINDOW_UPDATE, 0, stream, (100).to_bytes(4, "big"))
        client.send(frame(DATA, END_STREAM, stream) + window)
        assert client.read_exactly(4) == len(b"Request Timeout\n").to_bytes(3, "big") + bytes(
            [DATA]
        )
        assert driver.stats()["rejected_400"] == 0
