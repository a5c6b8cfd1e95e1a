"""A deterministic short run of `make soak NAME=ranges`: a few thousand range requests in random order.

A failure prints its history and the command that reproduces it.
"""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.soak.stress.runner import run_workload
from tests.soak.stress.workloads import ranges


@pytest.mark.slow
def test_every_response_matches_its_request(tmp_path: Path) -> None:
    run = run_workload(ranges.Ranges(cases=1_500), 1, tmp_path)
    assert (run.failures, run.counts["cases"]) == ([], 1_500)


def test_a_wrong_byte_is_found(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    right = ranges.find_body_fault
    monkeypatch.setattr(
        ranges,
        "find_body_fault",
        lambda file, request, reply, body: right(file, request, reply, body[:-1] + b"!"),
    )
    (failure,) = run_workload(ranges.Ranges(cases=50), 1, tmp_path).failures
    assert "wrong bytes" in failure
    assert "python -m tests.soak.stress ranges --seed" in failure
