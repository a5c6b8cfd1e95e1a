"""Short floods and stampedes."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.soak.stress.runner import run_workload
from tests.soak.stress.workloads.bursts import Flood, Stampede


@pytest.mark.slow
def test_a_flood_of_unique_urls_fails_nothing(tmp_path: Path) -> None:
    workload = Flood(requests=2_000, clients=8, memory_mib=16)
    assert run_workload(workload, 1, tmp_path).failures == []


@pytest.mark.slow
def test_a_stampede_contacts_the_origin_once(tmp_path: Path) -> None:
    assert run_workload(Stampede(clients=200, delay_s=1), 1, tmp_path).failures == []
