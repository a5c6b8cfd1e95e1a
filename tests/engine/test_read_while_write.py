"""Read while write: the engine streams an object during its fill, where allowed, without Python."""

from __future__ import annotations

import os
import time

import pytest

from neuro._core.slab import NO_DIRECT_HIT, Fill
from tests.engine.engine_driver import FIELDS, HOST, Client, EngineDriver
from tests.support.waiting import DEADLINE_S


def begin(
    driver: EngineDriver, length: int | None, *, lifetime_s: int = 60, flags: int = 0
) -> Fill:
    now_s = int(time.time())
    fill = driver.slab.begin_fill(
        f"http://{HOST}/fill".encode(),
        status=200,
        headers=FIELDS,
        headers_304=b"",
        meta=b"",
        body_length=length,
        born=now_s,
        expires=now_s + lifetime_s,
        flags=flags,
    )
    driver.set_joinable(fill.handle, True)
    return fill


@pytest.mark.parametrize("is_known", [True, False])
def test_clients_join_a_fill_and_get_every_byte(driver: EngineDriver, is_known: bool) -> None:
    body = os.urandom(300_000)
    fill = begin(driver, len(body) if is_known else None)
    clients = [driver.client() for _ in range(20)]
    for client in clients[:10]:
        client.get("/fill")
    fill.write(body[:100_000])
    driver.notify_fill(fill.handle)
    for client in clients[10:]:
        client.get("/fill")
    for client in clients:  # A client has joined once it has the headers.
        head = client.read_head()
        assert head.get(b"Cache-Status") == b"NeuroCache; fwd=uri-miss; collapsed"
    fill.write(body[100_000:])
    handle = fill.handle
    driver.set_joinable(handle, False)
    fill.publish().release()
    driver.notify_fill(handle)
    for client in clients:
        assert (client.read_exactly(len(body)) if is_known else read_chunks(client)) == body
    driver.assert_no_event()


def test_object_is_stored_once_its_reader_has_the_last_byte(driver: EngineDriver) -> None:
    """The last byte is sent when the fill completes, so the reader's next request is a hit."""
    fill = begin(driver, 10_000)
    client = driver.client()
    client.get("/fill")
    client.read_head()
    fill.write(b"x" * 10_000)
    driver.notify_fill(fill.handle)
    assert client.read_exactly(9_999) == b"x" * 9_999
    client.socket.settimeout(0.2)
    with pytest.raises(TimeoutError):
        client.read_exactly(1)
    client.socket.settimeout(DEADLINE_S)
    handle = fill.handle
    driver.set_joinable(handle, False)
    fill.publish().release()
    driver.notify_fill(handle)
    assert client.read_exactly(1) == b"x"
    client.get("/fill")
    head = client.read_head()
    assert (head.get(b"Cache-Status") or b"").startswith(b"NeuroCache; hit")


def read_chunks(client: Client) -> bytes:
    parts = []
    while size := int(client.read_line(), 16):
        parts.append(client.read_exactly(size))
        assert client.read_exactly(2) == b"\r\n"
    assert client.read_line() == b""
    return b"".join(parts)


@pytest.mark.parametrize(
    "line",
    [
        "Range: bytes=0-1",
        "If-None-Match: *",
        "If-Modified-Since: Sun, 06 Nov 1994 08:49:37 GMT",
        "Authorization: x",
        "If-Match: *",
    ],
)
def test_what_is_not_a_plain_get_is_left_to_python(driver: EngineDriver, line: str) -> None:
    fill = begin(driver, 10)
    driver.client().get("/fill", line)
    driver.next_request()
    fill.abort()


def test_head_is_left_to_python(driver: EngineDriver) -> None:
    fill = begin(driver, 10)
    driver.client().get("/fill", method="HEAD")
    driver.next_request()
    fill.abort()


def test_a_fill_that_is_not_open_is_not_joined(driver: EngineDriver) -> None:
    fill = begin(driver, 10)
    driver.set_joinable(fill.handle, False)
    driver.client().get("/fill")
    driver.next_request()
    fill.abort()
    for unfit in (begin(driver, 10, lifetime_s=0), begin(driver, 10, flags=NO_DIRECT_HIT)):
        driver.client().get("/fill")
        driver.next_request()
        driver.set_joinable(unfit.handle, False)
        unfit.abort()
    driver.client().get("/fill")
    driver.next_request()


def test_those_who_joined_a_fill_that_fails_are_aborted(driver: EngineDriver) -> None:
    fill = begin(driver, 1_000)
    client = driver.client()
    client.get("/fill")
    fill.write(b"x" * 10)
    driver.notify_fill(fill.handle)
    assert client.read_head().get(b"Content-Length") == b"1000"
    assert client.read_exactly(10) == b"x" * 10
    handle = fill.handle
    driver.set_joinable(handle, False)
    fill.abort()
    driver.notify_fill(handle)
    client.assert_cut()


def test_full_fill_table_falls_back_to_python(driver: EngineDriver) -> None:
    fills = [begin(driver, 10) for _ in range(12)]
    for fill in fills:
        driver.set_joinable(fill.handle, False)
        fill.abort()
    fill = begin(driver, 10)
    client = driver.client()
    client.get("/fill")
    # It has joined. Requests between the end of joining and the first hit go to Python.
    client.read_head()
    fill.write(b"0123456789")
    handle = fill.handle
    driver.set_joinable(handle, False)
    fill.publish().release()
    driver.notify_fill(handle)
    assert client.read_exactly(10) == b"0123456789"
