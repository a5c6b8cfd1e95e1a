"""Command that finds a seed that catches each mutant: `python -m tests.kvstore.sim.mutants`.

It tries the recorded seed first, and then seeds from 1 on in case source changes have shifted the
random draws. `--write` saves each result immediately, so a search may be interrupted.
"""

from __future__ import annotations

import argparse
import sys

from tests.kvstore.sim.mutants.catalogue import MUTANTS
from tests.kvstore.sim.mutants.runner import hunt_task, open_grounds
from tests.kvstore.sim.mutants.table import format_row, read_catches, write_catches

PROCESS_COUNT = 2


def main() -> int:
    """Prints the rows as they come; 1 when a bug survived."""
    parser = argparse.ArgumentParser(
        prog="python -m tests.kvstore.sim.mutants", description=__doc__
    )
    parser.add_argument(
        "name", nargs="?", default="", help="select the mutants with this text in their names"
    )
    parser.add_argument("--seeds", type=int, default=300, help="seeds before giving up")
    parser.add_argument("--write", action="store_true", help="update the table in the document")
    arguments = parser.parse_args()
    chosen = [bug for bug in MUTANTS if arguments.name in bug.name]
    if not chosen:
        parser.error(f"no mutant has `{arguments.name}` in its name")
    catches = read_catches()
    tasks = [(bug, catches.get(bug.name, (0, ""))[0], arguments.seeds) for bug in chosen]
    survivors = 0
    with open_grounds(PROCESS_COUNT) as grounds:
        for count, (bug, catch) in enumerate(grounds.imap_unordered(hunt_task, tasks), 1):
            survivors += not catch[0]
            print(f"{count:>3}/{len(chosen)} {format_row(bug, catch)}", flush=True)
            if arguments.write:
                write_catches({bug.name: catch})
    print(f"{len(chosen) - survivors} caught, {survivors} not")
    return 1 if survivors else 0


if __name__ == "__main__":
    sys.exit(main())
