"""Benchmarks of slab lookups through the Cython binding, against SQLite in memory and a dict.

A slab lookup hashes the key, pins the object and records the hit for the eviction policy. The dict
does none of this, so it is the lower bound for any lookup from Python. The engine's own lookups do
not pass through the binding.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Callable, Iterator
from contextlib import closing
from random import Random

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


@pytest.fixture(scope="module")
def lookups() -> Iterator[dict[str, Lookup]]:
    """The lookup function of each store. It returns None for a miss."""
    bodies = dict.fromkeys(map(make_key, range(OBJECT_COUNT)), BODY)
    with closing(Slab(ARENA_BYTES)) as slab, closing(sqlite3.connect(":memory:")) as database:
        for key in bodies:
            store(slab, key)
        database.execute("CREATE TABLE objects (key BLOB PRIMARY KEY, body BLOB)")
        database.executemany("INSERT INTO objects VALUES (?, ?)", bodies.items())
        query = "SELECT rowid FROM objects WHERE key = ?"
        yield {
            "slab": slab.acquire,
            "sqlite": lambda key: database.execute(query, (key,)).fetchone(),
            "dict": bodies.get,
        }


@pytest.mark.parametrize("kind", ["slab", "sqlite", "dict"])
@pytest.mark.parametrize("outcome", ["hits", "misses"])
def test_lookup(
    benchmark: BenchmarkFixture, lookups: dict[str, Lookup], kind: str, outcome: str
) -> None:
    benchmark.group = f"slab: {LOOKUP_COUNT:,} {outcome}"
    first, expected = (0, LOOKUP_COUNT) if outcome == "hits" else (OBJECT_COUNT, 0)
    keys = [make_key(first + each) for each in Random(0).sample(range(OBJECT_COUNT), LOOKUP_COUNT)]
    assert benchmark(lambda: sum(map(bool, map(lookups[kind], keys)))) == expected
