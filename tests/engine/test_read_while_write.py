"""Read while write: clients receive a response while it is being stored.

tests/engine/fetch/test_streaming_fills.py has the cases with ranges, purges and compression.
"""

from __future__ import annotations

import os

import pytest

from tests.engine.engine_driver import ETAG, Client, EngineDriver
from tests.support.recording_origin import RecordedRequest

FRAMINGS = pytest.mark.parametrize("is_chunked", [False, True], ids=["length", "chunked"])


def begin(driver: EngineDriver, length: int | None) -> tuple[Client, RecordedRequest]:
    """Start a fill whose first byte is `<`. Return its client, which has read the headers."""
    client = driver.client()
    client.get("/held")
    fill = driver.begin_fill(length, b"ETag: " + ETAG)
    fill.send(frame(b"<", is_chunked=length is None))
    assert client.read_head().status == 200
    return client, fill


def join(driver: EngineDriver) -> Client:
    client = driver.client()
    client.get("/held")
    assert client.read_head().get(b"Cache-Status") == b"NeuroCache; fwd=uri-miss; collapsed"
    return client


def frame(part: bytes, *, is_chunked: bool) -> bytes:
    return b"%x\r\n%b\r\n" % (len(part), part) if is_chunked else part


def read_chunks(client: Client) -> bytes:
    parts = []
    while size := int(client.read_line(), 16):
        parts.append(client.read_exactly(size))
        assert client.read_exactly(2) == b"\r\n"
    assert client.read_line() == b""
    return b"".join(parts)


@FRAMINGS
def test_clients_join_a_fill_at_any_point_and_get_every_byte(
    driver: EngineDriver, is_chunked: bool
) -> None:
    body = b"<" + os.urandom(200_000)
    first, fill = begin(driver, None if is_chunked else len(body))
    clients = [first]
    for part in (body[1:100], body[100:65_536], body[65_536:]):
        clients += [join(driver) for _ in range(7)]
        fill.send(frame(part, is_chunked=is_chunked))
    fill.send(frame(b"", is_chunked=is_chunked))
    for client in clients:
        assert (read_chunks(client) if is_chunked else client.read_exactly(len(body))) == body
    driver.assert_not_forwarded()


def test_each_byte_reaches_a_reader_at_once_and_the_last_after_it_is_stored(
    driver: EngineDriver,
) -> None:
    _, fill = begin(driver, 301)
    client = join(driver)
    assert client.read_exactly(1) == b"<"
    for number in range(300):
        fill.send(bytes([number % 256]))
        assert client.read_exactly(1) == bytes([number % 256])
    client.get("/held")
    assert (client.read_head().get(b"Cache-Status") or b"").startswith(b"NeuroCache; hit")


@pytest.mark.parametrize("line", ["Authorization: x", "If-Match: *"])
def test_request_that_needs_the_origin_does_not_join(driver: EngineDriver, line: str) -> None:
    begin(driver, 10)
    client = driver.client()
    client.get("/held", line)
    driver.next_origin_request().respond(b"own")
    assert client.read_response().body == b"own"


def test_conditional_request_is_evaluated_against_the_fill(driver: EngineDriver) -> None:
    _, fill = begin(driver, 2)
    client = driver.client()
    client.get("/held", f"If-None-Match: {ETAG.decode()}")
    driver.wait_for_stat("requests", 2)
    fill.send(b">")
    assert client.read_response().status == 304
    driver.assert_not_forwarded()


@FRAMINGS
def test_failed_fill_aborts_the_clients_that_joined(driver: EngineDriver, is_chunked: bool) -> None:
    _, fill = begin(driver, None if is_chunked else 1_000)
    client = join(driver)
    fill.close()
    assert client.read_rest() == frame(b"<", is_chunked=is_chunked)


def test_readers_that_leave_while_the_fill_advances_hold_no_pin(driver: EngineDriver) -> None:
    """A reader that is woken by its own close must leave the list of waiters too."""
    first, fill = begin(driver, 21)
    for _ in range(20):
        for client in [join(driver) for _ in range(20)]:
            client.close()
        fill.send(b"x")
    assert first.read_exactly(21) == b"<" + b"x" * 20
    driver.wait_for_stat("connections_open", 1)
