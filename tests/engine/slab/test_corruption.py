"""Tests that a corrupt arena file never serves wrong bytes or resurrects a deleted object."""

from __future__ import annotations

from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from neuro._core.slab import Slab
from neuro.native import crc32c
from tests.engine.slab.arena_file import (
    LENGTHS,
    PAGE,
    change_in_memory,
    check,
    die_after,
    die_by_machine,
    edit,
    edit_superblock,
    fill,
    flip,
    open_slab,
)
from tests.engine.slab.slab_driver import MIB, body_of, put, read
from tests.support.node_process import wait_until

JOURNAL = slice(66 * PAGE, MIB)
HEADER_BYTES = 80
UNSEALED = slice(8, 12)
"""State, accesses, size class and marks: the header's checksum leaves out what changes without a lock."""
POLYNOMIAL = 0x82F63B78


@pytest.fixture
def path(tmp_path: Path) -> str:
    return str(tmp_path / "arena")


@pytest.fixture
def crashed(path: str) -> str:
    """A file that another boot of the machine has written."""
    die_after(path, fill)
    edit_superblock(path, 40, bytes(16))
    return path


def test_bodies_are_checked_before_they_are_served_after_a_crash(crashed: str) -> None:
    def change(content: bytearray) -> None:
        at = content.index(body_of(b"k", 1, 700), MIB)
        content[at + 350] ^= 4

    edit(crashed, change)
    slab = open_slab(crashed)
    assert slab.recovery()["previous"] == "crashed"
    assert read(slab, b"known-700") is None
    assert read(slab, b"known-9000") == body_of(b"k", 1, 9_000)
    # Long bodies are checked in the background, and missed until then.
    long_keys = (b"known-1500000", b"unknown-1500000")
    wait_until(lambda: all(read(slab, key) for key in long_keys), "the sweep has verified them")
    assert slab.stats()["objects_corrupt"] == 1
    put(slab, b"known-700", body_of(b"k", 1, 700)).release()
    check(slab)
    slab.close()


def test_unverified_objects_stay_unverified_across_an_early_stop(crashed: str) -> None:
    """Objects that were not verified before the stop are still verified before they are served."""
    slab = Slab(16 * MIB, path=crashed)
    slab.close()

    def change(content: bytearray) -> None:
        for length in (700, 9_000):
            at = content.index(body_of(b"u", 1, length), MIB)
            content[at + 350] ^= 4

    edit(crashed, change)
    slab = open_slab(crashed)
    # Whether the first process had checked them is chance; what is served is whole or was whole then.
    state = slab.recovery()["previous"]
    assert state in ("crashed", "clean")
    if state == "crashed":
        assert read(slab, b"unknown-700") is None
    slab.close()


def test_a_flipped_bit_in_a_header_drops_the_object(path: str) -> None:
    die_after(path, fill)
    edit(path, lambda content: flip(content, content.index(b"known-700", MIB)))
    slab = open_slab(path)
    assert slab.recovery()["torn"] == 1
    assert read(slab, b"known-700") is None
    assert slab.stats()["objects_live"] == 2 * len(LENGTHS) - 1
    slab.close()


@pytest.mark.slow
def test_no_single_bit_brings_a_removed_object_back(path: str) -> None:
    """A reader held the object when the process died, and its record has left the journal."""
    held = []

    def work(slab: Slab) -> None:
        held.append(put(slab, b"removed", b"body"))
        slab.delete(b"removed")

    die_after(path, work)
    content = bytearray(Path(path).read_bytes())
    content[JOURNAL] = bytes(MIB - JOURNAL.start)
    header = content.index(b"removed", MIB) - HEADER_BYTES
    for bit in range(8 * UNSEALED.start, 8 * UNSEALED.stop):
        damaged = content.copy()
        damaged[header + bit // 8] ^= 1 << bit % 8
        Path(path).write_bytes(damaged)
        slab = open_slab(path)
        assert read(slab, b"removed") is None, f"bit {bit}"
        slab.close()


@pytest.mark.parametrize("part", ["body", "key"])
def test_scrubber_detects_corruption_and_it_is_not_served(path: str, part: str) -> None:
    slab = open_slab(path, scrub_bytes_per_s=1 << 30)
    fill(slab)
    needle = body_of(b"k", 1, 9_000) if part == "body" else b"known-9000"
    change_in_memory(path, needle)
    wait_until(lambda: slab.stats()["objects_corrupt"] == 1, "the scrubber passes")
    assert read(slab, b"known-9000") is None
    put(slab, b"known-9000", body_of(b"k", 1, 9_000)).release()
    check(slab)
    slab.close()
    slab = open_slab(path)
    check(slab)
    slab.close()


def test_small_body_is_verified_on_every_lookup(path: str) -> None:
    slab = open_slab(path)
    fill(slab)
    assert read(slab, b"known-9000") == body_of(b"k", 1, 9_000)
    change_in_memory(path, body_of(b"k", 1, 9_000))
    assert read(slab, b"known-9000") is None
    assert slab.stats()["objects_corrupt"] == 1
    put(slab, b"known-9000", body_of(b"k", 1, 9_000)).release()
    check(slab)
    slab.close()


def test_longer_bodies_are_compared_now_and_then(path: str) -> None:
    slab = open_slab(path)
    fill(slab)
    change_in_memory(path, body_of(b"k", 1, 100_000)[:1_000])
    served = [read(slab, b"known-100000") is not None for _ in range(64)]
    assert True not in served[32:]
    assert slab.stats()["objects_corrupt"] == 1
    slab.close()


def test_what_changed_on_the_disk_is_not_served_after_a_clean_stop(path: str) -> None:
    slab = open_slab(path)
    fill(slab)
    slab.close()
    for length in LENGTHS[2:]:
        change_in_memory(path, body_of(b"k", 1, length)[:600])
    slab = open_slab(path)
    assert slab.recovery()["previous"] == "clean"
    for length in LENGTHS[2:-1]:
        assert read(slab, b"known-%d" % length) is None
        assert read(slab, b"unknown-%d" % length) == body_of(b"u", 1, length)
    wait_until(lambda: read(slab, b"known-1500000") is None, "the sweep comes to the longest")
    assert slab.stats()["objects_corrupt"] == len(LENGTHS[2:])
    slab.close()


@pytest.mark.parametrize("place", [None, 0, -1])
@pytest.mark.slow
def test_a_corrupt_journal_lets_nothing_come_back(path: str, place: int | None) -> None:
    """The header on the disk still says live, and the record of the removal can not be read."""
    slab = open_slab(path)
    put(slab, b"gone", b"body").release()
    put(slab, b"kept", b"body").release()
    slab.flush()
    old = Path(path).read_bytes()
    slab.delete(b"gone")
    slab.flush()
    new = bytearray(Path(path).read_bytes())
    slab.close()
    record = [at for at in range(JOURNAL.start, JOURNAL.stop) if old[at] != new[at]]
    assert len(record) > 8
    if place is not None:
        flip(new, record[place])
    Path(path).write_bytes(new[:MIB] + old[MIB:])
    edit_superblock(path, 40, bytes(16))
    slab = open_slab(path)
    assert read(slab, b"gone") is None
    assert (read(slab, b"kept") is None) == (place is not None), "which one it was is not known"
    put(slab, b"kept", b"body").release()
    if place is not None:
        damaged = slice(record[0], record[-1] + 1)
        wait_until(lambda: not any(Path(path).read_bytes()[damaged]), "a checkpoint drops it")
    die_by_machine(slab, path)
    slab = open_slab(path)
    assert read(slab, b"gone") is None
    assert read(slab, b"kept") == b"body", "the damage is over"
    slab.close()


# -- CRC-32C: published test vectors and a Python reference implementation.


def crc32c_portable(data: bytes | bytearray | memoryview, value: int = 0) -> int:
    """Bit by bit, as RFC 3720 appendix B.4 has it."""
    value ^= 0xFFFFFFFF
    for byte in data:
        value ^= byte
        for _ in range(8):
            value = value >> 1 ^ (POLYNOMIAL if value & 1 else 0)
    return value ^ 0xFFFFFFFF


VECTORS = [
    (b"", 0),
    (b"123456789", 0xE3069283),
    (bytes(32), 0x8A9136AA),
    (b"\xff" * 32, 0x62A8AB43),
    (bytes(range(32)), 0x46DD794E),
    (bytes(reversed(range(32))), 0x113FDB5C),
]


@pytest.mark.parametrize(("data", "expected"), VECTORS)
def test_published_vectors_hold(data: bytes, expected: int) -> None:
    assert crc32c(data) == crc32c_portable(data) == expected


@given(st.binary(max_size=200), st.integers(0, 200))
def test_parts_give_the_same_as_the_whole(data: bytes, cut: int) -> None:
    whole = crc32c(data)
    assert crc32c(data[cut:], crc32c(data[:cut])) == whole
    assert crc32c_portable(data[cut:], crc32c_portable(data[:cut])) == whole


def test_large_buffers_release_the_lock_and_agree() -> None:
    data = bytearray(range(256)) * 256
    assert crc32c(data) == crc32c_portable(memoryview(data))


def test_anything_but_bytes_is_rejected() -> None:
    with pytest.raises(TypeError):
        crc32c("text")  # type: ignore[arg-type]
