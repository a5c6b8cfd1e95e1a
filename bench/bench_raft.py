"""Microbenchmarks of the Raft core.

They use no disk or network, so they show the interpreter cost of consensus, not cluster
performance. Compare cases within one run.
"""

from __future__ import annotations

import pytest
from pytest_benchmark.fixture import BenchmarkFixture

from tests.raft.raft_group import RaftGroup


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
