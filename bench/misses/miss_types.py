"""Measures the CPU cost of each kind of request that a cache must forward to the origin.

The result is the CPU time of the server's process tree divided by the responses received. The
origin's counters verify that each run exercised the intended kind of request.
"""

from __future__ import annotations

import itertools
import re
import subprocess
import time
from dataclasses import dataclass, field
from statistics import median
from typing import TYPE_CHECKING, Final

from bench.hits.load import Load, count_errors, count_nginx, fetch, run_wrk
from bench.hits.measure import cpu_time_us
from bench.hits.run import print_progress
from bench.hits.servers import OURS
from bench.misses.servers import (
    BODY_BYTES,
    POST_BYTES,
    SECURE_ADDRESS,
    SECURE_HOST,
    count_unvalidated,
)

if TYPE_CHECKING:
    import argparse
    from collections.abc import Callable

    from bench.hits.servers import Server

CONNECTIONS: Final = 32
FEW: Final = 150
"""Number of requests in a tiny run and in a warm-up run."""
COUNTED_S: Final = 60
"""Time limit for a run that ends after a fixed number of requests."""
STALE_PER_S: Final = 10_000
"""Objects to store per second of revalidation. A faster server finishes early."""
STALE_AFTER_S: Final = 2.0
"""Wait for `max-age=1` to expire, allowing for servers that count in whole seconds."""
HTTP2_PER_S: Final = 150_000
"""URLs to list for h2load per second of a run: more than any server can serve."""
SAMPLE: Final = 20
_numbers = itertools.count(1)


@dataclass(frozen=True)
class Column:
    """One kind of request. Its name is the path prefix; `without` lists unsupported servers."""

    name: str
    title: str
    without: tuple[str, ...] = ()
    fields: dict[str, str] = field(default_factory=dict)
    is_stored: bool = False


COLUMNS: Final = {
    column.name: column
    for column in (
        Column("page", "no-store"),
        Column("new", "new URL", ("haproxy",), is_stored=True),
        Column("vary", "new URL, `Vary`", ("haproxy",), {"Accept-Encoding": "gzip"}, True),
        Column("304", "304", ("haproxy",)),
        Column("post", f"POST {POST_BYTES} B"),
        Column("h2", "no-store, HTTP/2", ("varnish",)),
        Column("tls-origin", "no-store, TLS origin", ("varnish",), {"Host": SECURE_HOST}),
    )
}


@dataclass(frozen=True)
class Run:
    """One run of one server and request kind, with the origin's request and connection counts."""

    server: str
    column: str
    load: Load
    cpu_us: int
    origin_requests: int
    connections: int
    unvalidated: int
    unstored: int

    def list_errors(self) -> list[str]:
        """Return the reasons why this run is invalid; empty if it is valid."""
        responses = self.load.requests
        # Allow for requests in flight at the end of this or the previous run, and for background
        # requests.
        slack = 2 * CONNECTIONS + responses // 50
        errors = {
            "no responses": responses == 0,
            "errors or wrong bytes": count_errors(self.load, BODY_BYTES, CONNECTIONS) > 0,
            f"{self.origin_requests} origin requests for {responses} responses": not (
                responses <= self.origin_requests <= responses + slack
            ),
            f"{self.connections} new connections to the origin": self.connections > slack,
            f"{self.unvalidated} origin responses were not 304": self.unvalidated > slack,
            f"{self.unstored} of {SAMPLE} were not stored": self.unstored > SAMPLE // 4,
        }
        return [text for text, is_so in errors.items() if is_so]


def make_path(column: Column) -> str:
    """Return a new, unused URL path prefix for this kind of request."""
    return f"/{column.name}/{next(_numbers)}/"


def send_requests(
    server: Server, column: Column, path: str, seconds: float, count: int, core: int
) -> Load:
    """Request distinct URLs under `path` for `seconds`, or until `count` requests if nonzero."""
    if column.name == "h2":
        return _send_http2_requests(server, path, seconds, count, core)
    return run_wrk(
        server.port, path, CONNECTIONS, seconds, core, has_new_urls=True, count_max=count,
        post_bytes=POST_BYTES if column.name == "post" else 0, fields=column.fields,
    )  # fmt: skip


def _send_http2_requests(server: Server, path: str, seconds: float, count: int, core: int) -> Load:
    urls = server.folder / "urls.txt"
    numbers = range(count or int(seconds * HTTP2_PER_S))
    urls.write_text("".join(f"{path}{number}\n" for number in numbers))
    host = "127.0.0.1" if server.name == OURS else SECURE_ADDRESS
    command = [
        "taskset", "-c", str(core), "h2load", "-c1", f"-m{CONNECTIONS}", "-i", str(urls),
        f"-n{count}" if count else f"-D{int(seconds * 1_000)}ms",
        "-B", f"https://{host}:{server.port}",
    ]  # fmt: skip
    told = subprocess.run(
        command, capture_output=True, text=True, timeout=seconds + 60, check=False
    ).stdout
    found = re.search(
        r"protocol: h2\n.* ([\d.]+) req/s, .* (\d+) succeeded, (\d+) failed.*\((\d+)\) data",
        told,
        re.DOTALL,
    )
    if found is None or found[2] == "0":
        raise RuntimeError(f"{server.name} sent no HTTP/2 responses: {told[-800:]}")
    responses, failed, received = map(int, found.groups()[1:])
    return Load(responses, int(responses * 1e6 / float(found[1])), received, failed, 0, 0)


def measure(
    server: Server, origin: Server, column: Column, path: str, seconds: float, count: int
) -> Run:
    """Measure one run between two reads of the origin's counters, which include those reads."""
    connections, origin_requests = count_nginx(origin.port)
    unvalidated, before_us = count_unvalidated(origin), cpu_time_us(server.pid)
    load = send_requests(server, column, path, seconds, count, origin.core)
    cpu_us = cpu_time_us(server.pid) - before_us
    connections_after, origin_requests_after = count_nginx(origin.port)
    return Run(
        server=server.name,
        column=column.name,
        load=load,
        cpu_us=cpu_us,
        origin_requests=origin_requests_after - origin_requests - 1,
        connections=connections_after - connections - 1,
        unvalidated=count_unvalidated(origin) - unvalidated,
        unstored=_count_unstored(server, column, path, load) if column.is_stored else 0,
    )


def _count_unstored(server: Server, column: Column, path: str, load: Load) -> int:
    """Count uncached objects in a sample from the run's last quarter, too recent to be evicted."""
    last = load.requests - CONNECTIONS
    before = -1
    # In a cluster, the last requests are still in flight. Each read of the counter increments it.
    while (origin_requests := count_nginx(server.origin_port)[1]) != before + 1:
        before = origin_requests
        time.sleep(0.05)
    before = origin_requests
    for step in range(SAMPLE):
        number = last - step * last // (4 * SAMPLE)
        fetch(server.port, f"{path}{number}", fields=column.fields)
    return count_nginx(server.origin_port)[1] - before - 1


def compare(
    options: argparse.Namespace, origin: Server, servers: list[Server], column: Column
) -> list[Run]:
    """Run all rounds for one request kind, reversing the server order every second round."""
    servers = [server for server in servers if server.name not in column.without]
    seconds, count = (COUNTED_S, FEW) if options.tiny else (options.seconds, 0)
    stale_path, stale_at_s = make_path(column), {}
    if column.name == "304":
        count = count or int(seconds * STALE_PER_S)
        for server in servers:
            send_requests(
                server, column, stale_path, COUNTED_S, count + 2 * CONNECTIONS, origin.core
            )
            stale_at_s[server.name] = time.monotonic() + STALE_AFTER_S
    elif not options.tiny:
        for server in servers:
            send_requests(server, column, make_path(column), COUNTED_S, FEW, origin.core)
    runs = []
    for number in range(options.rounds):
        for server in reversed(servers) if number % 2 else servers:
            time.sleep(max(0, stale_at_s.get(server.name, 0) - time.monotonic()))
            path = stale_path if stale_at_s else make_path(column)
            run = measure(server, origin, column, path, seconds, count)
            if stale_at_s:
                stale_at_s[server.name] = time.monotonic() + STALE_AFTER_S
            runs.append(run)
            print_progress(
                f"{column.name:<11}{server.name:<14}{run.load.requests_per_s:>9,.0f}/s"
                f"{median_cpu_us([run]):>8.1f} us  {'; '.join(run.list_errors())}"
            )
    return runs


def median_cpu_us(runs: list[Run]) -> float:
    """Return the median CPU microseconds per request."""
    return median(run.cpu_us / max(1, run.load.requests) for run in runs)


def group_runs(runs: list[Run]) -> dict[tuple[str, str], list[Run]]:
    """Group runs by server and request kind."""
    cells: dict[tuple[str, str], list[Run]] = {}
    for run in runs:
        cells.setdefault((run.server, run.column), []).append(run)
    return cells


def list_missed_targets(runs: list[Run]) -> list[str]:
    """Return the request kinds for which NeuroCache does not use less CPU time than nginx."""
    cpu_us = {key: median_cpu_us(cell) for key, cell in group_runs(runs).items()}
    return [
        f"{column}: {ours:.1f} us vs. {cpu_us['nginx', column]:.1f} us for nginx"
        for (server, column), ours in cpu_us.items()
        if server == OURS and ours >= cpu_us.get(("nginx", column), float("inf"))
    ]


def to_markdown(runs: list[Run]) -> str:
    """Render tables of median CPU time and requests/s, with one row per server."""
    cells, lines = group_runs(runs), []
    columns = list(dict.fromkeys(run.column for run in runs))
    tables: dict[str, Callable[[list[Run]], str]] = {
        "CPU us/request": lambda cell: f"{median_cpu_us(cell):.1f}",
        "requests/s": lambda cell: f"{median(run.load.requests_per_s for run in cell):,.0f}",
    }
    for title, tell in tables.items():
        lines.append(f"| {title} | {' | '.join(COLUMNS[name].title for name in columns)} |")
        lines.append("|---|" + "---:|" * len(columns))
        for server in dict.fromkeys(run.server for run in runs):
            texts = [
                tell(cell) + " (wrong)" * any(run.list_errors() for run in cell) if cell else ""
                for cell in (cells.get((server, name)) for name in columns)
            ]
            lines.append(f"| {server} | {' | '.join(texts)} |")
        lines.append("")
    return "\n".join(lines)
