"""Benchmark of the staleness budget: client waits with and without it, on held-out logs.

Run `python -m bench.freshness --traces DIR [--check] [--write]`. The scenarios are the same in
every run. Without `--traces`, it simulates one day of a synthetic blog as a smoke test. The
simulator is in `neuro.train.policy`, and `report` renders the page.
"""

from __future__ import annotations

import argparse
import sys
from pathlib import Path
from random import Random
from typing import TYPE_CHECKING, Any, Final

from bench.freshness import client_models, report, traces
from bench.results import PAGES, save_results
from neuro.stale.budget import PROJECTED_ONE_IN
from neuro.train.policy.prediction_annotated_trace import HORIZONS_S, annotate
from neuro.train.policy.scenario_sampler import KINDS, sample_scenario
from neuro.train.policy.scenario_simulation import (
    NO_PREFETCH,
    OFF,
    WINDOW,
    Conditions,
    Features,
    Scenario,
    Simulation,
)

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from neuro.train.policy.prediction_annotated_trace import Traffic
    from neuro.train.policy.scenario_simulation import Window

LIFETIME_S: Final = 300
COUNT: Final = 120
WINDOWS: Final = 24
NOT_STALE: Final = Features(stale=False)


def measure_site(name: str, traffic: Traffic, changed: traces.Changed) -> dict[str, Any]:
    """Simulate a full log with its real content changes.

    Results are percentages of the requests in the last third of the log.
    """
    changes = [tuple(changed.get(thing.url.partition("#")[0], ())) for thing in traffic.objects]
    lifetimes_s = [LIFETIME_S] * len(changes)
    unset, budget = (
        Scenario(name, traffic, lifetimes_s, changes, {0: Conditions(one_in=one_in)})
        for one_in in (0, PROJECTED_ONE_IN)
    )
    today = Simulation(unset)
    plays = {
        "off": unset.simulate(OFF),
        "ahead": [today.step() for _ in range(unset.window_count)],
        "budget": budget.simulate(NO_PREFETCH),
        "both": budget.simulate(),
    }
    first = unset.window_count * 2 // 3

    def share(windows: Sequence[Window], count: str) -> float:
        total: int = sum(getattr(window, count) for window in windows)
        return 100 * total / (WINDOW * len(windows))

    ways = {
        way: {
            "hits": 100 - share(windows[first:], "waits"),
            "extra": share(windows[first:], "fetches") - share(plays["off"][first:], "fetches"),
            "outdated": share(windows[first:], "outdated"),
            "outdated_ever": share(windows, "outdated"),
        }
        for way, windows in plays.items()
    }
    advice = today.cache.budget.tally
    return {
        "name": name,
        "requests": len(traffic.requests),
        "ways": ways,
        "advised": 100 * advice.served_stale / advice.requests,
        "gained": share(plays["ahead"], "waits") - share(plays["both"], "waits"),
    }


def measure_scenario(scenario: Scenario) -> dict[str, Any]:
    """Return each policy's cost and hits in one scenario, and whether it met the budget."""
    one_in = scenario.conditions[0].one_in
    plays = {
        "off": scenario.simulate(OFF),
        "ahead": scenario.simulate(NOT_STALE) if one_in else scenario.simulate(),
        "both": scenario.simulate(),
    }
    requests = WINDOW * scenario.window_count
    return {
        "one_in": one_in,
        "cost": {way: sum(window.cost for window in windows) for way, windows in plays.items()},
        "hits": {
            way: 100 - 100 * sum(window.waits for window in windows) / requests
            for way, windows in plays.items()
        },
        "spent": max(
            one_in * sum(window.outdated for window in windows) / requests
            for windows in plays.values()
        ),
    }


def measure_scenarios(
    traffic: Mapping[str, Mapping[int, Traffic]], count: int
) -> list[dict[str, Any]]:
    """Measure the same number of scenarios of each kind."""
    random, rows = Random(2), []
    for number in range(count):
        kind = KINDS[number % len(KINDS)]
        scenario = sample_scenario(random, traffic, kind, WINDOWS)
        measured = measure_scenario(scenario)
        rows.append({"kind": kind, "name": scenario.name, **measured})
        if len(rows) % 20 == 0:
            print(f"{len(rows)} scenarios", file=sys.stderr, flush=True)
    return rows


def main(arguments: list[str] | None = None) -> int:
    """Run the benchmark from the command line and return the exit code."""
    parser = argparse.ArgumentParser(prog="bench.freshness", description=__doc__)
    parser.add_argument("--traces", type=Path, help="directory with the public traces")
    parser.add_argument("--count", type=int, default=COUNT, help="number of random scenarios")
    parser.add_argument(
        "--check",
        action="store_true",
        help="exit with status 1 if a target is missed",
    )
    parser.add_argument(
        "--write", action="store_true", help="write the results to docs/benchmarks/"
    )
    options = parser.parse_args(arguments)
    sites = {"blog": traces.make_blog() if options.traces else traces.make_blog(2, 500)}
    for name in ("epa", "nasa") if options.traces else ():
        sites[name] = traces.load_site(name, options.traces)
    drawn_from = list(traces.COUNTS) if options.traces else ["blog"]
    drawn_from = drawn_from if options.count else []
    treatments = client_models.probe_treatments()
    traffic = {}
    for name in dict.fromkeys([*sites, *drawn_from]):
        visits = sites[name][0] if name in sites else traces.load(name, options.traces)
        horizons_s = HORIZONS_S if name in drawn_from else (LIFETIME_S,)
        traffic[name] = annotate(client_models.treat(visits, treatments), horizons_s)
    results = {
        "sites": [
            measure_site(name, traffic[name][LIFETIME_S], changed)
            for name, (_, changed) in sites.items()
        ],
        "scenarios": measure_scenarios({name: traffic[name] for name in drawn_from}, options.count),
    }
    text = report.render(results, treatments.values())
    print(text)
    if options.write:
        save_results("freshness", results)
        (PAGES / "freshness.md").write_text(text)
    return int(options.check and report.MISSED in text)


if __name__ == "__main__":
    sys.exit(main())
