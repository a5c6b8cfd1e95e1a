"""HTTP/3 in the engine, tested with aioquic for parity with HTTP/1.1."""

from __future__ import annotations

import os
import socket
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest
from aioquic.h3.connection import encode_frame
from aioquic.quic.logger import QuicLogger
from pylsqpack import Decoder

from neuro._core.engine import (
    OUTCOME_MISS,
    BodyEvent,
    ClosedEvent,
    RequestEvent,
    WritableEvent,
)
from tests.engine.engine_driver import ETAG, HOST, E, EngineDriver
from tests.engine.protocols.http3_streams import BEGIN, HEADERS
from tests.engine.protocols.quic_client import STREAMS_MAX, Http3Response, QuicClient
from tests.engine.proxy_driver import ProxyDriver, buffering, read_exactly, run_proxy
from tests.support.certificates import make_certificate
from tests.support.ports import reserve_port

OWN = make_certificate(HOST)
LARGE = os.urandom(3 << 20)
REQUEST_CANCELLED = 0x10C
NO_ERROR = 0x100
ENABLE_CONNECT_PROTOCOL = 8


@pytest.fixture
def driver() -> Iterator[EngineDriver]:
    with EngineDriver(arena_bytes=64 << 20, thread_count=2) as driver:
        driver.engine.set_certificates([OWN])
        yield driver


@pytest.fixture
def client(driver: EngineDriver) -> QuicClient:
    return connect(driver)


def connect(driver: EngineDriver, **options: object) -> QuicClient:
    client = QuicClient(driver.engine.port, **options)  # type: ignore[arg-type]
    driver.clients.append(client)  # type: ignore[arg-type]
    return client


def put(driver: EngineDriver, path: str, body: bytes) -> None:
    driver.put(key=f"https://{HOST}{path}".encode(), body=body)


def wait_for(driver: EngineDriver, client: QuicClient, kind: type[E]) -> E:
    """Drive the client until the next engine event, and assert its type."""
    client.pump(driver.has_event)
    return driver.next_event(kind)


def count_free_streams(client: QuicClient) -> int:
    return client.quic._remote_max_streams_bidi - len(client.responses)


def next_request(driver: EngineDriver, client: QuicClient) -> RequestEvent:
    return wait_for(driver, client, RequestEvent)


@pytest.mark.slow
def test_hits_of_any_size_ranges_heads_and_validations(
    driver: EngineDriver, client: QuicClient
) -> None:
    put(driver, "/a", b"hello")
    put(driver, "/large", LARGE)
    put(driver, "/empty", b"")
    response = client.get("/a")
    assert (response.status, response.body) == (200, b"hello")
    assert response.get(b"content-length") == b"5"
    assert response.get(b"etag") == ETAG
    assert response.get(b"connection") is None
    assert client.get("/empty").body == b""
    assert client.get("/large").body == LARGE
    part = client.get("/large", ("range", "bytes=5-100004"))
    assert (part.status, part.body) == (206, LARGE[5:100005])
    head = client.get("/large", method="HEAD")
    assert (head.status, head.body) == (200, b"")
    assert head.get(b"content-length") == str(len(LARGE)).encode()
    assert client.get("/a", ("if-none-match", ETAG.decode())).status == 304


def test_headers_are_read_in_each_of_their_forms(driver: EngineDriver, client: QuicClient) -> None:
    """RFC 9204 section 4.5, except the forms that need a dynamic table, which the server lacks."""
    put(driver, "/a", b"hello")
    coded = bytes.fromhex("18c6318c63")  # The letter "a" 8 times (RFC 7541 appendix B).
    texts = [
        (0, b"abc", 3),
        (0, b"a" * 7, 7),
        (0, b"a" * 20, 20),
        (8, coded, 5),
        (8, coded * 2, 10),
    ]
    for never_indexed in (0, 0x10):
        lines = b""
        for is_coded, name, size in texts:
            number = bytes((size,)) if size < 7 else bytes((7, size - 7))
            first = 0x20 | never_indexed | is_coded | number[0]
            lines += bytes((first,)) + number[1:] + name + b"\x85" + coded
        path = bytes((0x51 | never_indexed << 1, 2)) + b"/a"
        agent = bytes((0x5F | never_indexed << 1, 95 - 15, 3)) + b"own"
        head = BEGIN + path + agent + lines
        _, read = Decoder(0, 0).feed_header(0, head)
        assert len(read) == 10
        stream = client.quic.get_next_available_stream_id()
        client.responses[stream] = Http3Response()
        client.quic.send_stream_data(stream, encode_frame(HEADERS, head), end_stream=True)
        assert client.read(stream).body == b"hello"


def test_hundreds_of_requests_on_one_connection(driver: EngineDriver, client: QuicClient) -> None:
    bodies = [os.urandom(100 * number) for number in range(40)]
    for number, body in enumerate(bodies):
        put(driver, f"/{number}", body)
    for _ in range(8):
        responses = client.get_all([f"/{number}" for number in range(40)])
        assert [bytes(response.body) for response in responses] == bodies


def test_a_response_carries_the_ack_and_the_stream_limit(driver: EngineDriver) -> None:
    """Separate packets for them would nearly double the CPU time of a small hit."""
    put(driver, "/a", b"hello")
    log = QuicLogger()
    client = connect(driver, quic_logger=log)
    for _ in range(20):
        client.get("/a")
        for _ in range(2):
            client.turn()
    packets = [
        {frame["frame_type"] for frame in event["data"]["frames"]}
        for event in log.to_dict()["traces"][0]["events"]
        if event["name"] == "quic:packet_received"
    ]
    # Pacing can separate the first responses from their ACKs.
    assert sum(frames >= {"ack", "max_streams", "stream"} for frames in packets) >= 10


@pytest.mark.parametrize("count", [28, 29, STREAMS_MAX])
def test_an_idle_client_may_open_100_streams(
    driver: EngineDriver, client: QuicClient, count: int
) -> None:
    """RFC 9114 section 6.1."""
    put(driver, "/a", b"hello")
    client.get_all(["/a"] * count)
    client.pump(lambda: count_free_streams(client) >= 100)


@pytest.mark.slow
def test_priority_update_may_precede_its_request(driver: EngineDriver, client: QuicClient) -> None:
    """RFC 9218 section 7.2. Chromium does this even for the last streams that it may open."""
    put(driver, "/a", b"hello")
    for _ in range(STREAMS_MAX + 20):
        client.prioritize(client.quic.get_next_available_stream_id(), b"u=0, i")
        assert client.get("/a").body == b"hello"


def test_a_miss_with_an_upload_passes_both_ways(driver: EngineDriver, client: QuicClient) -> None:
    stream = client.begin("/up", method="PUT", is_end=False)
    client.send_body(stream, LARGE[: 1 << 20], is_end=True)
    response = client.read(stream)
    assert (response.status, response.body) == (200, b"origin: /up")
    request = driver.next_origin_request()
    assert (request.method, request.get(b"X-Forwarded-Proto")) == (b"PUT", b"https")
    assert request.body == LARGE[: 1 << 20]


@pytest.mark.slow
def test_nothing_is_missing_where_datagrams_get_lost(
    driver: EngineDriver, client: QuicClient
) -> None:
    put(driver, "/large", LARGE[: 1 << 20])
    client.loss = 0.02
    assert client.get("/large").body == LARGE[: 1 << 20]
    stream = client.begin("/up", method="PUT", is_end=False)
    client.send_body(stream, LARGE[: 1 << 20], is_end=True)
    assert client.read(stream).status == 200
    assert driver.next_origin_request().body == LARGE[: 1 << 20]


def test_unread_request_body_blocks_the_client(driver: EngineDriver, client: QuicClient) -> None:
    stream = client.begin("/cache/up", method="PUT", is_end=False)
    client.send_body(stream, LARGE)
    request = next_request(driver, client)
    quic_stream = client.quic._streams[stream]
    client.pump(lambda: quic_stream.sender.highest_offset == quic_stream.max_stream_data_remote)
    # Other requests continue meanwhile.
    put(driver, "/a", b"hello")
    assert client.get("/a").body == b"hello"
    assert quic_stream.max_stream_data_remote < 100_000
    driver.respond_in_full(request.request, b"no", 413)
    response = client.read(stream)
    client.pump(lambda: response.stop_code is not None)
    assert (response.status, response.body, response.stop_code) == (413, b"no", NO_ERROR)


@pytest.mark.parametrize("body_bytes", [100, 16_000, 30_000, 65_000])
def test_early_response_arrives_completely(driver: EngineDriver, body_bytes: int) -> None:
    """RFC 9114 section 4.1. The small window holds back the response, but not STOP_SENDING."""
    client = connect(driver, max_stream_data=2000)
    stream = client.begin("/cache/up", method="POST", is_end=False)
    driver.respond_in_full(next_request(driver, client).request, LARGE[:body_bytes], 403)
    response = client.read(stream)
    client.pump(lambda: response.stop_code == NO_ERROR)
    assert (response.reset_code, response.body) == (None, LARGE[:body_bytes])


@pytest.mark.parametrize("request_body", [b"", b"ab", b"abcd"])
def test_upload_may_end_early_after_the_response_has_begun(
    driver: EngineDriver, client: QuicClient, request_body: bytes
) -> None:
    """curl ends its request body when it sees an error status. Only a complete body is marked as such."""
    put(driver, "/a", b"hello")
    stream = client.begin("/cache/up", ("content-length", "4"), method="POST", is_end=False)
    request = next_request(driver, client).request
    driver.engine.read(request, 100)
    driver.engine.respond(request, 413, b"", length=2, outcome=OUTCOME_MISS)
    driver.engine.write(request, b"n")
    client.pump(lambda: client.responses[stream].status == 413)
    client.send_body(stream, request_body, is_end=True)
    assert client.get("/a").body == b"hello"
    driver.engine.write(request, b"o")
    driver.engine.finish(request)
    assert client.read(stream).body == b"no"
    # Each request returns the streams that have closed. Eventually, those are all earlier ones.
    client.pump(lambda: client.get("/a").is_over and count_free_streams(client) == STREAMS_MAX - 1)
    parts = []
    while isinstance(event := driver.next_any(), BodyEvent):
        parts.append(event)
    assert b"".join(part.data for part in parts) == request_body
    assert any(part.is_last for part in parts) == (request_body == b"abcd")


@pytest.mark.parametrize("is_request_over", [True, False])
def test_stop_sending_frees_the_request_and_its_stream(
    driver: EngineDriver, client: QuicClient, is_request_over: bool
) -> None:
    stream = client.begin("/cache/up", method="POST", is_end=is_request_over)
    request = next_request(driver, client)
    client.quic.stop_stream(stream, REQUEST_CANCELLED)
    assert client.read(stream).reset_code == REQUEST_CANCELLED
    driver.engine.respond(request.request, 200, b"", length=5, outcome=OUTCOME_MISS)
    assert not wait_for(driver, client, ClosedEvent).is_complete
    client.pump(lambda: client.quic._remote_max_streams_bidi == STREAMS_MAX + 1)


@pytest.mark.slow
def test_stalled_uploads_do_not_block_others(driver: EngineDriver, client: QuicClient) -> None:
    for _ in range(20):
        stalled = client.begin("/cache/stalled", method="PUT", is_end=False)
        client.send_body(stalled, LARGE)
        request = next_request(driver, client)
        driver.engine.read(request.request, 1)  # More data could arrive as two events.
        assert wait_for(driver, client, BodyEvent).data
    stream = client.begin("/cache/up", method="PUT", is_end=False)
    client.send_body(stream, b"hello", is_end=True)
    request = next_request(driver, client)
    driver.engine.read(request.request, 1000)
    assert wait_for(driver, client, BodyEvent).data == b"hello"
    driver.respond_in_full(request.request, b"thanks")
    assert client.read(stream).body == b"thanks"


@pytest.mark.slow
def test_unread_response_blocks_python(driver: EngineDriver, client: QuicClient) -> None:
    stream = client.begin("/cache/long")
    request = next_request(driver, client)
    engine = driver.engine
    assert engine.respond(request.request, 200, b"", length=len(LARGE), outcome=OUTCOME_MISS)
    for start in range(0, len(LARGE), 1 << 16):
        assert engine.write(request.request, LARGE[start : start + (1 << 16)])
    # The client has read nothing, so the node buffers what exceeds the client's window.
    assert not driver.has_event()
    wait_for(driver, client, WritableEvent)
    engine.finish(request.request)
    assert client.read(stream).body == LARGE
    while not isinstance(driver.next_any(), ClosedEvent):
        pass


def test_a_client_that_cancels_ends_the_request(driver: EngineDriver, client: QuicClient) -> None:
    stream = client.begin("/cache/slow")
    next_request(driver, client)
    client.quic.stop_stream(stream, REQUEST_CANCELLED)
    assert not wait_for(driver, client, ClosedEvent).is_complete
    half = client.begin("/cache/half", method="POST", is_end=False)
    next_request(driver, client)
    client.quic.reset_stream(half, REQUEST_CANCELLED)
    assert not wait_for(driver, client, ClosedEvent).is_complete
    put(driver, "/a", b"hello")
    assert client.get("/a").body == b"hello"


def test_a_client_that_vanishes_ends_its_requests(driver: EngineDriver, client: QuicClient) -> None:
    client.begin("/cache/slow")
    request = next_request(driver, client)
    client.quic.close()
    client.send()
    assert not driver.next_event(ClosedEvent, request.request).is_complete
    driver.wait_for_stat("connections_open", 0)


def test_stopping_node_finishes_accepted_requests(driver: EngineDriver, client: QuicClient) -> None:
    idle = connect(driver)
    put(driver, "/a", b"hello")
    assert idle.get("/a").body == b"hello"
    stream = client.begin("/held")
    client.pump(lambda: bool(driver.origin.requests))
    driver.engine.drain()
    while idle.closed is None:
        idle.turn()
    assert idle.closed.error_code == NO_ERROR
    driver.next_origin_request().respond(b"late")
    assert client.read(stream).body == b"late"
    while client.closed is None:
        client.turn()
    assert client.closed.error_code == NO_ERROR


@pytest.fixture
def proxy() -> Iterator[ProxyDriver]:
    with run_proxy() as proxy:
        proxy.engine.set_certificates([OWN])
        yield proxy


@pytest.mark.slow
def test_a_websocket_is_a_stream_of_its_own(proxy: ProxyDriver) -> None:
    """RFC 9220. The origin sees an HTTP/1.1 upgrade request."""
    client = connect(proxy)
    put(proxy, "/a", b"hello")
    client.pump(lambda: client.http.received_settings is not None)
    assert (client.http.received_settings or {})[ENABLE_CONNECT_PROTOCOL] == 1
    headers = ((":protocol", "websocket"), ("sec-websocket-version", "13"))
    stream = client.begin("/chat", *headers, method="CONNECT", is_end=False)
    client.send_body(stream, b"early")
    head = b"sec-websocket-protocol: chat\r\n"
    client.pump(lambda: proxy.engine.stats()["requests"] == 1)
    far = proxy.accept_upgrade(b"hi", head)
    response = client.responses[stream]
    client.pump(lambda: response.body == b"hi")
    assert (response.status, response.get(b"sec-websocket-protocol")) == (200, b"chat")
    assert far.recv(5) == b"early"
    assert client.get("/a").body == b"hello"
    # This exceeds one window in both directions.
    sender = threading.Thread(target=far.sendall, args=(LARGE,))
    sender.start()
    client.pump(lambda: len(response.data) == 2 + len(LARGE))
    sender.join()
    assert response.body[2:] == LARGE
    client.send_body(stream, LARGE[:200_000], is_end=True)
    received = bytearray()
    far.setblocking(False)

    def has_ended() -> bool:
        try:
            while piece := far.recv(1 << 16):
                received.extend(piece)
        except BlockingIOError:
            return False
        return True

    client.pump(has_ended)
    assert received == LARGE[:200_000]
    far.close()
    assert client.read(stream).is_over
    proxy.wait_for_stat("tunnels_open", 0)


@pytest.mark.parametrize("mode", ["always", "off"])
def test_large_upload_reaches_the_origin(mode: str) -> None:
    body = LARGE[:400_000]
    with run_proxy(rules=buffering(mode)) as proxy, ThreadPoolExecutor() as threads:
        proxy.engine.set_certificates([OWN])
        client = connect(proxy)
        stream = client.begin("/", ("content-length", str(len(body))), method="PUT", is_end=False)
        client.send_body(stream, body, is_end=True)
        received = threads.submit(lambda: read_exactly(proxy.accept()[0], len(body)))
        client.pump(received.done)
        assert received.result() == body


def test_connection_migration_works(driver: EngineDriver, client: QuicClient) -> None:
    put(driver, "/large", LARGE[:100_000])
    for _ in range(3):
        assert client.get("/large").body == LARGE[:100_000]
        client.move()
    client.quic.request_key_update()
    assert client.get("/large").body == LARGE[:100_000]


def test_a_handshake_may_arrive_out_of_order(driver: EngineDriver) -> None:
    """Chromium's ClientHello takes two datagrams, which may be reordered."""
    put(driver, "/a", b"hello")
    client = connect(driver)  # Like Chromium, it sends a post-quantum key share.
    datagrams = [data for data, _ in client.quic.datagrams_to_send(now=time.monotonic())]
    assert len(datagrams) == 2
    client.socket.send(datagrams[1])
    client.pump(lambda: client.quic._retry_count == 1)
    client.socket.send(datagrams[0])
    assert client.get("/a").body == b"hello"


def test_a_stopped_engine_releases_its_udp_port() -> None:
    """Its sockets would stay in the SO_REUSEPORT group and receive the next engine's datagrams."""
    port = reserve_port()
    with EngineDriver(port=port) as stopped:
        stopped.engine.set_certificates([OWN])
    with EngineDriver(port=port) as driver:
        driver.engine.set_certificates([OWN])
        put(driver, "/a", b"hello")
        assert connect(driver).get("/a").body == b"hello"


def test_a_stopped_engine_does_not_call_a_valid_certificate_unsupported() -> None:
    """A reload can still be running while the node stops."""
    with EngineDriver() as driver:
        driver.engine.stop()
        assert driver.engine.accepts_certificates([OWN])


@pytest.mark.parametrize("reuses_port", [False, True])
def test_a_udp_port_in_use_is_reported_and_opened_once_it_is_free(reuses_port: bool) -> None:
    with EngineDriver(port=reserve_port()) as driver:
        with socket.socket(type=socket.SOCK_DGRAM) as other:
            other.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, reuses_port)
            other.bind(("127.0.0.1", driver.engine.port))
            driver.engine.set_certificates([OWN])
            with pytest.raises(OSError, match="in use"):
                driver.engine.open_http3()
        driver.engine.open_http3()
        put(driver, "/a", b"hello")
        assert connect(driver).get("/a").body == b"hello"


def test_a_draining_engine_leaves_the_udp_port_to_the_next_process() -> None:
    with EngineDriver(port=reserve_port()) as driver:
        driver.engine.drain()
        driver.engine.set_certificates([OWN])
        driver.engine.open_http3()
        with socket.socket(type=socket.SOCK_DGRAM) as other:
            other.bind(("127.0.0.1", driver.engine.port))


def test_disabled_http3_opens_no_udp_port() -> None:
    with EngineDriver(port=reserve_port(), http3=False) as driver:
        driver.engine.set_certificates([OWN])
        driver.engine.open_http3()
        with socket.socket(type=socket.SOCK_DGRAM) as other:
            other.bind(("127.0.0.1", driver.engine.port))


def test_ordinary_response_does_not_open_a_websocket(proxy: ProxyDriver) -> None:
    """RFC 9220 section 3."""
    proxy.engine.set_certificates([OWN])
    client = connect(proxy)
    stream = client.begin("/chat", (":protocol", "websocket"), method="CONNECT", is_end=False)
    client.pump(lambda: proxy.engine.stats()["requests"] == 1)
    proxy.accept()[0].sendall(b"HTTP/1.1 204 No Content\r\n\r\n")
    assert client.read(stream).status == 502


def test_interim_responses_arrive_during_an_upload(proxy: ProxyDriver) -> None:
    proxy.engine.set_certificates([OWN])
    client = connect(proxy)
    lines = (("upload-complete", "?1"), ("expect", "100-continue"))
    response = client.responses[client.begin("/", *lines, method="POST", is_end=False)]
    client.pump(lambda: proxy.engine.stats()["requests"] == 1)
    statuses = [b"100", b"102", b"103", b"104"]
    proxy.accept()[0].sendall(b"".join(b"HTTP/1.1 %b Status\r\n\r\n" % each for each in statuses))
    client.pump(lambda: len(response.early) == 3)
    assert [dict(head)[b":status"] for head in (*response.early, response.fields)] == statuses
