"""Checks the times and the CPU use that docs/getting-started states for the demo.

Run `python -m bench.demo PROGRAM` on an idle host. It exits with status 1 if a limit is exceeded.
"""

from __future__ import annotations

import argparse
import asyncio
import tempfile
from pathlib import Path

from tests.distribution.demo_viewer import watch_as_a_newcomer, watch_the_race


def main() -> int:
    """Run the demo twice, and print each figure with its limit."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", type=Path, help="the single binary")
    program = parser.parse_args().program.resolve()
    with tempfile.TemporaryDirectory() as first, tempfile.TemporaryDirectory() as second:
        newcomer = asyncio.run(watch_as_a_newcomer(program, Path(first)))
        race = asyncio.run(watch_the_race(program, Path(second)))
    rows = [
        ("Seconds until learning is visible", newcomer.learning_s, 60),
        ("Cores after that", newcomer.cores, 0.5),
        ("Seconds until all nodes serve a deployment", newcomer.deployment_s, 60),
        ("Seconds until all nodes serve an edit", newcomer.edit_s, 10),
        ("Seconds until the fine-tuned model has won", race.fine_tuning_s, 300),
        ("Cores until then", race.cores, 1),
        # The shift must be visible in the chart: the wait rises, and then falls again.
        ("Relative wait before the traffic shifts", race.wait_before, race.wait_shifted),
        ("Relative wait two minutes after it", race.wait_recovered, race.wait_shifted),
    ]
    for name, value, limit in rows:
        print(f"{name:45}{value:8.2f}  (at most {limit:.2f})")
    return int(any(value > limit for _, value, limit in rows))


if __name__ == "__main__":
    raise SystemExit(main())
