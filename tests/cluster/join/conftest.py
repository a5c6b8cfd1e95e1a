"""The simulated cluster as a fixture."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path
from types import SimpleNamespace

import pytest

from neuro.cluster.join import join_protocol, join_server, key_list_sync
from tests.cluster.join.simulated_cluster import SimulatedCluster


@pytest.fixture
async def cluster(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> AsyncIterator[SimulatedCluster]:
    """A cluster whose test fails if a background task or a request handler crashes."""
    simulated = SimulatedCluster(tmp_path)
    clock = SimpleNamespace(time=lambda: simulated.now_s, monotonic=asyncio.get_running_loop().time)
    for module in (join_protocol, join_server, key_list_sync):
        monkeypatch.setattr(module, "time", clock)
    monkeypatch.setattr(asyncio, "open_connection", simulated.connect)
    caplog.set_level("INFO", "neuro.cluster")
    async with simulated.stack:
        yield simulated
    assert [record.exc_info for record in caplog.get_records("call") if record.exc_info] == []
