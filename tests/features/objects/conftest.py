"""Fixtures for the tests that run several nodes on the virtual event loop."""

from __future__ import annotations

import asyncio
import itertools
import logging
from collections.abc import AsyncIterator
from types import SimpleNamespace
from typing import Any

import pytest
import pytest_asyncio

from neuro.cluster.coordination import upload_moves
from neuro.features.objects import object_repair, object_replica
from tests.features.objects.memory_nodes import COMPARISON_S, MemoryCluster, StartCluster
from tests.support.manual_clock import ManualClock


@pytest_asyncio.fixture
async def start_cluster(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> AsyncIterator[StartCluster]:
    """Return a function that starts a cluster. The test fails if a background task does."""
    clock = ManualClock()
    virtual_time = SimpleNamespace(
        monotonic=asyncio.get_running_loop().time,
        time=clock.wall_s,
        thread_time=itertools.count(step=COMPARISON_S).__next__,
    )
    for module in object_repair, object_replica, upload_moves:
        monkeypatch.setattr(module, "time", virtual_time)
    clusters: list[MemoryCluster] = []

    async def start(node_count: int = 3, copies: int = 2, **options: Any) -> MemoryCluster:
        cluster = MemoryCluster(clock, node_count, copies)
        clusters.append(cluster)
        for node in range(1, node_count + 1):
            await cluster.start(node, **options)
        return cluster

    yield start
    for cluster in clusters:
        await cluster.close()
    errors = [record for record in caplog.get_records("call") if record.levelno >= logging.ERROR]
    assert [record for record in errors if record.exc_info] == []


@pytest_asyncio.fixture
async def cluster(start_cluster: StartCluster) -> MemoryCluster:
    """Three nodes that keep two copies of each object."""
    return await start_cluster()
