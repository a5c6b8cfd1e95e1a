"""Tests of how long a starting node waits for its cluster."""

from __future__ import annotations

import asyncio
from unittest.mock import MagicMock, Mock, create_autospec

import pytest

from neuro.server import cache_sharing_service
from neuro.server.cache_sharing_service import PurgeProgress, SharedCache, StartupReadinessGate


@pytest.fixture(autouse=True)
def _short(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cache_sharing_service, "POLL_S", 0.001)
    monkeypatch.setattr(cache_sharing_service, "CLUSTER_TIMEOUT_S", 0.01)


async def test_wait_for_a_leaderless_cluster_times_out() -> None:
    wait = StartupReadinessGate(lambda: ["store_no_leader"])
    async with wait:
        async with asyncio.timeout(20):
            while not wait.is_over:
                await asyncio.sleep(0.001)


async def test_a_cluster_that_is_there_is_waited_for_until_the_node_has_caught_up() -> None:
    requested = 0
    faults = ["store_no_leader"]

    def find_faults() -> list[str]:
        nonlocal requested
        requested += 1
        return ["store_starting"] if requested % 5 else faults

    wait = StartupReadinessGate(find_faults)
    async with wait:
        async with asyncio.timeout(20):
            while requested < 50:
                assert not wait.is_over
                await asyncio.sleep(0.001)
            faults.clear()
            while not wait.is_over:
                await asyncio.sleep(0.001)


@pytest.mark.parametrize("fault", sorted(cache_sharing_service.UNREACHABLE_REASONS))
async def test_a_fault_right_after_the_first_ready_response_is_only_a_warning(
    fault: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("Announcer", "WarmupGate"):
        service = create_autospec(getattr(cache_sharing_service, name))
        monkeypatch.setattr(cache_sharing_service, name, service)
        service.return_value.is_due = False
    faults = ["store_starting"]
    control = Mock(find_faults=faults.copy)
    edge, features = MagicMock(), MagicMock()
    edge.peers.topology.run = edge.peers.probe_suspects = asyncio.Event().wait
    features[PurgeProgress].is_catching_up = lambda: False
    shared = SharedCache(Mock(), edge, control, features)
    async with shared:  # Nothing is awaited here, so the background poll sees none of these states.
        assert shared.find_unready_reasons() == ["store_starting"]
        faults.clear()
        assert shared.find_unready_reasons() == []
        faults.append(fault)
        assert (shared.find_unready_reasons(), shared.find_warnings()) == ([], [fault])
