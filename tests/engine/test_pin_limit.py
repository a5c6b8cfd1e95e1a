"""Unread responses may pin part of the cache, but never all of it."""

from __future__ import annotations

import time
from itertools import count

import pytest

from tests.engine.engine_driver import WAIT_S, EngineDriver
from tests.engine.stalled_streams import (
    MIB,
    NO_WINDOW,
    connect,
    open_windows,
    replace_all,
    store,
)

BEGIN_BYTES = 60_000
"""A client that has received at most this much does not count as reading."""


def test_unread_responses_leave_space_for_new_and_hot_objects() -> None:
    with EngineDriver() as driver:
        driver.put("/wanted")
        silent = connect(driver, NO_WINDOW)
        for number in range(40):
            store(driver, f"/large{number}", MIB)
            silent.send_request(f"/large{number}")
            silent.ping()
        replace_all(driver, "/wanted")
        driver.assert_not_forwarded()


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
            if driver.stats()["timeouts_send"]:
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
        time.sleep(0.3)
        replace_all(driver, "/wanted")
        assert len(slow.read_stream(video).body) == 4 * MIB


@pytest.mark.slow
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
        time.sleep(0.6)  # Longer than an engine thread sleeps.
        assert driver.stats()["timeouts_send"] == 0
        for client in readers:
            assert len(client.read_stream(1).body) == 7 * MIB


@pytest.mark.slow
def test_large_object_counts_once_for_all_its_readers() -> None:
    with EngineDriver() as driver:
        driver.put("/wanted")
        driver.put("/clip", bytes(6 * MIB))
        crowd = [connect(driver) for _ in range(4)]
        for client in crowd:
            client.send_request("/clip")
            client.ping()
        replace_all(driver, "/wanted", cuts=False)
        time.sleep(0.6)  # Longer than an engine thread sleeps.
        assert driver.stats()["timeouts_send"] == 0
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
        time.sleep(0.3)
        replace_all(driver, "/wanted")
        for stream in own:
            open_windows(few, stream, MIB)
        assert [len(few.read_stream(stream).body) for stream in own] == [MIB, MIB]
