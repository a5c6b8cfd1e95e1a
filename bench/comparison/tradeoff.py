"""Waiting time against outdated page views, for four settings of a node and of an expert's nginx.

docs/benchmarks/comparison.md describes the method. Other arguments are those of
`bench.comparison.run`. The exit code is 1 if a run failed, a response was wrong, or `--write` has
rejected the results.
"""

import argparse
import signal
import sys
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from bench.comparison import report, run
from bench.comparison.measure import Run
from bench.comparison.servers import EXPERT_PAIRS
from bench.comparison.site import DAY_S, REQUESTS_PER_VISIT
from bench.results import PRODUCT, RESULTS_DIRECTORY, render_table, write_point_chart, write_section

RATE: Final = 400
"""Requests per second. With gzip 9, a pair saturates its core at 1,000."""
_METRICS: Final = (report.WAIT, report.OUTDATED_VIEWS, report.ORIGIN_TIME, report.CPU)
_SPARE_REQUESTS: Final = 100_000
"""The traffic before, between and after the rounds."""

type Curves = dict[str, dict[str, list[Run]]]
"""The rounds of each point, by the name of the server and by its setting."""


class Case(NamedTuple):
    """A workload. `days` is the warm-up, in the site's time."""

    title: str
    cache_mib: int
    days: float
    seconds: int
    is_whole_site: bool = False

    def list_arguments(self) -> list[str]:
        """Return the arguments of `bench.comparison.run`, with visits that never repeat."""
        requests = RATE * (self.days * DAY_S + self.seconds) + _SPARE_REQUESTS
        arguments = [
            *(f"--rates={RATE}", f"--seconds={self.seconds}", f"--cache-mib={self.cache_mib}"),
            *(f"--warm-up-days={self.days}", f"--visits={requests / REQUESTS_PER_VISIT:.0f}"),
        ]
        return [*arguments, "--whole-site"] if self.is_whole_site else arguments


CASES: Final = {
    "busy": Case("Busy site", cache_mib=256, days=0.35, seconds=360),
    "whole-site": Case(
        "Whole site on disk, third day", cache_mib=16_384, days=2, seconds=720, is_whole_site=True
    ),
}


def group_runs(runs: Sequence[Run]) -> Curves:
    """Group the rounds, in the order of the settings. Settings without rounds are left out."""
    curves: Curves = {}
    for node, nginx in EXPERT_PAIRS:
        for label, kind in (("nginx", nginx), (PRODUCT, node)):
            if rounds := [each for each in runs if each.server == kind.name]:
                curves.setdefault(label, {})[kind.setting] = rounds
    return curves


def render_results(curves: Curves) -> str:
    """Render a row for each point, with its totals and the range of its rounds."""
    rows = [["Server", "Setting", *(metric.title for metric in _METRICS)]]
    for label, points in curves.items():
        for setting, rounds in points.items():
            rows.append([label, setting, *(_describe(metric, rounds) for metric in _METRICS)])
    return render_table(rows, text_columns=2)


def _describe(metric: report.Metric, rounds: list[Run]) -> str:
    least, *_, most = sorted(rounds * 2, key=metric.read)
    return (
        f"{metric.format(report.add_up(rounds))} ({metric.format(least)} to {metric.format(most)})"
    )


def list_obstacles(runs: Sequence[Run], case: Case) -> Iterator[str]:
    """Describe why the runs cannot be published."""
    pairs = report.list_pairs(runs)
    if len(pairs) < len(EXPERT_PAIRS):
        yield "Some pairs have no results: add them with --append."
    for pair in pairs:
        # Training jobs do not count, because they get only the time that the servers leave.
        totals = map(report.add_up, (pair.own, pair.reference))
        busy = sum(total.cpu_us / total.seconds / 1e4 for total in totals)
        if busy >= report.BUSY_PERCENT_MIN:
            yield f"{pair.subject}: they use {busy:.0f}% of the core, so visitors wait for the CPU."
        least_mib = min(map(report.CACHE_SIZE.read, (*pair.own, *pair.reference)))
        if not case.is_whole_site and case.cache_mib > report.CACHE_SIZE_RATIO_MAX * least_mib:
            yield f"{pair.subject}: a cache was not full, with {least_mib:.0f} MiB."


def write_page(name: str, curves: Curves, date: str) -> None:
    """Write a case's chart, and its section of the page."""

    def locate(rounds: list[Run]) -> tuple[float, float]:
        total = report.add_up(rounds)
        return report.OUTDATED_VIEWS.read(total), report.WAIT.read(total)

    points = {
        label: {setting: locate(rounds) for setting, rounds in curve.items()}
        for label, curve in curves.items()
    }
    title = f"{CASES[name].title}: waiting time per page view (ms)"
    write_point_chart(f"tradeoff-{name}", title, report.OUTDATED_VIEWS.title, points)
    picture = f"![{title}, against outdated views](../pictures/tradeoff-{name}.svg)"
    text = f"Measured on {date}.\n\n{picture}\n\n{render_results(curves)}"
    write_section(run.PAGE, f"tradeoff-{name}", text)


def main(arguments: list[str] | None = None) -> int:
    """Measure the pairs of one case, and report all of its saved runs."""
    parser = argparse.ArgumentParser(
        prog="python -m bench.comparison.tradeoff", description=__doc__, allow_abbrev=False
    )
    parser.add_argument("--case", choices=CASES, default="busy")
    parser.add_argument("--write", action="store_true", help="update the page and its chart")
    own, others = parser.parse_known_args(arguments)
    case = CASES[own.case]
    nodes = [node.name for node, _ in EXPERT_PAIRS]
    results = f"--results={RESULTS_DIRECTORY}/tradeoff-{own.case}.jsonl"
    options = run.parse(["--servers", *nodes, results, *case.list_arguments(), *others])
    workload = options.rates, options.seconds, options.cache_mib, options.warm_up_days
    if own.write and workload != ([RATE], case.seconds, case.cache_mib, case.days):
        parser.error("--write needs the rate, duration, cache size and warm-up of the case")
    runs, errors = run.collect_runs(options, isolates=arguments is None)
    curves = group_runs(runs)
    obstacles = [*list_obstacles(runs, case)]
    print(render_results(curves), *errors, *obstacles, sep="\n")
    if errors or (own.write and obstacles):
        return 1
    if own.write:
        write_page(own.case, curves, runs[-1].date)
    return 0


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    sys.exit(main())
