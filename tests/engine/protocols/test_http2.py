"""HTTP/2 in the engine: parity with HTTP/1.1, multiplexing and flow control."""

from __future__ import annotations

import os
import threading
import time
from collections.abc import Iterator

import pytest

from neuro._core.engine import OUTCOME_MISS, BodyEvent, ClosedEvent
from neuro.config.sites.rules import RespondRule
from neuro.engine.access_log import AccessLogWriter
from tests.engine.engine_driver import ETAG, HOST, EngineDriver
from tests.engine.protocols.http2_client import (
    DATA,
    END_STREAM,
    HEADERS,
    NO_ERROR,
    PING,
    RST_STREAM,
    WINDOW_BYTES,
    WINDOW_UPDATE,
    Http2Client,
    block,
    frame,
    request_headers,
)
from tests.engine.proxy_driver import (
    SWITCHING,
    ProxyDriver,
    buffering,
    format_accept,
    read_exactly,
    run_proxy,
)
from tests.support.access_log import capture_log
from tests.support.edge import site_rules

LARGE = os.urandom(3 << 20)


@pytest.fixture
def driver() -> Iterator[EngineDriver]:
    with EngineDriver(arena_bytes=64 << 20) as driver:
        yield driver


def connect(driver: EngineDriver, settings: dict[int, int] | None = None) -> Http2Client:
    client = Http2Client(driver.engine.port, settings=settings)
    driver.clients.append(client)
    return client


def test_hits_heads_conditions_and_ranges(driver: EngineDriver) -> None:
    driver.put("/a", b"hello")
    driver.put("/large", LARGE)
    driver.put("/gone", b"", status=404)
    client = connect(driver)
    assert client.fetch("/a").body == b"hello"
    assert client.fetch("/a", method="HEAD").body == b""
    assert client.fetch("/a", ("if-none-match", ETAG.decode())).status == 304
    response = client.fetch("/large", ("range", "bytes=7-100006"))
    assert (response.status, response.body) == (206, LARGE[7:100007])
    assert client.fetch("/gone").status == 404
    assert client.fetch("/large").body == LARGE
    driver.assert_not_forwarded()


def test_a_thousand_streams_on_one_connection(driver: EngineDriver) -> None:
    bodies = {f"/{number}": driver.put(f"/{number}", b"%d" % number * 999) for number in range(50)}
    client = connect(driver)
    for _ in range(20):
        streams = {client.send_request(path): body for path, body in bodies.items()}
        for stream, body in streams.items():
            assert client.read_stream(stream).body == body
    assert driver.stats()["hits_native"] == 1000


def test_misses_are_served_in_any_order(driver: EngineDriver) -> None:
    client = connect(driver)
    sent = [(client.send_request(f"/held?{n}"), driver.next_origin_request()) for n in range(5)]
    assert {request.get(b"Host") for _, request in sent} == {HOST.encode()}
    for stream, request in reversed(sent):
        request.respond(request.target * 10_000)
        assert client.read_stream(stream).body == request.target * 10_000


def test_upload_is_flow_controlled_by_its_reader(driver: EngineDriver) -> None:
    client = connect(driver)
    stream = client.send_request("/cache/up", method="PUT", is_end=False)
    request = driver.next_request()
    assert (request.has_body, request.content_length) == (True, None)
    sent = 0

    def send() -> None:
        nonlocal sent
        while window := min(client.credit[stream], client.credit[0], 16384, len(LARGE) - sent):
            client.send(frame(DATA, 0, stream, LARGE[sent : sent + window]))
            client.credit[stream] -= window
            client.credit[0] -= window
            sent += window

    send()
    client.ping()
    assert sent == WINDOW_BYTES
    assert client.credit[stream] == 0
    driver.engine.read(request.request, len(LARGE) + 1)
    received = b""
    while len(received) < len(LARGE):
        for event in driver.poll():
            assert isinstance(event, BodyEvent)
            received += event.data
        client.ping()
        send()
    client.send(frame(DATA, END_STREAM, stream))
    assert driver.next_event(BodyEvent).is_last
    assert received == LARGE
    driver.respond_in_full(request.request, b"thanks")
    assert client.read_stream(stream).body == b"thanks"


def send_what_fits(client: Http2Client, stream: int, count: int) -> int:
    """Send up to `count` body bytes, as flow control allows, and return how many were sent."""
    sent = 0
    while window := min(client.credit[stream], client.credit[0], 16384, count - sent):
        client.send(frame(DATA, 0, stream, bytes(window)))
        client.credit[stream] -= window
        client.credit[0] -= window
        sent += window
        if client.credit[0] == 0:
            client.ping()
    return sent


def test_stalled_uploads_do_not_block_others(driver: EngineDriver) -> None:
    client = connect(driver)
    for _ in range(20):
        stalled = client.send_request("/cache/stalled", method="PUT", is_end=False)
        request = driver.next_request().request
        send_what_fits(client, stalled, 1000)
        driver.engine.read(request, 1000)
        assert len(driver.next_event(BodyEvent, request).data) == 1000
        client.ping()
        assert send_what_fits(client, stalled, len(LARGE)) < 1 << 20
    stream = client.send_request("/cache/up", method="PUT", is_end=False)
    request = driver.next_request().request
    assert send_what_fits(client, stream, 10_000) == 10_000
    client.send(frame(DATA, END_STREAM, stream))
    assert driver.read_body(request) == bytes(10_000)
    driver.respond_in_full(request, b"thanks")
    assert client.read_stream(stream).body == b"thanks"


def test_the_end_of_an_upload_comes_however_many_pieces_wait(driver: EngineDriver) -> None:
    """Eight chunks may be queued for Python. END_STREAM arrives in its own frame."""
    client = connect(driver)
    for count in range(6, 11):
        stream = client.send_request("/cache/up", method="PUT", is_end=False)
        request = driver.next_request()
        driver.engine.read(request.request, 1000)
        client.ping()
        with driver.polling:
            client.send(frame(DATA, 0, stream, b"x") * count + frame(DATA, END_STREAM, stream))
            client.ping()
        pieces = [driver.next_event(BodyEvent)]
        while not pieces[-1].is_last:
            pieces.append(driver.next_event(BodyEvent))
        assert b"".join(piece.data for piece in pieces) == b"x" * count
        driver.respond_in_full(request.request, b"thanks")
        assert client.read_stream(stream).body == b"thanks"
        driver.next_event(ClosedEvent)


def test_a_response_before_the_end_of_its_request(driver: EngineDriver) -> None:
    driver.put("/a", b"hello")
    client = connect(driver)
    stream = client.send_request("/cache/up", method="PUT", is_end=False)
    request = driver.next_request()
    driver.respond_in_full(request.request, b"no")
    response = client.read_stream(stream)
    while response.reset is None:
        client.read_frame()
    assert (response.body, response.reset) == (b"no", NO_ERROR)
    # Data in flight is discarded and credited back to the connection window.
    before = client.credit[0]
    for _ in range(40):
        client.send(frame(DATA, 0, stream, bytes(16384)))
    client.ping()
    assert client.credit[0] > before
    assert client.fetch("/a").body == b"hello"


def test_a_window_that_is_shut_holds_one_stream_and_no_other(driver: EngineDriver) -> None:
    driver.put("/large", LARGE)
    driver.put("/a", b"hello")
    client = connect(driver)
    client.opens_windows = False
    client.send(frame(WINDOW_UPDATE, 0, 0, (1 << 24).to_bytes(4, "big")))
    large = client.send_request("/large")
    while len(client.responses[large].body) < WINDOW_BYTES:
        client.read_frame()
    assert client.fetch("/a").body == b"hello"
    assert len(client.responses[large].body) == WINDOW_BYTES
    client.send(frame(WINDOW_UPDATE, 0, large, (1 << 24).to_bytes(4, "big")))
    assert client.read_stream(large).body == LARGE


def test_urgent_responses_come_first(driver: EngineDriver) -> None:
    """RFC 9218: of two ready responses, the more urgent one is sent first."""
    driver.put("/large", LARGE)
    client = connect(driver, settings={4: 1 << 24})
    client.opens_windows = False
    later, sooner = client.open_stream(), client.open_stream()
    client.send(
        frame(WINDOW_UPDATE, 0, 0, (1 << 24).to_bytes(4, "big"))
        + frame(HEADERS, 5, later, block(*request_headers("/large"), ("priority", "u=7")))
        + frame(HEADERS, 5, sooner, block(*request_headers("/large"), ("priority", "u=0")))
    )
    assert client.read_stream(sooner).body == LARGE
    assert not client.responses[later].is_whole
    assert client.read_stream(later).body == LARGE


def test_the_access_log_names_the_protocol() -> None:
    with (
        EngineDriver(access_text_bytes=1 << 16, text_every=1) as driver,
        capture_log(AccessLogWriter(driver.engine)) as log,
    ):
        client = connect(driver)
        body = client.fetch("/page").body
        client.ping()
        [entry] = log.read_entries(1)
    assert (entry["protocol"], entry["target"]) == ("HTTP/2.0", "/page")
    assert (entry["status"], entry["bytes"]) == (200, len(body))


def test_a_cancelled_request_ends_for_python_too(driver: EngineDriver) -> None:
    driver.put("/large", LARGE)
    driver.put("/a", b"hello")
    client = connect(driver)
    client.send(frame(WINDOW_UPDATE, 0, 0, (1 << 20).to_bytes(4, "big")))
    miss = client.send_request("/cache/slow")
    client.opens_windows = False
    hit = client.send_request("/large")
    request = driver.next_request()
    driver.engine.respond(request.request, 200, b"", length=None, outcome=OUTCOME_MISS)
    driver.engine.write(request.request, b"begin")
    while client.responses[miss].body != b"begin":
        client.read_frame()
    for stream in (miss, hit):
        client.send(frame(RST_STREAM, 0, stream, (8).to_bytes(4, "big")))
    assert not driver.next_event(ClosedEvent, request.request).is_complete
    assert not driver.engine.write(request.request, b"late")
    assert client.fetch("/a").body == b"hello"


@pytest.mark.slow
@pytest.mark.parametrize("directive", [b"max-age=600", b"no-store"])
@pytest.mark.parametrize("size", [0, 4, 200_000])
def test_truncated_response_arrives_as_far_as_it_came_and_resets_its_stream_alone(
    driver: EngineDriver, directive: bytes, size: int
) -> None:
    driver.put("/a", b"hello")
    started_s = time.monotonic()
    client = connect(driver)
    stream = client.send_request("/held")
    request = driver.next_origin_request()
    head = b"HTTP/1.1 200 OK\r\nCache-Control: %b\r\nContent-Length: %d\r\n\r\n"
    request.send(head % (directive, size + 96) + LARGE[:size])
    request.close()
    response = client.read_stream(stream)
    # The reset is delayed by 100 ms, because curl discards a response that arrives together with it.
    assert time.monotonic() - started_s > 0.09
    assert (response.status, response.body) == (200, LARGE[:size])
    assert response.reset not in (None, NO_ERROR)
    assert client.fetch("/a").body == b"hello"


@pytest.mark.slow
def test_requests_join_a_fill(driver: EngineDriver) -> None:
    client = connect(driver)
    streams = [client.send_request("/held")]
    fill = driver.begin_fill(len(LARGE))
    fill.send(LARGE[:100])
    for _ in range(3):
        while len(client.responses[streams[-1]].body) < 100:
            client.read_frame()
        streams.append(client.send_request("/held"))
    fill.send(LARGE[100:])
    assert all(client.read_stream(stream).body == LARGE for stream in streams)
    driver.assert_not_forwarded()


def test_stopping_server_sends_goaway_and_finishes(driver: EngineDriver) -> None:
    client = connect(driver)
    stream = client.send_request("/held")
    request = driver.next_origin_request()
    driver.engine.drain()
    assert client.read_goaway() == NO_ERROR
    request.respond(b"still")
    assert client.read_stream(stream).body == b"still"
    client.read_rest()


@pytest.mark.slow
def test_a_stopping_server_waits_for_a_slow_download() -> None:
    """The body exceeds the socket buffers, and the client pauses for longer than the GOAWAY delay."""
    with EngineDriver(arena_bytes=64 << 20) as driver:
        body = driver.put("/large", bytes(6 << 20))
        client = Http2Client(driver.engine.port, settings={4: 1 << 30})
        driver.clients.append(client)
        client.opens_windows = False
        client.send(frame(WINDOW_UPDATE, 0, 0, (1 << 30).to_bytes(4, "big")))
        stream = client.send_request("/large")
        sent: object = 0
        before: object = -1
        while sent != before or not sent:  # Continue until the socket buffer is full.
            client.send(frame(PING, 0, 0, bytes(8)))
            time.sleep(0.1)
            sent, before = driver.stats()["bytes_sent"], sent
        driver.engine.drain()
        time.sleep(1.2)
        assert client.read_stream(stream).body == body
        assert client.read_goaway() == NO_ERROR
        client.read_rest()


def test_both_ends_of_a_connection_close_with_streams_open(driver: EngineDriver) -> None:
    driver.put("/large", LARGE)
    client = connect(driver)
    client.opens_windows = False
    for _ in range(5):
        client.send_request("/large")
    client.send_request("/held")
    driver.next_origin_request()
    client.send_request("/cache/a")
    request = driver.next_request()
    client.close()
    assert not driver.next_event(ClosedEvent, request.request).is_complete
    # Closing the driver checks for leaked pins.


@pytest.fixture
def proxy() -> Iterator[ProxyDriver]:
    with run_proxy() as proxy:
        yield proxy


def test_a_websocket_is_a_stream_of_its_own(proxy: ProxyDriver) -> None:
    proxy.put("/a", b"hello")
    client = connect(proxy)
    client.opens_windows = False
    headers = (*request_headers("/chat", "CONNECT"), (":protocol", "websocket"))
    stream = client.send_header_block(
        block(*headers, ("sec-websocket-version", "13")), is_end=False
    )
    client.send(frame(DATA, 0, stream, b"early"))
    far = proxy.accept_upgrade(b"hi")
    assert far.recv(5) == b"early"
    response = client.responses[stream]
    while response.body != b"hi":
        client.read_frame()
    assert response.status == 200
    assert client.fetch("/a").body == b"hello"
    # This exceeds one window, so it waits for a window update.
    sender = threading.Thread(target=far.sendall, args=(LARGE,))
    sender.start()
    while len(response.body) < WINDOW_BYTES - len("hello"):
        client.read_frame()
    client.opens_windows = True
    update = (1 << 24).to_bytes(4, "big")
    client.send(frame(WINDOW_UPDATE, 0, 0, update) + frame(WINDOW_UPDATE, 0, stream, update))
    while len(response.body) < 2 + len(LARGE):
        client.read_frame()
    assert response.body[2:] == LARGE
    sender.join()
    client.send(4 * frame(DATA, 0, stream, LARGE[:10_000]) + frame(DATA, END_STREAM, stream))
    received = b""
    while piece := far.recv(1 << 16):
        received += piece
    assert received == 4 * LARGE[:10_000]
    far.close()
    assert client.read_stream(stream).is_whole
    proxy.wait_for_stat("tunnels_open", 0)


@pytest.mark.parametrize("rest", [b"", b"cdGET /smuggled HTTP/1.1\r\n\r\n"], ids=["short", "long"])
def test_origin_never_gets_a_body_that_differs_from_its_length(rest: bytes) -> None:
    with run_proxy(rules=buffering("off")) as proxy:
        client = connect(proxy)
        headers = block(*request_headers("/", "POST"), ("content-length", "4"))
        stream = client.send_header_block(headers, is_end=False)
        client.send(frame(DATA, 0, stream, b"ab"))
        far, _ = proxy.accept()
        assert read_exactly(far, 2) == b"ab"
        client.send(frame(DATA, END_STREAM, stream, rest))
        assert far.recv(100) == b""


@pytest.mark.parametrize("status", [200, 204, 206])
def test_ordinary_response_does_not_open_a_websocket(proxy: ProxyDriver, status: int) -> None:
    """RFC 8441 section 5."""
    client = connect(proxy)
    headers = block(*request_headers("/chat", "CONNECT"), (":protocol", "websocket"))
    stream = client.send_header_block(headers, is_end=False)
    proxy.accept()[0].sendall(b"HTTP/1.1 %d Page\r\nContent-Length: 0\r\n\r\n" % status)
    assert client.read_stream(stream).status == -1  # 502 is not in the static table.


@pytest.mark.parametrize("accept", [b"", format_accept(b"another key")])
def test_wrong_accept_does_not_open_a_websocket(proxy: ProxyDriver, accept: bytes) -> None:
    """RFC 6455 section 4.1. The node has made the key, so the client cannot check it."""
    client = connect(proxy)
    headers = block(*request_headers("/chat", "CONNECT"), (":protocol", "websocket"))
    stream = client.send_header_block(headers, is_end=False)
    proxy.accept()[0].sendall(SWITCHING + accept + b"\r\n")
    assert client.read_stream(stream).status == -1  # 502 is not in the static table.


def test_fixed_response_does_not_open_a_websocket() -> None:
    with run_proxy(rules=site_rules(respond=(RespondRule(status=200),))) as proxy:
        client = connect(proxy)
        headers = block(*request_headers("/chat", "CONNECT"), (":protocol", "websocket"))
        response = client.read_stream(client.send_header_block(headers, is_end=False))
        assert response.reset is not None and not response.heads


def test_interim_responses_arrive_during_an_upload(proxy: ProxyDriver) -> None:
    client = connect(proxy)
    lines = (("upload-complete", "?1"), ("expect", "100-continue"))
    stream = client.send_header_block(block(*request_headers("/", "POST"), *lines), is_end=False)
    far, _ = proxy.accept()
    for count, status in enumerate((100, 102, 103, 104)):
        far.sendall(b"HTTP/1.1 %d Interim\r\n\r\n" % status)
        while len(client.responses[stream].heads) == count:
            client.read_frame()
        client.send(frame(DATA, 0, stream, b"x"))
        assert read_exactly(far, 6) == b"1\r\nx\r\n"
