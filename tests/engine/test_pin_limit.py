"""Unread responses may pin part of the cache, but never all of it."""

from __future__ import annotations

import select
import time
from itertools import count

from neuro.errors import SlabFull
from tests.engine.engine_driver import WAIT_S, EngineDriver
from tests.engine.protocols.http2_client import WINDOW_UPDATE, Http2Client, frame

MIB = 1 << 20
INITIAL_WINDOW = 4
NO_WINDOW = {INITIAL_WINDOW: 0}
"""Settings that allow no body bytes to be sent (RFC 9113 section 6.5.2)."""
BEGIN_BYTES = 60_000
"""A client that has received at most this much does not count as reading."""


def connect(driver: EngineDriver, settings: dict[int, int] | None = None) -> Http2Client:
    client = Http2Client(driver.engine.port, settings=settings)
    driver.clients.append(client)
    return client


def store(driver: EngineDriver, path: str, size: int) -> None:
    """Store an object as soon as space is available, and fail if that takes too long."""
    deadline = time.monotonic() + WAIT_S
    while True:
        try:
            driver.put(path, bytes(size))
        except SlabFull:
            assert time.monotonic() < deadline, "no space was freed"
            select.select([], [], [], 0.01)
        else:
            return


def open_windows(client: Http2Client, stream: int, size: int) -> None:
    """Grant `size` more bytes of flow control window."""
    for one in (0, stream):
        client.send(frame(WINDOW_UPDATE, 0, one, size.to_bytes(4, "big")))


def replace_all(driver: EngineDriver, wanted: str, *, cuts: bool = True) -> None:
    """Store a full slab's worth of objects while requesting one URL continuously.

    Args:
        cuts: Stop once a client has been disconnected to free space.
    """
    reader = driver.client()
    deadline = time.monotonic() + WAIT_S
    for number in count():
        if number >= 128 and (not cuts or driver.engine.stats()["timeouts_send"] != 0):
            break
        assert time.monotonic() < deadline, "no client was disconnected"
        store(driver, f"/new{number}", MIB // 4)
        reader.get(wanted)
        assert reader.read_response().status == 200


def test_unread_responses_leave_space_for_new_and_hot_objects() -> None:
    with EngineDriver() as driver:
        driver.put("/wanted")
        silent = connect(driver, NO_WINDOW)
        for number in range(40):
            store(driver, f"/large{number}", MIB)
            silent.send_request(f"/large{number}")
            silent.ping()
        replace_all(driver, "/wanted")
        assert driver.engine.stats()["slow_path"] == 0


def test_connections_that_are_always_new_hold_no_more_than_half() -> None:
    """No connection lives long enough to be counted in full."""
    with EngineDriver() as driver:
        reader = driver.client()
        deadline = time.monotonic() + WAIT_S
        for number in count():
            assert time.monotonic() < deadline, "no client was disconnected"
            silent = connect(driver, NO_WINDOW)
            for large in range(20):
                store(driver, f"/large{large}", MIB)
                silent.send_request(f"/large{large}")
                silent.ping()
            replaced_at = time.monotonic() + 0.4
            while time.monotonic() < replaced_at:
                store(driver, f"/new{number}-{time.monotonic()}", MIB // 4)
                driver.put("/wanted")
                reader.get("/wanted")
                assert reader.read_response().status == 200
            silent.close()
            if driver.engine.stats()["timeouts_send"]:
                break


def test_http1_clients_are_bounded_as_well() -> None:
    with EngineDriver() as driver:
        driver.put("/wanted")
        for number in range(4):
            driver.put(f"/large{number}", bytes(7 * MIB))
            client = driver.client(receive_bytes=4096)
            client.get(f"/large{number}")
            assert client.read_head().status == 200
        replace_all(driver, "/wanted")


def test_slow_reader_is_not_evicted_for_stalled_readers() -> None:
    with EngineDriver() as driver:
        driver.put("/wanted")
        driver.put("/video", bytes(4 * MIB))
        slow = connect(driver)
        video = slow.send_request("/video")
        while len(slow.responses[video].body) < MIB:
            slow.read_frame()
        silent = [connect(driver, NO_WINDOW) for _ in range(3)]
        for number in range(18):
            driver.put(f"/large{number}", bytes(MIB))
            silent[number % 3].send_request(f"/large{number}")
        for client in silent:
            client.ping()
        select.select([], [], [], 0.3)
        replace_all(driver, "/wanted")
        assert len(slow.read_stream(video).body) == 4 * MIB


def test_active_reader_is_never_evicted() -> None:
    with EngineDriver() as driver:
        driver.put("/wanted")
        readers = [connect(driver) for _ in range(2)]
        for number, client in enumerate(readers):
            driver.put(f"/clip{number}", bytes(7 * MIB))
            client.send_request(f"/clip{number}")
            while len(client.responses[1].body) < MIB:
                client.read_frame()
        replace_all(driver, "/wanted", cuts=False)
        select.select([], [], [], 0.6)  # Longer than an engine thread sleeps.
        assert driver.engine.stats()["timeouts_send"] == 0
        for client in readers:
            assert len(client.read_stream(1).body) == 7 * MIB


def test_large_object_counts_once_for_all_its_readers() -> None:
    with EngineDriver() as driver:
        driver.put("/wanted")
        driver.put("/clip", bytes(6 * MIB))
        crowd = [connect(driver) for _ in range(4)]
        for client in crowd:
            client.send_request("/clip")
            client.ping()
        replace_all(driver, "/wanted", cuts=False)
        select.select([], [], [], 0.6)  # Longer than an engine thread sleeps.
        assert driver.engine.stats()["timeouts_send"] == 0
        for client in crowd:
            assert len(client.read_stream(1).body) == 6 * MIB


def test_connection_with_most_slow_responses_is_evicted_first() -> None:
    with EngineDriver() as driver:
        driver.put("/wanted")
        for number in range(16):
            driver.put(f"/large{number}", bytes(MIB))
        few, many = connect(driver, NO_WINDOW), connect(driver, NO_WINDOW)
        own = [few.send_request(f"/large{number}") for number in range(2)]
        for number in range(2, 16):
            many.send_request(f"/large{number}")
        for client in (few, many):
            client.opens_windows = False
            open_windows(client, 1, BEGIN_BYTES)
            while len(client.responses[1].body) < BEGIN_BYTES:
                client.read_frame()
        select.select([], [], [], 0.3)
        replace_all(driver, "/wanted")
        for stream in own:
            open_windows(few, stream, MIB)
        assert [len(few.read_stream(stream).body) for stream in own] == [MIB, MIB]
