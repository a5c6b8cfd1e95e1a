"""Compares refresh-ahead, next-request prefetch and both in the product's cache simulator.

Run `python -m bench.prediction.run --traces DIR [--only NAME...] [--log ACCESS_LOG]`. The results
do not depend on the load of the host. `--write` updates docs/benchmarks/prediction.md.
"""

from __future__ import annotations

import argparse
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Final, NamedTuple
from zlib import crc32

from bench.prediction import traces
from bench.results import write_section
from neuro.learning.gpt.inference import OnnxModel
from neuro.learning.gpt.model_file import read_pretrained
from neuro.learning.stale.change_history import PAGE
from neuro.learning.train.simulation.prediction_annotated_trace import (
    Access,
    Traffic,
    annotate_with,
)
from neuro.learning.train.simulation.scenario_simulation import (
    WINDOW,
    Conditions,
    Scenario,
    Simulation,
)

HORIZON_S: Final = 300
TTLS_S: Final = {"short": (300, 300), "long": (600, 86_400)}
"""The TTLs of pages and of other objects."""
COUNTS: Final = {"cran": 60_000, "worldcup98": 60_000, "youtube": 60_000}
"""Requests used from the start of the logs that are not in `traces.SITES`."""
_REFRESH, _PREFETCH = "refresh", "prefetch"
DISABLED: Final = {
    "Neither": (_REFRESH, _PREFETCH),
    "Refresh-ahead": (_PREFETCH,),
    "Prefetch": (_REFRESH,),
    "Both": (),
}
LOSS_MAX: Final = 0.5
"""Points by which both mechanisms together may fall below the better one alone."""
THINNING: Final = 10


class Result(NamedTuple):
    """Percentages of the requests and page views without a wait, and of origin requests."""

    hits: float
    page_hits: float
    fetches: float

    def __str__(self) -> str:
        return f"{self.hits:.1f} ({self.fetches:.0f})"


def simulate(traffic: Traffic, ttls: str, disabled: tuple[str, ...]) -> Result:
    """Replay a whole trace, starting with an empty cache."""
    page_ttl_s, other_ttl_s = TTLS_S[ttls]
    ttls_s = [page_ttl_s if each.kind == PAGE else other_ttl_s for each in traffic.objects]
    scenario = Scenario("", traffic, ttls_s, [()] * len(ttls_s), {0: Conditions()})
    simulation = Simulation(scenario, disabled=disabled)
    for _ in range(scenario.window_count):
        simulation.step()
    counters = simulation.cache.counters
    requests = traffic.requests[: counters.requests]
    views = sum(traffic.objects[each.object_index].kind == PAGE for each in requests)
    return Result(
        100 - 100 * counters.waits / counters.requests,
        100 - 100 * counters.page_waits / max(1, views),
        100 * counters.fetches / counters.requests,
    )


def thin(accesses: list[Access], part: int = 0) -> list[Access]:
    """Return the requests of 1 in `THINNING` clients."""
    return [each for each in accesses if crc32(each.client.encode()) % THINNING == part]


def measure(name: str, accesses: list[Access]) -> Iterator[tuple[str, float]]:
    """Yield a table row for each set of TTLs, and the lead of both mechanisms over either one."""
    by_model, by_rule = (
        annotate_with(model, accesses, HORIZON_S) for model in (OnnxModel(read_pretrained()), None)
    )
    for ttls in TTLS_S if any(each.is_page for each in accesses) else ["short"]:
        results = [simulate(by_model, ttls, disabled) for disabled in DISABLED.values()]
        _, *alone, both = results
        lead = both.hits - max(each.hits for each in alone)
        page_lead = both.page_hits - max(each.page_hits for each in alone)
        cells = " | ".join(map(str, [*results, simulate(by_rule, ttls, ())]))
        yield (
            f"| {name} | {ttls} | {cells} | {lead:+.1f} | {page_lead:+.1f} |",
            min(lead, page_lead),
        )


def load_logs(options: argparse.Namespace) -> Iterator[tuple[str, list[Access]]]:
    """Yield each selected log, followed by its thinned version if that is long enough."""
    logs = [
        traces.load_site(name, options.traces)[0]
        if name in traces.SITES
        else traces.load(name, options.traces, COUNTS[name])
        for name in (options.only if options.traces else ())
    ]
    names = [*options.only[: len(logs)], *(log.name for log in options.log)]
    logs += [traces.load_log(log)[0] for log in options.log]
    for name, accesses in zip(names, logs, strict=True):
        yield name, accesses
        if len(thinned := thin(accesses)) >= WINDOW:
            yield f"{name}, 1/{THINNING}", thinned


def main(arguments: list[str] | None = None) -> int:
    """Run the benchmark, and return 1 if both mechanisms lose against one on any log."""
    names = [*traces.SITES, *COUNTS]
    parser = argparse.ArgumentParser(prog="bench.prediction.run", description=__doc__)
    parser.add_argument("--traces", type=Path, help="directory with the public traces")
    parser.add_argument("--only", nargs="+", choices=names, default=names)
    parser.add_argument("--log", type=Path, action="append", default=[], help="an access log")
    parser.add_argument("--write", action="store_true", help="update the page")
    options = parser.parse_args(arguments)
    if not options.traces and not options.log:
        parser.error("expected `--traces` or `--log`")
    headings = [*DISABLED, "Both, hand rule", "Lead", "Lead for pages"]
    lines = [f"| Log | TTLs | {' | '.join(headings)} |", "|---|---|" + "---:|" * len(headings)]
    print(*lines, sep="\n")
    worst = 0.0
    for name, accesses in load_logs(options):
        for line, lead in measure(name, accesses):
            print(line, flush=True)
            lines.append(line)
            worst = min(worst, lead)
    if options.write:
        text = "\n".join([*lines, "", f"Measured on {time.strftime('%F')}."])
        write_section("prediction.md", "table", text)
    return int(worst < -LOSS_MAX)


if __name__ == "__main__":
    sys.exit(main())
