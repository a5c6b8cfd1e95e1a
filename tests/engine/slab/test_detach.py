"""Tests of releasing an arena file to a second slab while objects are still in use."""

from __future__ import annotations

import random
from pathlib import Path

import pytest

from neuro._core.slab import Slab
from neuro.errors import ObjectCorrupt, SlabBusy, SlabFull
from tests.engine.slab.arena_file import check, fill, open_slab
from tests.engine.slab.slab_driver import MIB, begin, put, read

SMALL = b"small"
LARGE = random.Random(1).randbytes(3 * MIB + 5)


@pytest.fixture
def path(tmp_path: Path) -> str:
    return str(tmp_path / "arena")


def overwrite(slab: Slab) -> None:
    """Store more than fits, so that every slot that is not pinned is reused."""
    for number in range(40):
        put(slab, b"other-%d" % number, b"\xff" * MIB).release()


def test_the_next_slab_finds_every_object(path: str) -> None:
    old = open_slab(path)
    fill(old)
    with pytest.raises(SlabBusy):
        open_slab(path)
    assert old.detach(0) == {"objects": 0, "bytes": 0, "dropped": 0}
    new = open_slab(path)
    check(new)
    new.close()
    old.close()


@pytest.mark.parametrize("next_mib", [16, 24], ids=["reused", "truncated"])
@pytest.mark.parametrize("memory_mib", [0, 8], ids=["memory", "disk"])
@pytest.mark.slow
def test_pinned_objects_and_fills_outlive_the_file(
    path: str, next_mib: int, memory_mib: int
) -> None:
    old = Slab(16 * MIB, path=path, memory_bytes=memory_mib * MIB)
    small, large = put(old, b"small", SMALL), put(old, b"large", LARGE)
    filling = begin(old, b"filling", len(LARGE))
    filling.write(LARGE[:MIB])
    put(old, b"unpinned", LARGE).release()
    assert old.detach(16 * MIB)["objects"] == 3

    new = open_slab(path, next_mib)
    overwrite(new)
    filling.write(LARGE[MIB:])
    filled = filling.publish()
    assert (small.read(), large.read(), filled.read()) == (SMALL, LARGE, LARGE)
    assert read(new, b"filling") is None
    assert read(new, b"other-39") == b"\xff" * MIB
    for each in (small, large, filled):
        each.release()
    old.close()
    new.close()


def test_a_detached_slab_finds_and_stores_nothing(path: str) -> None:
    old = open_slab(path)
    pinned = put(old, b"pinned", SMALL)
    put(old, b"unpinned", SMALL).release()
    old.detach(MIB)
    assert (read(old, b"pinned"), read(old, b"unpinned")) == (None, None)
    with pytest.raises(SlabFull):
        begin(old, b"new", 1)
    old.delete(b"pinned")
    old.flush()
    pinned.release()
    old.close()
    new = open_slab(path)
    assert read(new, b"pinned") == SMALL
    new.close()


def test_a_body_over_the_limit_is_unreadable_and_stays_in_the_file(path: str) -> None:
    old = open_slab(path)
    large = put(old, b"large", LARGE)
    filling = begin(old, b"filling", len(LARGE))
    assert old.detach(MIB) == {"objects": 0, "bytes": 0, "dropped": 2}
    with pytest.raises(ObjectCorrupt):
        large.load(0, len(LARGE))
    with pytest.raises(SlabFull):
        filling.write(LARGE)
    filling.abort()
    large.release()
    old.close()
    new = open_slab(path)
    assert read(new, b"large") == LARGE
    new.close()
