"""Benchmarks of the Raft log's Cython index, against the same class in Python."""

from __future__ import annotations

from itertools import starmap

import pytest
from pytest_benchmark.fixture import BenchmarkFixture

from neuro.raft import Entry, EntryKind, LogStore
from tests.raft.reference_log_store import ReferenceLogStore

ENTRY_COUNT = 10_000
ENTRIES = tuple(
    Entry(index, 1 + index // 100, EntryKind.COMMAND, b"v" * 256)
    for index in range(1, ENTRY_COUNT + 1)
)
APPEND_BYTES = 64 * 1024
INDEXES = range(1, ENTRY_COUNT, 10)
QUERIES: dict[str, list[tuple[int, ...]]] = {
    "term_at": [(index,) for index in INDEXES],
    "entries": [(index, ENTRY_COUNT, APPEND_BYTES) for index in INDEXES],
    "size_bytes": [(index, ENTRY_COUNT) for index in INDEXES],
    "last_with_term_at_most": [(ENTRY_COUNT, index // 100) for index in INDEXES],
}
"""Arguments by method. They all differ, so that no slice comes from the cache."""

pytestmark = pytest.mark.parametrize(
    "kind", [LogStore, ReferenceLogStore], ids=["cython", "python"]
)


@pytest.mark.parametrize("batch", [1, 100])
def test_append(benchmark: BenchmarkFixture, kind: type[LogStore], batch: int) -> None:
    benchmark.group = f"log index: append {ENTRY_COUNT:,} entries in batches of {batch}"
    batches = [ENTRIES[at : at + batch] for at in range(0, ENTRY_COUNT, batch)]

    def append() -> int:
        log = kind()
        for entries in batches:
            log.append(entries)
        return log.last_index

    assert benchmark(append) == ENTRY_COUNT


@pytest.mark.parametrize("name", QUERIES)
def test_query(benchmark: BenchmarkFixture, kind: type[LogStore], name: str) -> None:
    benchmark.group = f"log index: {len(INDEXES):,} calls of {name}"
    method = getattr(kind(ENTRIES), name)
    assert benchmark(lambda: sum(map(bool, starmap(method, QUERIES[name]))))
