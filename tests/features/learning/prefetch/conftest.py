"""Keeps the host's speed from changing the level of load."""

from math import inf

import pytest

from neuro.engine import cpu_budget


@pytest.fixture(autouse=True)
def _keep_load_low(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cpu_budget, "SPARE_BURST_S", inf)
