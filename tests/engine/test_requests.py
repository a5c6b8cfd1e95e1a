"""Requests that Python serves, such as those of the object API: events, responses and ends."""

from __future__ import annotations

import os
from collections.abc import Callable

import pytest

from neuro._core.engine import (
    OUTCOME_BYPASS,
    OUTCOME_MISS,
    WRITE_HIGH_BYTES,
    BodyEvent,
    ClosedEvent,
    WritableEvent,
)
from neuro.errors import InvalidArgument, WrongState
from tests.engine.engine_driver import FRESH, HOST, EngineDriver
from tests.support.waiting import is_readable


def test_request_event_says_everything_about_the_request(driver: EngineDriver) -> None:
    client = driver.client()
    client.send(
        b"POST http://EXAMPLE.test:80/cache/p?q=%41 HTTP/1.1\r\nhost: Example.Test\r\nX-A:  1 \r\nx-a:\r\n"
        b"Content-Length: 3\r\nExpect: 100-Continue\r\n\r\n"
    )
    event = driver.next_request()
    assert event.method == b"POST"
    assert event.target == b"/cache/p?q=%41"
    assert event.authority == b"example.test"
    assert event.key == b"cache:/cache/p"
    assert event.headers == [
        (b"host", b"Example.Test"),
        (b"X-A", b"1"),
        (b"x-a", b""),
        (b"Content-Length", b"3"),
        (b"Expect", b"100-Continue"),
    ]
    assert (event.minor_version, event.content_length) == (1, 3)
    assert event.has_body and event.peer_is_loopback
    assert event.is_object_api
    assert event.peer_address == "127.0.0.1"
    assert event.peer_port == client.socket.getsockname()[1]


@pytest.mark.parametrize(
    ("head", "target", "key"),
    [
        (b"OPTIONS * HTTP/1.1\r\nHost: h:81", b"*", None),
        (b"OPTIONS http://h HTTP/1.1\r\nHost: h", b"*", None),
        (b"GET http://h HTTP/1.1\r\nHost: h", b"/", b"http://h/"),
        (b"GET //x/../y HTTP/1.1\r\nHost: [::1]:8080", b"//y", b"http://[::1]:8080//y"),
        (b"GET http://x:81/ab HTTP/1.1\r\nHost: y", b"/ab", b"http://x:81/ab"),
        (b"GET /a HTTP/1.0", b"/a", b"http:///a"),
    ],
)
def test_targets_and_keys(
    driver: EngineDriver, head: bytes, target: bytes, key: bytes | None
) -> None:
    driver.origin.default = lambda request: request.respond(b"content", FRESH)
    client = driver.client()
    client.send(head + b"\r\n\r\n")
    assert client.read_response().body == b"content"
    assert driver.next_origin_request().target == target
    if key is not None:
        stored = driver.slab.acquire(key)
        assert stored is not None
        stored.release()


def test_host_header_is_replaced_by_the_target_authority(driver: EngineDriver) -> None:
    client = driver.client()
    client.send(b"GET http://x/ab HTTP/1.1\r\nA: b\r\nHost: y.example\r\nC: d\r\n\r\n")
    request = driver.next_origin_request()
    assert [request.get(name) for name in (b"A", b"Host", b"C")] == [b"b", b"x", b"d"]


@pytest.mark.parametrize("name", [b"Accept_Language", b"_", b"A.B", b"X!", b"Content_Length"])
def test_header_name_ambiguous_under_cgi_is_dropped(driver: EngineDriver, name: bytes) -> None:
    client = driver.client()
    client.send(b"GET /a HTTP/1.1\r\nHost: h\r\n" + name + b": 7\r\nX-1: b\r\n\r\n")
    request = driver.next_origin_request()
    assert (request.get(name), request.get(b"X-1")) == (None, b"b")


def test_response_with_length_ends_with_a_complete_closed_event(driver: EngineDriver) -> None:
    client = driver.client()
    for _ in range(3):
        client.get("/cache/a")
        event = driver.next_request()
        driver.respond_in_full(event.request)
        response = client.read_response()
        assert response.body == b"from python"
        assert response.get(b"X-From") == b"python"
        assert driver.next_event(ClosedEvent, event.request).is_complete
        assert not driver.engine.write(event.request, b"late")
        assert not driver.engine.abort(event.request)
    driver.assert_not_forwarded()


def test_commands_of_one_turn_wake_the_engine_once(driver: EngineDriver) -> None:
    due: list[Callable[[], None]] = []
    driver.engine.defer_wakes(due.append)
    clients = [driver.client() for _ in range(3)]
    for _ in range(2):
        for client in clients:
            client.get("/cache/a")
        requests = [driver.next_request().request for _ in clients]
        for request in requests:
            driver.engine.respond(request, 200, b"", length=2, outcome=OUTCOME_MISS)
            driver.engine.write(request, b"ok")
            driver.engine.finish(request)
        assert len(due) == 1
        due.pop()()
        assert [client.read_response().body for client in clients] == [b"ok"] * 3
        assert all(driver.next_event(ClosedEvent).is_complete for _ in clients)
    driver.engine.defer_wakes(None)
    clients[0].get("/cache/a")
    driver.engine.respond(
        driver.next_request().request, 204, b"", length=None, outcome=OUTCOME_MISS
    )
    assert clients[0].read_response().status == 204
    assert not due


def test_response_of_unknown_length_is_chunked(driver: EngineDriver) -> None:
    client = driver.client()
    client.get("/cache/a")
    request = driver.next_request().request
    driver.engine.respond(request, 200, b"", length=None, outcome=OUTCOME_MISS)
    for part in (b"a", b"", b"b" * 70_000):
        assert driver.engine.write(request, part)
    driver.engine.finish(request)
    response = client.read_response()
    assert response.chunks == [b"a", b"b" * 70_000]
    driver.wait_for_stat("bytes_received", len(f"GET /cache/a HTTP/1.1\r\nHost: {HOST}\r\n\r\n"))


def test_response_of_unknown_length_to_http_1_0_ends_with_the_connection(
    driver: EngineDriver,
) -> None:
    client = driver.client()
    client.get("/cache/a", "Connection: keep-alive", version="1.0")
    request = driver.next_request().request
    driver.engine.respond(request, 200, b"", length=None, outcome=OUTCOME_MISS)
    driver.engine.write(request, b"body")
    driver.engine.finish(request)
    response = client.read_response()
    assert (response.get(b"Transfer-Encoding"), response.body) == (None, b"body")
    assert response.get(b"Connection") == b"close"


@pytest.mark.parametrize(
    ("method", "status", "length", "header"),
    [
        ("HEAD", 200, 1234, b"1234"),
        ("HEAD", 200, None, None),
        ("GET", 204, 0, None),
        ("GET", 304, None, None),
        ("GET", 304, 77, b"77"),
        ("GET", 200, 0, b"0"),
    ],
)
def test_response_without_body_is_complete_at_once(
    driver: EngineDriver, method: str, status: int, length: int | None, header: bytes | None
) -> None:
    client = driver.client()
    client.get("/cache/a", method=method)
    request = driver.next_request().request
    driver.engine.respond(request, status, b"", length=length, outcome=OUTCOME_MISS)
    driver.engine.write(request, b"never sent")
    driver.engine.finish(request)
    response = client.read_response(is_head=method == "HEAD")
    assert (response.status, response.get(b"Content-Length")) == (status, header)
    assert response.get(b"Transfer-Encoding") is None
    assert driver.next_event(ClosedEvent, request).is_complete
    client.get("/cache/again")
    driver.respond_in_full(driver.next_request().request)
    assert client.read_response().body == b"from python"


def test_response_from_an_object_and_a_part_of_it(driver: EngineDriver) -> None:
    body = driver.put("/other", os.urandom(300_000))
    stored = driver.slab.acquire(f"http://{HOST}/other".encode())
    assert stored is not None
    client = driver.client()
    for offset, length in [(0, None), (0, 300_000), (1000, 250_000), (299_999, 1), (5, 0)]:
        client.get("/cache/a")
        request = driver.next_request().request
        assert driver.engine.respond(
            request,
            200,
            b"",
            length=length,
            outcome=OUTCOME_BYPASS,
            object_handle=stored.handle,
            offset=offset,
        )
        end = len(body) if length is None else offset + length
        assert client.read_response().body == body[offset:end]
        assert driver.next_event(ClosedEvent, request).is_complete
    stored.release()


def test_wrong_responses_are_rejected_and_the_request_lives_on(driver: EngineDriver) -> None:
    driver.put("/other", b"12345")
    stored = driver.slab.acquire(f"http://{HOST}/other".encode())
    assert stored is not None
    client = driver.client()
    client.get("/cache/a")
    request = driver.next_request().request
    engine = driver.engine
    with pytest.raises(InvalidArgument):
        engine.respond(request, 199, b"", length=0, outcome=OUTCOME_MISS)
    with pytest.raises(InvalidArgument):
        engine.respond(request, 200, b"", length=0, outcome=99)
    with pytest.raises(InvalidArgument):
        engine.respond(
            request, 200, b"", length=5, offset=1, outcome=0, object_handle=stored.handle
        )
    with pytest.raises(WrongState):
        engine.write(request, b"before the header")
    engine.respond(request, 200, b"", length=None, outcome=OUTCOME_MISS)
    with pytest.raises(WrongState):
        engine.respond(request, 200, b"", length=0, outcome=OUTCOME_MISS)
    engine.write(request, b"first result")
    engine.finish(request)
    assert client.read_response().body == b"first result"
    stored.release()
    assert not engine.respond(0, 200, b"", length=0, outcome=OUTCOME_MISS)
    assert not engine.respond(2**64 - 1, 200, b"", length=0, outcome=OUTCOME_MISS)


@pytest.mark.parametrize("sent", [3, 8])
def test_body_of_another_length_than_promised_aborts_the_connection(
    driver: EngineDriver, sent: int
) -> None:
    client = driver.client()
    client.get("/cache/a")
    request = driver.next_request().request
    driver.engine.respond(request, 200, b"", length=5, outcome=OUTCOME_MISS)
    driver.engine.write(request, b"x" * sent)
    driver.engine.finish(request)
    assert not driver.next_event(ClosedEvent, request).is_complete
    client.assert_cut()


def test_abort_aborts_the_connection_in_the_middle_of_a_body(driver: EngineDriver) -> None:
    client = driver.client()
    client.get("/cache/a")
    request = driver.next_request().request
    driver.engine.respond(request, 200, b"", length=None, outcome=OUTCOME_MISS)
    driver.engine.write(request, b"half")
    assert client.read_head().status == 200
    driver.engine.abort(request)
    assert not driver.next_event(ClosedEvent, request).is_complete
    assert not client.read_rest().endswith(b"0\r\n\r\n")


def test_client_that_leaves_is_reported_once(driver: EngineDriver) -> None:
    client = driver.client()
    client.get("/cache/a")
    request = driver.next_request().request
    client.close()
    assert not driver.next_event(ClosedEvent, request).is_complete
    assert not driver.engine.respond(request, 200, b"", length=0, outcome=OUTCOME_MISS)
    driver.wait_for_stat("connections_open", 0)
    driver.assert_not_forwarded()


def test_client_that_leaves_in_the_middle_of_its_body_is_reported(driver: EngineDriver) -> None:
    client = driver.client()
    client.send(b"PUT /cache/up HTTP/1.1\r\nHost: h\r\nContent-Length: 100\r\n\r\nhalf")
    request = driver.next_request().request
    driver.engine.read(request, 100)
    assert driver.next_event(BodyEvent, request).data == b"half"
    client.close()
    assert not driver.next_event(ClosedEvent, request).is_complete


def test_client_that_leaves_in_the_middle_of_the_response_is_reported(driver: EngineDriver) -> None:
    client = driver.client(receive_bytes=4096)
    client.get("/cache/a")
    request = driver.next_request().request
    driver.engine.respond(request, 200, b"", length=None, outcome=OUTCOME_MISS)
    client.read_head()
    client.reset()
    while driver.engine.write(request, b"x" * 65536):
        pass
    events = [driver.next_any()]
    while not isinstance(events[-1], ClosedEvent):
        events.append(driver.next_any())
    assert not events[-1].is_complete


@pytest.mark.slow
def test_writer_that_waits_for_writable_is_always_woken(driver: EngineDriver) -> None:
    client = driver.client(receive_bytes=4096)
    client.get("/cache/a")
    request = driver.next_request().request
    total = 6_000_000
    body = os.urandom(total)
    driver.engine.respond(request, 200, b"", length=total, outcome=OUTCOME_MISS)
    at = 0
    queued = 0
    received = bytearray()
    client.socket.setblocking(False)
    writable_count = 0
    while at < total or len(received) < total:
        if at < total and queued < WRITE_HIGH_BYTES:
            part = body[at : at + 60_000]
            assert driver.engine.write(request, part)
            at += len(part)
            queued += len(part)
            if at == total:
                driver.engine.finish(request)
            continue
        for event in driver.poll():
            if isinstance(event, WritableEvent):
                writable_count += 1
                queued = 0
        try:
            received += client.socket.recv(200_000)
        except BlockingIOError:
            is_readable(client.socket, 0.001)
            continue
        if b"\r\n\r\n" in received[:500] and received.startswith(b"HTTP"):
            received = received.split(b"\r\n\r\n", 1)[1]
    assert received == body
    assert writable_count >= 10


def test_unread_pipeline_behind_a_waiting_request_is_bounded(driver: EngineDriver) -> None:
    client = driver.client()
    client.get("/cache/a")
    request = driver.next_request().request
    client.socket.settimeout(0.3)
    one = f"GET /cache/more HTTP/1.1\r\nHost: {HOST}\r\nX: {'x' * 1000}\r\n\r\n".encode()
    sent = 0
    with pytest.raises(TimeoutError):
        for _ in range(100_000):
            client.send(one * 16)
            sent += 1
    assert int(driver.stats()["bytes_received"]) < 200_000
    driver.respond_in_full(request)
    driver.next_event(ClosedEvent, request)
    assert driver.next_request().target == b"/cache/more"


def test_a_head_that_waits_for_its_body_leaves_with_it(driver: EngineDriver) -> None:
    client = driver.client()
    client.get("/cache/small")
    request = driver.next_request().request
    engine = driver.engine
    assert engine.respond(request, 200, b"", length=5, outcome=OUTCOME_MISS, more=True)
    other = driver.client()
    other.get("/cache/other")
    number = driver.next_request().request
    assert engine.respond(number, 204, b"", length=0, outcome=OUTCOME_MISS)
    assert other.read_head().status == 204  # The thread has processed its commands.
    assert not is_readable(client.socket)
    assert engine.write(request, b"hello")
    assert engine.finish(request)
    assert client.socket.recv(4_096).endswith(b"\r\n\r\nhello")
