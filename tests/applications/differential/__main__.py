"""Compare origins with and without NeuroCache. Odd seeds run on one node, and even seeds on three."""

from __future__ import annotations

import argparse
import itertools
import json
import random
import shutil
import sys
import tempfile
from pathlib import Path

from tests.applications.differential.runner import Options, run
from tests.support.program import SOURCES


def main() -> int:
    parser = argparse.ArgumentParser(prog=f"python -m {__package__}", description=__doc__)
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 30), help="first seed")
    parser.add_argument("--requests", type=int, default=200_000, help="run seeds up to this total")
    parser.add_argument("--pages", type=int, default=8, help="URLs that each site has at a time")
    parser.add_argument("--timeout", type=int, default=60, help="seconds for one request")
    parser.add_argument(
        "--program", type=Path, help="a single binary to run instead of the sources"
    )
    args = parser.parse_args()
    program = [str(args.program.resolve())] if args.program else SOURCES
    seeds, total = itertools.count(args.seed), 0
    while total < args.requests:
        seed, directory = next(seeds), Path(tempfile.mkdtemp(prefix="neurocache-differential-"))
        print(f"seed {seed}: running in {directory}, which is kept after a failure", flush=True)
        result = run(
            Options(seed, 1 if seed % 2 else 3, args.pages, program, args.timeout), directory
        )
        print(*(f"{name}: {count}" for name, count in sorted(result.counts.items())), sep=", ")
        if result.failures:
            (directory / "failures.json").write_text(json.dumps(result.failures, indent=1))
            print(result.describe_failures())
            return 1
        shutil.rmtree(directory)
        total += result.counts["requests"]
    print(f"{total} requests without an unlisted difference")
    return 0


if __name__ == "__main__":
    sys.exit(main())
