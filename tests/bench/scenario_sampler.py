"""Random scenarios: origin costs, budgets, TTLs, content changes and origin load.

Content changes are synthetic, because access logs do not record them.
"""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING, Final

from bench.simulation.prediction_annotated_trace import HORIZONS_S, Request, Traffic
from bench.simulation.scenario_simulation import OFF, WINDOW, Conditions, Scenario
from neuro.config.sections.policy import ORIGIN_COST_PRESETS
from neuro.engine.cache.change_rates import CODE, PAGE

if TYPE_CHECKING:
    from collections.abc import Mapping
    from random import Random

    from bench.simulation.simulated_cache import Changes

KINDS: Final = ("steady", "changing", "slow")
"""Scenario kinds: one constant site; a different site, cost and TTL in each quarter; and an origin
that is slowed by load in the middle third.
"""
LIFETIMES_S: Final = (60, 300, 3_600, None)  # None: a random one of the others per object.
ONE_INS: Final = (0, 1_000, 1_000, 100)
UNCHANGED_S: Final = (3_600 * 3, 86_400, 30 * 86_400)
"""Typical time between changes of a page. Individual pages vary by 10x either way, and subresources
change 20 times less often.
"""
VOLATILE_SHARES: Final = (0.0, 0.0, 0.05, 0.3)
"""Possible fractions of pages that differ on every request."""
DEPLOY_COUNTS: Final = (0, 0, 1, 3)
WINDOWS: Final = 24


def sample_scenario(
    random: Random, traffic: Mapping[str, Mapping[int, Traffic]], kind: str, windows: int = WINDOWS
) -> Scenario:
    """Sample a random scenario: a slice of traffic with TTLs, costs and content changes.

    Args:
        traffic: Annotated traces by site name, then by prediction horizon.
        kind: `steady` for constant conditions, `changing` for a different site in each quarter, or
            `slow` for an origin that is overloaded in the middle third.
        windows: Maximum length, in windows of 250 requests.
    """
    if kind == "changing":
        return _join([sample_scenario(random, traffic, "steady", windows // 4) for _ in range(4)])
    name = random.choice(sorted(traffic))
    lifetime_s = random.choice(LIFETIMES_S)
    # With mixed TTLs, the shortest causes the most misses.
    trace = traffic[name][min(lifetime_s or min(HORIZONS_S), max(HORIZONS_S))]
    windows = min(windows, len(trace.requests) // WINDOW)
    part = trace.cut(random.randrange(len(trace.requests) - windows * WINDOW + 1), windows * WINDOW)
    conditions = Conditions(random.choice(sorted(ORIGIN_COST_PRESETS)), random.choice(ONE_INS))
    known = [lifetime_s] if lifetime_s else [each for each in LIFETIMES_S if each]
    lifetimes_s = random.choices(known, k=len(part.objects))
    scenario = Scenario(name, part, lifetimes_s, _sample_changes(random, part), {0: conditions})
    return _slow_down(random, scenario) if kind == "slow" else scenario


def sample_times(random: Random, begin_s: float, end_s: float, mean_s: float) -> list[float]:
    """Sample the event times of a Poisson process with a mean interval of `mean_s`."""
    times = []
    while (begin_s := begin_s + random.expovariate(1 / mean_s)) < end_s:
        times.append(begin_s)
    return times


def _sample_changes(random: Random, traffic: Traffic) -> list[Changes]:
    begin_s, end_s = traffic.requests[0].at_s, traffic.requests[-1].at_s
    usual_s, volatile_share = random.choice(UNCHANGED_S), random.choice(VOLATILE_SHARES)
    deploys = [random.uniform(begin_s, end_s) for _ in range(random.choice(DEPLOY_COUNTS))]
    changes: list[Changes] = []
    for item in traffic.objects:
        mean_s = usual_s * 10 ** random.uniform(-1, 1) * (1 if item.kind == PAGE else 20)
        times = sample_times(random, begin_s, end_s, mean_s)
        times += deploys if item.kind in (PAGE, CODE) else []
        is_volatile = item.kind == PAGE and random.random() < volatile_share
        changes.append(None if is_volatile else tuple(sorted(times)))
    return changes


def _slow_down(random: Random, scenario: Scenario) -> Scenario:
    """Limit the origin's capacity near its peak load, and add other load in the middle third."""
    rates = sorted(window.fetches / window.duration_s for window in scenario.simulate(OFF))
    capacity = rates[len(rates) * 19 // 20] / random.uniform(0.3, 0.6)
    usual = scenario.conditions[0]._replace(origin_capacity=capacity)
    busy = usual._replace(origin_load=random.uniform(0.3, 0.7))
    third = scenario.window_count // 3
    return replace(scenario, conditions={0: usual, third: busy, 2 * third: usual})


def _join(parts: list[Scenario]) -> Scenario:
    """Concatenate scenarios with disjoint objects, using the first one's staleness budget."""
    trace = Traffic([], [])
    changes: list[Changes] = []
    conditions = {}
    for part in parts:
        first, requests = len(trace.objects), part.traffic.requests
        later_s = (trace.requests[-1].at_s + 1 if trace.requests else 0) - requests[0].at_s
        one_in = parts[0].conditions[0].one_in
        conditions[len(trace.requests) // WINDOW] = part.conditions[0]._replace(one_in=one_in)
        trace.objects.extend(part.traffic.objects)
        for at_s, object_index, has_session_cookie, candidates, *_ in requests:
            moved = tuple((number + first, probability) for number, probability in candidates)
            trace.requests.append(
                Request(at_s + later_s, object_index + first, has_session_cookie, moved)
            )
        changes += [each and tuple(at_s + later_s for at_s in each) for each in part.changes]
    lifetimes_s = [each for part in parts for each in part.lifetimes_s]
    return Scenario("+".join(part.name for part in parts), trace, lifetimes_s, changes, conditions)
