"""Fixtures for an in-memory cluster and a terminal whose `ctl` points at it."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.cli.hosts import new_host
from tests.cli.store_terminal import RunningCluster, Terminal

__all__ = ["new_host"]  # A fixture.


@pytest.fixture
def running(monkeypatch: pytest.MonkeyPatch) -> Iterator[RunningCluster]:
    running = RunningCluster(3)
    monkeypatch.setenv("NEUROCACHE_ENDPOINTS", running.endpoints)
    yield running
    running.close()


@pytest.fixture
def ctl(
    running: RunningCluster,
    capsysbinary: pytest.CaptureFixture[bytes],
    monkeypatch: pytest.MonkeyPatch,
) -> Terminal:
    return Terminal(capsysbinary, monkeypatch)
