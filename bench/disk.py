"""Benchmark of caches larger than memory: `python -m bench.disk [--tiny] [--write]`, as root.

It measures random hits served from disk, the latency of small hits during that load, and the raw
disk throughput. The servers from `bench.hits` run one at a time, each in its own cgroup and on any
core. The origin counts requests, so a server that misses fails the run.
"""

from __future__ import annotations

import argparse
import contextlib
import http.client
import mmap
import os
import platform
import random
import re
import signal
import socket
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path
from statistics import median
from typing import Final

from bench.hits.load import count_errors, count_nginx, fetch, run_wrk
from bench.hits.run import TargetResult, choose_servers, print_progress
from bench.hits.servers import CEILING, OURS, SERVERS, Nginx, Server
from bench.results import PAGES
from neuro.util.linux_process import find_worker_pid
from tests.engine.disk.cgroup import cgroup_skip_reason, limit_memory
from tests.engine.disk.kernel import count_major_faults

MIB: Final = 1 << 20
LARGE_BYTES, PICTURE_BYTES, SMALL_BYTES = MIB, 100 << 10, 1 << 10
CONNECTIONS: Final = 16
FILLERS: Final = 8
PAUSE_S: Final = 0.002
"""Pause between small hits, which probe latency without adding load."""
RESPONSE_S_MAX: Final = 60.0
"""Response timeout. A server whose memory is full of dirty pages can stall for a long time."""
CACHE_BYTES_MIN: Final = 256 * MIB
"""The smallest size that Traffic Server accepts."""
HIT_SHARE_MIN: Final = 0.99
NGINX_RATIO_MAX: Final = 1.3
_TABLE_HEAD: Final = (
    "| server | hits, MiB/s | disk reads, MiB/s | small hits, idle, p50 / p99 ms "
    "| small hits, under load | hit ratio | major faults |\n|---|---:|---:|---:|---:|---:|---:|"
)


@dataclass(frozen=True)
class Workload:
    """A set of equally sized files that are requested uniformly at random."""

    body_bytes: int
    count: int

    def __str__(self) -> str:
        return f"{self.count:,} files of {self.body_bytes >> 10:,} KiB"


@dataclass(frozen=True)
class ProbeLatency:
    """Latency statistics of the small probe hits."""

    median_ms: float
    p99_ms: float

    def __str__(self) -> str:
        return f"{self.median_ms:.2f} / {self.p99_ms:.2f}"


@dataclass(frozen=True)
class DiskRun:
    """The results of one server under one workload."""

    server: str
    mib_per_s: float
    read_mib_per_s: float  # Disk reads of the entire host.
    alone: ProbeLatency
    beside: ProbeLatency
    hit_share: float
    errors: int
    major_faults: int | None  # In the serving threads; only known for NeuroCache.

    @property
    def is_valid(self) -> bool:
        """Whether the run is valid: it measured only complete cache hits."""
        return self.errors == 0 and self.hit_share >= HIT_SHARE_MIN


class FileOrigin(Nginx):
    """An nginx origin that serves the same file of SIZE bytes for every `/SIZE/NUMBER`."""

    name = "file-origin"

    def sites(self) -> str:
        """Write the files and return the site configuration, with a request counter at `/count`."""
        for size in self.sizes:
            (self.folder / str(size)).write_bytes(os.urandom(size))
        return f"""
  server {{
    listen 127.0.0.1:{self.port} backlog=1024; default_type text/plain;
    root {self.folder}; sendfile on; add_header Cache-Control "max-age=3600";
    location = /count {{ stub_status; }}
    location / {{ rewrite ^(/[0-9]+)/ $1 break; }}
  }}"""


def fill(port: int, workload: Workload) -> None:
    """Fill the cache by requesting each file once.

    Raises:
        RuntimeError: A response was incomplete.
    """

    def request(size: int, number: int) -> None:
        response = fetch(port, f"/{size}/{number}", RESPONSE_S_MAX)
        if (response.status, response.body_bytes) != (200, size):
            raise RuntimeError(f"unexpected response for /{size}/{number}: {response}")

    with ThreadPoolExecutor(FILLERS) as clients:
        list(clients.map(request, [workload.body_bytes] * workload.count, range(workload.count)))
    request(SMALL_BYTES, 0)


def time_small_hits(port: int, seconds: float) -> ProbeLatency:
    """Measure the latency of sequential small hits on one connection.

    Raises:
        RuntimeError: A response was not the expected small file.
    """
    request = f"GET /{SMALL_BYTES}/0 HTTP/1.1\r\nHost: 127.0.0.1:{port}\r\n\r\n".encode()
    waits_ms: list[float] = []
    with socket.create_connection(("127.0.0.1", port), RESPONSE_S_MAX) as client:
        ends_s = time.monotonic() + seconds
        while not waits_ms or time.monotonic() < ends_s:
            begun_s, data = time.perf_counter(), b""
            client.sendall(request)
            while len(data.partition(b"\r\n\r\n")[2]) < SMALL_BYTES:
                data += (more := client.recv(1 << 16))
                if not more or not b"HTTP/1.1 200".startswith(data[:12]):
                    raise RuntimeError(f"unexpected response for a small hit: {data[:200]!r}")
            waits_ms.append((time.perf_counter() - begun_s) * 1_000)
            time.sleep(PAUSE_S)
    return ProbeLatency(median(waits_ms), sorted(waits_ms)[len(waits_ms) * 99 // 100])


def count_read_bytes() -> int:
    """Return the total bytes that this host has read from its disks."""
    found = re.search(r"pgpgin (\d+)", Path("/proc/vmstat").read_text())
    assert found is not None, "pgpgin not found in /proc/vmstat"
    return int(found[1]) << 10


def measure(server: Server, origin_port: int, workload: Workload, seconds: float) -> DiskRun:
    """Fill a running server's cache, then measure it under load."""

    def count_faults() -> int:
        return (
            count_major_faults(find_worker_pid(server.pid), "nc-edge") if server.name == OURS else 0
        )

    fill(server.port, workload)
    subprocess.run(["sync", "--file-system", server.folder], check=True)
    alone = time_small_hits(server.port, seconds / 10)
    origin_requests, faults, read_bytes = (
        count_nginx(origin_port)[1],
        count_faults(),
        count_read_bytes(),
    )
    with ThreadPoolExecutor(1) as pool:
        words = (server.port, f"/{workload.body_bytes}/", CONNECTIONS, seconds, None)
        loading = pool.submit(run_wrk, *words, among=workload.count)
        time.sleep(seconds / 10)
        beside = time_small_hits(server.port, seconds * 8 / 10)
        load = loading.result()
    origin_requests = count_nginx(origin_port)[1] - origin_requests - 1
    return DiskRun(
        server=server.name,
        mib_per_s=load.requests_per_s * workload.body_bytes / MIB,
        read_mib_per_s=(count_read_bytes() - read_bytes) / MIB * 1e6 / load.duration_us,
        alone=alone,
        beside=beside,
        hit_share=max(0.0, 1 - origin_requests / max(1, load.requests)),
        errors=count_errors(load, workload.body_bytes, CONNECTIONS),
        major_faults=count_faults() - faults if server.name == OURS else None,
    )


def run_server(
    kind: type[Server], origin_port: int, workload: Workload, options: argparse.Namespace
) -> DiskRun:
    """Measure one server with an empty cache twice the size of the files, then remove its data."""
    with (
        limit_memory(options.memory_mib * MIB) as group,
        tempfile.TemporaryDirectory(prefix="neurocache-bench-", dir=options.folder) as folder,
    ):
        size = max(CACHE_BYTES_MIN, 2 * options.files * MIB)
        server = kind(Path(folder), origin_port, (), 0, disk_bytes=size, launcher=group.launcher)
        try:
            server.start()
            return measure(server, origin_port, workload, options.seconds)
        finally:
            server.stop()


def measure_disk(folder: Path, workloads: list[Workload], seconds: float) -> list[float]:
    """Return the raw disk read throughput of each workload in MiB/s, bypassing the page cache."""

    def read(workload: Workload) -> int:
        size, done, ends_s = workload.body_bytes, 0, time.monotonic() + seconds
        with mmap.mmap(-1, size) as aligned:
            while time.monotonic() < ends_s:
                done += os.preadv(file, [aligned], random.randrange(workload.count) * size)
        return done

    file = os.open(folder / "disk", os.O_RDWR | os.O_CREAT | os.O_DIRECT)
    try:
        with mmap.mmap(-1, 4 * MIB) as block:
            block.write(os.urandom(len(block)))
            for _ in range(0, max(one.body_bytes * one.count for one in workloads), len(block)):
                os.write(file, block)
        os.fsync(file)
        rates = []
        for workload in workloads:
            begun_s = time.monotonic()
            with ThreadPoolExecutor(CONNECTIONS) as readers:
                done = sum(readers.map(read, [workload] * CONNECTIONS))
            rates.append(done / MIB / (time.monotonic() - begun_s))
        return rates
    finally:
        os.close(file)
        (folder / "disk").unlink()


def check_targets(runs: list[DiskRun]) -> list[TargetResult]:
    """Check the runs against the targets, which need valid runs of NeuroCache and nginx."""
    at = {run.server: run for run in runs if run.is_valid}
    if OURS not in at or Nginx.name not in at:
        return [TargetResult(passed=False, text=f"the targets need results for {OURS} and nginx")]
    ours, peer = at[OURS], at[Nginx.name]
    return [
        TargetResult(
            passed=ours.mib_per_s * NGINX_RATIO_MAX >= peer.mib_per_s,
            text=f"large hits reach {ours.mib_per_s:,.0f} MiB/s vs. {peer.mib_per_s:,.0f} "
            f"for nginx; target: nginx at most {NGINX_RATIO_MAX} times as fast",
        ),
        TargetResult(
            passed=ours.beside.median_ms < peer.beside.median_ms,
            text=f"small hits under load take {ours.beside.median_ms:.2f} ms vs. "
            f"{peer.beside.median_ms:.2f} ms for nginx",
        ),
    ]


def to_row(run: DiskRun) -> str:
    """Format a run as a Markdown table row."""
    note = "" if run.is_valid else f" (invalid run; {run.errors} errors)"
    return (
        f"| {run.server}{note} | {run.mib_per_s:,.0f} | {run.read_mib_per_s:,.0f} | {run.alone} "
        f"| {run.beside} | {run.hit_share:.1%} "
        f"| {'' if run.major_faults is None else run.major_faults} |"
    )


def compare(
    kinds: list[type[Server]], port: int, workload: Workload, options: argparse.Namespace
) -> tuple[list[DiskRun], list[str]]:
    """Run all servers, and return the runs and table rows. A failed server gets only a row."""
    runs, rows = [], []
    for kind in kinds:
        begun_s = time.monotonic()
        try:
            runs.append(run_server(kind, port, workload, options))
            rows.append(to_row(runs[-1]))
        except (OSError, RuntimeError, http.client.HTTPException) as error:
            print_progress(f"{kind.name}: {error!r}")
            rows.append(f"| {kind.name} (failed) | | | | | | |")
        print_progress(f"{workload}, {time.monotonic() - begun_s:.0f} s: {rows[-1]}")
    return runs, rows


def write(markdown: str, options: argparse.Namespace) -> None:
    """Write the result tables to the benchmark page."""
    machine = f"{platform.system()} {platform.release()} {platform.machine()}"
    (PAGES / "disk.md").write_text(f"""\
# Disk cache larger than memory

Each server has one worker and {options.memory_mib} MiB of memory, including the kernel page
cache for its files. wrk requests cached files at random on {CONNECTIONS} connections for
{options.seconds:g} s. One additional client requests a 1 KiB object, both without and with that
load.

nginx uses `sendfile` without a thread pool, and Varnish uses file storage. The `disk` row is a
baseline: {CONNECTIONS} threads that only read, with `O_DIRECT`. Major page faults are counted
for the serving threads during the load.

Generated by `python -m bench.disk --require-all --write` on {machine}, {os.cpu_count()}
cores, {datetime.now(UTC).date().isoformat()}.

{markdown}""")


def parse(arguments: list[str] | None) -> argparse.Namespace:
    """Parse the command line. The test suite runs `--tiny`."""
    parser = argparse.ArgumentParser(prog="python -m bench.disk", description=__doc__)
    names = [name for name in SERVERS if name != CEILING]
    parser.add_argument("--only", dest="servers", nargs="+", choices=names, default=names)
    parser.add_argument(
        "--files",
        type=int,
        default=1_500,
        help="number of 1 MiB files; 8 small files are added for each",
    )
    parser.add_argument("--memory-mib", type=int, default=400, help="memory limit of each server")
    parser.add_argument("--seconds", type=int, default=10, help="duration of one run")
    parser.add_argument(
        "--folder", default="/var/tmp", help="cache directory, on the disk to measure"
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
        options.files, options.seconds = 8, 1
    return options


def main(arguments: list[str] | None = None) -> int:
    """Run the benchmark. Return 1 if a run is invalid or, with `--check`, a target is missed."""
    options = parse(arguments)
    if why := cgroup_skip_reason():
        raise SystemExit(why)
    kinds = choose_servers(options)
    workloads = [Workload(LARGE_BYTES, options.files)]
    workloads += [] if options.tiny else [Workload(PICTURE_BYTES, 8 * options.files)]
    lines, checks, is_wrong = [], [], False
    with contextlib.ExitStack() as stack:
        scratch = tempfile.TemporaryDirectory(prefix="neurocache-bench-", dir=options.folder)
        folder = Path(stack.enter_context(scratch))
        sizes = (LARGE_BYTES, PICTURE_BYTES, SMALL_BYTES)
        origin = FileOrigin(folder, 0, sizes, max(os.sched_getaffinity(0)))
        stack.callback(origin.stop)
        origin.start()
        rates = measure_disk(folder, workloads, options.seconds * 3 / 10)
        for workload, rate in zip(workloads, rates, strict=True):
            runs, rows = compare(kinds, origin.port, workload, options)
            is_wrong |= sum(run.is_valid for run in runs) < len(kinds)
            checks += check_targets(runs) if workload.body_bytes == LARGE_BYTES else []
            lines += [
                f"## {workload}\n",
                _TABLE_HEAD,
                *rows,
                f"| disk | | {rate:,.0f} | | | | |\n",
            ]
    lines += [f"- {'PASS' if one.passed else 'FAIL'}: {one.text}" for one in checks]
    markdown = "\n".join(lines) + "\n"
    sys.stdout.write(markdown)
    if options.write:
        write(markdown, options)
    return int(is_wrong or (options.check and not all(one.passed for one in checks)))


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    sys.exit(main())
