"""Denial-of-service attacks on the node's CPU, memory and origin (attacks 37, 38 and 43 to 46)."""

from __future__ import annotations

import contextlib
import itertools
import random
import socket
import struct
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.engine.engine_driver import Client
from tests.support.attack_target import FRESH, HOST, Target, is_hit
from tests.support.node_process import DEADLINE_S, wait_until
from tests.support.ranges import Span, parse_range
from tests.support.recording_origin import RecordedRequest, build_response

Start = Callable[..., contextlib.AbstractContextManager[Target]]
MIB = 1 << 20
SHORT = (
    *("--set", "edge.header_timeout=1s", "--set", "edge.body_timeout=1s"),
    *("--set", "edge.send_timeout=1s", "--set", "edge.idle_timeout=1s"),
)


def get_large(path: bytes) -> bytes:
    return b"GET " + path + b" HTTP/1.1\r\n" + HOST + b"\r\n"


@pytest.mark.slow
def test_slow_clients_are_aborted_and_others_do_not_notice(start_target: Start) -> None:
    """Attack 37: slow headers, stalled bodies, clients that never read, and idle clients."""
    with start_target(*SHORT, "--memory", "64MiB") as target:
        path = target.fresh_path("large")
        target.origin.responses[path] = build_response(bytes(8 * MIB), FRESH)
        target.get(path)
        started = time.monotonic()

        head = target.client()
        with pytest.raises(OSError):  # noqa: PT011 (reset or broken pipe)
            for byte in get_large(path)[:-1] * 100:
                head.send(bytes([byte]))
                time.sleep(0.05)
                assert time.monotonic() - started < 60

        body = target.client()
        body.send(b"POST /stalled HTTP/1.1\r\n" + HOST + b"Content-Length: 9\r\n\r\nx")
        assert body.read_response().status == 408
        body.assert_closed()
        head.close()
        body.close()

        reader = Client(target.node.edge.port, receive_bytes=4096)
        reader.send(get_large(path) * 4)
        reader.read_head()  # The count below is also 0 until the node accepts this connection.
        wait_until(lambda: connection_count(target) == 0, "slow reader and idle ones are cut")
        reader.assert_cut()
        reader.close()
        assert target.origin.count(b"/stalled") == 0
        assert is_hit(target.get(path))


def connection_count(target: Target) -> int:
    """Return the number of open client connections, excluding this query's."""
    _, document = target.node.get_json("/api/v1/status")
    return int(document["edge"]["connections_open"])


@pytest.mark.slow
def test_thousand_idle_and_dripping_connections_hold_few_buffers(start_target: Start) -> None:
    """Attack 37: memory per connection is bounded, and hits are still served."""
    with start_target() as target, contextlib.ExitStack() as stack:
        path = target.fresh_path("hot")
        target.origin.responses[path] = build_response(b"hot", FRESH)
        target.get(path)
        for number in range(1000):
            client = stack.enter_context(contextlib.closing(target.client()))
            if number % 2:
                client.send(b"GET /slow HTTP/1.1\r\nHost: site.te")
        assert is_hit(target.get(path))
        assert target.node.read_metric("buffer_bytes") < 1000 * 16_384


@pytest.mark.slow
def test_unread_pipelines_are_bounded(start_target: Start) -> None:
    """Attack 37: a client that pipelines endlessly and never reads gets backpressure."""
    with start_target() as target, contextlib.ExitStack() as stack:
        path = target.fresh_path("unread")
        target.origin.responses[path] = build_response(bytes(1000), FRESH)
        target.get(path)
        for _ in range(20):
            client = Client(target.node.edge.port, receive_bytes=4096)
            stack.enter_context(contextlib.closing(client))
            client.socket.setblocking(False)
            with pytest.raises(BlockingIOError):
                for _ in range(10_000):
                    client.socket.sendall(get_large(path) * 100)
            assert is_hit(target.get(path))


@pytest.mark.parametrize(
    ("data", "status"),
    [
        (b"GET /" + b"a" * 8_192 + b" HTTP/1.1\r\n" + HOST + b"\r\n", 414),
        (b"GET /a HTTP/1.1\r\n" + HOST + b"A: " + b"b" * 33_000 + b"\r\n\r\n", 431),
        (b"GET /a HTTP/1.1\r\n" + HOST + (b"A: " + b"b" * 1000 + b"\r\n") * 33 + b"\r\n", 431),
        (b"GET /a HTTP/1.1\r\n" + HOST + b"A: b\r\n" * 100 + b"\r\n", 431),
        (b"GET /a HTTP/1.1\r\n" + HOST + b"A" * 33_000 + b": b\r\n\r\n", 431),
    ],
)
def test_oversized_head_is_rejected(target: Target, data: bytes, status: int) -> None:
    """Attack 38."""
    target.assert_rejected(data, status)


RANGES = [
    b"0-," * 1000 + b"0-",
    b"0-1," * 1000 + b"0-1",
    b",".join(b"%d-" % number for number in range(1000)),
    b"0-9,5-14,0-9,-5",
    b"-1000000," * 500 + b"-1",
]


@pytest.mark.parametrize("ranges", RANGES, ids=[str(index) for index in range(len(RANGES))])
@pytest.mark.parametrize("is_cached", [False, True])
def test_many_ranges_never_multiply_a_body(target: Target, ranges: bytes, is_cached: bool) -> None:
    """Attack 43."""
    path = target.fresh_path("ranges")
    body = bytes(range(256)) * 40
    target.origin.responses[path] = build_response(body, FRESH, b'ETag: "1"')
    if is_cached:
        target.get(path)
    for _ in range(2):
        response = target.get(path, b"Range: bytes=" + ranges)
        if ranges == b"0-9,5-14,0-9,-5":  # Few enough to be served. Overlapping ranges are merged.
            assert response.status == 206
            assert response.body.count(body[:15]) == response.body.count(body[-5:]) == 1
            assert len(response.body) < 500
        else:
            assert (response.status, response.body) == (200, body)


def test_range_of_a_huge_file_is_not_more_than_that_for_the_origin(target: Target) -> None:
    """Attack 44: an origin with range support sends slices. Any other stops when the client leaves."""
    size = 10 << 30
    path, other = target.fresh_path("huge"), target.fresh_path("huge")
    sent = {path: 0, other: 0}
    has_ended = threading.Event()

    def respond(request: RecordedRequest) -> None:
        span = parse_range(request.get(b"Range") or b"", size)
        if request.target == path and isinstance(span, Span):
            lines = [b"HTTP/1.1 206 Partial Content", FRESH, b'ETag: "huge"']
            lines += [b"Content-Range: " + span.content_range(size)]
            lines += [b"Content-Length: %d" % span.length, b"", b""]
            request.send(b"\r\n".join(lines) + bytes(span.length))
            sent[path] += span.length
            return
        try:
            request.send(b"HTTP/1.1 200 OK\r\n" + FRESH + b"\r\nContent-Length: %d\r\n\r\n" % size)
            while sent[request.target] < size:
                request.send(bytes(MIB))
                sent[request.target] += MIB
        finally:
            has_ended.set()

    target.origin.responses[path] = target.origin.responses[other] = respond
    for _ in range(3):
        for first in (5, 5 << 30):
            response = target.get(path, b"Range: bytes=%d-%d" % (first, first + 999))
            assert (response.status, response.body) == (206, bytes(1000))
            assert response.get(b"Content-Range") == b"bytes %d-%d/%d" % (first, first + 999, size)
    assert sent[path] <= 2 * MIB
    client = target.client()
    client.send(b"GET " + other + b" HTTP/1.1\r\n" + HOST + b"Range: bytes=5-9\r\n\r\n")
    assert client.read_head().status == 200
    client.read_exactly(100_000)
    client.close()
    assert has_ended.wait(60), "the origin keeps sending after the client left"
    assert sent[other] < 64 * MIB


@pytest.mark.slow
def test_stampede_on_a_cold_url_is_one_request(target: Target) -> None:
    """Attack 45: every client gets every byte."""
    path = target.fresh_path("stampede")
    body = random.Random(45).randbytes(MIB)
    gate = threading.Event()

    def respond(request: RecordedRequest) -> None:
        gate.wait(60)
        request.send(build_response(body, FRESH))

    target.origin.responses[path] = respond
    clients = [target.client() for _ in range(400)]
    for client in clients:
        client.send(get_large(path))
    wait_until(lambda: target.origin.count(path) > 0, "the first request reaches the origin")
    gate.set()
    for client in clients:
        response = client.read_response()
        assert response.status == 200
        assert response.body == body
        client.close()
    assert target.origin.count(path) == 1


@pytest.mark.slow
def test_clients_that_leave_a_stampede_do_not_affect_others(target: Target) -> None:
    """Attack 45: this holds even if the client that started the fetch leaves."""
    path = target.fresh_path("leaving")
    dice = random.Random(45)
    body = dice.randbytes(3 * MIB)

    def respond(request: RecordedRequest) -> None:
        request.send(build_response(body, FRESH)[: -len(body)])
        for at in range(0, len(body), 65_536):
            request.send(body[at : at + 65_536])
            time.sleep(0.005)

    def visit(number: int) -> bool:
        client = target.client()
        client.send(get_large(path))
        if number % 2 == 0:
            response = client.read_response()
            client.close()
            return response.body == body
        left = dice.randrange(len(body))
        option = struct.pack("ii", number % 4 == 1, 0)  # A reset or a normal close.
        client.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, option)
        while left > 0 and (part := client.socket.recv(min(left, 65_536))):
            left -= len(part)
        client.close()
        return True

    target.origin.responses[path] = respond
    with ThreadPoolExecutor(60) as pool:
        assert all(pool.map(visit, reversed(range(60))))
    assert target.origin.count(path) == 1
    assert target.get(path).body == body


def test_stampede_on_an_uncacheable_url_is_not_serialized(target: Target) -> None:
    """Attack 45."""
    path = target.fresh_path("personal")
    arrivals = itertools.count()
    are_concurrent = threading.Event()

    def respond(request: RecordedRequest) -> None:
        # The first response shows that the URL is uncacheable. The later ones are held until 8
        # requests are at the origin together, which never happens if the node serializes them.
        number = next(arrivals)
        if number == 0:
            time.sleep(0.2)
        elif number == 8:
            are_concurrent.set()
        is_concurrent = number == 0 or are_concurrent.wait(DEADLINE_S)
        request.send(
            build_response(b"mine" if is_concurrent else b"serialized", b"Cache-Control: no-store")
        )

    target.origin.responses[path] = respond
    with ThreadPoolExecutor(60) as pool:
        bodies = list(pool.map(lambda _: target.get(path).body, range(60)))
    assert bodies == [b"mine"] * 60


def body_of(path: bytes) -> bytes:
    """Return a body whose content and size are derived from the path."""
    generator = random.Random(path)
    return path + b"|" + generator.randbytes(generator.randint(1, 60_000))


@pytest.mark.slow
def test_flood_of_unique_urls_neither_stops_hits_nor_mixes_bodies(start_target: Start) -> None:
    """Attack 46: 40 times the capacity passes through a slab of the minimum size."""
    with start_target("--memory", "8MiB") as target:
        target.origin.default = lambda request: request.send(
            build_response(body_of(request.target), FRESH)
        )
        hot = b"/hot"
        assert target.get(hot).body == body_of(hot)
        misses = 0

        def flood(first: int) -> None:
            nonlocal misses
            client = target.client()
            for number in range(first, first + 600):
                path = b"/unique-%d" % number
                client.send(get_large(path) + get_large(hot))
                assert client.read_response().body == body_of(path)
                response = client.read_response()
                assert response.body == body_of(hot)
                misses += not is_hit(response)
            client.close()

        with ThreadPoolExecutor(4) as pool:
            list(pool.map(flood, range(0, 2400, 600)))
        assert misses < 24, "the hot object was evicted again and again"
        _, document = target.node.get_json("/api/v1/status")
        # The policy admits a share of the flood that depends on the timing, and evicts for those.
        cache = document["cache"]
        assert cache["outcomes"]["miss"] - cache["objects"] > 1000
        assert cache["evictions"] > cache["objects"]
        assert document["cache"]["bytes"] < 8 * MIB


@pytest.mark.slow
def test_out_of_memory_for_readers_of_many_large_objects_is_no_failure(start_target: Start) -> None:
    """Attack 46: clients that do not read pin all memory, and other clients get their responses.

    The node disconnects the former until they pin at most a quarter of the cache.
    """
    with start_target("--memory", "8MiB", "--set", "cache.object_bytes_max=2MiB") as target:
        target.origin.default = lambda request: request.send(
            build_response(big_body(request.target), FRESH)
        )
        slow = []
        for number in range(12):
            client = Client(target.node.edge.port, receive_bytes=4096)
            client.send(get_large(b"/pinned-%d" % number))
            slow.append(client)
        for number in range(12):
            path = b"/passed-%d" % number
            assert target.get(path).body == big_body(path)
        complete_count = 0
        for number, client in enumerate(slow):
            with contextlib.closing(client), contextlib.suppress(ConnectionResetError):
                assert client.read_response().body == big_body(b"/pinned-%d" % number)
                complete_count += 1
        assert complete_count > 0
        path = b"/after"
        target.get(path)
        wait_until(lambda: is_hit(target.get(path)), "space is free again")


def big_body(path: bytes) -> bytes:
    """Return a 1.5 MB body that is unique to the path."""
    return random.Random(path).randbytes(1_500_000)


@pytest.mark.slow
def test_connections_beyond_the_limit_get_an_error(start_target: Start) -> None:
    """Attack 37."""
    with (
        # With several threads, the last connection could be accepted before an earlier one.
        start_target("--set", "edge.connections_max=50", "--threads", "1") as target,
        contextlib.ExitStack() as stack,
    ):
        for _ in range(50):  # These must be busy, because idle connections would be evicted.
            client = stack.enter_context(contextlib.closing(target.client()))
            client.send(b"GET / HTTP/1.1\r\n")
        with contextlib.closing(target.client()) as late:
            late.socket.settimeout(DEADLINE_S)
            with contextlib.suppress(ConnectionError, socket.timeout):
                late.send(get_large(b"/late"))
            assert late.read_response().status == 503
