"""Benchmarks of what the kernel charges to a node: memory, page cache and major page faults.

These results depend on the host, because a kernel may reclaim or merge pages at any time. Their
limits therefore apply only to `make bench`. The test suite runs each workload once without them.
"""

from __future__ import annotations

import contextlib
import os
import random
import tempfile
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from pytest_benchmark.fixture import BenchmarkFixture

from neuro.engine.storage.async_slab_io import is_resident
from tests.engine.disk import kernel, mixed_site
from tests.engine.disk.small_memory_slab import MEMORY_BYTES, noise, open_scarce, push_out
from tests.engine.engine_driver import Client
from tests.engine.slab.slab_driver import MIB, put
from tests.soak.stress.runner import read_resident_bytes, run_workload
from tests.soak.stress.state import Run
from tests.soak.stress.workloads.bursts import SlowExchanges
from tests.soak.stress.workloads.mixed import Mixed
from tests.support.node_process import ServedNode, served
from tests.support.recording_origin import RecordingOrigin, build_response

Measure = Callable[[Callable[[], object], Callable[[], int], float], None]


@pytest.fixture
def measure(benchmark: BenchmarkFixture, capsys: pytest.CaptureFixture[str]) -> Measure:
    """Return a function that runs a workload once and checks how much a figure grows."""

    def run(workload: Callable[[], object], read: Callable[[], int], growth_max: float) -> None:
        before = read()
        benchmark.pedantic(workload)
        growth = benchmark.extra_info["growth"] = read() - before
        if benchmark.enabled:
            with capsys.disabled():
                print(f"\n{benchmark.name}: {growth:,} (limit {growth_max:,.0f})")
            assert growth <= growth_max

    return run


@pytest.fixture
def folder() -> Iterator[Path]:
    """Yield a directory on a real disk, because pytest's may be on tmpfs."""
    with tempfile.TemporaryDirectory(dir="/var/tmp") as name:
        yield Path(name)


@pytest.fixture
def site() -> Iterator[RecordingOrigin]:
    with RecordingOrigin() as origin:
        origin.default = mixed_site.respond
        yield origin


@pytest.fixture
def node(folder: Path, site: RecordingOrigin) -> Iterator[ServedNode]:
    """Yield a node whose cache is 8 times its memory, and that has loaded all of its code."""
    with mixed_site.serve(folder, site) as running:
        for kind in ("clip", "plain", "chunked", "varied"):
            mixed_site.check(running, f"/{kind}/1200000/warm-up")
        yield running


def fetch_site_twice(node: ServedNode) -> None:
    with ThreadPoolExecutor(4) as clients:
        list(clients.map(lambda url: mixed_site.check(node, url), mixed_site.make_targets() * 2))


def test_major_faults_of_serving_threads(measure: Measure, node: ServedNode) -> None:
    def count_faults() -> int:
        return sum(
            kernel.count_major_faults(node.process.worker_pid, name) for name in ("nc-edge", None)
        )

    # The limit allows for program pages. Reading bodies through the mapping would cause hundreds.
    measure(lambda: fetch_site_twice(node), count_faults, 8)


def test_major_faults_of_an_extent_table(measure: Measure, folder: Path) -> None:
    with contextlib.closing(open_scarce(str(folder / "arena"), is_audited=True)) as slab:
        stored = put(slab, b"long", noise("long", 20 * MIB), is_length_known=False)
        push_out(slab)
        measure(
            lambda: is_resident(stored, 19 * MIB, 1),
            lambda: kernel.count_major_faults(os.getpid(), None),
            0,
        )
        stored.release()


def test_page_cache_bytes_of_a_node(measure: Measure, node: ServedNode, folder: Path) -> None:
    arena = str(folder / "data" / "arena")
    growth_max = 2 * MEMORY_BYTES - kernel.cached_bytes(arena)
    measure(lambda: fetch_site_twice(node), lambda: kernel.cached_bytes(arena), growth_max)


def test_page_cache_bytes_after_partial_reads(measure: Measure, folder: Path) -> None:
    arena, rng = str(folder / "arena"), random.Random(1)

    def write_and_read() -> None:
        for number in range(1500):
            body = bytes(int(10 ** rng.uniform(3, 6.2)))
            put(slab, b"%d" % number, body, is_length_known=False).release()
            if found := slab.acquire(b"%d" % rng.randint(max(0, number - 600), number)):
                found.load(rng.randrange(found.filled), 65_536)
                found.release()

    with contextlib.closing(open_scarce(arena, mib=256, is_audited=True)) as slab:
        measure(write_and_read, lambda: kernel.cached_bytes(arena), 1.5 * MEMORY_BYTES)


def test_heap_bytes_of_1000_idle_connections(measure: Measure, node: ServedNode) -> None:
    def connect() -> None:
        for number in range(1000):
            client = stack.enter_context(contextlib.closing(Client(node.edge.port)))
            if number % 2:
                client.send(b"GET /slow HTTP/1.1\r\nHost: site.te")
        mixed_site.check(node, "/plain/1000/a")

    with contextlib.ExitStack() as stack:
        measure(connect, lambda: read_resident_bytes(node), 1000 * 16_384)


def test_heap_bytes_of_20_unread_pipelines(measure: Measure, node: ServedNode) -> None:
    def send_until_blocked() -> None:
        for _ in range(20):
            mixed_site.check(node, "/plain/1000/a")
            client = Client(node.edge.port, receive_bytes=4096)
            stack.enter_context(contextlib.closing(client)).socket.setblocking(False)
            with contextlib.suppress(BlockingIOError):
                for _ in range(10_000):
                    client.send(b"GET /plain/1000/a HTTP/1.1\r\nHost: site.test\r\n\r\n" * 100)

    with contextlib.ExitStack() as stack:
        measure(send_until_blocked, lambda: read_resident_bytes(node), 20 * 256 * 1024)


@pytest.mark.parametrize("directive", [b"max-age=600", b"no-store"])
def test_heap_bytes_of_4_large_downloads(
    measure: Measure, folder: Path, site: RecordingOrigin, directive: bytes
) -> None:
    site.responses[b"/large"] = build_response(bytes(100 * MIB), b"Cache-Control: " + directive)

    def download() -> None:
        with ThreadPoolExecutor(4) as clients:
            assert set(clients.map(lambda _: len(running.get("/large")[2]), range(4))) == {
                100 * MIB
            }

    args = ("--origin", site.url, "--set", "cache.object_bytes_max=120MiB")
    with served(folder, *args, memory="256MiB") as running:
        measure(download, lambda: read_resident_bytes(running), 64 * MIB)


def test_heap_bytes_of_slow_exchanges(benchmark: BenchmarkFixture, tmp_path: Path) -> None:
    workload = SlowExchanges(clients=100, hold_s=1)
    workload.exchange_bytes_max *= benchmark.enabled
    assert benchmark.pedantic(run_workload, [workload, 1, tmp_path]).failures == []


def test_heap_growth_behind_a_faulty_origin(benchmark: BenchmarkFixture, tmp_path: Path) -> None:
    samples = list[int]()
    sample_count, requests_per_sample = (80, 500) if benchmark.enabled else (4, 10)

    class Sampled(Mixed):
        def is_done(self, run: Run, node: ServedNode) -> bool:
            if run.counts["requests"] >= requests_per_sample * len(samples):
                samples.append(read_resident_bytes(node))
            return len(samples) >= sample_count

    run = benchmark.pedantic(run_workload, [Sampled(), 5, tmp_path])
    assert not run.failures
    # The first quarter is the warm-up, and the minimum leaves out the requests in progress.
    quarter = sample_count // 4
    growth = min(samples[-quarter:]) - min(samples[quarter : 2 * quarter])
    benchmark.extra_info["growth"] = growth
    assert growth < 32 * MIB or not benchmark.enabled
