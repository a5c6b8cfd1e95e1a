"""What is no hit: python -m bench.misses.run [--scenario NAME] [--tiny].

Owns the command line and the exit code: 1 when a run was wrong, and with `--judge` when it missed
its bar. Servers have the first cores; load and origin share the last.
"""

from __future__ import annotations

import argparse
import contextlib
import os
import shutil
import signal
import sys
from typing import TYPE_CHECKING, Final

from bench.figures import PAGES
from bench.macro.run import choose_servers, running, say
from bench.misses import beside, kinds, soak
from bench.misses.servers import BODY_BYTES, SERVERS, FastOrigin, Node, start

if TYPE_CHECKING:
    from bench.macro.servers import Server

_HEAD: Final = f"""\
# Misses: what each kind costs

One core for the server, another for the load and the origin (nginx); {BODY_BYTES:,} bytes, each URL
asked for once, {kinds.CONNECTIONS} connections or streams; medians of {{rounds}} x {{seconds}} s.
Made by `make bench-misses BENCH_ARGS=--write`;
[what the columns are](../../bench/README.md#misses).

"""


def parse(arguments: list[str] | None) -> argparse.Namespace:
    """Command line; `--tiny` is what the test suite runs."""
    parser = argparse.ArgumentParser(prog="python -m bench.misses.run", description=__doc__)
    parser.add_argument("--scenario", choices=tuple(SCENARIOS), default="kinds")
    parser.add_argument("--servers", nargs="+", choices=tuple(SERVERS), default=list(SERVERS))
    parser.add_argument("--columns", nargs="+", choices=tuple(kinds.COLUMNS))
    parser.add_argument("--rounds", "--repeats", type=int, default=3)
    parser.add_argument("--seconds", type=int, default=2, help="of one run")
    parser.add_argument("--threads", type=int, help="of the node's engine: 1, in the soak 4")
    parser.add_argument("--nodes", type=int, default=3, help="of the flood; one has no elections")
    parser.add_argument("--clients", type=int, default=5_000, help="that wait, and that listen")
    parser.add_argument("--delay", type=float, default=10.0, help="seconds that they wait")
    parser.add_argument("--minutes", type=float, default=60.0, help="of the soak")
    parser.add_argument("--seed", type=int, default=0, help="of the soak's choices (0: any)")
    parser.add_argument("--program", type=os.path.abspath, help="another build of neurocache")
    parser.add_argument("--tiny", action="store_true", help="a few requests: does it work?")
    parser.add_argument("--require-all", action="store_true", help="a missing server is an error")
    parser.add_argument("--write", action="store_true", help="the kinds to docs/benchmarks/")
    parser.add_argument("--judge", action="store_true", help="exit code 1 when the bar is missed")
    options = parser.parse_args(arguments)
    options.core = min(os.sched_getaffinity(0))
    options.threads = options.threads or (4 if options.scenario == "soak" else 1)
    if options.scenario == "flood" and "304" in (options.columns or ()):
        parser.error("a flood is of new URLs: choose another column than `304`")
    if options.tiny:
        options.rounds = 1
    return options


def compare_kinds(
    options: argparse.Namespace, origin: Server, stack: contextlib.ExitStack
) -> tuple[list[str], list[str]]:
    """Prints the tables; what was wrong, and what missed the bar."""
    servers = []
    for kind in choose_servers(options, SERVERS):
        server = kind(origin.folder.parent / kind.name, origin.port, (), options.core)
        if isinstance(server, Node):
            server.binary, server.threads = options.program, options.threads
        servers.append(server)
    start(stack, *servers)
    runs = []
    for name in options.columns or kinds.COLUMNS:
        runs += kinds.compare(options, origin, servers, kinds.COLUMNS[name])
    tables = kinds.to_markdown(runs)
    print(tables)
    if options.write:
        (PAGES / "misses.md").write_text(_HEAD.format_map(vars(options)) + tables)
    faults = [f"{run.server}, {run.column}: {text}" for run in runs for text in run.find_faults()]
    return faults, kinds.find_dearer(runs)


SCENARIOS: Final = {
    "kinds": compare_kinds,
    "flood": beside.flood,
    "waiting": beside.waiting,
    "soak": soak.soak,
}


def main(arguments: list[str] | None = None) -> int:
    """Runs one scenario; its servers and their files are gone afterwards."""
    options = parse(arguments)
    if text := FastOrigin.missing():
        raise SystemExit(text)
    for program in ("wrk", "h2load", "taskset"):
        if shutil.which(program) is None:
            raise SystemExit(f"`{program}` is not installed")
    with (
        running([], (), options.core, max(os.sched_getaffinity(0)), FastOrigin) as (origin, _),
        contextlib.ExitStack() as stack,
    ):
        faults, missed = SCENARIOS[options.scenario](options, origin, stack)
    for word, texts in (("WRONG", faults), ("below the bar", missed)):
        for text in texts:
            say(f"{word}: {text}")
    return int(bool(faults or (options.judge and missed)))


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    sys.exit(main())
