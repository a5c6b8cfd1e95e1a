"""Run the deterministic simulation of the engine.

See docs/development/internals/engine-simulation.md.
"""

from __future__ import annotations

import argparse
import contextlib
import functools
import math
import os
import resource
import sys
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING

from tests.engine.sim.mutants import MUTANTS, build_mutants
from tests.engine.sim.runner import REQUESTS_PER_SEED, Result, build, run_seed

if TYPE_CHECKING:
    from collections.abc import Generator
    from pathlib import Path


def run_seeds(program: Path, seeds: range, mutant: str = "") -> Generator[Result, None, None]:
    """Run seeds on all CPUs, and yield their results in order."""
    with ThreadPoolExecutor(len(os.sched_getaffinity(0))) as pool:
        yield from pool.map(functools.partial(run_seed, program, mutant=mutant), seeds)


def read_child_cpu_s() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def check_engine(program: Path, seeds: range) -> bool:
    """Print the failures and the summed counters, and return whether all seeds have passed."""
    totals: Counter[str] = Counter()
    failure_count, started_s = 0, read_child_cpu_s()
    for result in run_seeds(program, seeds):
        totals.update(result.summary)
        if result.failure:
            failure_count += 1
            print(result.describe_failure(), flush=True)
    del totals["trace_hash"]
    for name, count in sorted(totals.items()):
        print(f"{count:12,} {name}")
    rate = totals["requests"] / (read_child_cpu_s() - started_s)
    print(f"{failure_count} of {len(seeds)} seeds failed; {rate:,.0f} requests per CPU second")
    return failure_count == 0


def find_mutant(program: Path, seeds: range, name: str) -> bool:
    """Search for a seed that fails with the mutant and passes without it."""
    with contextlib.closing(run_seeds(program, seeds, name)) as results:
        for result in results:
            if result.failure and not run_seed(program, result.seed).failure:
                print(f"{name}: seed {result.seed}: {result.failure.splitlines()[0]}", flush=True)
                return True
    print(f"{name}: NOT FOUND in {len(seeds)} seeds", flush=True)
    return False


def main() -> bool:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seed", type=int, default=1, help="the first seed")
    parser.add_argument("--requests", type=int, default=2_000_000, help="the total of all seeds")
    parser.add_argument("--trace", action="store_true", help="replay one seed and print its events")
    parser.add_argument("--mutants", action="store_true", help="search for each planted fault")
    parser.add_argument("--mode", choices=("safe", "debug"), default="safe", help="the build mode")
    options = parser.parse_args()
    seeds = range(options.seed, options.seed + math.ceil(options.requests / REQUESTS_PER_SEED))
    if options.trace:
        request_count = min(options.requests, REQUESTS_PER_SEED)
        return not run_seed(build("debug"), options.seed, request_count, trace=True).failure
    if options.mutants:
        program = build_mutants(options.mode)
        return sum(find_mutant(program, seeds, each.name) for each in MUTANTS) == len(MUTANTS)
    return check_engine(build(options.mode), seeds)


if __name__ == "__main__":
    sys.exit(0 if main() else 1)
