"""Run the deterministic simulation of the engine.

See docs/development/internals/engine-simulation.md.
"""

from __future__ import annotations

import argparse
import contextlib
import functools
import itertools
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


BATCH_SEED_COUNT = 100


def run_seeds(
    program: Path, first_seed: int, request_count: int, mutant: str = ""
) -> Generator[Result, None, None]:
    """Run seeds on all CPUs and yield their results in order, until the requests are made."""
    run = functools.partial(run_seed, program, mutant=mutant)
    with ThreadPoolExecutor(len(os.sched_getaffinity(0))) as pool:
        for start in itertools.count(first_seed, BATCH_SEED_COUNT):
            for result in pool.map(run, range(start, start + BATCH_SEED_COUNT)):
                yield result
                request_count -= result.summary.get("requests", REQUESTS_PER_SEED)
                if request_count <= 0:
                    return


def read_child_cpu_s() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def check_engine(program: Path, first_seed: int, request_count: int) -> bool:
    """Print the failures and the summed counters, and return whether all seeds have passed."""
    totals: Counter[str] = Counter()
    failure_count, started_s = 0, read_child_cpu_s()
    for result in run_seeds(program, first_seed, request_count):
        totals.update(result.summary, seeds=1)
        if result.failure:
            failure_count += 1
            print(result.describe_failure(), flush=True)
    del totals["trace_hash"]
    for name, count in sorted(totals.items()):
        print(f"{count:12,} {name}")
    rate = totals["requests"] / (read_child_cpu_s() - started_s)
    print(f"{failure_count} seeds failed; {rate:,.0f} requests per CPU second")
    return failure_count == 0


def find_mutant(program: Path, first_seed: int, request_count: int, name: str) -> bool:
    """Search for a seed that fails with the mutant and passes without it."""
    with contextlib.closing(run_seeds(program, first_seed, request_count, name)) as results:
        for result in results:
            if result.failure and not run_seed(program, result.seed).failure:
                print(f"{name}: seed {result.seed}: {result.failure.splitlines()[0]}", flush=True)
                return True
    print(f"{name}: NOT FOUND in {request_count:,} requests", flush=True)
    return False


def main() -> bool:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seed", type=int, default=1, help="the first seed")
    parser.add_argument("--requests", type=int, default=10_000_000, help="the total of all seeds")
    parser.add_argument("--trace", action="store_true", help="replay one seed and print its events")
    names = [each.name for each in MUTANTS]
    parser.add_argument(
        "--mutants", nargs="*", metavar="NAME", help="search for these planted faults, or for all"
    )
    parser.add_argument("--mode", choices=("safe", "debug"), default="safe", help="the build mode")
    options = parser.parse_args()
    extent = options.seed, options.requests
    if options.trace:
        request_count = min(options.requests, REQUESTS_PER_SEED)
        return not run_seed(build("debug"), options.seed, request_count, trace=True).failure
    if options.mutants is not None:
        if unknown := sorted(set(options.mutants) - set(names)):
            parser.error(f"unknown planted fault `{unknown[0]}`: expected one of {names}")
        program = build_mutants(options.mode)
        found = [find_mutant(program, *extent, name) for name in options.mutants or names]
        return all(found)
    return check_engine(build(options.mode), *extent)


if __name__ == "__main__":
    sys.exit(0 if main() else 1)
