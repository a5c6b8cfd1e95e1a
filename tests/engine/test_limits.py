"""Engine limits and lifecycle: timeouts, capacity limits, drain, stop and statistics."""

from __future__ import annotations

import errno
import os
import socket
import struct
import time
from collections.abc import Iterator

import pytest

from neuro._core.engine import OUTCOME_MISS, ClosedEvent, Engine, RequestEvent
from neuro._core.slab import Slab
from neuro.errors import InvalidArgument, SlabBusy
from tests.engine.engine_driver import HOST, EngineDriver, listen_settings
from tests.support.ports import needs_ipv6
from tests.support.waiting import DEADLINE_S

TEXT = b"PROXY TCP4 192.0.2.7 127.0.0.1 4660 80\r\n"
ADDRESSES = (
    socket.inet_aton("192.0.2.7") + socket.inet_aton("127.0.0.1") + struct.pack(">HH", 4660, 80)
)
MAGIC = b"\r\n\r\n\0\r\nQUIT\n"
BINARY = MAGIC + b"\x21\x11" + struct.pack(">H", 12 + 8) + ADDRESSES + b"\x20\0\x05\x01\0\0\0\0"
LOCAL = MAGIC + b"\x20\0\0\0"
GET = f"GET /cache/a HTTP/1.1\r\nHost: {HOST}\r\n\r\n".encode()


def test_head_that_does_not_end_in_time_gets_408() -> None:
    with EngineDriver(header_timeout_ms=80) as driver:
        client = driver.client()
        client.send(b"GET /a HTTP/1.1\r\nHo")
        response = client.read_response()
        assert (response.status, response.get(b"Connection")) == (408, b"close")
        client.assert_closed()
        assert driver.stats()["rejected_408"] == 1


def test_dripping_bytes_does_not_extend_the_head_deadline() -> None:
    with EngineDriver(header_timeout_ms=150) as driver:
        client = driver.client()
        client.socket.settimeout(0.02)
        client.send(b"GET /")
        received = b""
        while not received:
            client.send(b"a")
            try:
                received = client.socket.recv(1000)
            except TimeoutError:
                continue
        assert received.startswith(b"HTTP/1.1 408")


@pytest.mark.slow
def test_idle_connection_is_closed_silently() -> None:
    with EngineDriver(idle_timeout_ms=3_000) as driver:
        driver.put("/a")
        client = driver.client()
        silent = driver.client()
        client.get("/a")
        assert client.read_response().status == 200
        client.assert_closed()
        silent.assert_closed()
        assert driver.stats()["timeouts_idle"] == 2


def test_body_that_stalls_gets_408_and_ends_the_request() -> None:
    with EngineDriver(body_timeout_ms=80) as driver:
        client = driver.client()
        client.send(b"PUT /cache/up HTTP/1.1\r\nHost: h\r\nContent-Length: 10\r\n\r\n")
        request = driver.next_request().request
        driver.engine.read(request, 10)
        assert client.read_response().status == 408
        client.assert_closed()
        assert not driver.next_event(ClosedEvent, request).is_complete
        assert driver.stats()["timeouts_body"] == 1


@pytest.mark.slow
def test_waiting_for_python_has_no_deadline_of_the_engine() -> None:
    with EngineDriver(
        idle_timeout_ms=3_000, body_timeout_ms=3_000, header_timeout_ms=3_000
    ) as driver:
        waiting = driver.client()
        waiting.get("/cache/a")
        request = driver.next_request().request
        other = driver.client()
        other.assert_closed()  # Several scans have run since the idle timeout.
        driver.respond_in_full(request)
        assert waiting.read_response().status == 200


def test_client_that_takes_no_byte_is_aborted() -> None:
    with EngineDriver(send_timeout_ms=100) as driver:
        driver.put("/a", os.urandom(8 << 20))
        client = driver.client(receive_bytes=4096)
        client.get("/a")
        driver.wait_for_stat("timeouts_send", 1)
        client.assert_cut()


def test_connections_beyond_the_bound_get_503() -> None:
    with EngineDriver(connections_max=3) as driver:
        driver.put("/a")
        kept = [driver.client() for _ in range(3)]
        for client in kept:
            client.get("/held")
        driver.wait_for_stat("requests_in_flight", 3)
        refused = driver.client()
        response = refused.read_response()
        assert (response.status, response.get(b"Retry-After")) == (503, b"1")
        refused.assert_closed()
        kept[0].reset()
        driver.wait_for_stat("connections_open", 2)
        again = driver.client()
        again.get("/a")
        assert again.read_response().status == 200
        assert driver.stats()["connections_refused"] == 1


def test_longest_idle_connection_is_evicted() -> None:
    with EngineDriver(connections_max=100) as driver:
        driver.put("/a")
        clients = [driver.client() for _ in range(100)]
        # The oldest connections are the most recently active ones.
        for client in reversed(clients):
            client.get("/a")
            client.read_response()
        busy = clients.pop()
        busy.get("/held")
        request = driver.next_origin_request()
        time.sleep(0.01)  # The engine orders idle clients with millisecond resolution.
        for idle in reversed(clients[-80:]):
            newcomer = driver.client()
            newcomer.get("/a")
            assert newcomer.read_response().status == 200
            idle.assert_closed()
        clients[0].get("/a")
        assert clients[0].read_response().status == 200
        request.respond(b"late")
        assert busy.read_response().status == 200
        assert driver.stats()["connections_refused"] == 0


def test_address_with_most_connections_is_evicted_only_for_others() -> None:
    with EngineDriver(connections_max=8) as driver:
        driver.put("/a")
        for _ in range(8):
            driver.client().send(b"GET /a HTTP/1.1\r\n")  # These headers are never completed.
        assert driver.client().read_response().status == 503
        for number in range(2, 5):
            other = driver.client(address=f"127.0.0.{number}")
            other.get("/a")
            assert other.read_response().status == 200


def test_requests_beyond_the_bound_get_503_and_hits_continue() -> None:
    with EngineDriver(requests_in_flight_max=2) as driver:
        driver.put("/a")
        waiting = [driver.client() for _ in range(2)]
        for number, client in enumerate(waiting):
            client.get(f"/held?{number}")
        requests = [driver.next_origin_request() for _ in waiting]
        client = driver.client()
        client.get("/miss")
        response = client.read_response()
        assert (response.status, response.get(b"Retry-After")) == (503, b"1")
        assert response.get(b"Connection") is None
        client.get("/a")
        assert client.read_response().body == b"hello"
        assert driver.stats()["shed"] == 1
        for request in requests:
            request.respond(b"late")
        assert [each.read_response().body for each in waiting] == [b"late"] * 2
        client.get("/miss")
        assert client.read_response().body == b"origin: /miss"


def test_full_access_ring_drops_and_counts() -> None:
    with EngineDriver(access_ring_count=8) as driver:
        driver.put("/a")
        client = driver.client()
        for _ in range(20):
            client.get("/a")
            client.read_response()
        driver.wait_for_stat("access_dropped", 12)
        assert len(driver.poll_access()) == 8 * 64
        client.get("/a")
        client.read_response()
        driver.wait_for_stat("access_recorded", 9)


def test_access_ring_can_be_off() -> None:
    with EngineDriver(access_ring_count=0) as driver:
        driver.put("/a")
        client = driver.client()
        client.get("/a")
        client.read_response()
        assert driver.poll_access() == b""
        assert driver.stats()["access_dropped"] == 0


def test_drain_finishes_what_is_in_flight_and_takes_nothing_new() -> None:
    with EngineDriver() as driver:
        driver.put("/a", b"x" * 100)
        idle = driver.client()
        idle.get("/a")
        idle.read_response()
        busy = driver.client()
        busy.get("/held")
        request = driver.next_origin_request()
        half = driver.client()
        half.send(b"GET /a HTTP/1.1\r\n")
        driver.wait_for_stat("connections_open", 3)
        received = len(f"GET /a HTTP/1.1\r\nHost: {HOST}\r\n\r\nGET /held HTTP/1.1\r\n")
        received += len(f"Host: {HOST}\r\n\r\nGET /a HTTP/1.1\r\n")
        driver.wait_for_stat("bytes_received", received)
        driver.engine.drain()
        idle.assert_closed()
        with pytest.raises(ConnectionRefusedError):
            driver.client()
        half.send(f"Host: {HOST}\r\n\r\n".encode())
        assert half.read_response().get(b"Connection") == b"close"
        half.assert_closed()
        request.respond(b"late")
        assert busy.read_response().get(b"Connection") == b"close"
        busy.assert_closed()
        for client in (half, busy):
            client.close()
        driver.wait_for_stat("connections_open", 0)


def test_stop_ends_open_connections_and_reports_each_request_once() -> None:
    with EngineDriver(thread_count=2) as driver:
        clients = [driver.client() for _ in range(8)]
        for client in clients:
            client.get("/cache/a")
        requests = {driver.next_request().request for _ in clients}
        driver.engine.stop()
        closed = [driver.next_event(ClosedEvent) for _ in clients]
        assert {event.request for event in closed} == requests
        assert not any(event.is_complete for event in closed)
        driver.assert_not_forwarded()
        for client in clients:
            client.assert_cut()
        driver.engine.stop()
        assert not driver.engine.respond(requests.pop(), 200, b"", length=0, outcome=OUTCOME_MISS)


def test_slab_is_busy_while_an_engine_runs_on_it() -> None:
    slab = Slab(8 << 20)
    engine = Engine(slab, listen_settings(port=0))
    with pytest.raises(SlabBusy):
        slab.close()
    engine.stop()
    slab.close()


def test_address_errors_show_at_creation() -> None:
    slab = Slab(8 << 20)
    taken = socket.socket()
    taken.bind(("127.0.0.1", 0))
    taken.listen()
    with pytest.raises(OSError, match="127.0.0.1") as caught:
        Engine(slab, listen_settings(port=taken.getsockname()[1]))
    assert caught.value.errno == errno.EADDRINUSE
    taken.close()
    for options in (
        {"host": "localhost"},
        {"thread_count": 0},
        {"connections_max": 0},
        {"access_ring_count": 3},
        {"requests_in_flight_max": 20_000},
        {"port": 70_000},
    ):
        with pytest.raises(InvalidArgument):
            Engine(slab, listen_settings(**{"port": 0, **options}))  # type: ignore[arg-type]
    slab.close()


@needs_ipv6
def test_ipv6_clients_are_served() -> None:
    with (
        EngineDriver(host="::1") as driver,
        socket.create_connection(("::1", driver.engine.port)) as connection,
    ):
        connection.sendall(b"GET /cache/a HTTP/1.1\r\nHost: [::1]\r\n\r\n")
        event = driver.next_request()
        assert (event.peer_address, event.peer_is_loopback) == ("::1", True)


@pytest.mark.slow
def test_thousands_of_connections_over_several_threads() -> None:
    with EngineDriver(thread_count=3, connections_max=4096) as driver:
        body = driver.put("/a", os.urandom(3000))
        clients = [driver.client() for _ in range(1500)]
        for _ in range(2):
            for client in clients:
                client.get("/a")
            for client in clients:
                assert client.read_response().body == body
        assert driver.stats()["connections_open"] == 1500
        for client in clients:
            client.close()
        driver.wait_for_stat("connections_open", 0)


def test_out_of_descriptors_pauses_accepting_and_recovers() -> None:
    resource = pytest.importorskip("resource")
    with EngineDriver() as driver:
        driver.put("/a")
        before = resource.getrlimit(resource.RLIMIT_NOFILE)
        first = driver.client()
        first.get("/cache/a")  # An idle connection would be evicted.
        request = driver.next_request().request
        used = max(int(name) for name in os.listdir("/proc/self/fd"))
        waiting = socket.socket()
        resource.setrlimit(resource.RLIMIT_NOFILE, (used + 2, before[1]))
        try:
            spare = []
            try:
                while True:
                    spare.append(os.dup(0))
            except OSError as error:
                assert error.errno == errno.EMFILE
            waiting.connect(("127.0.0.1", driver.engine.port))
            # Send immediately, because an idle connection would be evicted next.
            waiting.sendall(f"GET /a HTTP/1.1\r\nHost: {HOST}\r\n\r\n".encode())
            driver.respond_in_full(request)
            assert first.read_response().status == 200
        finally:
            resource.setrlimit(resource.RLIMIT_NOFILE, before)
            for descriptor in spare:
                os.close(descriptor)
        waiting.settimeout(DEADLINE_S)
        assert waiting.recv(100).startswith(b"HTTP/1.1 200")
        waiting.close()


# -- The PROXY protocol header, however its bytes are split.


@pytest.fixture
def driver() -> Iterator[EngineDriver]:
    with EngineDriver(proxy_protocol=1, trusted=["127.0.0.0/8"]) as driver:
        yield driver


def send_pieces(driver: EngineDriver, *pieces: bytes) -> RequestEvent:
    client = driver.client()
    for piece in pieces:
        client.send(piece)
    return driver.next_request()


@pytest.mark.parametrize("header", [TEXT, BINARY], ids=["v1", "v2"])
def test_the_named_client_is_the_peer_wherever_the_bytes_are_split(
    driver: EngineDriver, header: bytes
) -> None:
    for at in range(len(header) + 1):
        event = send_pieces(driver, header[:at], header[at:] + GET)
        assert (event.peer_address, event.peer_port) == ("192.0.2.7", 4660)
        assert event.client_address == "192.0.2.7"
        assert not event.peer_is_loopback
        assert event.scheme == (b"https" if header == BINARY else b"http")


@pytest.mark.parametrize("header", [TEXT, BINARY], ids=["v1", "v2"])
def test_proxy_header_may_arrive_bytewise_and_applies_to_all_requests(
    driver: EngineDriver, header: bytes
) -> None:
    client = driver.client()
    for byte in header + GET:
        client.send(bytes((byte,)))
    for _ in range(2):
        event = driver.next_request()
        assert event.peer_address == "192.0.2.7"
        driver.respond_in_full(event.request)
        driver.next_event(ClosedEvent)
        assert client.read_response().status == 200
        client.send(GET)
    driver.next_request()


def test_local_command_keeps_the_peer_address(driver: EngineDriver) -> None:
    assert send_pieces(driver, LOCAL + GET).peer_address == "127.0.0.1"
    assert send_pieces(driver, b"PROXY UNKNOWN\r\n" + GET).peer_address == "127.0.0.1"


@pytest.mark.parametrize(
    "start", [GET, TEXT[1:] + GET, BINARY.replace(b"\x21", b"\x31") + GET], ids=["none", "v1", "v2"]
)
def test_without_a_header_a_proxy_is_rejected(driver: EngineDriver, start: bytes) -> None:
    client = driver.client()
    client.send(start)
    assert client.read_response().status == 400
    client.assert_closed()
    driver.assert_not_forwarded()


@pytest.mark.parametrize("start", [TEXT[:-1], BINARY[:-1]], ids=["v1", "v2"])
def test_an_unfinished_header_is_not_waited_for_long(start: bytes) -> None:
    with EngineDriver(proxy_protocol=1, header_timeout_ms=500, trusted=["127.0.0.0/8"]) as driver:
        client = driver.client()
        client.send(start)
        assert client.read_response().status == 408


@pytest.mark.parametrize("header", [TEXT, BINARY], ids=["v1", "v2"])
def test_untrusted_peer_cannot_set_the_client_address(header: bytes) -> None:
    with EngineDriver(proxy_protocol=1, trusted=["192.0.2.0/24"]) as driver:
        client = driver.client()
        client.send(header + GET)
        assert client.read_response().status == 400
        assert send_pieces(driver, GET).peer_address == "127.0.0.1"
