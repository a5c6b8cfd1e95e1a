"""Responses composed of bytes from Python and zero-copy ranges of stored objects."""

from __future__ import annotations

import os

import pytest

from neuro._core.engine import OUTCOME_MISS, ClosedEvent, WritableEvent
from neuro.errors import InvalidArgument
from tests.engine.engine_driver import HOST, Client, EngineDriver


def start(driver: EngineDriver, length: int | None) -> tuple[Client, int]:
    client = driver.client()
    client.get("/cache/pieces")
    request = driver.next_request().request
    assert driver.engine.respond(request, 206, b"", length=length, outcome=OUTCOME_MISS)
    return client, request


def await_end(driver: EngineDriver, request: int) -> None:
    """Wait for the end of the request, skipping writable events."""
    while not isinstance(event := driver.next_any(), ClosedEvent):
        assert isinstance(event, WritableEvent), event
    assert event.request == request


@pytest.mark.parametrize("size", [10, 20_000, 3_000_000])
def test_a_response_is_joined_from_texts_and_stored_bytes(driver: EngineDriver, size: int) -> None:
    body = driver.put("/stored", os.urandom(size))
    stored = driver.slab.acquire(f"http://{HOST}/stored".encode())
    assert stored is not None
    expected = b"head" + body[3 : size - 2] + b"middle" + body[:5] + b"tail"
    client, request = start(driver, len(expected))
    driver.engine.write(request, b"head")
    driver.engine.write_object(request, stored.handle, 3, size - 5)
    driver.engine.write(request, b"middle")
    driver.engine.write_object(request, stored.handle, 0, 5)
    driver.engine.write(request, b"tail")
    driver.engine.finish(request)
    stored.release()
    assert client.read_response().body == expected
    await_end(driver, request)


@pytest.mark.slow
def test_stored_bytes_stay_whole_for_a_slow_reader_after_their_object_was_replaced(
    driver: EngineDriver,
) -> None:
    body = driver.put("/stored", os.urandom(4_000_000))
    stored = driver.slab.acquire(f"http://{HOST}/stored".encode())
    assert stored is not None
    client, request = start(driver, len(body))
    driver.engine.write_object(request, stored.handle, 0, len(body))
    driver.engine.finish(request)
    stored.release()
    for _ in range(20):
        driver.put("/stored", os.urandom(3_000_000))
    assert client.read_response().body == body


def test_stored_bytes_must_exist_and_may_be_chunked(driver: EngineDriver) -> None:
    driver.put("/stored", b"0123456789")
    stored = driver.slab.acquire(f"http://{HOST}/stored".encode())
    assert stored is not None
    client, request = start(driver, 100)
    for offset, length in ((5, 6), (11, 1), (2**64 - 1, 2)):
        with pytest.raises(InvalidArgument):
            driver.engine.write_object(request, stored.handle, offset, length)
    driver.engine.abort(request)
    client.assert_cut()
    await_end(driver, request)
    chunked, request = start(driver, None)
    driver.engine.write_object(request, stored.handle, 0, 10)
    driver.engine.write(request, b"-")
    driver.engine.write_object(request, stored.handle, 2, 3)
    driver.engine.finish(request)
    assert chunked.read_response().body == b"0123456789-234"
    await_end(driver, request)
    stored.release()


def test_writer_is_notified_when_stored_bytes_are_sent(driver: EngineDriver) -> None:
    body = driver.put("/stored", os.urandom(1 << 20))
    stored = driver.slab.acquire(f"http://{HOST}/stored".encode())
    assert stored is not None
    client, request = start(driver, 2 * len(body))
    driver.engine.write_object(request, stored.handle, 0, len(body))
    assert client.read_head().status == 206
    assert client.read_exactly(len(body)) == body
    driver.next_event(WritableEvent, request)
    driver.engine.write_object(request, stored.handle, 0, len(body))
    driver.engine.finish(request)
    assert client.read_exactly(len(body)) == body
    await_end(driver, request)
    stored.release()
