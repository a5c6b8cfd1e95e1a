"""Simulates the background checks of a site under changes, noise and faults.

The product's watchers, relay, checker, comparer and sitemap reader run in virtual time. The cache,
the network, the log and the origin are models. A seed repeats a run exactly.
"""

from __future__ import annotations

import argparse
import gc
import sys
import time
from collections import Counter
from typing import Final

from tests.features.freshness.sim.actors import simulate
from tests.features.freshness.sim.report import describe_run

GC_THRESHOLD: Final = 50_000
"""Allocations between two collections. Most objects of a run live until its end."""


def main() -> int:
    """Run the seeds, and return 1 if one of them fails."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seed", type=int, default=0, help="the first seed")
    parser.add_argument("--count", type=int, default=1, help="the number of seeds")
    parser.add_argument("--trace", action="store_true", help="also print each check")
    parser.add_argument("--keep-going", action="store_true", help="print one line for each failure")
    parser.add_argument("--basic", action="store_true", help="do not extend the scenarios")
    options = parser.parse_args()
    gc.freeze()  # Collections would otherwise scan all imported modules.
    gc.set_threshold(GC_THRESHOLD)
    counts = Counter[str]()
    for seed in range(options.seed, options.seed + options.count):
        world = simulate(seed, is_extended=not options.basic)
        counts.update(world.checkers.counts)
        counts["seeds"] += 1
        if violations := world.checkers.violations:
            counts["failed seeds"] += 1
        if violations and options.keep_going:
            print(f"seed {seed}: {violations[0].checker}: {violations[0].text}", flush=True)
        elif violations or options.trace:
            print(describe_run(world, has_checks=options.trace))
            if violations:
                break
    summary = ", ".join(f"{count:,} {name}" for name, count in sorted(counts.items()))
    print(f"{summary}; {time.process_time():.0f} s of CPU time")
    return int(counts["failed seeds"] > 0)


if __name__ == "__main__":
    sys.exit(main())
