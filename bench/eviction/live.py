"""Replays real logs against full caches of the same size: NeuroCache, nginx and Varnish.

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
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path
from statistics import mean
from typing import Final, NamedTuple

import uvloop

from bench import peers, servers
from bench.eviction.workloads import Workload, load_workload
from bench.results import (
    PRODUCT,
    Comparison,
    divide,
    format_range,
    print_progress,
    render_table,
    write_chart,
    write_section,
    write_summary,
)
from neuro.features.learning.eviction.traces import IS_PAGE
from tests.support.scripted_origin import OriginRequest, ScriptedOrigin

REQUESTS_PER_S: Final = 1_000
WAIT_SHARE_MAX: Final = 0.8
"""The target: visitors' waiting time relative to each other cache, as a mean over the logs."""
_TIMER_INTERVAL: Final = 100
_LENGTH: Final = re.compile(rb"\r\ncontent-length: (\d+)", re.IGNORECASE)

Connection = tuple[asyncio.StreamReader, asyncio.StreamWriter]


class Setup(NamedTuple):
    """The caches for one log.

    Attributes:
        mebibytes: The size of each cache, which is the smaller one of `bench.eviction.run`.
        min_uses: The `proxy_cache_min_uses` with the least waiting in a simulation of nginx.
        uses_lock: Whether nginx has `proxy_cache_lock`. A request that waits for that lock checks
            it only every 500 ms, which is slower than a fast origin.
        stores_large: Whether nginx stores responses of 1 MB and more.
        varnish_vcl: The admission rules that shorten Varnish's waiting time on this log.
    """

    mebibytes: int
    min_uses: int
    uses_lock: bool = True
    stores_large: bool = True
    varnish_vcl: str = ""


_SKIP_1_MB: Final = 'if (beresp.http.Content-Length ~ "^[0-9]{7}") { call skip; }'
_SKIP_FIRST_REQUEST: Final = "if (!bereq.is_hitmiss) { call skip; }"
"""Like `proxy_cache_min_uses 2`, for a second request within 10 s."""

SETUPS: Final = {
    "wordpress-2016": Setup(
        64, 3, stores_large=False, varnish_vcl=_SKIP_1_MB + _SKIP_FIRST_REQUEST
    ),
    "scarab": Setup(128, 2),
    "youtube": Setup(64, 2, uses_lock=False, varnish_vcl=_SKIP_FIRST_REQUEST),
    "web07": Setup(64, 3),
}
"""The logs of the real slab, except for cran and semicomplete. At `REQUESTS_PER_S`, those need 930
and 340 MB/s for each cache, so the replay would measure the host.
"""


class Nginx(peers.Nginx):
    """nginx as a plain proxy cache."""

    uses_lock = True
    stores_large = True

    def sites(self) -> str:
        """Return the configuration."""
        return f"""{self.render_tuning()}
  map $upstream_http_content_length $is_large {{ "~^[0-9]{{7}}" 1; }}
  {"" if self.stores_large else "proxy_no_cache $is_large;"}
  upstream origin {{ server 127.0.0.1:{self.origin_port}; {peers.KEEP_ALIVE} }}
  server {{
    listen 127.0.0.1:{self.port} backlog=1024;
    proxy_cache_lock {"on" if self.uses_lock else "off"};
    location / {{ proxy_cache main; proxy_pass http://origin; }}
    {self.render_timer_location("/timer")}
  }}"""


class Varnish(peers.Varnish):
    """Varnish with its built-in VCL, after the admission rules in `vcl`."""

    vcl = ""

    def command(self) -> list[str]:
        """Write the VCL, and return the command."""
        (file := self.folder / "main.vcl").write_text(f"""vcl 4.1;
backend default {{ .host = "127.0.0.1"; .port = "{self.origin_port}"; }}
sub skip {{
  set beresp.ttl = 10s; set beresp.grace = 0s; set beresp.keep = 0s;
  set beresp.uncacheable = true; return (deliver);
}}
sub vcl_backend_response {{ {self.vcl} }}
""")
        listener = ("-a", f"127.0.0.1:{self.port}")
        return [*super().command(), *listener, "-p", "vcc_feature=-err_unref", "-f", str(file)]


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


Results = Mapping[str, Mapping[str, Result]]
"""The results of one run, by log and then by cache."""
METRICS: Final = {
    "waited_s": "Waiting time (s)",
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


def run_cache(name: str, log: str, options: argparse.Namespace) -> Result:
    """Replay a log against a new server."""
    workload, setup = load_workload(log, options.traces), SETUPS[log]
    workload = Workload(*(column[: options.requests] for column in workload))
    with tempfile.TemporaryDirectory() as directory:
        size = (options.mebibytes or setup.mebibytes) << 20
        server = CACHES[name](Path(directory), 0, 0, disk_bytes=size, launcher=("env",))
        if isinstance(server, Nginx):
            server.min_uses, server.uses_lock = setup.min_uses, setup.uses_lock
            server.stores_large = setup.stores_large
        if isinstance(server, Varnish):
            server.vcl = setup.varnish_vcl
        if isinstance(server, Node) and options.program:
            server.binary = str(options.program.resolve())
        return uvloop.run(measure(workload, server))


def run_logs(options: argparse.Namespace) -> Results:
    """Replay each log once, against all caches at the same time."""
    results: dict[str, dict[str, Result]] = {}
    with ProcessPoolExecutor(len(CACHES)) as pool:
        for log in options.logs:
            futures = {name: pool.submit(run_cache, name, log, options) for name in CACHES}
            results[log] = {name: future.result() for name, future in futures.items()}
            print_progress(f"{log}: {results[log]}")
    return results


def list_percentages(runs: Sequence[Results], metric: str, name: str, peer: str) -> list[float]:
    """Return a field of one cache's `Result` in percent of another cache's, for each run.

    Each value is the mean of the logs' percentages, so that each log has the same weight.
    """
    return [
        mean(
            100 * divide(getattr(caches[name], metric), getattr(caches[peer], metric))
            for caches in results.values()
        )
        for results in runs
    ]


def list_comparisons(runs: Sequence[Results], versions: Mapping[str, str]) -> Iterator[Comparison]:
    """Yield the summary."""
    for metric, peer in (("waited_s", "nginx"), ("waited_s", "Varnish"), ("origin_mb", "nginx")):
        subject = METRICS[metric].partition(" (")[0].lower()
        title = f"Full cache, mean of {len(runs[0])} logs: {subject} (% of theirs)"
        own = list_percentages(runs, metric, PRODUCT, peer)
        yield Comparison(title, f"{peer} {versions[peer]}", own, [100] * len(own))


def format_table(runs: Sequence[Results]) -> str:
    """Render the mean and the range of each metric, for each log and cache."""
    rows = [["Log", "Cache"]]
    for title in METRICS.values():
        rows[0] += [title, "Range"]
    for log, caches in runs[0].items():
        for name in caches:
            row = [log, name]
            for metric in METRICS:
                values = [getattr(results[log][name], metric) for results in runs]
                row += [f"{mean(values):,.0f}", format_range(values, 0)]
            rows.append(row)
    return render_table(rows, 2)


def write_page(runs: Sequence[Results]) -> None:
    """Write the summary, the chart and the table of the page."""
    versions = {"nginx": Nginx.read_version(), "Varnish": Varnish.read_version()}
    write_summary("eviction.md", list_comparisons(runs, versions))
    panels = {
        title.partition(" (")[0]: {
            name: mean(list_percentages(runs, metric, name, "nginx")) for name in CACHES
        }
        for metric, title in METRICS.items()
    }
    title = f"A full cache: mean of {len(runs[0])} logs, in percent of nginx (lower is better)"
    write_chart("eviction", title, panels)
    caption = f"Means of {len(runs)} runs, on {time.strftime('%F')}."
    write_section("eviction.md", "live", f"{format_table(runs)}\n\n{caption}")


def parse(arguments: list[str] | None) -> argparse.Namespace:
    """Parse the command line."""
    parser = argparse.ArgumentParser(prog="bench.eviction.live", description=__doc__)
    parser.add_argument("--traces", type=Path, required=True, help="directory with public traces")
    parser.add_argument("--logs", nargs="+", choices=SETUPS, default=list(SETUPS))
    parser.add_argument("--runs", type=int, default=3, help="replays of each log")
    parser.add_argument("--mebibytes", type=int, help="another size of each cache")
    parser.add_argument("--requests", type=int, help="replay only the start of each log")
    parser.add_argument("--program", type=Path, help="the single binary; default: the source tree")
    parser.add_argument("--check", action="store_true", help="exit with 1 if the target is missed")
    parser.add_argument("--write", action="store_true", help="update the page and the README")
    options = parser.parse_args(arguments)
    if options.write and (options.logs != list(SETUPS) or options.mebibytes or options.requests):
        parser.error("--write needs a complete run, without --logs, --mebibytes and --requests")
    return options


def main(arguments: list[str] | None = None) -> int:
    """Run the benchmark from the command line, and return the exit code."""
    options = parse(arguments)
    Nginx.missing()  # This downloads the packages before the processes need them.
    runs = [run_logs(options) for _ in range(options.runs)]
    print(format_table(runs))
    if options.write:
        write_page(runs)
    others = CACHES.keys() - {PRODUCT}
    percent = max(mean(list_percentages(runs, "waited_s", PRODUCT, peer)) for peer in others)
    is_missed = percent > 100 * WAIT_SHARE_MAX
    if is_missed:
        print(
            f"Missed: visitors wait {percent:.0f}% as long, and the target is {WAIT_SHARE_MAX:.0%}."
        )
    return int(options.check and is_missed)


if __name__ == "__main__":
    sys.exit(main())
