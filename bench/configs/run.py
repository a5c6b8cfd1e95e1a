"""CPU time per request by site configuration and kind of request, compared with nginx.

Run it with `python -m bench.configs.run`. Each row gets a new node and a new nginx on the first
core; wrk and the origin share the last one. The exit code is 1 if a run was invalid or, with
`--check`, a target was missed.
"""

from __future__ import annotations

import argparse
import contextlib
import json
import os
import re
import shutil
import signal
import subprocess
import sys
import time
from dataclasses import asdict
from pathlib import Path
from typing import TYPE_CHECKING, Final

from bench.configs import report
from bench.configs.cells import Cell
from bench.configs.columns import WITHOUT_ORIGIN
from bench.configs.rows import ROWS
from bench.configs.servers import Nginx, Node, Origin, run_origin
from bench.cpu_time import cpu_time_us
from bench.results import (
    PRODUCT,
    RUN_S_MIN,
    format_range,
    print_progress,
    write_chart,
    write_section,
    write_summary,
)
from bench.servers import count_origin, start

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from bench.configs.rows import Row
    from bench.servers import Server

COLUMN_NAMES: Final = tuple({each.name: 0 for row in ROWS.values() for each in row.columns})
_LUA: Final = Path(__file__).with_name("load.lua")
_CONGESTION_CONTROL: Final = Path("/proc/sys/net/ipv4/tcp_congestion_control")
_UNLIMITED: Final = 1 << 40
_SETTLE_S: Final = 0.02
_WARM_UP_S: Final = 0.1
_PEER_WARM_UP_REQUESTS: Final = 400


def parse(arguments: list[str] | None) -> argparse.Namespace:
    """Parse the command line."""
    parser = argparse.ArgumentParser(prog="python -m bench.configs.run", description=__doc__)
    parser.add_argument("--rows", nargs="+", choices=tuple(ROWS), default=list(ROWS))
    parser.add_argument(
        "--columns",
        nargs="+",
        choices=(*COLUMN_NAMES, "all"),
        default=WITHOUT_ORIGIN,
        help="default: hits and synthetic responses",
    )
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=0.2, help="maximum duration of one run")
    parser.add_argument("--program", type=os.path.abspath, help="another build of neurocache")
    parser.add_argument("--json", type=Path, help="write all runs and their medians to this file")
    parser.add_argument("--markdown", type=Path, help="write the tables to this file")
    parser.add_argument(
        "--write", action="store_true", help="write the results to docs/benchmarks/"
    )
    parser.add_argument(
        "--check", action="store_true", help="exit with status 1 if a target is missed"
    )
    options = parser.parse_args(arguments)
    if "all" in options.columns:
        options.columns = COLUMN_NAMES
    for row, column in report.SUMMARY_TITLES if options.write else ():
        if row not in options.rows or column not in options.columns:
            parser.error(f"--write needs the row {row} and the column {column}")
    if options.write and options.seconds < RUN_S_MIN:
        parser.error(f"--write needs --seconds of at least {RUN_S_MIN}")
    options.core, options.load_core = min(os.sched_getaffinity(0)), max(os.sched_getaffinity(0))
    return options


def run_wrk(
    cell: Cell, targets: list[str], count: int, seconds: float, core: int
) -> tuple[int, int, int]:
    """Send at most `count` requests.

    Returns:
        The numbers of responses and of wrong statuses, and the servers' CPU time in microseconds
        when all connections were open.
    """
    server, column = cell.servers[0], cell.column
    file = server.folder / "requests.txt"
    headers = "".join(f"{name}: {value}|" for name, value in cell.headers.items())
    file.write_text("\n".join([headers, *targets]) + "\n")
    command = [
        "taskset", "-c", core, "wrk", "-t1", f"-c{column.connections}", f"-d{int(seconds) + 30}s",
        "--timeout", "30s", "-s", _LUA, f"http{'s' * cell.uses_tls}://127.0.0.1:{server.port}",
        "--", file, count, seconds, column.status, column.connections, column.body_bytes,
    ]  # fmt: skip
    pipe = subprocess.PIPE
    with subprocess.Popen(list(map(str, command)), stdin=pipe, stdout=pipe, text=True) as wrk:
        assert wrk.stdout is not None
        is_ready = "READY\n" in iter(wrk.stdout.readline, "")
        cpu_us = read_cpu_us(cell)
        found = re.search(r"RESULT (\d+) (\d+)", wrk.communicate("\n")[0]) if is_ready else None
    return (int(found[1]), int(found[2]), cpu_us) if found else (0, 0, cpu_us)


def read_cpu_us(cell: Cell) -> int:
    """Return the CPU time that the cell's servers have used since they started."""
    return sum(cpu_time_us(server.pid) for server in cell.servers)


def measure(cell: Cell, targets: list[str], options: argparse.Namespace) -> report.Run:
    """Measure one run, including the background work that directly follows its responses."""
    server = cell.servers[0]

    def count_slow_path() -> int:
        return sum(each.count_slow_path() for each in cell.servers if isinstance(each, Node))

    cell.wait_until_stale()
    slow_path, origin_requests = count_slow_path(), count_origin(server.origin_port)
    count = _UNLIMITED if cell.column.urls else cell.column.count_max
    requests, wrong, before_us = run_wrk(cell, targets, count, options.seconds, options.load_core)
    seen = origin_requests
    time.sleep(_SETTLE_S)
    while seen != (seen := count_origin(server.origin_port)) and cell.column.is_stale:
        time.sleep(5 * _SETTLE_S)
    cpu_us = read_cpu_us(cell) - before_us
    return report.Run(
        cell.row.name, cell.column.name, server.name, requests, wrong, cpu_us,
        seen - origin_requests, count_slow_path() - slow_path,
    )  # fmt: skip


def warm_up(cell: Cell, core: int) -> None:
    """Open origin connections and touch a new server's memory."""
    column = cell.column
    if column.owner:  # A new cluster queries peers on each miss, until that has often failed.
        run_wrk(cell, cell.make_targets(_PEER_WARM_UP_REQUESTS), _PEER_WARM_UP_REQUESTS, 20, core)
    elif not column.urls:
        count = column.count_max // 5
        run_wrk(cell, cell.make_targets(count), count, _WARM_UP_S, core)
    elif column.name == "hit":
        run_wrk(cell, cell.prepare(0), _UNLIMITED, _WARM_UP_S, core)


@contextlib.contextmanager
def start_row(
    row: Row, origin: Server, options: argparse.Namespace
) -> Iterator[tuple[Sequence[Node], Sequence[Nginx]]]:
    """Run the nodes and the nginx servers of a row during the context."""
    base, common = origin.folder.parent, (origin.port, options.core)
    nodes = [
        Node(base / f"node-{number}", *common, binary=options.program, number=number, rows=(row,))
        for number in range(1, row.nodes + 1)
    ]
    tiers = [Nginx(base / "nginx", *common, row=row)]
    if row.nodes > 1:
        tiers.append(Nginx(base / "nginx-peer", *common, row=row))
        tiers[0].peer_port = tiers[1].port
        peers = ",".join(f"{node.number}=127.0.0.1:{node.raft_port}" for node in nodes)
        for node in nodes:
            node.extra_args = ("--peers", peers)
    with contextlib.ExitStack() as stack:
        for server in (*nodes, *tiers):
            stack.callback(shutil.rmtree, server.folder, ignore_errors=True)
        start(stack, *nodes, *tiers)
        for node in nodes:
            node.wait_until_ready()
        yield nodes, tiers


def measure_row(row: Row, origin: Server, options: argparse.Namespace) -> list[report.Run]:
    """Measure the selected columns on new servers, which take turns in alternating order."""
    columns = [column for column in row.columns if column.name in options.columns]
    runs: list[report.Run] = []
    if not columns:
        return runs
    with start_row(row, origin, options) as groups:
        for column in columns:
            cells = [Cell(row, column, servers) for servers in groups]
            for cell in cells:
                warm_up(cell, options.load_core)
            plan = [
                (cell, cell.prepare(column.count_max))
                for number in range(options.rounds)
                for cell in (reversed(cells) if number % 2 else cells)
            ]
            measured = [measure(cell, targets, options) for cell, targets in plan]
            (result,) = report.summarize(measured)
            print_progress(
                f"{row.name:<22}{column.name:<19}{result.engine_share:>7.1%} without Python"
                f"{result.cpu_us:>9.1f} us, nginx{result.nginx_cpu_us:>8.1f} us, "
                f"ratio {result.ratio:.2f} ({format_range(result.ratios)})"
            )
            runs += measured
    return runs


def write_page(runs: Sequence[report.Run], options: argparse.Namespace) -> None:
    """Write the summary, the chart and each table of the page for which there are runs."""
    results, version, date = report.summarize(runs), Nginx.read_version(), time.strftime("%F")
    write_summary("configs.md", report.list_comparisons(runs, version))
    repeated = [each for each in results if each.repeats_urls]
    panels = {
        f"{each.row}, {each.column}": {PRODUCT: each.cpu_us, "nginx": each.nginx_cpu_us}
        for each in repeated
        if (each.row, each.column) in report.SUMMARY_TITLES
    }
    write_chart("configs", "CPU time per request in µs (lower is better)", panels)
    for section, part, length in (
        ("repeated-urls", repeated, f"{options.seconds:g} s"),
        ("new-urls", [each for each in results if not each.repeats_urls], "at most 2,000 requests"),
    ):
        if part:
            head = f"Medians of {options.rounds} runs of {length}, with nginx {version}, on {date}."
            write_section("configs.md", section, f"{head}\n\n{report.render_results(part)}")


def main(arguments: list[str] | None = None) -> int:
    """Measure the selected cells and report them."""
    options = parse(arguments)
    for text in (Nginx.missing(), Origin.missing(), "" if options.program else Node.missing()):
        if text:
            raise SystemExit(text)
    if shutil.which("wrk") is None:
        raise SystemExit("`wrk` is not installed")
    if options.write and _CONGESTION_CONTROL.read_text().startswith("bbr"):
        raise SystemExit(
            "cannot publish results with BBR, which hides the differences between large hits\n"
            "fix: run `sysctl net.ipv4.tcp_congestion_control=cubic`, which is Linux's default"
        )
    with run_origin(options.load_core) as origin:
        runs = [run for name in options.rows for run in measure_row(ROWS[name], origin, options)]
    if not runs:
        raise SystemExit("none of the selected rows has one of the selected columns")
    results = report.summarize(runs)
    tables = report.to_markdown(results)
    print(tables)
    if options.json:
        data = {"cells": list(map(asdict, results)), "runs": list(map(asdict, runs))}
        options.json.write_text(json.dumps(data, indent=1) + "\n")
    if options.markdown:
        options.markdown.write_text(tables)
    if options.write and not any(run.error for run in runs):
        write_page(runs, options)
    errors = [f"{run.row}, {run.column}, {run.server}: {run.error}" for run in runs if run.error]
    missed = report.list_missed_targets(results) if options.check else []
    for word, texts in (("WRONG", errors), ("target missed", missed)):
        for text in texts:
            print_progress(f"{word}: {text}")
    return int(bool(errors or missed))


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    sys.exit(main())
