"""HTTP/2 attacks get the right error code and do not affect other clients."""

from __future__ import annotations

import random
import struct
import time
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from neuro._core.engine import ClosedEvent
from tests.engine.engine_driver import HOST, EngineDriver
from tests.engine.protocols.fuzz_budget import LIFETIME_S, seeds
from tests.engine.protocols.http2_client import (
    CONTINUATION,
    DATA,
    END_HEADERS,
    ENHANCE_YOUR_CALM,
    HEADERS,
    PING,
    PREFACE,
    PRIORITY,
    PROTOCOL_ERROR,
    RST_STREAM,
    SETTINGS,
    WINDOW_BYTES,
    WINDOW_UPDATE,
    Http2Client,
    block,
    frame,
    request_headers,
)


@pytest.fixture
def driver() -> Iterator[EngineDriver]:
    with EngineDriver() as driver:
        driver.put("/a", b"hello", lifetime_s=LIFETIME_S)
        driver.put("/large", bytes(3 << 20), lifetime_s=LIFETIME_S)
        yield driver
        # After any attack, the next client must be served.
        client = connect(driver)
        assert client.fetch("/a").body == b"hello"


def connect(driver: EngineDriver) -> Http2Client:
    client = Http2Client(driver.engine.port)
    driver.clients.append(client)
    return client


def send_all(client: Http2Client, data: bytes) -> None:
    """Send as much as the server accepts before it closes."""
    try:
        client.send(data)
    except OSError:
        pass


def flood_of_resets(path: str) -> bytes:
    head = block(*request_headers(path))
    return b"".join(
        frame(HEADERS, 5, stream, head) + frame(RST_STREAM, 0, stream, bytes((0, 0, 0, 8)))
        for stream in range(1, 2001, 2)
    )


def flood_of_windows(client: Http2Client) -> bytes:
    head = frame(HEADERS, 5, 1, block(*request_headers("/large")))
    return head + 5000 * frame(WINDOW_UPDATE, 0, 1, bytes((0, 0, 0, 1)))


FLOODS: dict[str, Callable[[Http2Client], bytes]] = {
    "resets of misses": lambda _: flood_of_resets("/miss"),
    "resets of object requests": lambda _: flood_of_resets("/cache/a"),
    "windows of one byte": flood_of_windows,
    "pings": lambda _: 3000 * frame(PING, 0, 0, bytes(8)),
    "settings": lambda _: 3000 * frame(SETTINGS, 0, 0),
    "priorities": lambda _: 3000 * frame(PRIORITY, 0, 1, bytes((0, 0, 0, 3, 1))),
    "continuations": lambda _: frame(HEADERS, 0, 1) + 9 * frame(CONTINUATION, 0, 1),
    "empty data": lambda _: (
        frame(HEADERS, END_HEADERS, 1, block(*request_headers("/up", "PUT")))
        + 3000 * frame(DATA, 0, 1)
    ),
}


@pytest.mark.parametrize("name", FLOODS)
def test_floods_get_enhance_your_calm(driver: EngineDriver, name: str) -> None:
    client = connect(driver)
    client.ping()  # Otherwise the SETTINGS acknowledgement could interrupt a header block.
    client.opens_windows = False
    send_all(client, FLOODS[name](client))
    assert client.read_goaway() == ENHANCE_YOUR_CALM
    client.assert_cut()
    client.close()
    # Abandoned requests have been cancelled.
    driver.wait_for_stat("connections_open", 0)
    driver.wait_for_stat("requests_in_flight", 0)
    events = driver.poll()
    begun = {event.request for event in events if not isinstance(event, ClosedEvent)}
    assert begun == {event.request for event in events if isinstance(event, ClosedEvent)}


@pytest.mark.parametrize(
    "frames",
    [
        frame(0x10, 0, 1, b"\0\0\0\1u=1"),
        frame(WINDOW_UPDATE, 0, 0, bytes(4)),
        1100 * frame(0x21, 0, 0),
        1100 * frame(0x10, 0, 0, b"\0\0\0\1u=1"),
    ],
    ids=[
        "priority on a stream",
        "empty window",
        "unknown flood",
        "priority flood",
    ],
)
def test_malformed_frame_after_a_fatal_error_is_ignored(
    driver: EngineDriver, frames: bytes
) -> None:
    """A library that goes on parsing after it has terminated the session fails an assertion."""
    client = connect(driver)
    client.ping()
    client.send(frames + frame(PING, 0, 0, b"short"))
    assert client.read_goaway() != 0


def test_flood_limit_also_applies_during_shutdown() -> None:
    with EngineDriver() as driver:
        client = connect(driver)
        client.send_request("/held")
        driver.next_origin_request()
        driver.engine.drain()
        client.read_goaway()
        send_all(client, FLOODS["pings"](client))
        while client.goaway != ENHANCE_YOUR_CALM:
            client.read_frame()


@pytest.mark.slow
def test_client_that_never_reads_its_rejections_is_disconnected() -> None:
    """The client opens excess streams, 12 bytes each, while responses block the connection."""
    with EngineDriver(arena_bytes=64 << 20, client_bytes_per_s_min=500) as driver:
        driver.put("/large", bytes(16 << 20))
        client = driver.client(receive_bytes=4096)
        window = struct.pack(">I", (1 << 31) - 1 - WINDOW_BYTES)
        client.send(PREFACE + frame(SETTINGS, 0, 0, b"\0\4\x7f\xff\xff\xff"))
        client.send(frame(WINDOW_UPDATE, 0, 0, window))
        large = block(*request_headers("/large"))
        client.send(b"".join(frame(HEADERS, 5, 2 * number + 1, large) for number in range(128)))
        driver.wait_for_stat("requests", 128)
        # Continue until the socket buffer is full. It grows for a while after it first fills up.
        idle_rounds = 0
        while idle_rounds < 5:
            before: Any = driver.stats()
            client.send(ping := frame(PING, 0, 0, bytes(8)))
            driver.wait_for_stat("bytes_received", before["bytes_received"] + len(ping))
            time.sleep(0.1)
            is_idle = driver.stats()["bytes_sent"] == before["bytes_sent"]
            idle_rounds = idle_rounds + 1 if is_idle else 0
        for number in range(128, 40_000, 1000):
            heads = (frame(HEADERS, 5, 2 * at + 1, b"\x82") for at in range(number, number + 1000))
            try:
                client.send(b"".join(heads))
            except OSError:
                break
        driver.wait_for_stat("connections_open", 0)


def test_a_head_without_an_end_is_aborted(driver: EngineDriver) -> None:
    client = connect(driver)
    part = block(*request_headers(), ("x", "y" * 1000))
    send_all(client, frame(HEADERS, 0, 1, part) + 100 * frame(CONTINUATION, 0, 1, part))
    client.assert_cut()


def test_a_head_that_is_too_long_is_rejected(driver: EngineDriver) -> None:
    client = connect(driver)
    many = [(f"x-{number}", "y") for number in range(200)]
    large = [("x", "y" * 15_000)] * 3
    for headers in (many, large):
        payload = block(*request_headers(), *headers)
        stream = client.open_stream()
        pieces = [payload[at : at + 16384] for at in range(0, len(payload), 16384)]
        for number, piece in enumerate(pieces):
            flags = END_HEADERS if number == len(pieces) - 1 else 0
            kind, first = (HEADERS, 1) if number == 0 else (CONTINUATION, 0)
            client.send(frame(kind, flags | first, stream, piece))
        response = client.read_stream(stream)
        assert response.body == b"Request Header Fields Too Large\n"
    assert driver.stats()["rejected_431"] == 2


BOMB_FIELD = b"\x40\x01a" + b"\x7f\xa1\x1e" + b"b" * 4000
"""Inserts a 4 KB header into the dynamic table, after which one byte refers to it."""


def test_a_compressed_bomb_is_rejected(driver: EngineDriver) -> None:
    client = connect(driver)
    client.send_header_block(block(*request_headers()) + BOMB_FIELD)
    stream = client.send_header_block(block(*request_headers()) + b"\xbe" * 15_000)
    assert client.read_stream(stream).body == b"Request Header Fields Too Large\n"


FIELDS = dict(request_headers())


@pytest.mark.parametrize(
    "headers",
    [
        [("transfer-encoding", "chunked")],
        [("connection", "close")],
        [("upgrade", "h2c")],
        [("X-Upper", "a")],
        [("a b", "c")],
        [("a", "b\r\nhost: evil.test")],
        [("a", "b\nc: d")],
        [("a\r\nb", "c")],
        [("", "c")],
        [(":path", "/other")],
        [(":unknown", "a")],
        [("host", "evil.test")],
        [("content-length", "5")],
        [("content-length", "0"), ("content-length", "0")],
        [("te", "gzip")],
    ],
)
def test_ambiguous_messages_are_rejected(
    driver: EngineDriver, headers: list[tuple[str, str]]
) -> None:
    client = connect(driver)
    response = client.read_stream(
        client.send_header_block(block(*request_headers("/miss"), *headers))
    )
    assert response.status == 400 or response.reset == PROTOCOL_ERROR
    driver.assert_not_forwarded()


@pytest.mark.parametrize(
    "head",
    [
        {":path": "http://evil.test/"},
        {":path": ""},
        {":path": "/a b"},
        {":path": "/a\r\nb"},
        {":path": "a"},
        {":path": None},
        {":method": None},
        {":method": "GET /x"},
        {":authority": None},
        {":authority": "a@b"},
        {":authority": "a\r\nb: c"},
    ],
)
def test_heads_that_name_nothing_are_rejected(
    driver: EngineDriver, head: dict[str, str | None]
) -> None:
    client = connect(driver)
    headers = [(name, value) for name, value in (FIELDS | head).items() if value is not None]
    response = client.read_stream(client.send_header_block(block(*headers)))
    assert response.status == 400 or response.reset == PROTOCOL_ERROR
    driver.assert_not_forwarded()


def test_body_length_mismatch_resets_the_stream(driver: EngineDriver) -> None:
    client = connect(driver)
    stream = client.send_request("/cache/up", ("content-length", "3"), method="PUT", is_end=False)
    request = driver.next_request()
    driver.engine.read(request.request, 100)
    client.send(frame(DATA, 1, stream, b"12345"))
    assert client.read_stream(stream).reset == PROTOCOL_ERROR
    while not isinstance(event := driver.next_any(), ClosedEvent):
        pass
    assert not event.is_complete


def test_client_that_never_reads_times_out() -> None:
    with EngineDriver(send_timeout_ms=200) as driver:
        driver.put("/a", b"hello")
        client = Http2Client(driver.engine.port, settings={4: 1})  # A window of 1 byte.
        driver.clients.append(client)
        client.opens_windows = False
        assert client.fetch("/a").reset is not None


def test_incomplete_headers_time_out() -> None:
    with EngineDriver(header_timeout_ms=200) as driver:
        client = driver.client()
        head = frame(HEADERS, 0, 1, block(*request_headers()))
        client.send(PREFACE + frame(SETTINGS, 0, 0) + head)
        client.assert_cut()


def test_random_frames_do_not_affect_other_clients(driver: EngineDriver) -> None:
    """Valid and broken frames of all kinds in any order, on streams that are in use."""
    held: list[Http2Client] = []
    for seed in seeds():
        source = random.Random(seed)
        client = Http2Client(driver.engine.port)
        parts = []
        for _ in range(source.randrange(1, 60)):
            kind = source.choice([DATA, HEADERS, HEADERS, *range(11), 0x10])
            stream = source.choice([0, 1, 1, 3, 5, 7, 2, 9])
            payload = source.choice(
                [
                    source.randbytes(source.randrange(40)),
                    block(*request_headers(source.choice(["/a", "/large", "/miss"]))),
                    struct.pack(">I", source.choice([1, 1000, 1 << 31, 0, 1 << 20])),
                    bytes(source.choice([0, 5, 8, 6])),
                ]
            )
            parts.append(frame(kind, source.choice([0, 1, 4, 5, 5, 8, 0x20, 255]), stream, payload))
        send_all(client, b"".join(parts))
        held.append(client)
        if source.randrange(2) or len(held) > 50:
            held.pop(source.randrange(len(held))).close()
    driver.clients += held


@pytest.mark.parametrize(
    "junk", [PREFACE[:10], PREFACE[:-1] + b"x", PREFACE + b"GET / HTTP/1.1\r\n\r\n", PREFACE]
)
def test_incomplete_preface_times_out(driver: EngineDriver, junk: bytes) -> None:
    with EngineDriver(header_timeout_ms=200, idle_timeout_ms=200) as other:
        client = other.client()
        client.send(junk)
        client.assert_cut()


def test_the_host_of_a_key_is_the_authority(driver: EngineDriver) -> None:
    client = connect(driver)
    client.send_request("/miss", ("host", HOST.upper()))
    assert driver.next_origin_request().get(b"Host") == HOST.encode()
    assert client.fetch("/a", ("host", HOST.upper())).body == b"hello"
