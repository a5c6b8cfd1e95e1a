"""Compares the refresh policy that PPO trains with the baseline rule, on public logs.

Run `python -m bench.prediction.scheduler.refresh_policy --traces DIR [--check] [--write]`. Without
`--traces`, it simulates a synthetic blog as a smoke test. It needs torch.
"""

from __future__ import annotations

import argparse
import os
import sys
import time
from dataclasses import replace
from pathlib import Path
from statistics import fmean
from typing import TYPE_CHECKING, Final, NamedTuple

from bench.prediction import traces
from bench.results import write_section
from neuro.learning.ppo.actor import Actor
from neuro.learning.train.confidence_interval import find_bounds
from neuro.learning.train.refresh import job
from neuro.learning.train.refresh.evaluation import Prices
from neuro.learning.train.simulation.prediction_annotated_trace import annotate
from neuro.learning.train.simulation.scenario_simulation import (
    WINDOW,
    Conditions,
    Scenario,
    Simulation,
)

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from neuro.learning.train.simulation.prediction_annotated_trace import Access

LOGS: Final = (*traces.SITES, "cran", "youtube", "worldcup98", "bms")
LIFETIME_S: Final = 300
REQUESTS_MAX: Final = 30_000
BLOCKS: Final = 8
"""Consecutive parts of a log, whose paired differences give the confidence interval."""
LOSS_MAX: Final = 1.5
GAIN_AIM: Final = 2.0
SETUPS: Final = ("With next-page prefetch (the default)", "Without next-page prefetch")

_HEADER = """| log | no wait: baseline | PPO | origin: baseline | PPO | gain | activated |
|---|---:|---:|---:|---:|---|---|"""


class Result(NamedTuple):
    """The comparison on one log."""

    row: str
    gain: float
    """Percentage points that a node gains with the policy that the job selects."""


def measure(name: str, accesses: Sequence[Access], seed: int) -> list[Result]:
    """Train a policy on a log, and return its result in each of `SETUPS`."""
    traffic = annotate(accesses, (LIFETIME_S,))[LIFETIME_S]
    count = len(traffic.objects)
    scenario = Scenario(name, traffic, [LIFETIME_S] * count, [()] * count, {0: Conditions()})
    requests = [request._replace(candidates=()) for request in traffic.requests]
    alone = replace(scenario, traffic=traffic._replace(requests=requests))
    policy = _simulate_start(alone).cache.refresh_ahead.policy
    trained = job.run(policy.recording.encode(), Prices(policy.budget.floor), lambda *_: None, seed)
    return [
        _compare(each, Actor(trained["actor"]), is_activated=trained["is_better"])
        for each in (scenario, alone)
    ]


def _simulate_start(scenario: Scenario) -> Simulation:
    simulation = Simulation(scenario)
    for _ in range(scenario.window_count * 2 // 3):
        simulation.step()
    return simulation


def _compare(scenario: Scenario, actor: Actor, *, is_activated: bool) -> Result:
    simulation = _simulate_start(scenario)
    simulation.cache.refresh_ahead.policy.actor = actor
    baseline = scenario.simulate()[scenario.window_count * 2 // 3 :]
    runs = baseline, [simulation.step() for _ in baseline]
    gains = [100 * (base.waits - ours.waits) / WINDOW for base, ours in zip(*runs, strict=True)]
    count = len(gains)
    parts = (gains[count * part // BLOCKS : count * (part + 1) // BLOCKS] for part in range(BLOCKS))
    lower, upper = find_bounds([sum(part) * BLOCKS / count for part in parts])
    cells = [
        scenario.name,
        *(f"{100 - 100 * fmean(window.waits for window in run) / WINDOW:.1f}" for run in runs),
        *(f"{100 * fmean(window.fetches for window in run) / WINDOW:.1f}" for run in runs),
        f"{fmean(gains):+.1f} [{lower:+.1f}, {upper:+.1f}]",
        "yes" if is_activated else "no",
    ]
    return Result(f"| {' | '.join(cells)} |", fmean(gains) if is_activated else 0.0)


def _load(folder: Path | None, names: Sequence[str]) -> Iterator[tuple[str, list[Access]]]:
    if folder is None:
        yield "blog", traces.make_blog(1, 1_000)[0]
        return
    for name in names:
        is_site = name in traces.SITES
        yield name, traces.load_site(name, folder)[0] if is_site else traces.load(name, folder)


def main(arguments: list[str] | None = None) -> int:
    """Run the benchmark from the command line and return the exit code."""
    parser = argparse.ArgumentParser(
        prog="bench.prediction.scheduler.refresh_policy", description=__doc__
    )
    parser.add_argument("--traces", type=Path, help="directory with the public traces")
    parser.add_argument("--only", nargs="+", choices=LOGS, default=LOGS, help="logs to simulate")
    parser.add_argument("--seed", type=int, default=0, help="random seed of training")
    parser.add_argument("--requests", type=int, default=REQUESTS_MAX, help="limit for each log")
    parser.add_argument("--check", action="store_true", help="exit with 1 if the target is missed")
    parser.add_argument("--write", action="store_true", help="write the page in docs/benchmarks")
    options = parser.parse_args(arguments)
    os.environ.setdefault("OMP_NUM_THREADS", "1")  # As in the job.
    results = {}
    for name, accesses in _load(options.traces, options.only):
        results[name] = measure(name, accesses[: options.requests], options.seed)
        print(*(result.row for result in results[name]), sep="\n", file=sys.stderr, flush=True)
    lines = [
        f"Measured on {time.strftime('%F')}, with at most {options.requests:,} requests per log."
    ]
    for index, setup in enumerate(SETUPS):
        reached = ", ".join(name for name in results if results[name][index].gain >= GAIN_AIM)
        lines += ["", f"### {setup}", "", _HEADER, *(each[index].row for each in results.values())]
        lines += ["", f"Logs on which a node gains {GAIN_AIM:g} points: {reached or 'none'}."]
    worst = min(result.gain for each in results.values() for result in each)
    lines += [
        "\n### Target\n",
        f"The selected policy is never more than {LOSS_MAX:g} points below the baseline.",
        f"This is {'met' if worst >= -LOSS_MAX else '**missed**'}: the worst is {worst:+.1f}.",
    ]
    text = "\n".join(lines) + "\n"
    print(text)
    if options.write:
        write_section("prediction.md", "ppo", text)
    return int(options.check and worst < -LOSS_MAX)


if __name__ == "__main__":
    sys.exit(main())
