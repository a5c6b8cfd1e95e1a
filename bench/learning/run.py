"""What advising the rule is worth: on public logs that no adviser has learned from.

Run: `python -m bench.learning.run --traces DIR [--json FILE] [--write]`. Owns what is compared and
on which scenarios; they are the same in each run. Never: training (`python -m neuro.train.policy`),
or the words of the page (report.py). Without `--traces` it tests on a made-up site, which proves
that it runs.
"""

from __future__ import annotations

import argparse
import json
import sys
from dataclasses import replace
from pathlib import Path
from random import Random
from typing import TYPE_CHECKING, Any

from bench.figures import PAGES
from bench.learning import logs, report, visitors
from neuro.policy.adviser import GOAL_STEPS, Action
from neuro.policy.advisers import load_advisers
from neuro.train.policy.drawing import KINDS, draw_scenario
from neuro.train.policy.judge import play
from neuro.train.policy.scenario import OFF, Scenario, Thresholds
from neuro.train.policy.sites import draw_visits
from neuro.train.policy.traffic import Traffic, foresee

if TYPE_CHECKING:
    from collections.abc import Mapping

    from neuro.policy.adviser import Adviser

COUNT = 4
"""Scenarios of each kind and log, or mixture of logs."""
WINDOWS = 40
"""Ten thousand requests."""
CHANCES = (float("inf"), 0.8, 0.65, 0.5, 0.35, 0.2, 0.1)
FIXED = [Thresholds(refresh, prefetch) for refresh in CHANCES for prefetch in CHANCES]
EXTREMES = [OFF, *(replace(OFF, goal_step=step) for step in GOAL_STEPS if step)]
"""Advice can only add caution, so the worst is to forbid everything and to spoil eviction, too."""


def measure(scenario: Scenario, advisers: list[Adviser]) -> dict[str, float]:
    """What each saves, in per cent of what it costs to fetch nothing ahead."""
    off = sum(window.cost for window in scenario.play(OFF))

    def saved(costs: list[float]) -> float:
        return round(100 * (1 - sum(costs) / off), 3)

    def saved_by(action: Action | Thresholds) -> float:
        return saved([window.cost for window in scenario.play(action)])

    return {
        "fixed": max(map(saved_by, FIXED)),
        "fixed, no budgets": max(saved_by(each._replace(has_budgets=False)) for each in FIXED),
        "rule": saved_by(Action()),
        **{adviser.name: saved(play(adviser, scenario)) for adviser in advisers},
        "worst advice": min(map(saved_by, EXTREMES)),
    }


def draw_tests(
    traffic: Mapping[str, Mapping[int, Traffic]], count: int
) -> list[tuple[str, str, Scenario]]:
    """Kind, name and scenario: `count` for each log, and as many mixtures as all logs together."""
    random = Random(2)
    drawn = []
    for kind in KINDS:
        for name in traffic:
            known = traffic if kind == "changing" else {name: traffic[name]}
            label = "mixed" if kind == "changing" else name
            drawn += [
                (kind, label, draw_scenario(random, known, kind, WINDOWS)) for _ in range(count)
            ]
    return drawn


def main(arguments: list[str] | None = None) -> int:
    """Entry point."""
    parser = argparse.ArgumentParser(prog="bench.learning.run", description=__doc__)
    parser.add_argument("--traces", type=Path, help="folder with the public traces")
    parser.add_argument("--only", nargs="*", default=list(logs.COUNTS), help="names of traces")
    parser.add_argument("--count", type=int, default=COUNT, help="scenarios of a kind and log")
    parser.add_argument("--json", type=Path, help="writes all figures to this file")
    parser.add_argument("--write", action="store_true", help="writes docs/benchmarks/learning.md")
    options = parser.parse_args(arguments)
    if options.traces:
        visits = {name: logs.load(name, options.traces) for name in options.only}
    else:
        visits = {"made-up": draw_visits(10_000, 3_000)}
    treatments = visitors.find_treatments()
    traffic = {name: foresee(visitors.treat(each, treatments)) for name, each in visits.items()}
    advisers = load_advisers()
    rows: list[dict[str, Any]] = []
    for kind, name, scenario in draw_tests(traffic, options.count):
        rows.append({"kind": kind, "trace": name, "saved": measure(scenario, advisers)})
        if len(rows) % 20 == 0:
            print(f"{len(rows)} scenarios", file=sys.stderr, flush=True)
    text = report.render(rows, treatments.values())
    print(text)
    if options.json:
        options.json.write_text(json.dumps(rows, indent=1) + "\n")
    if options.write:
        (PAGES / "learning.md").write_text(text)
    return 0


if __name__ == "__main__":
    sys.exit(main())
