"""Fixtures for the tests of the staleness budget."""

from __future__ import annotations

import pytest


@pytest.fixture(autouse=True)
def _wait_for_decisions(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let the engine wait for the budget's decisions, because the test's event loop may stall."""
    monkeypatch.setattr("neuro.edge.engine_fetches.STALE_REPLY_MS", 20_000)
