"""Command line of the simulator: runs seeds, and prints failures and how to reproduce them."""

from __future__ import annotations

import argparse
import gc
import sys
import time
from collections import Counter
from dataclasses import replace

from tests.kvstore.sim.shrink import Search, describe
from tests.kvstore.sim.simulation import Report, Simulation
from tests.kvstore.sim.swarm import EFFECTS, FAULTS, draw_swarm
from tests.kvstore.sim.world import World

SPEED_SEED_COUNT = 20


def measure_speed(first_seed: int, count: int) -> int:
    """Print simulated seconds per CPU second, for five voters with each seed's own faults."""
    simulated_ms = event_count = 0
    started = time.process_time()
    for seed in range(first_seed, first_seed + count):
        swarm = replace(draw_swarm(World(seed).random("swarm")), voter_count=5)
        report = Simulation(seed, swarm=swarm).run()
        if report.violation:
            print(f"seed {seed}: {report.detail}")
            return 1
        simulated_ms += report.simulated_ms
        event_count += report.step_count
    cpu_s = time.process_time() - started
    print(
        f"5 voters, {count} seeds: {simulated_ms / 1000 / cpu_s:.0f} simulated s per CPU s,"
        f" {event_count / cpu_s:.0f} events per CPU s"
    )
    return 0


def main() -> int:
    """Runs the seeds of the command line; 1 when one failed."""
    parser = argparse.ArgumentParser(prog="python -m tests.kvstore.sim", allow_abbrev=False)
    parser.add_argument("--seed", type=int, default=1, help="the first seed")
    parser.add_argument("--count", type=int, default=1, help="how many seeds")
    parser.add_argument("--trace", action="store_true", help="print the whole history")
    parser.add_argument("--keep-going", action="store_true", help="do not stop at a failure")
    parser.add_argument("--shrink", action="store_true", help="make a failing seed small")
    parser.add_argument("--speed", action="store_true", help="measure groups of five instead")
    arguments = parser.parse_args()
    # Imported objects are permanent, so garbage collection need not scan them.
    gc.freeze()
    if arguments.speed:
        return measure_speed(arguments.seed, max(SPEED_SEED_COUNT, arguments.count))
    counters: Counter[str] = Counter()
    failed: list[Report] = []
    simulated_ms = check_count = operation_count = heal_ms_max = digest = 0
    started = time.process_time()
    for seed in range(arguments.seed, arguments.seed + arguments.count):
        report = Simulation(seed, keep_trace=arguments.trace).run()
        counters += report.counters
        digest ^= report.digest
        simulated_ms += report.simulated_ms
        check_count += report.check_count
        operation_count += report.operation_count
        heal_ms_max = max(heal_ms_max, report.heal_ms)
        if arguments.trace:
            print("\n".join(report.trace))
        if report.violation:
            failed.append(report)
            print(f"seed {seed}: {report.detail}", flush=True)
            print(f"  repeat: python -m tests.kvstore.sim --seed {seed} --trace")
            if arguments.shrink:
                search = Search(seed)
                search.shrink()
                print(describe(search))
            if not arguments.keep_going:
                break
    cpu_s = time.process_time() - started
    silent = [name for name in (*FAULTS, *EFFECTS) if not counters[name]]
    if silent:
        print(f"never fired: {' '.join(silent)}")
    print(f"{'  '.join(f'{name}={count}' for name, count in sorted(counters.items()))}")
    print(
        f"{arguments.count} seeds, {len(failed)} failed, {operation_count} client calls,"
        f" {check_count} checked events, slowest recovery {heal_ms_max} ms,"
        f" {simulated_ms / 1000:.0f} simulated s in {cpu_s:.1f} CPU s"
        f" ({simulated_ms / 1000 / max(cpu_s, 1e-9):.0f}x),"
        f" digest {digest:08x}"
    )
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
