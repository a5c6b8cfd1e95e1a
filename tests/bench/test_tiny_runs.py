"""Smoke tests of the benchmarks that have no statistics to test."""

from __future__ import annotations

import re

import pytest

from bench import event_loop, many_sites, overload
from bench.eviction import run as eviction
from bench.eviction.workloads import make_workload
from bench.prediction import log_formats

pytestmark = pytest.mark.release


def test_eviction_benchmark_finds_fewer_misses_in_larger_caches() -> None:
    workload = make_workload(log_formats.generated())
    small, *_, large = eviction.simulate_cells(workload, "latency", None)
    assert small[0] > large[0] > eviction.replay_in_slab(workload, 64, None)[0]
    small, *_, large = eviction.simulate_lru_cells(workload)
    assert small[0] > large[0]


def test_event_loop_is_measured(capsys: pytest.CaptureFixture[str]) -> None:
    assert event_loop.main(["--tiny", "--only", "long pages", "metrics"]) == 0
    assert "metrics: " in capsys.readouterr().out


def test_many_sites_are_started_and_reloaded(capsys: pytest.CaptureFixture[str]) -> None:
    assert many_sites.main(["--tiny", "--only", "node"]) == 0
    assert "reload of one certificate: " in capsys.readouterr().out


def test_flood_is_measured_with_the_settings_of_the_guide(
    capsys: pytest.CaptureFixture[str],
) -> None:
    overload.main(["--seconds", "1"])
    assert re.search(r"\| Limit and challenge \|.* 0 of [\d,]+ \|", capsys.readouterr().out)
