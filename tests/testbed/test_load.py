"""Tests that the load generator counts correct, wrong, late, truncated and refused requests."""

from __future__ import annotations

import contextlib
import socket
import threading
import time
from array import array
from collections.abc import Callable, Iterator
from typing import Any

import pytest
import uvloop

from neuro.cli.test.bench import print_report
from neuro.testbed.load.generator import LoadReport, run_load
from neuro.testbed.load.stats import NodeStats
from neuro.testbed.load.worker import Job, JobResult, Worker
from neuro.testbed.load.workload import Workload
from tests.support.ports import reserve_port

RESPONSE = (
    b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\nCache-Status: NeuroCache; hit; ttl=9\r\n\r\nhello"
)
REQUEST = b"GET / HTTP/1.1\r\nHost: x\r\n\r\n"


def serving_response(response: bytes) -> contextlib.AbstractContextManager[int]:
    """Run a server that always sends the same response, and yield its port."""

    def respond(connection: socket.socket) -> None:
        while connection.recv(1_000):
            connection.sendall(response)

    return serving(respond)


@contextlib.contextmanager
def serving(serve: Callable[[socket.socket], None]) -> Iterator[int]:
    """Run a server that passes one connection at a time to `serve`, and yield its port."""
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


def run(job: Job) -> JobResult:
    return uvloop.run(Worker(job).run())


def send_requests(port: int, request: bytes = REQUEST, **options: Any) -> NodeStats:
    """Send 3 requests, however long that takes, and return the target's result."""
    return run(Job([port], [request], [0] * 3, 60, **options)).targets[0]


@pytest.mark.slow
def test_responses_hits_and_bytes_of_two_workers_are_counted_for_each_node() -> None:
    miss = RESPONSE.replace(b"; hit; ttl=9", b"; fwd=miss")
    workload = Workload("test", "", [REQUEST], array("I", [0] * 200), is_looping=False)
    with serving_response(RESPONSE) as one, serving_response(miss) as other:
        report = run_load(workload, [(1, one), (2, other)], duration_s=60, connections=2, workers=2)
    counts = [(node.responses, node.hits, node.bytes, node.latency.count) for node in report.nodes]
    assert counts == [(100, 100, 500, 100), (100, 0, 500, 100)]
    assert report.total().errors == 0


@pytest.mark.parametrize(
    "response",
    [
        b"HTTP/1.1 103 Early Hints\r\n\r\n" + RESPONSE,
        RESPONSE.replace(b"OK", b"OK\r\nConnection: close"),
    ],
)
def test_interim_responses_and_announced_closes_are_not_failures(response: bytes) -> None:
    with serving_response(response) as port:
        found = send_requests(port)
    assert (found.responses, found.bytes, found.failed) == (3, 15, {})


@pytest.mark.slow
def test_a_rate_is_kept_and_latency_counts_from_when_a_request_was_due() -> None:
    """With one connection, 20 ms responses and 100 requests/s, each request waits longer."""

    def respond_slowly(connection: socket.socket) -> None:
        while connection.recv(1_000):
            time.sleep(0.02)
            connection.sendall(RESPONSE)

    with serving(respond_slowly) as port:
        found = run(Job([port], [REQUEST], [0], 1, is_looping=True, rate_per_s=100))
    target = found.targets[0]
    assert 100 - 2 <= target.responses <= 100
    assert found.unsent == 0
    # A generator that measures from the write would see 20 ms each time.
    assert target.latency.longest_ns > 500_000_000


def test_a_rate_that_the_server_can_serve_is_met() -> None:
    with serving_response(RESPONSE) as port:
        found = run(Job([port], [REQUEST], [0], 0.5, is_looping=True, rate_per_s=400, warm_s=0.1))
    assert 200 - 2 <= found.targets[0].responses + found.unsent <= 201


def test_requests_go_out_in_their_order_and_only_once() -> None:
    seen = []

    def respond_in_order(connection: socket.socket) -> None:
        while data := connection.recv(1_000):
            seen.append(data.split()[1])
            connection.sendall(RESPONSE)

    requests = [b"GET /%d HTTP/1.1\r\nHost: x\r\n\r\n" % number for number in range(5)]
    order = [0, 3, 1, 1, 4, 2]
    with serving(respond_in_order) as port:
        found = run(Job([port], requests, order, 60))
    assert seen == [b"/%d" % number for number in order]
    assert found.targets[0].responses == len(order)


@pytest.mark.parametrize(
    ("response", "why"),
    [
        (b"HTTP/1.1 503 Full\r\nContent-Length: 0\r\n\r\n", "status"),
        (b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nabc", "invalid"),
        (b"SSH-2.0-OpenSSH_9.2 Debian\r\n\r\n", "invalid"),
    ],
)
def test_a_wrong_response_is_a_failure_of_its_kind(response: bytes, why: str) -> None:
    with serving_response(response) as port:
        found = send_requests(port)
    assert found.responses == 0
    assert found.failed.keys() == {why}


def test_a_cut_response_is_a_failure_and_the_next_connection_is_tried() -> None:
    def cut(connection: socket.socket) -> None:
        connection.recv(1_000)
        connection.sendall(RESPONSE[:-1])

    with serving(cut) as port:
        found = send_requests(port)
    assert found.responses == 0
    assert found.failed["broken"] > 1


def test_trace_ends_with_its_last_request_although_a_node_is_down() -> None:
    with serving_response(RESPONSE) as port:
        found = run(Job([port, reserve_port()], [REQUEST], [0] * 3, 3_600, connections=2))
    assert [target.responses for target in found.targets] == [3, 0]


def test_silence_is_a_timeout() -> None:
    def say_nothing(connection: socket.socket) -> None:
        connection.recv(1_000)
        with contextlib.suppress(TimeoutError):
            connection.recv(1_000)

    with serving(say_nothing) as port:
        found = send_requests(port, timeout_s=0.1)
    assert found.failed.keys() == {"timeout"}


@pytest.mark.slow
def test_closed_port_counts_as_refused_and_due_requests_as_unsent() -> None:
    port = reserve_port()
    found = run(Job([port], [REQUEST], [0], 0.5, connections=2, is_looping=True, rate_per_s=40))
    assert found.targets[0].refused_connections >= 2
    assert 18 <= found.unsent <= 20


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
    assert found.responses > 1
    assert found.bytes == 31 * found.responses
    assert not found.failed


def test_frames_need_their_marker() -> None:
    good, bad = b"\0\0\0\x08{ok:yes}", b"\0\0\0\x07{ok:no}"
    for response, count in ((good, 1), (bad, 0)):
        with serving_response(response) as port:
            frame = b"\0\0\0\x02{}"
            found = send_requests(port, frame, marker=b"ok:yes")
        assert bool(found.responses) == bool(count)
        assert bool(found.failed) != bool(count)


@pytest.mark.parametrize(("utilization", "warns"), [(0.5, False), (0.95, True)])
def test_report_warns_if_the_generator_is_the_bottleneck(
    utilization: float, warns: bool, capsys: pytest.CaptureFixture[str]
) -> None:
    print_report(LoadReport("hits", "", 1, 1, 0, utilization=utilization, nodes=[NodeStats(1)]))
    assert ("bottleneck" in capsys.readouterr().out) == warns
