"""Replays a real log against full caches of the same size: NeuroCache, nginx and Varnish.

Run `python -m bench.eviction.live --traces DIR`. The origin's pages are slow, and its other files
are fast. Nothing expires, and nothing is prefetched or compressed, so only admission and eviction
differ. The caches run at the same time, so that the host's speed affects them equally. The exit
code is 1 if a target is missed. docs/benchmarks/eviction.md has the results.
"""

from __future__ import annotations

import argparse
import asyncio
import re
import sys
import tempfile
import time
from collections.abc import Mapping, Sequence
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path
from statistics import mean
from typing import Final, NamedTuple

import uvloop

from bench import servers
from bench.eviction.workloads import LOGS, Workload, load_workload
from bench.results import (
    PRODUCT,
    Comparison,
    format_range,
    render_table,
    write_chart,
    write_section,
    write_summary,
)
from neuro.features.learning.eviction.traces import IS_PAGE
from tests.support.scripted_origin import OriginRequest, ScriptedOrigin

REQUESTS_PER_S: Final = 1_000
WAIT_SHARE_MAX: Final = 0.8
"""The target: visitors' waiting time, relative to that with each of the other caches."""
_TIMER_INTERVAL: Final = 100
_LENGTH: Final = re.compile(rb"\r\ncontent-length: (\d+)", re.IGNORECASE)

Connection = tuple[asyncio.StreamReader, asyncio.StreamWriter]


class Nginx(servers.Nginx):
    """nginx, with the second zone that makes it keep its size; see `bench.comparison.servers`."""

    def sites(self) -> str:
        """Return the configuration."""
        zone = f"proxy_cache_path {self.folder}/timer keys_zone=timer:1m max_size=1"
        timer = "location = /timer { proxy_cache timer; proxy_pass http://origin; }"
        sites = super().sites().replace(" inactive=", " manager_files=10000 inactive=")
        sites = sites.replace("location / {", f"{timer}\nlocation / {{")
        return f"{zone} manager_files=1 manager_sleep=250ms;{sites}"


class Varnish(servers.Server):
    """Varnish with malloc storage and its built-in configuration."""

    name = "varnish"
    program = "varnishd"

    def command(self) -> list[str]:
        """Return the command."""
        return [
            *("varnishd", "-F", "-j", "none", "-n", f"{self.folder}/work"),
            *("-a", f"127.0.0.1:{self.port}", "-b", f"127.0.0.1:{self.origin_port}"),
            *("-s", f"malloc,{self.disk_bytes}", "-p", "timeout_idle=300"),
            *("-p", "nuke_limit=10000"),
        ]


class Node(servers.Node):
    """A node without prediction, which tells the log's clients apart."""

    def command(self) -> list[str]:
        """Return the command."""
        self.config = (
            f'[[site]]\nhosts = ["*"]\norigins = ["http://127.0.0.1:{self.origin_port}"]\n'
        )
        trusted = ("--set", "edge.trusted_proxies=127.0.0.1")
        return [*super().command(), *trusted, "--set", "prediction.enabled=false"]


CACHES: Final[dict[str, type[servers.Server]]] = {
    PRODUCT: Node,
    "nginx": Nginx,
    "Varnish": Varnish,
}


class Result(NamedTuple):
    """Totals after the first third of the requests, which warms the cache."""

    waited_s: float
    origin_requests: int
    origin_mb: float


Results = Mapping[str, Sequence[Result]]
METRICS: Final = {
    "waited_s": "Total waiting time (s)",
    "origin_requests": "Origin requests",
    "origin_mb": "Origin traffic (MB)",
}


class Replay:
    """The origin and the visitors of one cache."""

    def __init__(self, workload: Workload) -> None:
        self._requests = workload.requests[["hash", "bytes", "kind", "client"]].tolist()
        latencies_s = (workload.latency_ms / 1_000).tolist()
        self._objects = {
            b"/%x" % number: (size, bool(kind & IS_PAGE), latency_s)
            for (number, size, kind, _), latency_s in zip(self._requests, latencies_s, strict=True)
        }
        self._idle: list[Connection] = []
        self._is_scored = False
        self._waited_s = 0.0
        self._origin_requests = self._origin_bytes = 0
        self.origin = ScriptedOrigin(is_recording=False)
        self.origin.default = self._respond

    async def run(self, port: int) -> Result:
        """Send the requests in the order of the log, at a constant rate."""
        started_s = time.monotonic()
        async with asyncio.TaskGroup() as tasks:
            for index, (number, _, _, client) in enumerate(self._requests):
                await asyncio.sleep(started_s + index / REQUESTS_PER_S - time.monotonic())
                self._is_scored = index >= len(self._requests) // 3
                tasks.create_task(
                    self._visit(port, b"/%x" % number, client, is_scored=self._is_scored)
                )
                if index % _TIMER_INTERVAL == 0:
                    tasks.create_task(self._visit(port, b"/timer?%d" % index, 0, is_scored=False))
        for _, writer in self._idle:
            writer.close()
        return Result(self._waited_s, self._origin_requests, self._origin_bytes / 1e6)

    async def _visit(self, port: int, target: bytes, client: int, *, is_scored: bool) -> None:
        connection = self._idle.pop() if self._idle else None
        if connection is None or connection[0].at_eof():
            connection = await asyncio.open_connection("127.0.0.1", port, limit=1 << 20)
        (reader, writer), began_s = connection, time.monotonic()
        forwarded = b"X-Forwarded-For: 10.0.%d.%d" % divmod(client, 256)
        writer.write(b"GET %b HTTP/1.1\r\nHost: site.test\r\n%b\r\n\r\n" % (target, forwarded))
        head = await reader.readuntil(b"\r\n\r\n")
        length = _LENGTH.search(head)
        if not head.startswith(b"HTTP/1.1 200") or length is None:
            raise RuntimeError(f"unexpected response to {target!r}: {head!r}")
        await reader.readexactly(int(length[1]))
        self._waited_s += is_scored * (time.monotonic() - began_s)
        if b"\r\nconnection: close" in head.lower():
            writer.close()
        else:
            self._idle.append(connection)

    async def _respond(self, request: OriginRequest) -> None:
        size, is_page, latency_s = self._objects.get(request.target, (1, False, 0))
        self._origin_requests += self._is_scored and request.target in self._objects
        self._origin_bytes += self._is_scored * size
        await asyncio.sleep(latency_s)
        media_type = b"text/html" if is_page else b"image/gif"
        await request.respond(
            bytes(size), b"Cache-Control: max-age=86400", b"Content-Type: " + media_type
        )


async def measure(workload: Workload, server: servers.Server) -> Result:
    """Replay a workload against a server that has not been started."""
    replay = Replay(workload)
    await replay.origin.start(backlog=1_024)
    server.origin_port = replay.origin.port
    try:
        await asyncio.to_thread(server.start)
        return await replay.run(server.port)
    finally:
        await asyncio.to_thread(server.stop)
        await replay.origin.stop()


def run_cache(name: str, options: argparse.Namespace) -> Result:
    """Replay the log against a new server."""
    with tempfile.TemporaryDirectory() as directory:
        server = CACHES[name](Path(directory), 0, 0, disk_bytes=options.mebibytes << 20)
        server.launcher = ("env",)
        if isinstance(server, Node) and options.program:
            server.binary = str(options.program.resolve())
        return uvloop.run(measure(load_workload(options.site, options.traces), server))


def list_runs(results: Results, metric: str) -> dict[str, list[float]]:
    """Return a field of `Result` in each run of each cache."""
    return {name: [getattr(run, metric) for run in runs] for name, runs in results.items()}


def format_table(results: Results) -> str:
    """Render the mean and the range of each metric, for each cache."""
    rows = [["Cache", *(text for title in METRICS.values() for text in (title, "Range"))]]
    for name in results:
        rows.append([name])
        for metric in METRICS:
            runs = list_runs(results, metric)[name]
            rows[-1] += [f"{mean(runs):,.0f}", format_range(runs, 0)]
    return render_table(rows)


def write_page(results: Results) -> None:
    """Write the summary, the chart and the table of the page."""
    comparisons = []
    for metric, peer in (("waited_s", "nginx"), ("waited_s", "Varnish"), ("origin_mb", "nginx")):
        runs, name = list_runs(results, metric), f"{peer} {CACHES[peer].read_version()}"
        title = f"Full cache: {METRICS[metric][0].lower()}{METRICS[metric][1:]}"
        comparisons.append(Comparison(title, name, runs[PRODUCT], runs[peer]))
    write_summary("eviction.md", comparisons)
    panels = {
        title: {name: mean(runs) for name, runs in list_runs(results, metric).items()}
        for metric, title in METRICS.items()
    }
    write_chart("eviction", "A WordPress log and a full cache (lower is better)", panels)
    caption = f"Means of {len(results[PRODUCT])} runs, on {time.strftime('%F')}."
    write_section("eviction.md", "live", f"{format_table(results)}\n\n{caption}")


def main(arguments: list[str] | None = None) -> int:
    """Run the benchmark from the command line, and return the exit code."""
    parser = argparse.ArgumentParser(prog="bench.eviction.live", description=__doc__)
    parser.add_argument("--traces", type=Path, required=True, help="directory with public traces")
    scope = parser.add_mutually_exclusive_group()
    scope.add_argument("--site", choices=LOGS, default="wordpress-2016")
    scope.add_argument("--write", action="store_true", help="update the page and the README")
    parser.add_argument("--mebibytes", type=int, default=64, help="size of each cache")
    parser.add_argument("--runs", type=int, default=3)
    parser.add_argument("--program", type=Path, help="the single binary; default: the source tree")
    options = parser.parse_args(arguments)
    results: dict[str, list[Result]] = {name: [] for name in CACHES}
    with ProcessPoolExecutor(len(CACHES)) as pool:
        for _ in range(options.runs):
            futures = {name: pool.submit(run_cache, name, options) for name in CACHES}
            for name, future in futures.items():
                results[name].append(future.result())
    print(format_table(results))
    if options.write:
        write_page(results)
    waited_s = {name: mean(runs) for name, runs in list_runs(results, "waited_s").items()}
    own_s = waited_s.pop(PRODUCT)
    return int(own_s > WAIT_SHARE_MAX * min(waited_s.values()))


if __name__ == "__main__":
    sys.exit(main())
