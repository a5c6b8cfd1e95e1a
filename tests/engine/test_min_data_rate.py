"""Minimum data rate: clients that beat every timeout but transfer too little."""

from __future__ import annotations

import time

import pytest

from neuro._core.engine import OUTCOME_MISS, ClosedEvent
from tests.engine.engine_driver import HOST, WAIT_S, Client, EngineDriver
from tests.engine.protocols.http2_client import WINDOW_UPDATE, Http2Client, frame
from tests.support.waiting import is_readable

TIMEOUT_MS = 300
LONG_TIMEOUT_MS = 3_000
"""Timeout for well-behaved clients: shorter than their transfer, far longer than any pause."""


def drip_until_cut(client: Client, step: bytes) -> None:
    """Send small pieces until the server closes the connection.

    Incoming data is read, because a client that waits for the server never counts as slow.
    """
    for _ in range(int(WAIT_S / 0.05)):
        try:
            client.send(step)
        except OSError:
            return
        time.sleep(0.05)
        if is_readable(client.socket):
            return
    pytest.fail("the client was never cut")


def test_reader_below_the_minimum_rate_is_disconnected() -> None:
    with EngineDriver(
        arena_bytes=128 << 20, send_timeout_ms=TIMEOUT_MS, client_bytes_per_s_min=4_000_000
    ) as driver:
        driver.put("/a", bytes(16 << 20))
        client = driver.client(receive_bytes=4_096)
        client.get("/a")
        client.read_head()
        with pytest.raises((AssertionError, OSError)):
            for _ in range(int(WAIT_S / 0.02)):
                client.read_exactly(1_000)
                time.sleep(0.02)
        driver.wait_for_stat("timeouts_send", 1)


@pytest.mark.slow
def test_slow_reader_above_the_minimum_rate_gets_everything() -> None:
    with EngineDriver(send_timeout_ms=LONG_TIMEOUT_MS, client_bytes_per_s_min=10) as driver:
        body = driver.put("/a", bytes(1 << 20))
        client = driver.client(receive_bytes=4_096)
        client.get("/a")
        client.read_head()
        got = 0
        while got < len(body):
            got += len(client.read_exactly(min(32_768, len(body) - got)))
            time.sleep(0.13)
        assert driver.stats()["timeouts_send"] == 0


@pytest.mark.slow
def test_a_download_may_wait_for_another_one_of_its_connection() -> None:
    """Both have the same urgency, so HTTP/2 sends them in sequence (RFC 9218 section 10)."""
    with EngineDriver(send_timeout_ms=LONG_TIMEOUT_MS, client_bytes_per_s_min=500) as driver:
        body = driver.put("/a", bytes(3 << 20))
        client = Http2Client(driver.engine.port)
        driver.clients.append(client)
        streams = [client.send_request("/a"), client.send_request("/a")]
        while not client.responses[streams[0]].is_whole:
            client.read_frame()
            time.sleep(0.025)
        assert client.read_stream(streams[1]).body == body


@pytest.mark.slow
def test_early_response_does_not_shorten_another_streams_timeout() -> None:
    """The early response's stream is reset after 1 s without affecting the connection."""
    with EngineDriver(header_timeout_ms=400) as driver:  # Deadlines are checked every 100 ms.
        driver.put("/large", bytes(6 << 20))
        client = Http2Client(driver.engine.port, settings={4: 1 << 30})
        driver.clients.append(client)
        client.send(frame(WINDOW_UPDATE, 0, 0, (1 << 30).to_bytes(4, "big")))
        post = client.send_request("/cache/up", method="POST", is_end=False)
        driver.respond_in_full(driver.next_request().request, b"no")
        while client.responses[post].body != b"no":
            client.read_frame()
        for _ in range(3):  # This exceeds the socket buffers.
            client.send_request("/large")
        time.sleep(1.6)
        stats = driver.stats()
        assert (stats["timeouts_send"], stats["connections_open"]) == (0, 1)


def test_upload_below_the_minimum_rate_is_disconnected() -> None:
    with EngineDriver(body_timeout_ms=TIMEOUT_MS, client_bytes_per_s_min=4_000) as driver:
        client = driver.client()
        client.send(
            b"PUT /cache/a HTTP/1.1\r\nHost: %b\r\nContent-Length: 100000\r\n\r\n" % HOST.encode()
        )
        request = driver.next_request().request
        driver.engine.read(request, 1 << 20)
        drip_until_cut(client, b"x")
        while not isinstance(event := driver.next_any(), ClosedEvent):
            pass
        assert (event.request, event.is_complete) == (request, False)
        assert client.read_head().status == 408


@pytest.mark.slow
def test_a_steady_upload_goes_through() -> None:
    with EngineDriver(body_timeout_ms=LONG_TIMEOUT_MS, client_bytes_per_s_min=100) as driver:
        client = driver.client()
        client.send(
            b"PUT /cache/a HTTP/1.1\r\nHost: %b\r\nContent-Length: 20000\r\n\r\n" % HOST.encode()
        )
        request = driver.next_request().request
        driver.engine.read(request, 1 << 20)
        for _ in range(20):
            client.send(bytes(1_000))
            time.sleep(0.2)
        assert driver.stats()["timeouts_body"] == 0
        driver.engine.abort(request)


def test_upload_that_stalls_after_the_response_starts_is_aborted() -> None:
    with EngineDriver(body_timeout_ms=TIMEOUT_MS, client_bytes_per_s_min=500) as driver:
        client = driver.client()
        client.send(
            b"PUT /cache/up HTTP/1.1\r\nHost: h\r\nContent-Length: 100000\r\n\r\n" + bytes(9_000)
        )
        request = driver.next_request().request
        driver.engine.pause()  # The timeout must not expire between these commands.
        driver.engine.read(request, 1 << 20)
        driver.engine.respond(request, 200, b"", length=6, outcome=OUTCOME_MISS)
        driver.engine.write(request, b"hel")
        driver.engine.resume()
        client.read_head()
        assert client.read_exactly(3) == b"hel"
        client.assert_closed()
        while not isinstance(event := driver.next_any(), ClosedEvent):
            pass
        assert not event.is_complete
        assert driver.stats()["timeouts_body"] == 1
