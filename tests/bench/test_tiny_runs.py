"""Smoke tests of the benchmarks that have no statistics to test."""

from __future__ import annotations

import pytest

from bench import event_loop, many_sites
from bench.eviction import run as eviction
from bench.eviction.workloads import make_workload
from bench.prediction import log_formats, refresh, run
from neuro.learning.train.simulation.prediction_annotated_trace import Access, annotate

pytestmark = pytest.mark.release


def test_prediction_pays_within_its_budget() -> None:
    accesses = [Access(*each) for each in log_formats.generated().requests]
    traffic = annotate(accesses, [run.HORIZON_S])[run.HORIZON_S]
    off, refresh, _, default = (
        run.simulate(traffic, "short", each) for each in run.DISABLED.values()
    )
    assert default.hits > refresh.hits > off.hits
    assert default.fetches <= off.fetches + 12


def test_eviction_benchmark_finds_fewer_misses_in_larger_caches() -> None:
    workload = make_workload(log_formats.generated().requests)
    small, *_, large = eviction.simulate_cells(workload, "latency", None)
    assert small[0] > large[0] > eviction.replay_in_slab(workload, 64, None)[0]


def test_event_loop_is_measured(capsys: pytest.CaptureFixture[str]) -> None:
    assert event_loop.main(["--tiny", "--only", "long pages", "metrics"]) == 0
    assert "metrics: " in capsys.readouterr().out


def test_many_sites_are_started_and_reloaded(capsys: pytest.CaptureFixture[str]) -> None:
    assert many_sites.main(["--tiny", "--only", "node"]) == 0
    assert "reload of one certificate: " in capsys.readouterr().out


def test_refresh_decisions_are_compared(capsys: pytest.CaptureFixture[str]) -> None:
    assert refresh.main([]) == 0
    assert "| polling |" in capsys.readouterr().out
