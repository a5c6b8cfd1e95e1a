"""Request bodies: flow control, 100 Continue, early responses and message boundaries."""

from __future__ import annotations

import os
import socket

import pytest

from neuro._core.engine import OUTCOME_MISS, BodyEvent, ClosedEvent
from tests.engine.engine_driver import Client, EngineDriver
from tests.support.waiting import DEADLINE_S


@pytest.mark.parametrize("size", [1, 65536, 65537, 3_000_000])
@pytest.mark.parametrize("is_chunked", [False, True])
@pytest.mark.slow
def test_request_body_arrives_exactly_and_the_next_request_follows(
    driver: EngineDriver, size: int, is_chunked: bool
) -> None:
    body = os.urandom(size)
    client = driver.client()
    client.socket.setblocking(False)
    head = b"PUT /cache/up HTTP/1.1\r\nHost: h\r\n"
    if is_chunked:
        data = head + b"Transfer-Encoding: chunked\r\n\r\n"
        for at in range(0, size, 50_001):
            part = body[at : at + 50_001]
            data += b"%x\r\n%b\r\n" % (len(part), part)
        data += b"0\r\nTrailer: dropped\r\n\r\n"
    else:
        data = head + b"Content-Length: %d\r\n\r\n%b" % (size, body)
    data += b"GET /cache/next HTTP/1.1\r\nHost: h\r\n\r\n"
    sent = 0
    request = 0
    received = b""
    is_last = False
    while not is_last:
        if sent < len(data):
            try:
                sent += client.socket.send(data[sent : sent + 200_000])
            except BlockingIOError:
                pass
        for event in driver.poll():
            if isinstance(event, BodyEvent):
                assert len(event.data) <= 65536
                received += event.data
                is_last = event.is_last
                driver.engine.read(request, len(event.data))
            else:
                request = event.request
                driver.engine.read(request, 100_000)
    assert received == body
    client.socket.settimeout(DEADLINE_S)
    client.send(data[sent:])
    driver.respond_in_full(request)
    assert client.read_response().body == b"from python"
    driver.next_event(ClosedEvent, request)
    assert driver.next_request().target == b"/cache/next"


def test_no_body_byte_comes_without_a_grant_and_no_more_than_granted(driver: EngineDriver) -> None:
    client = driver.client()
    client.send(b"PUT /cache/up HTTP/1.1\r\nHost: h\r\nContent-Length: 10\r\n\r\n0123456789")
    request = driver.next_request().request
    assert not driver.has_event()
    driver.engine.read(request, 4)
    event = driver.next_event(BodyEvent, request)
    assert (event.data, event.is_last) == (b"0123", False)
    driver.engine.read(request, 6)
    event = driver.next_event(BodyEvent, request)
    assert (event.data, event.is_last) == (b"456789", True)


def test_continue_is_sent_on_the_first_grant_only(driver: EngineDriver) -> None:
    client = driver.client()
    client.send(
        b"PUT /cache/up HTTP/1.1\r\nHost: h\r\nContent-Length: 4\r\nExpect: 100-continue\r\n\r\n"
    )
    request = driver.next_request().request
    driver.engine.read(request, 2)
    driver.engine.read(request, 2)
    assert client.read_response().status == 100
    client.send(b"body")
    assert driver.read_body(request, 0) == b"body"
    driver.respond_in_full(request)
    assert client.read_response().status == 200


def test_client_that_sends_its_body_at_once_gets_no_continue(driver: EngineDriver) -> None:
    client = driver.client()
    client.send(
        b"PUT /cache/up HTTP/1.1\r\nHost: h\r\nContent-Length: 4\r\nExpect: 100-continue\r\n\r\nbody"
    )
    request = driver.next_request().request
    assert driver.read_body(request) == b"body"
    driver.respond_in_full(request)
    assert client.read_response().status == 200


def test_final_response_instead_of_continue_closes(driver: EngineDriver) -> None:
    client = driver.client()
    client.send(
        b"PUT /cache/up HTTP/1.1\r\nHost: h\r\nContent-Length: 4\r\nExpect: 100-continue\r\n\r\n"
    )
    request = driver.next_request().request
    driver.respond_in_full(request, b"no", 403)
    response = client.read_response()
    assert (response.status, response.get(b"Connection")) == (403, b"close")
    # If the client sends the body anyway, it is discarded without being parsed.
    client.send(b"GET /smuggled HTTP/1.1\r\nHost: h\r\n\r\n")
    client.assert_closed()
    driver.next_event(ClosedEvent, request)
    driver.assert_not_forwarded()


def test_early_response_to_an_unread_body_reaches_the_client(driver: EngineDriver) -> None:
    client = driver.client()
    client.send(
        b"PUT /cache/up HTTP/1.1\r\nHost: h\r\nContent-Length: 400000\r\n\r\n" + b"x" * 100_000
    )
    request = driver.next_request().request
    driver.respond_in_full(request, b"too large", 413)
    response = client.read_response()
    assert (response.status, response.body) == (413, b"too large")
    client.assert_closed()


def test_body_that_arrived_in_full_is_dropped_and_the_connection_kept(driver: EngineDriver) -> None:
    client = driver.client()
    client.send(
        b"GET /cache/fat HTTP/1.1\r\nHost: h\r\nContent-Length: 35\r\n\r\n"
        b"GET /smuggled HTTP/1.1\r\nHost: x\r\n\r\n"
        b"GET /cache/next HTTP/1.1\r\nHost: h\r\n\r\n"
    )
    request = driver.next_request().request
    driver.respond_in_full(request)
    assert client.read_response().get(b"Connection") is None
    driver.next_event(ClosedEvent, request)
    assert driver.next_request().target == b"/cache/next"


def test_partial_body_after_an_unawaited_response_closes_at_once(
    driver: EngineDriver,
) -> None:
    driver.put("/a")
    client = driver.client()
    client.send(b"GET /cache/slow HTTP/1.1\r\nHost: h\r\n\r\n")
    slow = driver.next_request().request
    driver.engine.respond(slow, 200, b"", length=10, outcome=OUTCOME_MISS)
    driver.engine.write(slow, b"01234")
    client.send(b"POST /cache/up HTTP/1.1\r\nHost: h\r\nContent-Length: 10\r\n\r\nhalf")
    client.socket.shutdown(socket.SHUT_WR)
    # One thread serves requests in arrival order, so it has seen the end of the stream by then.
    other = driver.client()
    other.get("/a")
    other.read_response()
    driver.engine.write(slow, b"56789")
    driver.engine.finish(slow)
    assert client.read_response().body == b"0123456789"
    driver.next_event(ClosedEvent, slow)
    with_body = driver.next_request().request
    driver.engine.read(with_body, 65536)
    assert driver.next_event(BodyEvent, with_body).data == b"half"
    assert not driver.next_event(ClosedEvent, with_body).is_complete
    client.assert_closed()


def _begin_response(driver: EngineDriver, client: Client, head: bytes, grant: int) -> int:
    """Send half of a 4-byte response while the request body is still outstanding."""
    client.send(b"POST /cache/up HTTP/1.1\r\nHost: h\r\n" + head + b"\r\n\r\n")
    request = driver.next_request().request
    if grant:
        driver.engine.read(request, grant)
    driver.engine.respond(request, 200, b"", length=4, outcome=OUTCOME_MISS)
    driver.engine.write(request, b"12")
    assert client.read_head().get(b"Connection") == b"close"
    return request


def test_body_continues_after_the_response_starts_and_no_request_follows(
    driver: EngineDriver,
) -> None:
    client = driver.client()
    request = _begin_response(driver, client, b"Content-Length: 5", 100)
    client.send(b"abcdeGET /cache/next HTTP/1.1\r\nHost: h\r\n\r\n")
    event = driver.next_event(BodyEvent, request)
    assert (event.data, event.is_last) == (b"abcde", True)
    driver.engine.write(request, b"34")
    driver.engine.finish(request)
    assert client.read_exactly(4) == b"1234"
    client.assert_closed()
    assert driver.next_event(ClosedEvent, request).is_complete
    driver.assert_not_forwarded()


def test_ungranted_body_after_a_streamed_response_is_not_a_request(
    driver: EngineDriver,
) -> None:
    client = driver.client()
    request = _begin_response(driver, client, b"Content-Length: 37\r\nExpect: 100-continue", 0)
    client.send(b"GET /smuggled HTTP/1.1\r\nHost: hhhh\r\n\r\n")
    driver.engine.write(request, b"34")
    driver.engine.finish(request)
    assert client.read_exactly(4) == b"1234"
    client.assert_closed()
    driver.next_event(ClosedEvent, request)
    driver.assert_not_forwarded()


def test_malformed_body_aborts_a_started_response(driver: EngineDriver) -> None:
    client = driver.client()
    request = _begin_response(driver, client, b"Transfer-Encoding: chunked", 100)
    client.send(b"zz\r\n")
    assert client.read_exactly(2) == b"12"
    client.assert_closed()
    assert not driver.next_event(ClosedEvent, request).is_complete


@pytest.mark.parametrize("sent", [b"", b"half"])
def test_disconnect_during_an_unread_body_is_detected(driver: EngineDriver, sent: bytes) -> None:
    client = driver.client()
    client.send(b"POST /cache/up HTTP/1.1\r\nHost: h\r\nContent-Length: 10\r\n\r\n" + sent)
    request = driver.next_request().request
    client.close()
    assert not driver.next_event(ClosedEvent, request).is_complete
