"""Misses a second: python -m bench.macro.cold [--write].

Owns the load of new URLs, each stored and asked for once, on one server at a time, and what its
figure means: CPU time of the whole server a miss. nginx is the origin, so that the origin is never
what is measured; it counts the requests, which proves that all of them were misses. The same
servers with the same settings as in bench.macro.run, each on one core.
"""

from __future__ import annotations

import argparse
import http.client
import itertools
import os
import re
import sys
from dataclasses import dataclass
from statistics import median
from typing import TYPE_CHECKING, Final

from bench.figures import PAGES
from bench.macro.load import count_wrong, run_wrk
from bench.macro.measure import cpu_time_us
from bench.macro.run import choose_servers, running, say
from bench.macro.servers import CEILING, SERVERS, Nginx

if TYPE_CHECKING:
    from bench.macro.servers import Server

BODY_BYTES: Final = 1_024
CONNECTIONS: Final = 32
PAGE: Final = PAGES / "misses.md"
_HEAD: Final = f"""\
# Misses: what a new URL costs

One core for the server, another for wrk and the origin (nginx); {BODY_BYTES:,} bytes, cacheable,
each URL asked for once, {CONNECTIONS} connections; medians. Made by
`python -m bench.macro.cold --require-all --write`.

"""
_numbers = itertools.count(1)


class FastOrigin(Nginx):
    """nginx with one body for every URL, cacheable for an hour."""

    name = "fast-origin"

    def answer(self) -> str:
        """The directives that make a body: nothing is read from a disk."""
        return f'return 200 "{"x" * BODY_BYTES}";'

    def command(self) -> list[str]:
        """It counts its requests at `/count`."""
        config = self.folder / "nginx.conf"
        user = "user root;" if os.geteuid() == 0 else ""
        config.write_text(f"""
{user} daemon off; worker_processes 1; pid {self.folder}/nginx.pid;
error_log {self.folder}/error.log; events {{ worker_connections 4096; }}
http {{
  access_log off; keepalive_requests 1000000000; keepalive_timeout 300s;
  server {{
    listen 127.0.0.1:{self.port} backlog=1024; default_type text/plain;
    location = /count {{ stub_status; }}
    location / {{ add_header Cache-Control "max-age=3600"; {self.answer()} }}
  }}
}}
""")
        return ["nginx", "-e", str(self.folder / "error.log"), "-c", str(config)]


@dataclass(frozen=True)
class ColdRun:
    """One server, once."""

    server: str
    requests: int
    requests_per_s: float
    cpu_us_per_miss: float
    p50_us: int
    p99_us: int
    errors: int
    hits: int


def count_asked(port: int) -> int:
    """Requests that the origin has had, this one left out."""
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=10)
    try:
        connection.request("GET", "/count")
        found = re.search(r"\n\s*\d+ \d+ (\d+)", connection.getresponse().read().decode())
        assert found is not None, "nginx tells no counters"
        return int(found[1]) - 1
    finally:
        connection.close()


def measure_cold(
    server: Server, origin_port: int, seconds: float, core: int, connections: int = CONNECTIONS
) -> ColdRun:
    """A run of nothing but new URLs; `hits` and `errors` have to be 0."""
    asked = count_asked(origin_port)
    before_us = cpu_time_us(server.pid)
    path = f"/new/{next(_numbers)}/"
    load = run_wrk(server.port, path, connections, seconds, core, has_new_urls=True)
    spent_us = cpu_time_us(server.pid) - before_us
    asked = count_asked(origin_port) - asked - 1
    return ColdRun(
        server=server.name,
        requests=load.requests,
        requests_per_s=load.requests_per_s,
        cpu_us_per_miss=spent_us / max(1, load.requests),
        p50_us=load.p50_us,
        p99_us=load.p99_us,
        errors=count_wrong(load, BODY_BYTES, connections),
        hits=max(0, load.requests - asked),
    )


def to_markdown(runs: list[ColdRun]) -> str:
    """Medians by server, the cheapest first."""
    lines = [
        "| server | misses/s | CPU us/miss | p50 us | p99 us |",
        "|---|---:|---:|---:|---:|",
    ]
    rows = []
    for name in dict.fromkeys(run.server for run in runs):
        own = [run for run in runs if run.server == name]
        columns = ("requests_per_s", "cpu_us_per_miss", "p50_us", "p99_us")
        rows.append((name, *(median(getattr(run, column) for run in own) for column in columns)))
    for name, *values in sorted(rows, key=lambda row: row[2]):
        lines.append(f"| {name} | {' | '.join(f'{value:,.0f}' for value in values)} |")
    return "\n".join(lines) + "\n"


def main(arguments: list[str] | None = None) -> int:
    """Runs and prints; 1 when a run was not all misses."""
    parser = argparse.ArgumentParser(prog="python -m bench.macro.cold", description=__doc__)
    names = [name for name in SERVERS if name != CEILING]
    parser.add_argument("--servers", nargs="+", choices=names, default=names)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=2.0, help="of one run of wrk, 1 or more")
    parser.add_argument("--require-all", action="store_true", help="a missing server is an error")
    parser.add_argument("--write", action="store_true", help="results to docs/benchmarks/")
    options = parser.parse_args(arguments)
    cores = sorted(os.sched_getaffinity(0))
    load_core = cores[1 % len(cores)]
    runs = []
    with running(choose_servers(options), (), cores[0], load_core, FastOrigin) as (origin, servers):
        for server in servers:  # what a server does once after its start is no miss
            measure_cold(server, origin.port, 1, load_core)
        for number in range(options.rounds):
            for server in servers if number % 2 == 0 else reversed(servers):
                run = measure_cold(server, origin.port, options.seconds, load_core)
                runs.append(run)
                say(str(run))
    table = to_markdown(runs)
    sys.stdout.write(table)
    if options.write:
        PAGE.write_text(_HEAD + table)
    return int(any(run.errors or run.hits for run in runs))


if __name__ == "__main__":
    sys.exit(main())
