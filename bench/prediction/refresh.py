"""Compares the refresh-ahead decisions of online PPO with the baseline rule, in the simulator.

Run `python -m bench.prediction.refresh [--traces DIR] [--log ACCESS_LOG]`. Without logs, it
simulates only the polling clients. The results do not depend on the load of the host. `--write`
updates docs/benchmarks/prediction.md.
"""

from __future__ import annotations

import argparse
import sys
import time
from pathlib import Path
from random import Random
from typing import TYPE_CHECKING, Final

from bench.prediction import run, traces
from bench.results import write_section
from neuro.learning.stale.change_history import DATA, PAGE
from neuro.learning.train.simulation.prediction_annotated_trace import (
    Request,
    TraceObject,
    Traffic,
    annotate,
)
from neuro.learning.train.simulation.scenario_simulation import Conditions, Scenario, Simulation

if TYPE_CHECKING:
    from collections.abc import Iterator

    from neuro.learning.ppo.learner import Mode

LOGS: Final = (*traces.SITES, *run.COUNTS, "bms")
REQUESTS_MAX: Final = 30_000
RISE_MAX: Final = 0.005
"""Share by which PPO may raise the misses on any log."""
FEEDS: Final = 400
_HEADING: Final = (
    "| Log | TTLs | Misses, baseline | Untrained | PPO | Origin requests, PPO | PPO in effect |\n"
    "|---|---|---:|---:|---:|---:|---:|"
)


def make_polling() -> Scenario:
    """Return 5 minutes of feeds with a TTL of 4 s, each polled at its own period of 9 to 14 s."""
    random, requests = Random(0), list[Request]()
    for feed in range(FEEDS):
        start_s, period_s = random.uniform(0, 12), random.uniform(9, 14)
        times_s = (start_s + poll * period_s for poll in range(int(300 / period_s)))
        requests += (Request(at_s + random.gauss(0, 0.1), feed, False, ()) for at_s in times_s)
    traffic = Traffic(sorted(requests), [TraceObject("", 1_000, DATA)] * FEEDS)
    return Scenario("polling", traffic, [4] * FEEDS, [()] * FEEDS, {0: Conditions()})


def list_scenarios(options: argparse.Namespace) -> Iterator[tuple[str, Scenario]]:
    """Yield each selected log with each set of TTLs, and the name of that set."""
    logs = {log.name: traces.load_log(log)[0] for log in options.log}
    for name in options.only if options.traces else ():
        is_site, folder = name in traces.SITES, options.traces
        logs[name] = (
            traces.load_site(name, folder)[0]
            if is_site
            else traces.load(name, folder, options.requests)
        )
    for name, accesses in logs.items():
        traffic = annotate(accesses[: options.requests], [run.HORIZON_S])[run.HORIZON_S]
        are_pages = [each.kind == PAGE for each in traffic.objects]
        for ttls in run.TTLS_S if any(are_pages) else ["short"]:
            ttls_s = [run.TTLS_S[ttls][not is_page] for is_page in are_pages]
            yield ttls, Scenario(name, traffic, ttls_s, [()] * len(ttls_s), {0: Conditions()})
    yield "4 s", make_polling()


def simulate(scenario: Scenario, mode: Mode) -> tuple[int, int, float]:
    """Return the misses, the origin requests, and the share of outcomes with PPO in effect."""
    simulation = Simulation(scenario)
    learner, counters = simulation.cache.refresh_ahead.learner, simulation.cache.counters
    learner.mode = mode
    for _ in range(scenario.window_count):
        simulation.step()
    status = learner.status()
    return counters.waits, counters.fetches, status.learned_samples / max(1, status.samples)


def main(arguments: list[str] | None = None) -> int:
    """Run the benchmark, and return 1 if PPO raises the misses too much on any log."""
    parser = argparse.ArgumentParser(prog="bench.prediction.refresh", description=__doc__)
    parser.add_argument("--traces", type=Path, help="directory with the public traces")
    parser.add_argument("--only", nargs="+", choices=LOGS, default=LOGS)
    parser.add_argument("--log", type=Path, action="append", default=[], help="an access log")
    parser.add_argument("--requests", type=int, default=REQUESTS_MAX, help="limit for each log")
    parser.add_argument("--write", action="store_true", help="update the page")
    options = parser.parse_args(arguments)
    lines, rises = [_HEADING], []
    print(_HEADING)
    for ttls, scenario in list_scenarios(options):
        baseline, untrained = simulate(scenario, "baseline"), simulate(scenario, "frozen")
        misses, fetches, share = simulate(scenario, "auto")
        rises.append(misses / baseline[0] - 1)
        lines.append(
            f"| {scenario.name} | {ttls} | {baseline[0]:,} | {untrained[0] / baseline[0] - 1:+.1%} "
            f"| {rises[-1]:+.1%} | {fetches / baseline[1] - 1:+.1%} | {share:.0%} |"
        )
        print(lines[-1], flush=True)
    if options.write:
        note = f"Measured on {time.strftime('%F')}, up to {options.requests:,} requests per log."
        write_section("prediction.md", "ppo", "\n".join([*lines, "", note]))
    return int(max(rises) > RISE_MAX)


if __name__ == "__main__":
    sys.exit(main())
