"""Benchmarks of slab lookups through the Cython binding, against Python, SQLite and a dict.

A slab lookup finds the key in a memory-mapped file, verifies a short body, pins the object and
records the hit for the eviction policy. `PythonSlab` does the same for one thread. The dict does
none of this, so it is the lower bound for any lookup from Python. The engine's own lookups do not
pass through the binding.
"""

from __future__ import annotations

import mmap
import sqlite3
import struct
from collections.abc import Callable, Iterator
from contextlib import closing
from random import Random
from zlib import crc32

import pytest
from pytest_benchmark.fixture import BenchmarkFixture

from neuro.native import TIME_NEVER, Slab

OBJECT_COUNT = 100_000
LOOKUP_COUNT = 10_000
ARENA_BYTES = 128 << 20
BODY = b"v" * 256

Lookup = Callable[[bytes], object]


def make_key(number: int) -> bytes:
    return b"https://example.org/assets/%08d.js" % number


def store(slab: Slab, key: bytes) -> None:
    fill = slab.begin_fill(
        key,
        status=200,
        headers=b"",
        headers_304=b"",
        meta=b"",
        body_length=len(BODY),
        born=0,
        expires=TIME_NEVER,
    )
    fill.write(BODY)
    fill.publish().release()


class PythonSlab:
    """Objects in a memory mapping, with a dict as their index."""

    _HEADER = struct.Struct("=III")  # The lengths of the key and the body, and the body's CRC.

    def __init__(self) -> None:
        self._arena = mmap.mmap(-1, ARENA_BYTES)
        self._offsets: dict[bytes, int] = {}
        self._hit_counts: dict[int, int] = {}
        self.pin_counts: dict[int, int] = {}

    def store(self, key: bytes) -> None:
        offset = self._offsets[key] = self._arena.tell()
        self._hit_counts[offset] = self.pin_counts[offset] = 0
        self._arena.write(self._HEADER.pack(len(key), len(BODY), crc32(BODY)) + key + BODY)

    def acquire(self, key: bytes) -> Pinned | None:
        if (offset := self._offsets.get(key)) is None:
            return None
        key_bytes, body_bytes, checksum = self._HEADER.unpack_from(self._arena, offset)
        start = offset + self._HEADER.size + key_bytes
        if crc32(self._arena[start : start + body_bytes]) != checksum:
            return None
        self._hit_counts[offset] += 1
        return Pinned(self, offset)


class Pinned:
    __slots__ = ("_offset", "_slab")

    def __init__(self, slab: PythonSlab, offset: int) -> None:
        self._slab = slab
        self._offset = offset
        slab.pin_counts[offset] += 1

    def __del__(self) -> None:
        self._slab.pin_counts[self._offset] -= 1


@pytest.fixture(scope="module")
def lookups() -> Iterator[dict[str, Lookup]]:
    """The lookup function of each store. It returns None for a miss."""
    bodies = dict.fromkeys(map(make_key, range(OBJECT_COUNT)), BODY)
    with closing(Slab(ARENA_BYTES)) as slab, closing(sqlite3.connect(":memory:")) as database:
        python_slab = PythonSlab()
        for key in bodies:
            store(slab, key)
            python_slab.store(key)
        database.execute("CREATE TABLE objects (key BLOB PRIMARY KEY, body BLOB)")
        database.executemany("INSERT INTO objects VALUES (?, ?)", bodies.items())
        query = "SELECT rowid FROM objects WHERE key = ?"
        yield {
            "slab": slab.acquire,
            "python": python_slab.acquire,
            "sqlite": lambda key: database.execute(query, (key,)).fetchone(),
            "dict": bodies.get,
        }


@pytest.mark.parametrize("kind", ["slab", "python", "sqlite", "dict"])
@pytest.mark.parametrize("outcome", ["hits", "misses"])
def test_lookup(
    benchmark: BenchmarkFixture, lookups: dict[str, Lookup], kind: str, outcome: str
) -> None:
    benchmark.group = f"slab: {LOOKUP_COUNT:,} {outcome}"
    first, expected = (0, LOOKUP_COUNT) if outcome == "hits" else (OBJECT_COUNT, 0)
    keys = [make_key(first + each) for each in Random(0).sample(range(OBJECT_COUNT), LOOKUP_COUNT)]
    assert benchmark(lambda: sum(map(bool, map(lookups[kind], keys)))) == expected
