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
from tests.engine.sim.runner import COUNT_PER_SEED, Result, build, run_seed

if TYPE_CHECKING:
    from collections.abc import Generator
    from pathlib import Path


BATCH_SEED_COUNT = 100


def name_unit(workload: str) -> str:
    return "requests" if workload == "requests" else "connections"


def run_seeds(
    program: Path, workload: str, first_seed: int, count: int, mutant: str = ""
) -> Generator[Result]:
    """Run seeds on all CPUs and yield their results in order, up to `count` in total."""
    run = functools.partial(run_seed, program, workload=workload, mutant=mutant)
    with ThreadPoolExecutor(len(os.sched_getaffinity(0))) as pool:
        for start in itertools.count(first_seed, BATCH_SEED_COUNT):
            for result in pool.map(run, range(start, start + BATCH_SEED_COUNT)):
                yield result
                count -= result.summary.get(name_unit(workload), result.count)
                if count <= 0:
                    return


def read_child_cpu_s() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def check_engine(program: Path, workload: str, first_seed: int, count: int) -> bool:
    """Print the failures and the summed counters, and return whether all seeds have passed."""
    totals: Counter[str] = Counter()
    failure_count, started_s = 0, read_child_cpu_s()
    for result in run_seeds(program, workload, first_seed, count):
        totals.update(result.summary, seeds=1)
        if result.failure:
            failure_count += 1
            print(result.describe_failure(), flush=True)
    del totals["trace_hash"]
    for name, count in sorted(totals.items()):
        print(f"{count:12,} {name}")
    unit = name_unit(workload)
    rate = totals[unit] / (read_child_cpu_s() - started_s)
    print(f"{failure_count} seeds failed; {rate:,.0f} {unit} per CPU second")
    return failure_count == 0


def find_mutant(program: Path, workload: str, first_seed: int, count: int, name: str) -> bool:
    """Search for a seed that fails with the mutant and passes without it."""
    with contextlib.closing(run_seeds(program, workload, first_seed, count, name)) as results:
        for result in results:
            if result.failure and not run_seed(program, result.seed, workload=workload).failure:
                print(f"{name}: seed {result.seed}: {result.failure.splitlines()[0]}", flush=True)
                return True
    print(f"{name}: NOT FOUND in {count:,} {name_unit(workload)}", flush=True)
    return False


def main() -> bool:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seed", type=int, default=1, help="the first seed")
    parser.add_argument(
        "--workload",
        choices=COUNT_PER_SEED,
        default="requests",
        help="checked requests, or the protocol to fuzz",
    )
    parser.add_argument(
        "--count",
        type=int,
        help="the total of all seeds: 10,000,000 requests or 100,000 connections",
    )
    parser.add_argument("--trace", action="store_true", help="replay one seed and print its events")
    names = [each.name for each in MUTANTS]
    parser.add_argument(
        "--mutants", nargs="*", metavar="NAME", help="search for these planted faults, or for all"
    )
    parser.add_argument("--mode", choices=("safe", "debug"), default="safe", help="the build mode")
    options = parser.parse_args()
    workload = options.workload
    count = options.count or (10_000_000 if workload == "requests" else 100_000)
    extent = workload, options.seed, count
    if options.trace:
        count = min(count, COUNT_PER_SEED[workload])
        return not run_seed(
            build("debug"), options.seed, count, workload=workload, trace=True
        ).failure
    if options.mutants is not None:
        if unknown := sorted(set(options.mutants) - set(names)):
            parser.error(f"unknown planted fault `{unknown[0]}`: expected one of {names}")
        program = build_mutants(options.mode)
        found = [find_mutant(program, *extent, name) for name in options.mutants or names]
        return all(found)
    return check_engine(build(options.mode), *extent)


if __name__ == "__main__":
    sys.exit(0 if main() else 1)
