"""The process of `neurocache ctl predict estimate`: replays access logs in the simulated cache.

Every configuration starts with an empty cache and learns as it goes, like a new node. The last line
of output has the `report` or an `error`.
"""

from __future__ import annotations

import argparse
import tempfile
from pathlib import Path
from typing import Any, Final, NamedTuple

from neuro.learning.train import gpt_job
from neuro.learning.train.job_reporting import NotEnoughData, ProgressReporter, run_job
from neuro.learning.train.simulation.log_scenario import make_scenario, read_accesses
from neuro.learning.train.simulation.scenario_simulation import (
    WINDOW,
    Features,
    Scenario,
    Simulation,
)

_REFRESH, _PREFETCH = "refresh", "prefetch"
_NEITHER: Final = (_REFRESH, _PREFETCH)


class Configuration(NamedTuple):
    """One row of the report. `grace_s` is the window of stale-while-revalidate."""

    name: str
    title: str
    disabled: tuple[str, ...] = ()
    has_budget: bool = False
    grace_s: int = 0
    has_checks: bool = False


CONFIGURATIONS: Final = (
    Configuration("ttl", "TTL only, as in nginx", _NEITHER),
    Configuration("refresh", "refresh-ahead", (_PREFETCH,)),
    Configuration("prefetch", "prefetch", (_REFRESH,)),
    Configuration("default", "both (the default)"),
    Configuration("budget", "staleness budget", _NEITHER, has_budget=True),
    Configuration("recipe", "a recipe, with checks", has_budget=True, has_checks=True),
    Configuration("swr_1m", "stale-while-revalidate 1m", _NEITHER, grace_s=60),
    Configuration("swr_1h", "stale-while-revalidate 1h", _NEITHER, grace_s=3_600),
    Configuration("swr_1d", "stale-while-revalidate 1d", _NEITHER, grace_s=86_400),
)


def main(arguments: list[str]) -> int:
    """Run the job from the command line, and return the exit code."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--ttl-s", type=float, required=True)
    parser.add_argument("--asset-ttl-s", type=float, required=True)
    parser.add_argument("--one-in", type=int, required=True)
    parser.add_argument("--train", action="store_true")
    parser.add_argument("logs", nargs="+", type=Path)
    options = parser.parse_args(arguments)
    packages = ("torch",) if options.train else ()
    return run_job(lambda: {"report": estimate(options)}, packages)


def estimate(options: argparse.Namespace) -> dict[str, Any]:
    """Read the logs and simulate each configuration.

    Raises:
        NotEnoughData: The logs have too few requests, or no page view by a person.
    """
    progress = ProgressReporter()
    accesses, clients, counts = read_accesses(options.logs, progress)
    del accesses[: len(accesses) % WINDOW]
    scenario = make_scenario(accesses, clients, options.ttl_s, options.asset_ttl_s, options.one_in)
    requests = scenario.traffic.requests
    if not (page_views := sum(each.is_view for each in requests)):
        raise NotEnoughData("not enough data: the logs have no page view by a person")
    rows = []
    for done, configuration in enumerate(CONFIGURATIONS):
        progress.step("simulate", done / len(CONFIGURATIONS), configuration.title)
        rows.append(_simulate(scenario, configuration))
    return counts | {
        "requests": len(requests),
        "page_views": page_views,
        "clients": len({access.client for access in accesses if access.is_learned}),
        "duration_s": round(requests[-1].at_s - requests[0].at_s),
        "changes": sum(len(times or ()) for times in scenario.changes),
        "rows": rows,
        "models": [_train_gpt(options.logs)] if options.train else [],
    }


def _simulate(scenario: Scenario, configuration: Configuration) -> dict[str, Any]:
    simulation = Simulation(
        scenario,
        Features(stale=configuration.has_budget, checks=configuration.has_checks),
        configuration.disabled,
    )
    simulation.cache.grace_s = configuration.grace_s
    for _ in range(scenario.window_count):
        simulation.step()
    counters = simulation.cache.counters
    return {
        "name": configuration.name,
        "title": configuration.title,
        "page_waits": counters.view_waits,
        "outdated": counters.outdated_views,
        "origin_requests": counters.fetches,
    }


def _train_gpt(logs: list[Path]) -> dict[str, Any]:
    """Run a node's fine-tuning job, and return its evaluation on held-out requests."""
    with tempfile.TemporaryDirectory(prefix="neurocache-estimate-") as directory:
        options = argparse.Namespace(
            models=Path(directory), active=None, links=None, seed=0, logs=logs
        )
        try:
            report = gpt_job.run(options)["report"]
        except NotEnoughData as error:
            return {"title": "GPT-2", "is_better": False, "summary": error.message}
    return {"title": "GPT-2", "is_better": report["is_won"], "summary": report["summary"]}
