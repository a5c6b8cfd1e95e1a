"""The engine serves hits on sliced objects."""

from __future__ import annotations

import tempfile
from pathlib import Path

import pytest

from neuro._core.slab import NO_DIRECT_HIT, slice_key
from neuro.engine.cache.entry_meta import EntryMeta
from tests.engine.disk.small_memory_slab import count, forget, noise, open_scarce, push_out
from tests.engine.engine_driver import HOST, EngineDriver
from tests.engine.protocols.http2_client import Http2Client
from tests.engine.slab.arena_file import change_in_memory
from tests.engine.stalled_streams import NO_WINDOW, connect, open_windows, replace_all

MIB = 1 << 20
SLICE = 65_536
NONCE = (1 << 62) + 5


def key_of(number: int, path: str = "/a") -> bytes:
    key = slice_key(f"http://{HOST}{path}".encode(), NONCE, number)
    assert key is not None
    return key


def put_sliced(driver: EngineDriver, length: int, size: int = SLICE, path: str = "/a") -> bytes:
    """Store a manifest and all its slices, and return the complete body."""
    body = noise(path, length)
    meta = EntryMeta(complete_length=length, slice_bytes=size, slice_nonce=NONCE)
    driver.put(path, b"", flags=NO_DIRECT_HIT, meta=meta.to_bytes())
    for number, at in enumerate(range(0, length, size)):
        part = body[at : at + size]
        driver.put(key=key_of(number, path), body=part, status=206, flags=NO_DIRECT_HIT)
    return body


def begin_unread(driver: EngineDriver, path: str = "/a") -> tuple[Http2Client, int]:
    """Start a response whose body the client does not accept yet."""
    client = connect(driver, NO_WINDOW)
    stream = client.send_request(path)
    while not client.responses[stream].heads:
        client.read_frame()
    return client, stream


def test_pipelined_ranges_around_every_slice_boundary(driver: EngineDriver) -> None:
    body, client = put_sliced(driver, 3 * SLICE + 5), driver.client()
    offsets = [0, *(n * SLICE + step for n in (1, 2, 3) for step in (-1, 0, 1)), len(body) - 1]
    ranges = [(first, last) for first in offsets for last in offsets if first <= last]
    for first, last in ranges:
        client.get("/a", f"Range: bytes={first}-{last}")
    for first, last in ranges:
        response = client.read_response()
        assert response.get(b"Content-Range") == b"bytes %d-%d/%d" % (first, last, len(body))
        assert (response.status, response.body) == (206, body[first : last + 1])
    assert driver.stats()["hits_partial"] == len(ranges)
    driver.assert_not_forwarded()


@pytest.mark.parametrize("is_truncated", [False, True])
@pytest.mark.parametrize("number", [1, 2, 3])
def test_only_a_request_that_needs_a_missing_slice_goes_to_the_origin(
    driver: EngineDriver, number: int, is_truncated: bool
) -> None:
    body, client = put_sliced(driver, 4 * SLICE), driver.client()
    driver.slab.delete(key_of(number))
    if is_truncated:
        driver.put(key=key_of(number), body=b"short", status=206, flags=NO_DIRECT_HIT)
    client.get("/a", f"Range: bytes=0-{number * SLICE - 1}")
    assert client.read_response().body == body[: number * SLICE]
    driver.assert_not_forwarded()
    client.get("/a", f"Range: bytes={SLICE}-")
    fetched = driver.next_origin_request().get(b"Range") or b""
    assert fetched.startswith(b"bytes=%d-" % (number * SLICE))


def test_corrupt_slice_is_never_sent(tmp_path: Path) -> None:
    path = str(tmp_path / "arena")
    with EngineDriver(slab=open_scarce(path, mib=16)) as driver:
        body = put_sliced(driver, 3_000, size=1_000)
        client, stream = begin_unread(driver)
        change_in_memory(path, body[1_500:1_532])
        open_windows(client, stream, len(body))
        # The response continues as a miss, but the origin now has another representation.
        response = client.read_stream(stream)
        assert driver.next_origin_request().target == b"/a"
        assert (response.is_whole, response.body) == (False, body[:1_000])


@pytest.mark.slow
def test_unread_response_pins_only_the_slice_that_is_being_sent(driver: EngineDriver) -> None:
    body = put_sliced(driver, 20 * MIB, size=MIB)
    driver.put("/wanted")
    client, stream = begin_unread(driver)
    replace_all(driver, "/wanted", cuts=False)
    assert driver.stats()["timeouts_send"] == 0
    for number in range(20):
        driver.slab.delete(key_of(number))
    replace_all(driver, "/wanted", cuts=False)
    open_windows(client, stream, MIB)
    while len(client.responses[stream].body) < MIB:
        client.read_frame()
    assert client.responses[stream].body == body[:MIB]


def test_slices_on_disk_are_read_by_the_disk_threads() -> None:
    with (
        tempfile.TemporaryDirectory(dir="/var/tmp") as folder,
        EngineDriver(slab=open_scarce(f"{folder}/arena")) as driver,
    ):
        body = put_sliced(driver, 6 * MIB + 7, size=4 * SLICE)
        push_out(driver.slab)
        forget(driver.slab)
        client, read_before = driver.client(), count(driver.slab, "disk_read_bytes")
        for first, end in ((5 * MIB + 9, 5 * MIB + 99), (MIB - 5, MIB + 9_000), (0, len(body))):
            client.get("/a", f"Range: bytes={first}-{end - 1}")
            assert client.read_response().body == body[first:end]
        assert count(driver.slab, "disk_read_bytes") - read_before > 0.9 * len(body)
        driver.assert_not_forwarded()
