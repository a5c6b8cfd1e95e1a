"""Smoke test of the purge benchmark."""

from __future__ import annotations

import asyncio

import pytest

from bench.purge import measure, render
from neuro.purge import purger


def test_the_benchmark_of_purges_runs(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(purger, "SWEEP_WAIT_S", 60)  # The response must include the count.
    rows = asyncio.run(measure(2_000))
    assert [row[4] for row in rows[:3]] == [1, 100, 1_000 - 100]
    assert all(applied <= acknowledged <= swept for _, applied, acknowledged, swept, _ in rows)
    assert "| one URL |" in render(2_000, [rows])
