"""Tests of the object store on a real slab."""

from __future__ import annotations

import asyncio
import errno
import os
import threading
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import Mock

import pytest

from neuro.engine.http.headers import Header, Headers
from neuro.engine.storage import ObjectHead, ObjectStore
from neuro.errors import InvalidArgument, InvalidHeaderError, SlabBusy
from neuro.util.atomic_files import check_free_space

LINES = ((b"Content-Type", b"text/plain"), (b"ETag", b'"v1"'))


@pytest.fixture
def store() -> Iterator[ObjectStore]:
    store = ObjectStore.open(8 << 20)
    yield store
    store.close()


def put(store: ObjectStore, key: bytes, body: bytes) -> None:
    head = ObjectHead(status=200, headers=LINES, born=5, expires=9, meta=b"m")
    fill = store.begin(key, head, len(body))
    fill.write(body)
    fill.publish().release()


def test_head_comes_back_as_it_went_in(store: ObjectStore) -> None:
    put(store, b"k", b"body")
    found = store.find(b"k")
    assert found is not None
    with found:
        assert found.head == ObjectHead(
            status=200, headers=Headers(LINES), born=5, expires=9, meta=b"m"
        )
        assert (found.key, found.body_length) == (b"k", 4)
        assert found.pinned.etag == b'"v1"'
        assert found.pinned.read() == b"body"
    assert store.find(b"other") is None


def test_malformed_line_leaves_no_fill_behind(store: ObjectStore) -> None:
    head = ObjectHead(status=200, headers=((b"X", b"a\r\n"),), born=1, expires=2)
    with pytest.raises(InvalidHeaderError):
        store.begin(b"k", head, 1)
    assert store.stats()["objects_filling"] == 0


def test_scan_gives_every_object_and_keeps_none(store: ObjectStore) -> None:
    for i in range(50):
        put(store, b"k%d" % i, b"x" * i * 100)
    assert sorted(found.key for found in store.scan()) == sorted(b"k%d" % i for i in range(50))


def test_stats_count_objects_and_waste(store: ObjectStore) -> None:
    assert not any(row["bytes_requested"] for row in store.stats()["size_classes"])
    put(store, b"k", b"x" * 1000)
    stats = store.stats()
    assert (stats["objects_live"], stats["body_bytes_live"], stats["fills"]) == (1, 1000, 1)
    (row,) = [row for row in stats["size_classes"] if row["slots_live"]]
    assert 0 < row["slot_bytes"] - row["bytes_requested"] < 0.6 * row["slot_bytes"]
    assert store.delete(b"k") is True
    assert store.stats()["objects_live"] == 0


def test_close_refuses_while_an_object_is_held() -> None:
    store = ObjectStore.open(8 << 20)
    put(store, b"k", b"x")
    found = store.find(b"k")
    assert found is not None
    with pytest.raises(SlabBusy):
        store.close()
    found.release()
    store.close()


def test_each_store_hashes_with_a_key_of_its_own() -> None:
    one, other = ObjectStore.open(8 << 20), ObjectStore.open(8 << 20)
    assert one.slab.hash(b"k") != other.slab.hash(b"k")
    one.close()
    other.close()


# -- The free space check before the arena file is created.


@pytest.fixture
def free_bytes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> int:
    """Return the free disk space, and keep it constant while other tests write files."""
    disk = os.statvfs(tmp_path)
    monkeypatch.setattr(os, "statvfs", lambda _: disk)
    return disk.f_bavail * disk.f_frsize


def test_file_larger_than_what_is_free_is_rejected_before_anything_is_reserved(
    tmp_path: Path, free_bytes: int
) -> None:
    with pytest.raises(OSError, match="No space left") as caught:
        check_free_space(tmp_path / "arena", free_bytes + (1 << 30))
    assert caught.value.errno == errno.ENOSPC
    assert list(tmp_path.iterdir()) == []


def test_existing_file_size_counts_as_available_space(tmp_path: Path, free_bytes: int) -> None:
    path = tmp_path / "arena"
    taken_bytes = 256 << 20
    with path.open("wb") as file:
        os.posix_fallocate(file.fileno(), 0, taken_bytes)
    check_free_space(path, free_bytes + taken_bytes // 4)


# -- Heads on their way into the slab.


def head(*fields: Header, **values: int) -> ObjectHead:
    numbers = {"status": 200, "born": 1, "expires": 2} | values
    return ObjectHead(headers=fields, **numbers)  # type: ignore[arg-type]


def test_etag_is_found_at_its_place_in_the_block() -> None:
    rendered = head(
        (b"Content-Type", b"text/html"), (b"eTaG", b'W/"a b"'), (b"Date", b"x")
    ).render()
    # A blank is no etagc: this is not an entity-tag, and the engine must not compare with it.
    assert rendered.etag_length == 0
    rendered = head((b"Content-Type", b"text/html"), (b"eTaG", b'W/"ab"'), (b"Date", b"x")).render()
    start = rendered.etag_offset
    assert rendered.headers[start : start + rendered.etag_length] == b'W/"ab"'
    assert rendered.headers == b'Content-Type: text/html\r\neTaG: W/"ab"\r\nDate: x\r\n'


def test_two_etags_count_as_none() -> None:
    rendered = head((b"ETag", b'"a"'), (b"ETag", b'"b"')).render()
    assert rendered.etag_length == 0


def test_304_leaves_out_what_describes_the_body() -> None:
    lines = [
        (b"Content-Type", b"text/html"),
        (b"Cache-Control", b"max-age=5"),
        (b"Content-Encoding", b"gzip"),
        (b"Content-Location", b"/a"),
        (b"Date", b"Mon, 07 Nov 1994 08:49:37 GMT"),
        (b"ETag", b'"a"'),
        (b"Expires", b"0"),
        (b"Vary", b"Accept-Encoding"),
    ]
    block = head(*lines).render().headers_304
    names = [line.split(b":")[0] for line in block.split(b"\r\n")[:-1]]
    required = [b"Cache-Control", b"Content-Location", b"Date", b"ETag", b"Expires", b"Vary"]
    assert names == required


@pytest.mark.parametrize(
    "line",
    [
        (b"X", b"a\r\nSet-Cookie: x"),
        (b"X", b"a\nb"),
        (b"X", b"a\rb"),
        (b"X", b"a\x00b"),
        (b"X", b"\x7f"),
        (b"X Y", b"a"),
        (b"X:", b"a"),
        (b"", b"a"),
        (b"X\r\n", b"a"),
    ],
)
def test_line_that_would_break_the_message_is_rejected(line: Header) -> None:
    with pytest.raises(InvalidHeaderError):
        head((b"Date", b"x"), line).render()


@pytest.mark.parametrize(
    "name", [b"Content-Length", b"transfer-encoding", b"Connection", b"Age", b"Cache-Status"]
)
def test_line_written_by_the_engine_is_rejected(name: bytes) -> None:
    with pytest.raises(InvalidArgument, match="cannot be stored"):
        head((name, b"1")).render()


@pytest.mark.parametrize(
    "values",
    [{"status": 199}, {"status": 600}, {"born": -1}, {"expires": 2**32}, {"last_modified": 2**32}],
)
def test_number_outside_its_range_is_rejected(values: dict[str, int]) -> None:
    with pytest.raises(InvalidArgument):
        head(**values).render()


async def test_flush_is_shared_only_until_it_begins() -> None:
    loop, has_begun, may_end = asyncio.get_running_loop(), asyncio.Event(), threading.Event()
    slab = Mock()
    slab.flush.side_effect = lambda: (loop.call_soon_threadsafe(has_begun.set), may_end.wait())
    store = ObjectStore(slab, is_file=True)
    canceled, *callers = (asyncio.create_task(store.make_durable()) for _ in range(3))
    await has_begun.wait()
    canceled.cancel()
    callers.append(asyncio.create_task(store.make_durable()))
    loop.call_soon(may_end.set)
    assert not any(caller.done() for caller in callers)
    await asyncio.gather(*callers)
    assert slab.flush.call_count == 2


@pytest.mark.parametrize("detaches", [False, True])
async def test_failed_flush_fails_all_of_its_callers(detaches: bool) -> None:
    slab = Mock()
    slab.flush.side_effect = OSError
    slab.detach.side_effect = lambda _: slab.flush.reset_mock(side_effect=True)
    store = ObjectStore(slab, is_file=True)
    callers = asyncio.gather(store.make_durable(), store.make_durable(), return_exceptions=True)
    if detaches:
        asyncio.get_running_loop().call_soon(store.detach, 0)
    assert None not in await callers
