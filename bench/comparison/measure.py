"""Runs the load against one cache, and measures the cache from outside."""

from __future__ import annotations

import contextlib
import gzip
import http.client
import itertools
import json
import os
import random
import re
import ssl
import subprocess
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

import zstandard

from bench.comparison.programs import build_load_generator
from bench.comparison.site import HOST, pick_page
from bench.cpu_time import read_process_tree
from bench.results import print_progress
from bench.servers import count_origin, read_text
from neuro.features.freshness.sending.budget import OriginBudget
from neuro.util.linux_process import TEMPLATE_NAME, WORKER_NAME

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from bench.comparison.servers import Cache
    from bench.comparison.site import Site

RUN_ERRORS: Final = (
    OSError,
    RuntimeError,
    ValueError,
    KeyError,
    http.client.HTTPException,
    subprocess.SubprocessError,
)
"""What a failing server or load generator can raise."""
SATURATION_S_MAX: Final = 40
"""Duration of all rounds at saturation. Throughput settles much sooner than outdated views."""
SATURATION_ROUNDS_MAX: Final = 4
"""More rounds would be too short to publish."""
ACCEPT_ENCODING: Final = "gzip, deflate, br, zstd"
_FILL_RATE: Final = 2_000
_FILL_REQUESTS_PER_MIB: Final = 250
"""The misses among these requests are about 1.5 times the size of the cache."""
_SETTLE_S_MAX: Final = 30
_READING_S: Final = 1
_OVERTIME_S_MAX: Final = 120
_MAINTENANCE_S: Final = 0.2
_TRAINING_POLL_S: Final = 0.5
_MEMORY_POLL_S_MAX: Final = 4.0
_THREAD_COUNT: Final = 5
"""Besides the crawler, four tasks run throughout, and one reads the load generator's output."""
_ORIGIN_SHARE: Final = 0.05
"""`origin_percent` of the recipe's background checks."""


@dataclass(frozen=True)
class Run:
    """The totals of one cache in one round.

    Attributes:
        pair: The two servers that shared the core. The second is the reference.
        is_reference: Whether this is the second one.
        rate: Requests per second; 0 is saturation.
        requests: Pages and subresources that visitors needed. A used prefetch counts as one.
        speculative_requests: Requests for speculation rules, and all prefetches and preloads.
        waited_s: Sum of the times from a click to the last subresource of its page view.
        p50_ms: Median of those times.
        lock_wait_s: The part of `waited_s` that nginx may have spent polling its cache lock.
        round_trips: Those between client and server that visitors waited for, without slow start.
        outdated: Displayed pages that were older than the origin's version at the click.
        long_outdated: Those that the origin had replaced over a scaled minute before the click.
        errors: Wrong responses and broken connections since the server started.
        sent_bytes: Bytes sent to clients, including headers and TLS.
        resumed: Connections that resumed a TLS session.
        cpu_us: CPU time of all processes except training jobs.
        training_us: CPU time of training jobs.
        training_bytes: The largest proportional set size of a training job.
        native_us: CPU time of NeuroCache's native threads. All the rest counts as Python's.
        load_us: CPU time of the load generators, the origins and the editors of both servers.
        failed_purges: Purges after which a body differed from the origin's.
        memory_bytes: Proportional set size of all other processes, with a cache in files counted as
            `cache_bytes` instead of the size of its mapping.
        anonymous_bytes: The mean of their anonymous memory. It shows growth better, because the
            kernel reclaims mapped files at times, and a single sample depends on the requests in
            progress.
    """

    server: str
    rate: int
    date: str
    seconds: float
    requests: int
    speculative_requests: int
    views: int
    prefetched_views: int
    waited_s: float
    lock_wait_s: float
    round_trips: int
    outdated: int
    long_outdated: int
    errors: int
    sent_bytes: int
    connections: int
    http3_connections: int
    resumed: int
    p50_ms: float
    p99_ms: float
    cpu_us: int
    training_us: int
    training_bytes: int
    native_us: int
    load_us: int
    origin_requests: int
    origin_ms: int
    purges: int
    failed_purges: int
    log_bytes: int
    cache_bytes: int
    memory_bytes: int
    anonymous_bytes: int = 0
    pair: str = ""
    is_reference: bool = False


def make_client_context() -> ssl.SSLContext:
    """Return a TLS context that accepts any certificate."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    return context


def decode_body(body: bytes, encoding: str | None) -> bytes:
    """Decode a response to a request with `ACCEPT_ENCODING`. None of the servers chooses Brotli."""
    if encoding == "zstd":
        return zstandard.ZstdDecompressor().decompressobj().decompress(body)
    return gzip.decompress(body) if encoding == "gzip" else body


class _Client(http.client.HTTPSConnection):
    def __init__(self, cache: Cache) -> None:
        super().__init__("127.0.0.1", cache.port, timeout=30, context=make_client_context())

    def fetch(self, method: str, path: str) -> tuple[int, bytes]:
        """Return the version and the decoded body of a response."""
        self.request(method, path, None, {"Host": HOST, "Accept-Encoding": ACCEPT_ENCODING})
        response = self.getresponse()
        body = decode_body(response.read(), response.headers["Content-Encoding"])
        return int(response.headers.get("X-Version", 0)), body


class Editor:
    """Changes and purges pages, then compares each page and one image with the origin's bytes."""

    def __init__(self, cache: Cache, site: Site) -> None:
        self._cache, self._site = cache, site
        self.counts = Counter(purges=0, failed_purges=0)
        self.stopped = threading.Event()
        self._crawl_lock = threading.Lock()
        self._slugs = itertools.cycle(sorted(site.slugs))
        self._budget = OriginBudget(_ORIGIN_SHARE, self._read_site_time_s())

    def edit(self) -> None:
        """Edit pages, chosen by popularity, until `stopped` is set."""
        rng, site = random.Random(3), self._site
        for client in self._repeat(self._cache.purge_interval_s):
            page = pick_page(rng, len(site.slugs))
            path, image = f"/{site.slugs[page]}/", rng.choice(list(site.list_images(page)))
            edited = int(read_text(self._cache.origin_port, f"/edit{path}"))
            self._cache.purge(client.fetch, path)
            version, body = client.fetch("GET", path)
            self.counts["purges"] += 1
            self.counts["failed_purges"] += body != site.make_body(
                path, max(edited, version)
            ) or client.fetch("GET", image)[1] != site.make_body(image)

    def maintain(self) -> None:
        """Send the server's periodic requests until `stopped` is set."""
        for client in self._repeat(_MAINTENANCE_S):
            self._cache.maintain(client.fetch)

    def crawl(self) -> None:
        """Request the sitemap's pages, within the budget of a node's checks. Thread-safe."""
        for client in self._repeat(0):
            with self._crawl_lock:
                self._budget.refill(self._read_site_time_s())
                slug = next(self._slugs) if self._budget.fill > 0 else None
            if slug is None:
                self.stopped.wait(1)
                continue
            began_s = time.monotonic()
            client.fetch("GET", f"/{slug}/")
            with self._crawl_lock:
                self._budget.charge(time.monotonic() - began_s)

    def _read_site_time_s(self) -> float:
        return time.monotonic() * self._cache.time_scale

    def _repeat(self, interval_s: float) -> Iterator[_Client]:
        with contextlib.closing(_Client(self._cache)) as client:
            for due_s in itertools.count(time.monotonic(), interval_s):
                if self.stopped.wait(due_s - time.monotonic()):
                    return
                yield client


class TrainingJobs:
    """Samples the CPU time and memory of a node's training jobs, which are child processes."""

    def __init__(self, cache: Cache) -> None:
        self._cache = cache
        self.cpu_us: dict[int, int] = {}
        """By PID. The time after a job's last sample counts as the node's."""
        self.peak_bytes = 0

    def sample(self) -> dict[int, int]:
        """Update the totals, and return the CPU time of each of the server's processes."""
        for pid, cpu_us in (tree := read_process_tree(self._cache.pid)).items():
            with contextlib.suppress(OSError):
                if _is_training_job(pid):
                    self.cpu_us[pid] = cpu_us
                    kib = sum(kib for _, kib in read_mappings(pid, "smaps_rollup"))
                    self.peak_bytes = max(self.peak_bytes, kib << 10)
        return tree

    def watch(self, stopped: threading.Event) -> None:
        """Sample until `stopped` is set."""
        while not stopped.wait(_TRAINING_POLL_S):
            self.sample()


class AnonymousMemory:
    """Samples the anonymous memory of a server's processes, without its training jobs."""

    def __init__(self, cache: Cache) -> None:
        self._cache = cache
        self._samples: list[int] = []

    def watch(self, stopped: threading.Event) -> None:
        """Sample until `stopped` is set. Random intervals cannot align with a server's timers."""
        while not stopped.wait(random.uniform(0, _MEMORY_POLL_S_MAX)):
            self._sample()

    def pop_mean_bytes(self) -> int:
        """Return the mean of the samples since the previous call."""
        self._sample()
        samples, self._samples = self._samples, []
        return sum(samples) // len(samples)

    def _sample(self) -> None:
        kib = 0
        for pid in read_process_tree(self._cache.pid):
            with contextlib.suppress(OSError):
                if not _is_training_job(pid):
                    rollup = Path(f"/proc/{pid}/smaps_rollup").read_text()
                    kib += sum(map(int, re.findall(r"Pss_Anon: +(\d+)", rollup)))
        self._samples.append(kib << 10)


def _is_training_job(pid: int) -> bool:
    return b"\0train-job\0" in Path(f"/proc/{pid}/cmdline").read_bytes()


def prepare_load(folder: Path, site: Site, visits: int) -> None:
    """Compile the load generator and write its plan, in the parent directory of the servers."""
    build_load_generator(folder / "load")
    (folder / "plan").write_text("".join(site.plan_visits(visits)))


def _read_counters(cache: Cache, editor: Editor, jobs: TrainingJobs) -> dict[str, int]:
    tree, native_ns, log = jobs.sample(), 0, cache.folder / "access.log"
    training_us = sum(jobs.cpu_us.values())
    for pid in tree if cache.program == "neurocache" else ():
        with contextlib.suppress(OSError):  # Processes and threads can exit at any time.
            for thread in Path(f"/proc/{pid}/task").iterdir():
                with contextlib.suppress(OSError):
                    name = (thread / "comm").read_bytes().strip()
                    if name.startswith(b"nc-") and name not in (WORKER_NAME, TEMPLATE_NAME):
                        native_ns += int((thread / "schedstat").read_text().split()[0])
    return {
        "cpu_us": sum(tree.values()) - training_us,
        "training_us": training_us,
        "native_us": native_ns // 1000,
        "load_us": _sum_load_us(cache.core),
        "origin_requests": count_origin(cache.origin_port),
        "origin_ms": int(read_text(cache.origin_port, "/time")),
        "log_bytes": log.stat().st_size if log.exists() else 0,
        **editor.counts,
    }


def _sum_load_us(server_core: int) -> int:
    """Return the CPU time of the benchmark's processes that do not run on the servers' core."""
    total_us = 0
    for pid, cpu_us in read_process_tree(os.getpid()).items():
        with contextlib.suppress(OSError):
            if os.sched_getaffinity(pid) != {server_core}:
                total_us += cpu_us
    return total_us


def read_mappings(pid: int, file: str = "smaps") -> Iterator[tuple[str, int]]:
    """Yield the name and PSS in KiB of each mapping. Raises `OSError` if the process is gone."""
    smaps = Path(f"/proc/{pid}/{file}").read_text()
    for name, pss in re.findall(r"(?m)^\w+-(?:\S+ +){5}(.*)\n(?:.*\n)*?Pss: +(\d+)", smaps):
        yield name, int(pss)


def _measure_sizes(cache: Cache, jobs: TrainingJobs) -> dict[str, int]:
    memory_bytes, cache_file = 0, str((cache.folder / cache.cache_path).resolve())
    for pid in jobs.sample().keys() - jobs.cpu_us.keys():
        with contextlib.suppress(OSError):
            memory_bytes += sum(kib for name, kib in read_mappings(pid) if name != cache_file) << 10
    cache_bytes = cache.measure_cache_bytes()
    memory_bytes += cache_bytes * cache.uses_page_cache
    return {
        "cache_bytes": cache_bytes,
        "memory_bytes": memory_bytes,
        "training_bytes": jobs.peak_bytes,
    }


def _measure_lock_wait_s(cache: Cache, log_offset: int, log_bytes: int) -> float:
    with (cache.folder / "access.log").open("rb") as log:
        log.seek(log_offset)
        return cache.measure_lock_wait_s(log.read(log_bytes))


class _Phase(NamedTuple):
    rate: int
    seconds: float
    is_measured: bool = False

    def __str__(self) -> str:
        return f"{self.rate}:{self.seconds}:{100 if self.is_measured else 1}"


def _plan_phases(fill: _Phase, rates: Sequence[int], seconds: float, rounds: int) -> list[_Phase]:
    """Return the phases. They end by the clock, so two servers pass through them together."""
    phases = [fill]
    for rate in rates:
        total_s = seconds if rate else min(seconds, SATURATION_S_MAX)
        count = rounds if rate else min(rounds, SATURATION_ROUNDS_MAX)
        phases.append(_Phase(rate, min(_SETTLE_S_MAX, total_s / 3)))
        # The second phase keeps the load constant while the counters and the memory are read.
        phases += [_Phase(rate, total_s / count, True), _Phase(rate, _READING_S)] * count
    return [*phases, _Phase(phases[-1].rate, _OVERTIME_S_MAX)]


def measure(
    cache: Cache,
    site: Site,
    rates: Sequence[int],
    seconds: float,
    rounds: int = 1,
    *,
    fill_requests_per_mib: int = _FILL_REQUESTS_PER_MIB,
    warm_up_s: float = 0,
) -> Iterator[Run]:
    """Fill a running cache, then yield the rounds of each rate. The traffic never pauses.

    Args:
        seconds: The duration of all rounds at one fixed rate.
        warm_up_s: If set, the cache is not filled, but gets the first rate for this long.

    Raises:
        RuntimeError: The load generator failed or timed out, and has printed the reason. Or a node
            runs other models than it should.
    """
    folder, editor, jobs = cache.folder.parent, Editor(cache, site), TrainingJobs(cache)
    anonymous = AnonymousMemory(cache)
    # In a full cache, a faster crawler would only evict the pages that visitors need.
    crawler_count = cache.time_scale if cache.holds_whole_site else 1
    fill = _Phase(_FILL_RATE, fill_requests_per_mib * (cache.disk_bytes >> 20) / _FILL_RATE)
    phases = _plan_phases(
        _Phase(rates[0], warm_up_s) if warm_up_s else fill, rates, seconds, rounds
    )
    command = [f"{folder}/load", HOST, str(cache.port), cache.protocols, f"{folder}/plan"]
    command += [f"{folder}/versions", *map(str, phases)]
    with (
        ThreadPoolExecutor(_THREAD_COUNT + crawler_count) as pool,
        subprocess.Popen(command, stdout=subprocess.PIPE) as load,
    ):

        def wait_for_phase() -> bytes:
            assert load.stdout is not None
            timeout_s = phases.pop(0).seconds + _OVERTIME_S_MAX
            with contextlib.suppress(TimeoutError):
                if line := pool.submit(load.stdout.readline).result(timeout_s):
                    return line
            raise RuntimeError(f"the load generator failed with {cache.title}")

        tasks = [pool.submit(editor.edit), pool.submit(editor.maintain)]
        tasks += [pool.submit(sampler.watch, editor.stopped) for sampler in (jobs, anonymous)]
        if cache.has_crawler:
            tasks += [pool.submit(editor.crawl) for _ in range(crawler_count)]
        try:
            print_progress(f"measuring {cache.title}, PID {cache.pid}, in {cache.folder}")
            while any(phase.is_measured for phase in phases):
                while not phases[0].is_measured:
                    wait_for_phase()
                rate = phases[0].rate
                jobs.peak_bytes = 0
                anonymous.pop_mean_bytes()
                before = _read_counters(cache, editor, jobs)
                totals = json.loads(wait_for_phase())
                after = _read_counters(cache, editor, jobs)
                totals |= {name: after[name] - before[name] for name in after}
                totals |= _measure_sizes(cache, jobs)
                totals["anonymous_bytes"] = anonymous.pop_mean_bytes()
                lock_s = _measure_lock_wait_s(cache, before["log_bytes"], totals["log_bytes"])
                for task in tasks:
                    if task.done():
                        task.result()
                if not any(phase.is_measured for phase in phases):
                    cache.check_models()  # This loads the admin API, which takes time and memory.
                yield Run(cache.name, rate, time.strftime("%Y-%m-%d"), lock_wait_s=lock_s, **totals)
        finally:
            editor.stopped.set()
            load.kill()
