"""Fixtures for the tests that run the purge feature in virtual time."""

from __future__ import annotations

from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from tests.cluster.coordination.purge_cluster import run_purge_cluster
from tests.features.purge.purge_node import Node, Nodes, install_disks


@pytest.fixture
async def nodes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> AsyncIterator[Nodes]:
    """An empty cluster. The test fails if a background task raises an unexpected error."""
    install_disks(monkeypatch)
    async with run_purge_cluster() as cluster:
        nodes = Nodes(tmp_path, cluster)
        yield nodes
        await nodes.close()
    assert not [record.exc_info for record in caplog.get_records("call") if record.exc_info]


@pytest.fixture
async def standalone(nodes: Nodes) -> Node:
    """A running node without a cluster, which has cached all objects."""
    node = nodes.create(is_member=False)
    await node.start()
    node.store()
    return node
