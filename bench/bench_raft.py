"""Microbenchmarks of the Raft core and its in-memory log.

They use no disk or network, so they show the interpreter cost of consensus, not cluster
performance. Compare cases within one run.
"""

from __future__ import annotations

import pytest
from pytest_benchmark.fixture import BenchmarkFixture

from neuro.raft import Entry, EntryKind, LogStore
from tests.kvstore.raft.raft_group import RaftGroup

ENTRY_COUNT = 1_000
ENTRIES = tuple(
    Entry(index, 1, EntryKind.COMMAND, b"v" * 256) for index in range(1, ENTRY_COUNT + 1)
)
APPEND_BYTES = 64 * 1024


def test_append_a_thousand(benchmark: BenchmarkFixture) -> None:
    def append() -> LogStore:
        log = LogStore()
        log.append(ENTRIES)
        return log

    assert benchmark(append).last_index == ENTRY_COUNT


def test_slice_of_entries(benchmark: BenchmarkFixture) -> None:
    log = LogStore()
    log.append(ENTRIES)
    assert len(benchmark(log.entries, 100, ENTRY_COUNT, APPEND_BYTES)) == APPEND_BYTES // 272


@pytest.mark.parametrize("batch", [1, 64])
def test_commit_in_a_three_node_cluster(benchmark: BenchmarkFixture, batch: int) -> None:
    group = RaftGroup()
    group.elect(1)
    payloads = (b"v" * 256,) * batch

    def commit() -> None:
        group.sent.clear()
        for member in group.members.values():
            member.applied.clear()
            member.proposals.clear()
        group.propose(1, *payloads)
        group.settle()

    benchmark(commit)
    assert group.node(1).commit_index == group.node(1).last_index
