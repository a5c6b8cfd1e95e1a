"""Requests per second per core and tail latency of cache hits over TLS, with nginx and Varnish.

Run it with `python -m bench.throughput.run`. The servers get the first `--cores` cores, and h2load
gets the others. The exit code is 1 if a run was invalid or a cell could not be measured.
"""

from __future__ import annotations

import argparse
import contextlib
import json
import os
import signal
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import asdict
from pathlib import Path
from typing import TYPE_CHECKING, Final

from bench.comparison.measure import RUN_ERRORS
from bench.configs.servers import Origin
from bench.results import (
    RESULTS_DIRECTORY,
    RUN_S_MIN,
    print_progress,
    write_section,
    write_summary,
)
from bench.servers import MEMORY_BYTES, enter_network_namespace, start
from bench.throughput import report
from bench.throughput.cells import CELLS, DEFAULT_CELLS, IMAGE, WORKING_SET_FACTOR, Condition
from bench.throughput.h2load_build import build_h2load
from bench.throughput.load import Client, Run
from bench.throughput.packet_loss import drop_packets
from bench.throughput.servers import CACHES, NeuroCache, Nginx, Varnish
from tests.engine.disk.cgroup import limit_memory

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from bench.throughput.cells import Cell
    from bench.throughput.servers import Cache

PAGE: Final = "throughput.md"
ROUNDS_MIN: Final = 3
_CAPACITY_FACTOR: Final = 1.5
"""The size of a large cache relative to its objects, so that no server evicts one."""
_WARM_UP_S: Final = 0.3


def parse(arguments: list[str] | None) -> argparse.Namespace:
    """Parse the command line."""
    parser = argparse.ArgumentParser(prog="python -m bench.throughput.run", description=__doc__)
    add = parser.add_argument
    add("--cells", nargs="*", choices=(*CELLS, "all"), default=[c.name for c in DEFAULT_CELLS])
    add("--servers", nargs="+", choices=tuple(CACHES), default=list(CACHES))
    add("--cores", type=int, default=1, help="cores, and workers or threads, of each server")
    add("--seconds", type=float, default=RUN_S_MIN, help="duration of one run")
    add("--rounds", type=int, default=ROUNDS_MIN, help="runs of each server in each cell")
    add("--alone", action="store_true", help="never run two servers at the same time")
    add("--memory-mib", type=int, default=512, help="memory limit with the large cache")
    add("--directory", default="/var/tmp", help="where the caches are; must be on a disk")
    add("--program", type=os.path.abspath, help="another build of neurocache")
    add("--results", type=Path, default=RESULTS_DIRECTORY / "throughput.json")
    add("--append", action="store_true", help="keep the other cells in the file of results")
    add("--write", action="store_true", help="write the results to docs/benchmarks/")
    options = parser.parse_args(arguments)
    if "all" in options.cells:
        options.cells = list(CELLS)
    cores = sorted(os.sched_getaffinity(0))
    if not 0 < options.cores < len(cores):
        parser.error(f"--cores {options.cores}: expected 1 to {len(cores) - 1}; h2load needs one")
    options.server_cores, options.client_cores = cores[: options.cores], cores[options.cores :]
    if options.write and (options.seconds < RUN_S_MIN or options.rounds < ROUNDS_MIN):
        parser.error(f"--write needs at least {ROUNDS_MIN} rounds of {RUN_S_MIN} s")
    if options.write and set(options.servers) != set(CACHES):
        parser.error("--write needs all servers")
    return options


@contextlib.contextmanager
def start_caches(
    client: Client, cells: Sequence[Cell], options: argparse.Namespace
) -> Iterator[list[Cache]]:
    """Run the servers during the context, each with its own origin and the objects of `cells`."""
    is_large = cells[0].condition is Condition.LARGE_CACHE
    limit_bytes = options.memory_mib << 20
    large_bytes = int(_CAPACITY_FACTOR * WORKING_SET_FACTOR) * limit_bytes
    with contextlib.ExitStack() as stack:
        base = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=options.directory)))
        base.chmod(0o755)  # Hitch does not run as root.
        caches = []
        for name in options.servers:
            start(stack, origin := Origin(base / f"{name}-origin", 0, options.client_cores[0]))
            cache = CACHES[name](base / name, origin.port, 0, workers=options.cores)
            cache.launcher = ("taskset", "-c", ",".join(map(str, options.server_cores)))
            cache.exceeds_memory = is_large
            cache.disk_bytes = large_bytes if is_large else MEMORY_BYTES
            if is_large:
                cache.launcher += stack.enter_context(limit_memory(limit_bytes)).launcher
            if isinstance(cache, NeuroCache):
                cache.binary = options.program
            caches.append(cache)
        start(stack, *caches)
        for content in {cell.content for cell in cells}:
            with ThreadPoolExecutor() as pool:
                list(pool.map(client.fill, caches, [content] * len(caches)))
        os.sync()  # Otherwise the kernel would write the objects during a run.
        yield caches


def measure_cell(
    client: Client, cell: Cell, caches: Sequence[Cache], options: argparse.Namespace
) -> list[Run]:
    """Measure all rounds of a cell. Servers that run alone take turns in a rotating order."""
    caches = [cache for cache in caches if cell.protocol in cache.protocols]
    if not caches:
        return []
    is_shared = cell.may_share_cores and not options.alone
    groups = [caches] if is_shared else [[cache] for cache in caches]
    runs = []
    with contextlib.ExitStack() as stack:
        client.measure(cell, caches, _WARM_UP_S)
        if cell.condition is Condition.LOSS:
            stack.enter_context(drop_packets([cache.port for cache in caches]))
        for _ in range(options.rounds):
            for group in groups:
                runs += client.measure(cell, group, options.seconds)
            groups.append(groups.pop(0))
    return runs


def measure_all(program: Path, options: argparse.Namespace) -> Iterator[list[Run] | str]:
    """Yield the runs of each cell as it ends, or a message if it fails."""
    urls = WORKING_SET_FACTOR * (options.memory_mib << 20) // IMAGE.body_bytes + 1
    client = Client(program, options.client_cores, urls)
    selected = [CELLS[name] for name in options.cells]
    large = [cell for cell in selected if cell.condition is Condition.LARGE_CACHE]
    for cells in filter(None, ([cell for cell in selected if cell not in large], large)):
        try:
            with start_caches(client, cells, options) as caches:
                for cell in cells:
                    try:
                        yield measure_cell(client, cell, caches, options)
                    except RUN_ERRORS as error:
                        yield f"{cell.name} failed: {error!r}"
        except RUN_ERRORS as error:
            yield f"the servers for {cells[0].name} failed: {error!r}"


def describe_setup(options: argparse.Namespace) -> str:
    """Return the sentence above the tables, which must be true of all their cells."""
    return (
        f"Means and ranges of {options.rounds} runs of {options.seconds:g} s, with nginx "
        f"{Nginx.read_version()} and Varnish {Varnish.read_version()}.\n"
        f"Cores per server: {options.cores}. Memory limit with the large cache: "
        f"{options.memory_mib:,} MiB. TCP congestion control: CUBIC."
    )


def write_page(runs: Sequence[Run], setup: str) -> None:
    """Write each section of the page for which there are runs, and their rows of the summary."""
    for section, is_main in (("main", True), ("other", False)):
        if selected := [run for run in runs if (run.cell in report.MAIN_CELLS) == is_main]:
            text = f"Measured on {time.strftime('%F')}. {setup}\n\n{report.render_tables(selected)}"
            write_section(PAGE, section, text)
    versions = {kind.name: kind.read_version() for kind in (Nginx, Varnish)}
    write_summary(PAGE, report.list_comparisons(runs, versions), keeps_other_rows=True)


def list_missing_cells(measured: set[str]) -> list[str]:
    """Return the cells that a run lacks to replace the main section of the page, or both."""
    is_main_only = measured <= set(report.MAIN_CELLS)
    required = report.MAIN_CELLS if is_main_only else [cell.name for cell in DEFAULT_CELLS]
    return [name for name in required if name not in measured]


def main(arguments: list[str] | None = None) -> int:
    """Measure, save each cell as it ends, and report all saved cells."""
    options = parse(arguments)
    for text in (Nginx.missing(), "" if options.program else NeuroCache.missing()):
        if text:
            raise SystemExit(text)
    program = build_h2load()
    if arguments is None:  # After the downloads, which need the host's network.
        enter_network_namespace()
    setup, runs, errors = describe_setup(options), list[Run](), []
    if options.append:
        saved = json.loads(options.results.read_text())
        if saved["setup"] != setup:
            raise SystemExit(f"cannot append to results with another setup: {saved['setup']}")
        runs = [Run(**run) for run in saved["runs"]]
    options.results.parent.mkdir(parents=True, exist_ok=True)
    for measured in measure_all(program, options):
        if isinstance(measured, str):
            errors.append(measured)
            print_progress(measured)
        elif measured:
            runs = [run for run in runs if run.cell != measured[0].cell] + measured
            data = {"setup": setup, "runs": list(map(asdict, runs))}
            options.results.write_text(json.dumps(data, indent=1) + "\n")
            print_progress(report.render_tables(measured))
    errors += (f"{run.cell}, {run.server}: {run.error}" for run in runs if run.error)
    print(setup, report.render_tables(runs), *errors, sep="\n\n")
    if options.write:
        missing = list_missing_cells({run.cell for run in runs})
        errors += (f"--write needs the cell {name}" for name in missing)
    if options.write and errors:
        print("The page was not written.", *errors, sep="\n")
    elif options.write:
        write_page(runs, setup)
    return int(bool(errors))


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    sys.exit(main())
