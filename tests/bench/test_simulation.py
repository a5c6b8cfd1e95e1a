"""Tests of the cache simulation and of the statistics that evaluate it."""

from __future__ import annotations

from dataclasses import replace
from random import Random

import pytest

from bench.simulation.prediction_annotated_trace import Access, Traffic, annotate
from bench.simulation.scenario_simulation import OFF, Conditions
from bench.simulation.simulated_origin import SimulatedOrigin
from neuro.features.learning.train.confidence_interval import find_bounds
from tests.bench.scenario_sampler import KINDS, sample_scenario, sample_times


def _visit_site() -> list[Access]:
    """Return 300 sessions, each of which reads the 5 pages of one of 12 articles."""
    random = Random(2)
    articles = [random.randrange(12) for _ in range(300)]
    return sorted(
        Access(10.0 * client + 7 * page, str(client), f"/{article}/{page}", 9_000, True)
        for client, article in enumerate(articles)
        for page in range(5)
    )


@pytest.fixture(scope="module")
def traffic() -> dict[str, dict[int, Traffic]]:
    return {"site": annotate(_visit_site())}


@pytest.mark.slow
def test_prefetching_is_rewarded_for_predictable_sessions(
    traffic: dict[str, dict[int, Traffic]],
) -> None:
    drawn = [sample_scenario(Random(seed), traffic, "steady", 6) for seed in range(8)]
    rule = sum(window.cost for each in drawn for window in each.simulate())
    assert rule < 0.95 * sum(window.cost for each in drawn for window in each.simulate(OFF))


@pytest.mark.slow
def test_changing_site_stays_within_the_budget(
    traffic: dict[str, dict[int, Traffic]],
) -> None:
    drawn = sample_scenario(Random(1), traffic, "steady", 6)
    count, requests = len(drawn.changes), drawn.traffic.requests
    begin_s, end_s, random = requests[0].at_s, requests[-1].at_s, Random(1)
    changes = [tuple(sample_times(random, begin_s, end_s, end_s - begin_s)) for _ in range(count)]
    conditions = {0: Conditions(one_in=100)}
    lively = replace(drawn, lifetimes_s=[5] * count, changes=changes, conditions=conditions)
    windows = lively.simulate()
    assert 0 < sum(window.outdated for window in windows) <= 1_500 / 100 + 10


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.slow
def test_random_scenarios_stay_within_the_budget(
    traffic: dict[str, dict[int, Traffic]], kind: str
) -> None:
    drawn = (sample_scenario(Random(seed), traffic, kind, 4) for seed in range(20))
    scenario = next(each for each in drawn if each.conditions[0].one_in)
    outdated = sum(window.outdated for window in scenario.simulate())
    assert outdated * scenario.conditions[0].one_in <= len(scenario.traffic.requests)


def test_doubled_latency_marks_an_origin_busy() -> None:
    busy = []
    for load in (0.3, 0.8, 0.1):
        origin = SimulatedOrigin()
        origin.set_load(load)
        busy.append(origin.is_busy)
    assert busy == [False, True, False]


def test_confidence_bounds_use_students_t() -> None:
    lower, upper = find_bounds([1.0, 2.0, 3.0, 4.0, 5.0])  # 3 +- 2.776 * 1.581 / sqrt(5)
    assert lower == pytest.approx(3 - 1.963, abs=0.02)
    assert upper == pytest.approx(3 + 1.963, abs=0.02)
