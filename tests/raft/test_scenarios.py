"""Runs every scenario in `scenarios/` and compares its output."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.raft.raft_script import replay

STORIES = sorted((Path(__file__).parent / "scenarios").glob("*.txt"))
assert STORIES


@pytest.mark.parametrize("path", STORIES, ids=lambda path: path.stem)
def test_scenario_output_is_unchanged(path: Path) -> None:
    told = path.read_text()
    assert replay(told) == told
    assert any(not line.startswith((">", "#")) and line.strip() for line in told.splitlines())
