"""Tests of reopening an arena file after a clean stop or a crash."""

from __future__ import annotations

import errno
import itertools
import os
from pathlib import Path

import pytest

from neuro._core.slab import TIME_NEVER, Slab
from neuro.config.data_files import ARENA
from neuro.engine.cache import EntryMeta
from neuro.errors import SlabBusy
from tests.engine.slab.arena_file import (
    LENGTHS,
    PAGE,
    check,
    die_after,
    edit,
    edit_superblock,
    fill,
    open_slab,
)
from tests.engine.slab.slab_driver import MIB, begin, put, read
from tests.support.node_process import wait_until

IN_2100 = 4_102_444_800


@pytest.fixture
def path(tmp_path: Path) -> str:
    return str(tmp_path / "arena")


def test_everything_is_there_after_a_clean_stop(path: str) -> None:
    slab = open_slab(path)
    assert slab.recovery()["previous"] == "none"
    fill(slab)
    slab.close()
    slab = open_slab(path)
    attachment = slab.recovery()
    assert (attachment["previous"], attachment["objects"]) == ("clean", 2 * len(LENGTHS))
    check(slab)
    slab.close()


def test_everything_is_there_after_the_process_died(path: str) -> None:
    die_after(path, fill)
    slab = open_slab(path)
    assert slab.recovery()["previous"] == "killed"
    check(slab)
    live = slab.stats()
    slab.close()
    slab = open_slab(path)
    for name in ("objects_live", "body_bytes_live", "pages_free", "size_classes"):
        assert slab.stats()[name] == live[name]
    slab.close()


def test_what_was_filling_pinned_or_unindexed_leaves_no_trace(path: str) -> None:
    def work(slab: Slab) -> None:
        pinned = put(slab, b"pinned", b"p")
        pinned.chunk(0)
        begin(slab, b"filling", 500_000).write(b"x" * 400_000)
        whole = begin(slab, b"unindexed", 3)
        whole.write(b"abc")
        whole.complete_unindexed()
        begin(slab, b"aborted", None).abort()

    die_after(path, work)
    slab = open_slab(path)
    assert read(slab, b"pinned") == b"p"
    assert slab.stats()["objects_live"] == 1
    assert slab.delete(b"pinned")
    slab.close()  # Pins of the dead process are gone.


def test_deleted_and_replaced_objects_do_not_come_back(path: str) -> None:
    def work(slab: Slab) -> None:
        fill(slab)
        for length in LENGTHS:
            assert slab.delete(b"known-%d" % length)
            put(slab, b"unknown-%d" % length, b"new").release()

    die_after(path, work)
    slab = open_slab(path)
    assert slab.stats()["objects_live"] == len(LENGTHS)
    for length in LENGTHS:
        assert read(slab, b"known-%d" % length) is None
        assert read(slab, b"unknown-%d" % length) == b"new"
    slab.close()


def test_a_second_process_is_rejected_while_the_first_lives(path: str) -> None:
    slab = open_slab(path)
    with pytest.raises(SlabBusy, match="in use by another process"):
        Slab(16 * MIB, path=path)
    slab.close()
    open_slab(path).close()


@pytest.mark.parametrize(
    ("code", "offset", "value"),
    [
        pytest.param(errno.EPROTO, 8, (99).to_bytes(4, "little"), id="newer schema"),
        pytest.param(errno.EPROTO, 12, (99).to_bytes(4, "little"), id="other layout"),
        pytest.param(errno.EUCLEAN, 16, (32 * MIB).to_bytes(8, "little"), id="truncated"),
        pytest.param(errno.EUCLEAN, 82, (5).to_bytes(2, "little"), id="failed scans"),
    ],
)
@pytest.mark.slow
def test_an_unusable_file_is_left_unchanged(
    path: str, code: int, offset: int, value: bytes
) -> None:
    die_after(path, fill)
    edit_superblock(path, offset, value)
    before = Path(path).read_bytes()
    with pytest.raises(OSError, match=f"Errno {code}"):
        open_slab(path)
    assert Path(path).read_bytes() == before


def test_a_file_whose_creation_was_interrupted_is_new(path: str) -> None:
    Path(path).write_bytes(bytes(3 * MIB))
    slab = open_slab(path)
    assert slab.recovery()["previous"] == "none"
    slab.close()


@pytest.mark.parametrize(
    ("reason", "offset", "value"),
    [
        ("old_schema", 8, (6).to_bytes(4, "little")),
        ("clock_back", 64, IN_2100.to_bytes(8, "little")),
    ],
)
@pytest.mark.parametrize("is_interrupted", [False, True])
@pytest.mark.slow
def test_discarding_the_responses_keeps_the_uploads(
    path: str, reason: str, offset: int, value: bytes, *, is_interrupted: bool
) -> None:
    def work(slab: Slab) -> None:
        fill(slab)
        put(slab, b"cache:upload", b"u" * 300_000).release()

    die_after(path, work)
    edit_superblock(path, offset, value)
    if is_interrupted:
        if (child := os.fork()) == 0:
            try:
                _scanning = Slab(16 * MIB, path=path)
            finally:
                os._exit(0)
        os.waitpid(child, 0)
    slab = open_slab(path)
    assert is_interrupted or slab.recovery()["discarded"] == reason
    assert slab.stats()["objects_live"] == 1
    fill(slab)
    schemas = (Path(path).read_bytes()[at + 8] for _ in itertools.count() for at in (0, PAGE))
    wait_until(lambda: next(schemas) == ARENA.version, "the file has the current schema")
    slab.close()
    slab = open_slab(path)
    check(slab)
    assert read(slab, b"cache:upload") == b"u" * 300_000
    slab.close()


def test_another_metadata_version_discards_responses_but_not_uploads(path: str) -> None:
    current = EntryMeta(request_time_s=5, freshness_source=b"object-api").to_bytes()
    other = current[:3] + bytes([current[3] + 1]) + current[4:] + b"new member"
    slab = open_slab(path)
    for key, meta in {b"current": current, b"other": other, b"cache:other": other}.items():
        slab.begin_fill(
            key,
            status=200,
            headers=b"",
            headers_304=b"",
            meta=meta,
            body_length=0,
            born=1,
            expires=TIME_NEVER,
        ).publish().release()
    slab.close()
    slab = open_slab(path)
    assert [read(slab, key) for key in (b"current", b"other", b"cache:other")] == [b"", None, b""]
    assert EntryMeta.from_bytes(other).request_time_s == 5
    slab.close()


@pytest.mark.parametrize("start", [0, PAGE])
@pytest.mark.slow
def test_one_copy_of_the_superblock_is_enough(path: str, start: int) -> None:
    open_slab(path).close()
    die_after(path, fill)

    def change(content: bytearray) -> None:
        content[start : start + 88] = b"\xff" * 88

    edit(path, change)
    slab = open_slab(path)
    # Both copies say that a process had the file: neither is left from the orderly end before.
    assert slab.recovery()["previous"] == "killed"
    check(slab)
    slab.close()


def test_an_object_that_is_fetched_before_the_scan_finds_it_is_not_there_twice(path: str) -> None:
    die_after(path, fill)
    slab = Slab(16 * MIB, path=path)
    put(slab, b"known-700", b"new").release()
    slab.delete(b"known-9000")
    wait_until(lambda: not slab.recovery()["is_scanning"], "the scan ends")
    assert read(slab, b"known-700") == b"new"
    assert read(slab, b"known-9000") is None
    assert slab.stats()["objects_live"] == 2 * len(LENGTHS) - 1
    slab.close()


def test_less_freshness_survives_a_crash_that_kept_the_old_header(path: str) -> None:
    """The header on the disk still says fresh; the journal says otherwise."""
    slab = open_slab(path)
    stored = put(slab, b"soft", b"body")
    old = Path(path).read_bytes()
    stored.refresh(born=1000, expires=1100, stale_while_revalidate_s=0, stale_if_error_s=0)
    stored.release()
    slab.flush()
    new = Path(path).read_bytes()
    slab.close()
    Path(path).write_bytes(new[:MIB] + old[MIB:])
    edit_superblock(path, 40, bytes(16))
    edit_superblock(path, 76, bytes(4))
    slab = open_slab(path)
    found = slab.acquire(b"soft")
    assert found is not None
    assert found.expires <= 1000
    found.release()
    slab.close()


def test_every_failing_allocation_leaves_the_file_as_it_was(path: str) -> None:
    die_after(path, fill)
    for number in range(1, 100):
        try:
            slab = Slab(16 * MIB, path=path, fail_allocation=number)
        except MemoryError:
            continue
        wait_until(lambda: not slab.recovery()["is_scanning"], "the scan ends")  # noqa: B023
        check(slab)
        slab.close()
        break
    assert number > 5
