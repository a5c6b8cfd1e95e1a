"""Simulates the background checks of a site under changes, noise and faults.

The product's watchers, relay, checker, comparer and sitemap reader run in virtual time. The cache,
the network, the log and the origin are models. Scripts assert single rules, and random runs assert
the promise. A seed repeats a run exactly.
"""

from __future__ import annotations

import argparse
import fnmatch
import gc
import sys
import time
from collections import Counter
from typing import TYPE_CHECKING, Final

from tests.features.freshness.sim.actors import simulate
from tests.features.freshness.sim.report import describe_run
from tests.features.freshness.sim.scripts import SCRIPTS

if TYPE_CHECKING:
    from collections.abc import Iterator

GC_THRESHOLD: Final = 50_000
"""Allocations between two collections. Most objects of a run live until its end."""


def _list_runs(options: argparse.Namespace) -> Iterator[tuple[str, int]]:
    """Yield the name of each run's script, which is empty for a random run, and its seed."""
    seeds = range(options.seed, options.seed + options.count)
    if options.script:
        yield from (
            (name, seed) for seed in seeds for name in fnmatch.filter(SCRIPTS, options.script)
        )
        return
    if options.count > 1:
        yield from ((name, options.seed) for name in SCRIPTS)
    yield from (("", seed) for seed in seeds)


def main() -> int:
    """Run the scripts and the seeds, and return 1 if one of them fails."""
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add("--seed", type=int, default=0, help="the first seed")
    add("--count", type=int, default=1, help="the number of seeds; above 1, all scripts run first")
    add("--script", metavar="PATTERN", help="run only the scripts that match, with each seed")
    add("--trace", action="store_true", help="also print each check")
    add("--keep-going", action="store_true", help="print only the violation of each failure")
    add("--basic", action="store_true", help="do not extend the scenarios")
    options = parser.parse_args()
    if options.script and not fnmatch.filter(SCRIPTS, options.script):
        parser.error(f"no script matches `{options.script}`")
    gc.freeze()  # Collections would otherwise scan all imported modules.
    gc.set_threshold(GC_THRESHOLD)
    counts = Counter[str]()
    for name, seed in _list_runs(options):
        world = SCRIPTS[name].play(seed) if name else simulate(seed, is_extended=not options.basic)
        counts.update(world.checkers.counts)
        counts["scripts" if name else "seeds"] += 1
        if violations := world.checkers.violations:
            counts["failed runs"] += 1
        if violations and options.keep_going:
            checker, text = violations[0]
            print(f"seed {seed}: {name or checker}: {text}", flush=True)
        elif violations or options.trace:
            print(describe_run(world, script=name, has_checks=options.trace))
            if violations:
                break
    summary = ", ".join(f"{count:,} {name}" for name, count in sorted(counts.items()))
    print(f"{summary}; {time.process_time():.0f} s of CPU time")
    return int(counts["failed runs"] > 0)


if __name__ == "__main__":
    sys.exit(main())
