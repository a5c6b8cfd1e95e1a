"""Cache hit benchmark against other servers: `python -m bench.hits.run [--tiny] [--write]`.

All servers stay up and are measured in turn, in reverse order every second round, so that noise
affects them equally. Absolute numbers are meaningful on an idle host with at least two cores;
elsewhere only the ratios are.
"""

from __future__ import annotations

import argparse
import contextlib
import os
import platform
import shutil
import signal
import sys
import tempfile
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path
from statistics import median
from typing import TYPE_CHECKING

from bench.hits.measure import Disturbance, Run, measure_disturbance, measure_hits
from bench.hits.servers import CEILING, OURS, SERVERS, Origin, Server
from bench.results import PAGES

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Mapping

SIZES = (1024, 16384, 65536, 1048576)
CONNECTIONS = (1, 64, 512)
SERVER_CORE, LOAD_CORE = 0, 1
CEILING_RATIO_MAX = 1.25
CEILING_SIZES = (1024, 65536)
P99_RATIO_MAX = 2.0
CHECKED_CONNECTIONS = 64


def parse(arguments: list[str] | None) -> argparse.Namespace:
    """Parse the command line. The test suite runs `--tiny`."""
    parser = argparse.ArgumentParser(
        prog="python -m bench.hits.run", description="Compare caches on one core each"
    )
    parser.add_argument("--scenario", choices=("hits", "misses", "all"), default="all")
    parser.add_argument("--servers", nargs="+", choices=tuple(SERVERS), default=list(SERVERS))
    parser.add_argument("--sizes", nargs="+", type=int, default=list(SIZES), metavar="BYTES")
    parser.add_argument("--connections", nargs="+", type=int, default=list(CONNECTIONS))
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument(
        "--seconds", type=float, default=2.0, help="duration of one run, at least 1"
    )
    parser.add_argument("--tiny", action="store_true", help="run a short smoke test")
    parser.add_argument("--require-all", action="store_true", help="a missing server is an error")
    parser.add_argument(
        "--write", action="store_true", help="write the results to docs/benchmarks/"
    )
    parser.add_argument(
        "--check",
        action="store_true",
        help="exit with status 1 if a target is missed",
    )
    options = parser.parse_args(arguments)
    if options.tiny:
        options.sizes, options.connections = [1024], [8]
        options.rounds, options.seconds = 1, 1.0
    return options


def choose_servers(
    options: argparse.Namespace, known: Mapping[str, type[Server]] = SERVERS
) -> list[type[Server]]:
    """Return the requested servers that are installed, and report the missing ones.

    Raises:
        SystemExit: wrk is missing, or a server is missing and all are required.
    """
    missing = {name: text for name in options.servers if (text := known[name].missing())}
    for program in ("wrk", "taskset"):
        if shutil.which(program) is None:
            raise SystemExit(f"`{program}` is not installed")
    for name, text in missing.items():
        print_progress(f"skipped {name}: {text}")
    if missing and options.require_all:
        raise SystemExit("servers are missing and `--require-all` is given")
    return [known[name] for name in options.servers if name not in missing]


@contextlib.contextmanager
def running(
    kinds: list[type[Server]],
    sizes: tuple[int, ...],
    core: int,
    load_core: int,
    origin_kind: type[Server] = Origin,
) -> Iterator[tuple[Server, list[Server]]]:
    """Run the origin and the servers during the context, then stop them and remove their files."""
    memory = Path("/dev/shm")
    base = memory if memory.is_dir() and os.access(memory, os.W_OK) else None
    with contextlib.ExitStack() as stack:
        folder = Path(tempfile.mkdtemp(prefix=f"neurocache-bench-{os.getpid()}-", dir=base))
        stack.callback(shutil.rmtree, folder, ignore_errors=True)
        folder.chmod(0o755)
        origin = origin_kind(folder / "origin", 0, sizes, load_core)
        stack.callback(origin.stop)
        origin.start()
        servers = []
        for kind in kinds:
            server = kind(folder / kind.name, origin.port, sizes, core)
            stack.callback(server.stop)
            server.start()
            print_progress(f"started {server.name} on port {server.port}")
            servers.append(server)
        yield origin, servers


def run_hits(options: argparse.Namespace, origin: Server, servers: list[Server]) -> list[Run]:
    """Measure every server at every body size and connection count, interleaved."""
    runs = []
    load_core = options.load_core
    for size in options.sizes:
        for connections in options.connections:
            for number in range(options.rounds):
                for server in servers if number % 2 == 0 else reversed(servers):
                    run = measure_hits(
                        server, origin.port, size, connections, options.seconds, load_core
                    )
                    runs.append(run)
                    print_progress(
                        f"{size:>8} B x {connections:<4} {server.name:<14}"
                        f"{run.requests_per_s:>9,.0f}/s {run.cpu_us_per_request:>8.1f} us"
                        f"  errors {run.errors} misses {run.misses}"
                    )
    return runs


def print_progress(text: str) -> None:
    """Print a progress message on stderr, keeping stdout for results."""
    sys.stderr.write(f"{text}\n")


def write(markdown: str, core_count: int) -> None:
    """Write the results to the benchmark page."""
    machine = f"{platform.system()} {platform.release()} {platform.machine()}, {core_count} cores"
    text = (
        "# Cache hits\n"
        "\n"
        "CPU time per cache hit for NeuroCache, nginx, Varnish and Traffic Server. Each\n"
        "server runs on one core, and wrk on another. All servers use the same origin,\n"
        "and every response is verified to be a hit. `epoll` is the baseline: a minimal\n"
        "epoll loop that sends a fixed response.\n"
        "\n"
        "The site has no rules. For sites with rules,\n"
        "see [the recipe benchmark](recipes.md).\n"
        "\n"
        "Generated by `python -m bench.hits.run --require-all --write` on\n"
        f"{machine}, {datetime.now(UTC).date().isoformat()}.\n\n{markdown}"
    )
    (PAGES / "hits.md").write_text(text)


def main(arguments: list[str] | None = None) -> int:
    """Run the benchmark. Return nonzero if a run is invalid or, with `--check`, misses a target."""
    options = parse(arguments)
    cores = sorted(os.sched_getaffinity(0))
    options.load_core = cores[LOAD_CORE % len(cores)]
    if len(cores) < 2:
        print_progress("wrk and the servers share the only core, so the ratios are unreliable")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    kinds = choose_servers(options)
    runs: list[Run] = []
    disturbances: list[Disturbance] = []
    checks: list[TargetResult] = []
    with running(kinds, tuple(options.sizes), cores[SERVER_CORE], options.load_core) as (
        origin,
        servers,
    ):
        if options.scenario in ("hits", "all"):
            runs = run_hits(options, origin, servers)
            checks += check_targets(summarize(runs))
        if options.scenario in ("misses", "all"):
            for server in servers:
                if server.name == CEILING or (server.name != OURS and OURS in options.servers):
                    continue
                result = measure_disturbance(
                    server,
                    origin.port,
                    rounds=options.rounds,
                    seconds=options.seconds,
                    core=options.load_core,
                )
                disturbances.append(result)
                checks.append(check_disturbance(result))
    markdown = to_markdown(summarize(runs), checks)
    sys.stdout.write(markdown)
    if options.write:
        write(markdown, len(cores))
    # An invalid run always fails; a missed target fails only with `--check`.
    is_wrong = any(run.errors or run.misses for run in runs) or any(d.errors for d in disturbances)
    is_missed = any(not check.passed for check in checks)
    return 1 if is_wrong or (options.check and is_missed) else 0


# -- Evaluation: medians, ratios to the epoll baseline, and targets.


@dataclass(frozen=True)
class Summary:
    """The medians of all runs with the same server, body size and connection count."""

    server: str
    body_bytes: int
    connections: int
    requests_per_s: float
    cpu_us_per_request: float
    p99_us: float
    errors: int
    misses: int
    runs: int
    to_ceiling: float | None


@dataclass(frozen=True)
class TargetResult:
    """The result of checking one performance target."""

    passed: bool
    text: str


def summarize(runs: Iterable[Run]) -> list[Summary]:
    """Group runs and take their medians, in first-seen order. Errors and misses are summed."""
    groups: dict[tuple[int, int, str], list[Run]] = {}
    for run in runs:
        groups.setdefault((run.body_bytes, run.connections, run.server), []).append(run)
    cpu = {key: median(run.cpu_us_per_request for run in group) for key, group in groups.items()}
    summaries = []
    for (size, connections, server), group in groups.items():
        ceiling = cpu.get((size, connections, CEILING))
        summaries.append(
            Summary(
                server=server,
                body_bytes=size,
                connections=connections,
                requests_per_s=median(run.requests_per_s for run in group),
                cpu_us_per_request=cpu[size, connections, server],
                p99_us=median(run.p99_us for run in group),
                errors=sum(run.errors for run in group),
                misses=sum(run.misses for run in group),
                runs=len(group),
                to_ceiling=cpu[size, connections, server] / ceiling if ceiling else None,
            )
        )
    return summaries


def check_targets(summaries: list[Summary]) -> list[TargetResult]:
    """Check the targets: close to the epoll baseline, ahead of all other servers, and no errors."""
    checks = [
        TargetResult(
            passed=False,
            text=f"{f.server} {f.body_bytes} B x {f.connections}: {f.errors} errors, "
            f"{f.misses} misses; invalid run",
        )
        for f in summaries
        if f.errors or f.misses
    ]
    at = {(f.body_bytes, f.connections, f.server): f for f in summaries}
    for ours in (f for f in summaries if f.server == OURS):
        where = f"{ours.body_bytes} B x {ours.connections}"
        is_checked = ours.connections == CHECKED_CONNECTIONS and ours.body_bytes in CEILING_SIZES
        if ours.to_ceiling is not None and is_checked:
            checks.append(
                TargetResult(
                    passed=ours.to_ceiling <= CEILING_RATIO_MAX,
                    text=f"{where}: {ours.to_ceiling:.2f} times the epoll baseline, "
                    f"at most {CEILING_RATIO_MAX}",
                )
            )
        peers = [
            peer
            for (size, connections, name), peer in at.items()
            if (size, connections) == (ours.body_bytes, ours.connections)
            and name not in (OURS, CEILING)
        ]
        checks += [
            TargetResult(
                passed=ours.cpu_us_per_request < peer.cpu_us_per_request,
                text=f"{where}: {ours.cpu_us_per_request:.1f} us vs. "
                f"{peer.cpu_us_per_request:.1f} us for {peer.server}",
            )
            for peer in peers
        ]
    return checks


def check_disturbance(result: Disturbance) -> TargetResult:
    """Check the ratio of hit p99 with concurrent misses to hit p99 without them."""
    ratio = median(result.p99_us_disturbed) / max(1.0, median(result.p99_us_calm))
    return TargetResult(
        passed=ratio <= P99_RATIO_MAX and result.errors == 0,
        text=f"{result.server}: p99 of hits x{ratio:.2f} with {result.misses_per_s:.0f} misses/s "
        f"({median(result.p99_us_calm):.0f} -> {median(result.p99_us_disturbed):.0f} us), "
        f"at most x{P99_RATIO_MAX}; {result.errors} errors",
    )


def to_markdown(summaries: list[Summary], checks: list[TargetResult]) -> str:
    """Render tables by body size and connection count, followed by the target results."""
    lines = [
        "| bytes | connections | server | requests/s | CPU us/request | vs. epoll | p99 us |",
        "|---:|---:|---|---:|---:|---:|---:|",
    ]
    for f in sorted(summaries, key=lambda f: (f.body_bytes, f.connections, f.cpu_us_per_request)):
        ratio = f"{f.to_ceiling:.2f}" if f.to_ceiling else ""
        lines.append(
            f"| {f.body_bytes} | {f.connections} | {f.server} | {f.requests_per_s:,.0f} "
            f"| {f.cpu_us_per_request:.1f} | {ratio} | {f.p99_us:,.0f} |"
        )
    lines += ["", *(f"- {'PASS' if v.passed else 'FAIL'}: {v.text}" for v in checks)]
    return "\n".join(lines) + "\n"


if __name__ == "__main__":
    sys.exit(main())
