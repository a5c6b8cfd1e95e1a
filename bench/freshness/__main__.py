"""Benchmark of the staleness budget, and of the policies that spend it.

Run `python -m bench.freshness --traces DIR [--log FILE] [--check] [--write]`. Without `--traces`,
it simulates the given logs and two days of a synthetic blog. `ablation` simulates each log with
each policy, and `report` renders the page.
"""

from __future__ import annotations

import argparse
import sys
from pathlib import Path
from random import Random
from typing import TYPE_CHECKING, Any, Final

from bench.freshness import ablation, client_models, report, traces
from bench.freshness.ablation import TTL_S
from bench.freshness.scenario_sampler import KINDS, sample_scenario
from bench.results import PAGES, save_results
from neuro.learning.train.confidence_interval import VALUES_MIN
from neuro.learning.train.policy.prediction_annotated_trace import annotate
from neuro.learning.train.policy.scenario_simulation import (
    OFF,
    WINDOW,
    Features,
    Scenario,
)

if TYPE_CHECKING:
    from collections.abc import Mapping

    from neuro.learning.train.policy.prediction_annotated_trace import Traffic

SEEDS: Final = 5
COUNT: Final = 18
WINDOWS: Final = 24
SYNTHETIC: Final = "synthetic blog"
NOT_STALE: Final = Features(stale=False)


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
    parser.add_argument("--log", type=Path, action="append", default=[], help="another access log")
    parser.add_argument("--seeds", type=int, default=SEEDS, help="runs of each learned policy")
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
    if options.seeds < VALUES_MIN:
        parser.error(f"--seeds must be at least {VALUES_MIN}, for confidence intervals")
    is_unique = len({file.name for file in options.log}) == len(options.log)
    sites = {file.name if is_unique else str(file): traces.load_log(file) for file in options.log}
    for name in traces.SITES if options.traces else ():
        sites[name] = traces.load_site(name, options.traces)
    sites[SYNTHETIC] = traces.make_blog() if options.traces else traces.make_blog(2, 500)
    treatments, measured, traffic = client_models.probe_treatments(), [], {}
    for name, (visits, changed) in sites.items():
        print(name, file=sys.stderr, flush=True)
        annotated = annotate(client_models.treat(visits, treatments), (TTL_S,))[TTL_S]
        scenario = ablation.make_scenario(name, annotated, changed)
        measured.append(ablation.measure_site(scenario, options.seeds, is_real=name != SYNTHETIC))
    for name in (traces.COUNTS if options.traces else [SYNTHETIC]) if options.count else ():
        visits = traces.load(name, options.traces) if options.traces else sites[name][0]
        traffic[name] = annotate(client_models.treat(visits, treatments))
    results = {"sites": measured, "scenarios": measure_scenarios(traffic, options.count)}
    if options.write:
        save_results("freshness", results)
    text = report.render(results, treatments.values())
    print(text)
    if options.write:
        (PAGES / "freshness.md").write_text(text)
    return int(options.check and report.MISSED in text)


if __name__ == "__main__":
    sys.exit(main())
