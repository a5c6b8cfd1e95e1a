"""Run a stress workload. Each seed starts new nodes."""

from __future__ import annotations

import argparse
import dataclasses
import random
import shutil
import signal
import sys
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path

from tests.soak.stress.runner import Workload, run_workload
from tests.soak.stress.workloads.bursts import Flood, SlowExchanges, Stampede
from tests.soak.stress.workloads.disk import Disk
from tests.soak.stress.workloads.mixed import Mixed
from tests.soak.stress.workloads.ranges import Ranges
from tests.soak.stress.workloads.sharing import Sharing
from tests.support.program import SOURCES

WORKLOADS: dict[str, type[Workload]] = {
    "mixed": Mixed,
    "disk": Disk,
    "ranges": Ranges,
    "sharing": Sharing,
    "flood": Flood,
    "stampede": Stampede,
    "slow": SlowExchanges,
}


def run_seed(workload: Workload, seed: int, parent: Path, program: Sequence[str]) -> bool:
    """Run one seed, print its results, and return whether it passed."""
    directory = Path(tempfile.mkdtemp(prefix="neurocache-stress-", dir=parent))
    print(f"seed {seed}: running in {directory}, which is kept after a failure", flush=True)
    run = run_workload(workload, seed, directory, program)
    print(*(f"{name}: {count:,}" for name, count in sorted(run.counts.items())), sep=", ")
    for failure in run.failures[:20]:
        print("FAILED:", failure)
    if not run.failures:
        shutil.rmtree(directory)
    return not run.failures


def parse_args() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m tests.soak.stress", description=__doc__)
    commands = parser.add_subparsers(dest="workload", required=True)
    for name, kind in WORKLOADS.items():
        add = commands.add_parser(
            name,
            help=str(kind.__doc__).partition("\n")[0],
            description=kind.__doc__,
            formatter_class=argparse.RawDescriptionHelpFormatter,
        ).add_argument
        add("--seed", type=int, default=random.randrange(1 << 30), help="first seed")
        add("--minutes", type=float, default=0, help="run more seeds for this long")
        add("--directory", type=Path, default=Path("/var/tmp"), help="for the nodes' files")
        if kind is not Ranges:  # Its edges run in this process.
            add("--program", type=Path, help="a single binary to run instead of the sources")
        for field in dataclasses.fields(kind):
            flag, default = "--" + field.name.replace("_", "-"), field.default
            add(flag, type=type(default), default=default, help=f"default: {default}")
    return parser.parse_args()


def main() -> int:
    args = parse_args()
    kind = WORKLOADS[args.workload]
    workload = kind(**{field.name: getattr(args, field.name) for field in dataclasses.fields(kind)})
    program = [str(args.program.resolve())] if getattr(args, "program", None) else SOURCES
    seed, end_s = args.seed, time.monotonic() + 60 * args.minutes
    while run_seed(workload, seed, args.directory.resolve(), program):
        if time.monotonic() >= end_s:
            print("PASSED")
            return 0
        seed = random.Random(seed).randrange(1 << 30)
    return 1


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))  # Removes cgroups and namespaces.
    sys.exit(main())
