"""Tests that the load generator counts correct, wrong, late, truncated and refused requests."""

from __future__ import annotations

import contextlib
import socket
import threading
import time
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from neuro.native import FixedResponseServer, LoadGenerator
from tests.ports import reserve_port

LOOPBACK = 0x7F000001
RESPONSE = (
    b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\nCache-Status: NeuroCache; hit; ttl=9\r\n\r\nhello"
)
REQUEST = b"GET / HTTP/1.1\r\nHost: x\r\n\r\n"
LONG_NS = 60 * 10**9


@contextlib.contextmanager
def serving_response(response: bytes) -> Iterator[int]:
    """Run a native server that always sends the same response, and yield its port."""
    with socket.socket() as listener:
        listener.bind(("127.0.0.1", 0))
        listener.listen(128)
        listener.setblocking(False)
        blank = FixedResponseServer(listener.fileno(), response)
        thread = threading.Thread(target=blank.serve)
        thread.start()
        try:
            yield listener.getsockname()[1]
        finally:
            blank.stop()
            thread.join()


@contextlib.contextmanager
def serving(serve: Callable[[socket.socket], None]) -> Iterator[int]:
    """A server that does something else with each connection; its port."""
    listener = socket.create_server(("127.0.0.1", 0))
    is_over = threading.Event()

    def accept() -> None:
        while not is_over.is_set():
            with contextlib.suppress(OSError):
                connection, _ = listener.accept()
                with connection:
                    connection.settimeout(60)
                    serve(connection)

    thread = threading.Thread(target=accept, daemon=True)
    thread.start()
    try:
        yield listener.getsockname()[1]
    finally:
        is_over.set()
        with contextlib.suppress(OSError):
            socket.create_connection(listener.getsockname()[:2], timeout=1).close()
        thread.join(5)
        listener.close()


def send_requests(port: int, request: bytes = REQUEST, **options: Any) -> Any:
    """Send 3 requests, however long that takes, and return the target's result."""
    load = LoadGenerator(
        [(LOOPBACK, port)], [request], [0] * 3, connections=1, is_looping=False, **options
    )
    return load.run(duration_ns=LONG_NS)["targets"][0]


def failures(found: dict[str, dict[str, int]]) -> dict[str, int]:
    return {name: count for name, count in found["failed"].items() if count}


def test_responses_hits_and_bytes_are_counted_for_each_target() -> None:
    miss = RESPONSE.replace(b"; hit; ttl=9", b"; fwd=miss")
    with serving_response(RESPONSE) as one, serving_response(miss) as other:
        load = LoadGenerator(
            [(LOOPBACK, one), (LOOPBACK, other)],
            [REQUEST],
            [0] * 1_000,
            connections=4,
            is_looping=False,
        )
        found = load.run(duration_ns=LONG_NS)
    first, second = found["targets"]
    assert first["responses"] > 0
    assert first["hits"] == first["responses"]
    assert first["bytes"] == 5 * first["responses"]
    assert sum(first["counts"].values()) == first["responses"]
    assert second["responses"] > 0
    assert second["hits"] == 0
    assert not failures(first)
    assert load.progress() == (first["responses"] + second["responses"], 0) == (1_000, 0)


@pytest.mark.slow
def test_a_rate_is_kept_and_latency_counts_from_when_a_request_was_due() -> None:
    """With one connection, 20 ms responses and 100 requests/s, each request waits longer."""

    def respond_slowly(connection: socket.socket) -> None:
        while connection.recv(1_000):
            time.sleep(0.02)
            connection.sendall(RESPONSE)

    with serving(respond_slowly) as port:
        load = LoadGenerator([(LOOPBACK, port)], [REQUEST], [0], connections=1)
        found = load.run(duration_ns=1_000_000_000, rate_per_s=100)
    target = found["targets"][0]
    assert 100 - 2 <= target["responses"] <= 100
    assert found["unsent"] == 0
    # A generator that measures from the write would see 20 ms each time.
    assert target["longest_ns"] > 500_000_000


def test_a_rate_that_the_server_can_serve_is_met() -> None:
    with serving_response(RESPONSE) as port:
        load = LoadGenerator([(LOOPBACK, port)], [REQUEST], [0], connections=8)
        found = load.run(duration_ns=500_000_000, rate_per_s=400, warm_ns=100_000_000)
    assert 200 - 2 <= found["targets"][0]["responses"] + found["unsent"] <= 201


def test_requests_go_out_in_their_order_and_only_once() -> None:
    seen = []

    def respond_in_order(connection: socket.socket) -> None:
        while data := connection.recv(1_000):
            seen.append(data.split()[1])
            connection.sendall(RESPONSE)

    requests = [b"GET /%d HTTP/1.1\r\nHost: x\r\n\r\n" % number for number in range(5)]
    order = [0, 3, 1, 1, 4, 2]
    with serving(respond_in_order) as port:
        load = LoadGenerator([(LOOPBACK, port)], requests, order, connections=1, is_looping=False)
        found = load.run(duration_ns=LONG_NS)
    assert seen == [b"/%d" % number for number in order]
    assert found["targets"][0]["responses"] == len(order)


@pytest.mark.parametrize(
    ("response", "why"),
    [
        (b"HTTP/1.1 503 Full\r\nContent-Length: 0\r\n\r\n", "status"),
        (b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nabc", "invalid"),
        (b"SSH-2.0-OpenSSH_9.2 Debian\r\n\r\n", "invalid"),
        (b"HTTP/1.1 200 OK\r\n\r\n", "invalid"),
    ],
)
def test_a_wrong_response_is_a_failure_of_its_kind(response: bytes, why: str) -> None:
    with serving_response(response) as port:
        found = send_requests(port)
    assert found["responses"] == 0
    assert failures(found).keys() == {why}


def test_a_cut_response_is_a_failure_and_the_next_connection_is_tried() -> None:
    def cut(connection: socket.socket) -> None:
        connection.recv(1_000)
        connection.sendall(RESPONSE[:-1])

    with serving(cut) as port:
        found = send_requests(port)
    assert found["responses"] == 0
    assert failures(found)["broken"] > 1


def test_silence_is_a_timeout() -> None:
    def say_nothing(connection: socket.socket) -> None:
        connection.recv(1_000)
        with contextlib.suppress(TimeoutError):
            connection.recv(1_000)

    with serving(say_nothing) as port:
        found = send_requests(port, timeout_ms=100)
    assert failures(found).keys() == {"timeout"}


@pytest.mark.slow
def test_closed_port_counts_as_refused_and_due_requests_as_unsent() -> None:
    port = reserve_port()
    load = LoadGenerator([(LOOPBACK, port)], [REQUEST], [0], connections=2, timeout_ms=200)
    found = load.run(duration_ns=2_000_000_000, rate_per_s=10)
    assert found["targets"][0]["refused"] >= 2
    assert 18 <= found["unsent"] <= 20


@pytest.mark.parametrize("size", [1, 3, 7, 1_000])
def test_a_chunked_response_may_come_in_any_pieces(size: int) -> None:
    head = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n"
    response = head + b"5\r\nhello\r\n1a;x=y\r\n" + b"z" * 26 + b"\r\n0\r\nSome: trailer\r\n\r\n"

    def respond_in_pieces(connection: socket.socket) -> None:
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        while connection.recv(1_000):
            for at in range(0, len(response), size):
                connection.sendall(response[at : at + size])

    with serving(respond_in_pieces) as port:
        found = send_requests(port)
    assert found["responses"] > 1
    assert found["bytes"] == 31 * found["responses"]
    assert not failures(found)


def test_frames_need_their_marker() -> None:
    good, bad = b"\0\0\0\x08{ok:yes}", b"\0\0\0\x07{ok:no}"
    for response, count in ((good, 1), (bad, 0)):
        with serving_response(response) as port:
            frame = b"\0\0\0\x02{}"
            found = send_requests(port, frame, marker=b"ok:yes")
        assert bool(found["responses"]) == bool(count)
        assert bool(failures(found)) != bool(count)


def test_a_load_can_be_ended_early() -> None:
    with serving_response(RESPONSE) as port:
        load = LoadGenerator([(LOOPBACK, port)], [REQUEST], [0], connections=1)
        thread = threading.Timer(0.1, load.stop)
        thread.start()
        load.run(duration_ns=3_600 * 10**9)  # If this is not stopped, the test times out.
        thread.join()
