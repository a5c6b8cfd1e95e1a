"""Compare visits in Chromium with and without NeuroCache."""

from __future__ import annotations

import argparse
import asyncio
import itertools
import random
import sys
import tempfile
from pathlib import Path

from tests.applications.browser.proxies import PROXIES
from tests.applications.browser.runner import DIRECT, open_comparison
from tests.applications.browser.visits import DOWNLOADS, SCENARIOS, generate_visit
from tests.support.program import SOURCES

BATCH = 100


async def main() -> int:
    parser = argparse.ArgumentParser(prog=f"python -m {__package__}", description=__doc__)
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 30), help="first seed")
    parser.add_argument("--visits", type=int, default=250, help="generated visits per setup")
    parser.add_argument("--nodes", type=int, nargs="+", default=[1, 2, 3], help="cluster sizes")
    fronts = (DIRECT, *PROXIES)
    parser.add_argument("--proxies", nargs="+", choices=fronts, default=fronts)
    parser.add_argument(
        "--program", type=Path, help="a single binary to run instead of the sources"
    )
    args = parser.parse_args()
    program = [str(args.program.resolve())] if args.program else SOURCES
    visits = [*SCENARIOS, *DOWNLOADS]
    visits += map(generate_visit, range(args.seed, args.seed + args.visits))
    for node_count, proxy in itertools.product(args.nodes, args.proxies):
        print(f"nodes: {node_count}, proxy: {proxy}, first seed: {args.seed}", flush=True)
        with tempfile.TemporaryDirectory(prefix="neurocache-browser-") as directory:
            async with open_comparison(Path(directory), program, node_count) as comparison:
                for start in range(0, len(visits), BATCH):
                    await comparison.run(visits[start : start + BATCH], proxy)
                    counts = (f"{name}: {count}" for name, count in comparison.counts.items())
                    print(*counts, sep=", ", flush=True)
                    if comparison.failures:
                        break
        if comparison.failures:
            print(*comparison.failures, sep="\n")
            return 1
    print("no unlisted difference")
    return 0


if __name__ == "__main__":
    sys.exit(asyncio.run(main()))
