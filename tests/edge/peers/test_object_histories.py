"""A short run of `make soak NAME=objects`, and checks that it can detect violations."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.soak.objects import History, soak
from tests.support.linearizability import Operation


@pytest.mark.slow
@pytest.mark.root
@pytest.mark.needs("ip", "nft", "etcd")
@pytest.mark.parametrize("control_plane", ["raft", "etcd"])
def test_histories_under_faults_keep_the_guarantee(tmp_path: Path, control_plane: str) -> None:
    counts = soak(tmp_path, control_plane, seed=1, seconds=0, fault_s=4)
    assert all(counts[name] for name in ("GET 200", "PUT 204", "PUT 412", "DELETE 204")), counts


@pytest.mark.parametrize(
    ("node", "start", "result", "is_allowed"),
    [
        (1, 50, "new", True),
        (1, 35, "old", True),  # The second write is still in progress.
        (2, 50, "old", True),  # This node has not confirmed it.
        (1, 50, "old", False),
        (1, 35, "", False),
        (1, 21, "new", False),
        (3, 50, "old", False),  # This node has restarted since.
    ],
)
def test_outdated_reads_are_detected(node: int, start: int, result: str, is_allowed: bool) -> None:
    old, new = Operation("k", "put", 10, 20, "old"), Operation("k", "put", 30, 40, "new")
    read = Operation("k", "read", start, start + 1, result=result)
    history = History([old, new], [(1, old), (2, old), (1, new)], [(node, read)], [(3, 45)])
    assert (history.find_outdated_read() is None) == is_allowed
