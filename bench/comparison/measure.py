"""Runs the load against one cache, and measures the cache from outside."""

from __future__ import annotations

import contextlib
import gzip
import http.client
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
from typing import TYPE_CHECKING, Final

import zstandard

from bench.comparison.site import HOST, pick_page
from bench.compiler import find_c_compiler
from bench.cpu_time import read_process_tree
from bench.results import print_progress
from bench.servers import count_origin, read_text
from neuro.util.linux_process import TEMPLATE_NAME, WORKER_NAME

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from bench.comparison.servers import Cache
    from bench.comparison.site import Site

PURGES_PER_S: Final = 5
_FILL_REQUESTS_PER_MIB: Final = 250
"""The misses among these requests are about 1.5 times the size of the cache."""
_FILL_S_PER_MIB: Final = 10 / 256
"""nginx does not enforce the size of its cache during its first 10 s."""
_SETTLE_S: Final = 2


@dataclass(frozen=True)
class Run:
    """The totals of one cache at one rate.

    Attributes:
        rate: Requests per second; 0 is saturation.
        errors: Wrong responses and broken connections since the server started.
        sent_bytes: Bytes sent to clients, including headers and TLS.
        resumed: Connections that resumed a TLS session.
        native_us: CPU time of NeuroCache's native threads. All the rest counts as Python's.
        load_us: CPU time of the load generator, the origin and the editor.
        failed_purges: Purges after which a body differed from the origin's.
        memory_bytes: Proportional set size of all processes, plus a cache in the page cache.
    """

    server: str
    rate: int
    date: str
    seconds: float
    requests: int
    errors: int
    sent_bytes: int
    connections: int
    resumed: int
    p50_ms: float
    p99_ms: float
    cpu_us: int
    native_us: int
    load_us: int
    origin_requests: int
    purges: int
    failed_purges: int
    log_bytes: int
    cache_bytes: int
    memory_bytes: int


def make_client_context() -> ssl.SSLContext:
    """Return a TLS context that accepts any certificate."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    return context


class Editor:
    """Changes and purges pages, then compares each page and one image with the origin's bytes."""

    def __init__(self, cache: Cache, site: Site) -> None:
        self._client = http.client.HTTPSConnection(
            "127.0.0.1", cache.port, timeout=60, context=make_client_context()
        )
        self._cache, self._site = cache, site
        self.counts = Counter(purges=0, failed_purges=0)
        self.stopped = threading.Event()

    def run(self) -> None:
        """Edit pages, chosen by popularity, until `stopped` is set."""
        rng, site, due_s = random.Random(3), self._site, time.monotonic()
        with contextlib.closing(self._client):
            while not self.stopped.wait(due_s - time.monotonic()):
                due_s = max(due_s + 1 / PURGES_PER_S, time.monotonic() - 1)
                page = pick_page(rng)
                path, image = f"/{site.slugs[page]}/", rng.choice(list(site.list_images(page)))
                version = int(read_text(self._cache.origin_port, f"/edit{path}"))
                self._cache.purge(self._send, path)
                self.counts["purges"] += 1
                self.counts["failed_purges"] += any(
                    self._send("GET", url) != site.make_body(url, version) for url in (path, image)
                )

    def _send(self, method: str, path: str, extra: dict[str, str] | None = None) -> bytes:
        headers = {"Host": HOST, "Accept-Encoding": "gzip, deflate, br, zstd", **(extra or {})}
        self._client.request(method, path, headers=headers)
        response = self._client.getresponse()
        body, encoding = response.read(), response.headers["Content-Encoding"]
        if encoding == "zstd":
            return zstandard.ZstdDecompressor().decompressobj().decompress(body)
        return gzip.decompress(body) if encoding == "gzip" else body


def prepare_load(folder: Path, site: Site, visits: int) -> None:
    """Compile the load generator and write its plan, in the parent directory of the servers."""
    source, libraries = (
        Path(__file__).with_name("load.c"),
        ("-lnghttp2", "-lssl", "-lcrypto", "-lm"),
    )
    command = [*find_c_compiler(), "-O2", "-o", f"{folder}/load", str(source), *libraries]
    subprocess.run(command, check=True)
    (folder / "plan").write_text("".join(site.plan_visits(visits)))


def _read_counters(cache: Cache, editor: Editor) -> dict[str, int]:
    tree, native_ns, log = read_process_tree(cache.pid), 0, cache.folder / "access.log"
    for pid in tree if cache.name == "neurocache" else ():
        with contextlib.suppress(OSError):  # Processes and threads can exit at any time.
            for thread in Path(f"/proc/{pid}/task").iterdir():
                with contextlib.suppress(OSError):
                    name = (thread / "comm").read_bytes().strip()
                    if name.startswith(b"nc-") and name not in (WORKER_NAME, TEMPLATE_NAME):
                        native_ns += int((thread / "schedstat").read_text().split()[0])
    return {
        "cpu_us": sum(tree.values()),
        "native_us": native_ns // 1000,
        "load_us": sum(us for pid, us in read_process_tree(os.getpid()).items() if pid not in tree),
        "origin_requests": count_origin(cache.origin_port),
        "log_bytes": log.stat().st_size if log.exists() else 0,
        **editor.counts,
    }


def _measure_sizes(cache: Cache) -> dict[str, int]:
    cache_bytes = cache.measure_cache_bytes()
    memory_bytes = cache_bytes * cache.uses_page_cache
    for pid in read_process_tree(cache.pid):
        with contextlib.suppress(OSError):
            if found := re.search(r"Pss: +(\d+)", Path(f"/proc/{pid}/smaps_rollup").read_text()):
                memory_bytes += int(found[1]) << 10
    return {"cache_bytes": cache_bytes, "memory_bytes": memory_bytes}


def measure(cache: Cache, site: Site, rates: Sequence[int], seconds: float) -> Iterator[Run]:
    """Fill a running cache, then yield a run for each rate. The traffic never pauses.

    Raises:
        RuntimeError: The load generator failed. It prints the reason.
    """
    folder, editor = cache.folder.parent, Editor(cache, site)
    cache_mib = cache.disk_bytes >> 20
    phases = [f"0:{_FILL_S_PER_MIB * cache_mib}:{_FILL_REQUESTS_PER_MIB * cache_mib}"]
    for rate in rates:
        phases += [f"{rate}:{min(_SETTLE_S, seconds)}:1", f"{rate}:{seconds}:1"]
    phases.append("100:60:1")  # Keeps the connections open while the last run is evaluated.
    command = [f"{folder}/load", HOST, str(cache.port), f"{folder}/plan", *phases]
    with ThreadPoolExecutor() as pool, subprocess.Popen(command, stdout=subprocess.PIPE) as load:

        def wait_for_phase() -> bytes:
            assert load.stdout is not None
            if not (line := load.stdout.readline()):
                raise RuntimeError(f"the load generator failed with {cache.title}")
            return line

        editing = pool.submit(editor.run)
        try:
            wait_for_phase()
            for rate in rates:
                wait_for_phase()
                print_progress(f"measuring {cache.title}, PID {cache.pid}, in {cache.folder}")
                before = _read_counters(cache, editor)
                totals = json.loads(wait_for_phase())
                after = _read_counters(cache, editor)
                totals |= {name: after[name] - before[name] for name in after}
                totals |= _measure_sizes(cache)
                if editing.done():
                    editing.result()
                yield Run(cache.name, rate, time.strftime("%Y-%m-%d"), **totals)
        finally:
            editor.stopped.set()
            load.kill()
