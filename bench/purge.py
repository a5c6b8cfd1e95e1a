"""Measures how long each kind of purge takes to become effective and to complete, under hit load.

It uses a full slab, the real engine and purge log, and a client that keeps requesting an object
that is not purged. There is no origin, because no request misses. `--write` saves the table in
docs/benchmarks.
"""

from __future__ import annotations

import argparse
import asyncio
import socket
import statistics
import tempfile
import threading
import time
from pathlib import Path
from typing import Final

from bench.results import PAGES
from neuro.engine.cache.entry_meta import EntryMeta
from neuro.engine.cache.http_messages import TAGGED
from neuro.engine.cache.purge_rule import Selector, parse_selector
from neuro.engine.settings import EdgeSettings, ListenSettings, OriginSettings, SiteSettings
from neuro.engine.storage import ObjectStore
from neuro.native import TIME_NEVER, Slab
from neuro.purge.log import LocalPurgeLog
from neuro.server.edge_service import EdgeService
from neuro.util.clock import SystemClock
from neuro.util.units import Address

PAGE: Final = PAGES / "purge.md"
HOSTS: Final = 10
OBJECTS_PER_TAG: Final = 1_000
KEPT: Final = b"http://kept.example/x"
ROUNDS: Final = 5
_ARENA_BYTES_PER_OBJECT: Final = 640
_MEANING: Final = """\
- **Effective**: the purge is durable on disk, and matching objects are no longer served. A URL
  is removed through the index. Other purges take effect before any object is modified
  ([decision 0059](../development/decisions/0059-purges.md)).
- **Acknowledged**: the caller has received the response. The node waits up to 100 ms longer to
  report the number of purged objects. If the response has no count, counting is still in
  progress.
- **Reclaimed**: the space of the purged objects is free again. No request waits for this."""


def fill(slab: Slab, count: int) -> None:
    """Store `count` objects across several hosts, with 1,000 objects per tag."""
    for number in range(count):
        tag = b"t%d" % (number % max(1, count // OBJECTS_PER_TAG))
        store(slab, b"http://h%d.example/%d" % (number % HOSTS, number), tag)
    store(slab, KEPT, b"kept")


def store(slab: Slab, key: bytes, tag: bytes) -> None:
    """Store one 100-byte object with the given key and tag."""
    writing = slab.begin_fill(
        key,
        status=200,
        headers=b"Content-Type: text/plain\r\n",
        headers_304=b"",
        meta=EntryMeta(tags=(tag,)).to_bytes(),
        body_length=100,
        born=1,
        expires=TIME_NEVER - 1,
        flags=TAGGED,
    )
    writing.write(b"x" * 100)
    writing.publish().release()


def generate_hits(port: int, stop: threading.Event, counts: list[int]) -> None:
    """Request the unpurged object on one connection, 16 requests at a time, until stopped."""
    request = b"GET /x HTTP/1.1\r\nHost: kept.example\r\n\r\n" * 16
    with socket.create_connection(("127.0.0.1", port)) as connection:
        while not stop.is_set():
            connection.sendall(request)
            data = b""
            while data.count(b"x" * 100) < 16:
                data += connection.recv(1 << 16)
            counts.append(16)


def cases(count: int) -> list[tuple[str, list[Selector], bool]]:
    """Return the cases as (name, selectors, is soft). The last one purges all remaining objects."""
    tags = max(1, count // OBJECTS_PER_TAG)
    batch = [parse_selector("url", f"http://h1.example/{n * 10 + 1}") for n in range(100)]
    return [
        ("one URL", [parse_selector("url", "http://h0.example/0")], False),
        ("100 URLs", batch, False),
        ("a tag of 1,000 objects", [parse_selector("tag", f"t{tags - 1}")], False),
        ("a tag of 1,000 objects, soft", [parse_selector("tag", "t0")], True),
        ("a prefix, about 1% of objects", [parse_selector("prefix", "http://h3.example/1")], False),
        ("a host, 10% of objects", [parse_selector("host", "h2.example")], False),
        ("nine hosts", [parse_selector("host", f"h{n}.example") for n in range(HOSTS)], False),
    ]


async def measure(count: int) -> list[tuple[str, float, float, float, int]]:
    """Return rows of case name, ms until effective, acknowledged and swept, and objects."""
    rows = []
    with tempfile.TemporaryDirectory() as directory:
        slab = Slab(max(64 << 20, count * _ARENA_BYTES_PER_OBJECT))
        fill(slab, count)
        log = LocalPurgeLog(Path(directory) / "purges")
        sites = (SiteSettings(OriginSettings("http://127.0.0.1:9")),)
        settings = EdgeSettings(
            listen=ListenSettings(bind=Address("127.0.0.1", 0), threads=1), sites=sites
        )
        service = EdgeService(settings, ObjectStore(slab), clock=SystemClock(), purge_log=log)
        await service.start()
        stop = threading.Event()
        counts: list[int] = []
        load = threading.Thread(target=generate_hits, args=(service.port, stop, counts))
        load.start()
        try:
            for name, selectors, is_soft in cases(count):
                rows.append((name, *await _time(service, selectors, is_soft=is_soft)))
        finally:
            stop.set()
            await asyncio.to_thread(load.join)
            await service.stop()
            log.close()
            slab.close()
    return rows


async def _time(
    service: EdgeService, selectors: list[Selector], *, is_soft: bool
) -> tuple[float, float, float, int]:
    purger = service.purger
    if purger is None:
        raise RuntimeError("the node has no purge log")
    start = time.perf_counter()
    purge = asyncio.create_task(purger.purge(selectors, is_soft=is_soft, actor="bench"))
    # From then on, lookups miss the purged objects.
    while not (purger.is_sweeping or purge.done()):
        await asyncio.sleep(0.0002)
    effective = time.perf_counter() - start
    report = await purge
    acknowledged = time.perf_counter() - start
    while purger.is_sweeping:
        await asyncio.sleep(0.001)
    swept = time.perf_counter() - start
    return effective * 1e3, acknowledged * 1e3, swept * 1e3, report.objects or 0


def render(count: int, runs: list[list[tuple[str, float, float, float, int]]]) -> str:
    """Render the medians of the runs as a Markdown page."""
    lines = [
        "# Purge latency",
        "",
        f"The cache holds {count:,} objects, and the purge log is on disk. One engine",
        "thread continuously serves hits on another connection. Values are medians of",
        f"{len(runs)} runs, in milliseconds.",
        "",
        "Generated by `python -m bench.purge --write`.",
        "",
        "| purge | effective | acknowledged | reclaimed |",
        "|---|---|---|---|",
    ]
    for row in zip(*runs, strict=True):
        moments = [statistics.median(entry[at] for entry in row) for at in (1, 2, 3)]
        lines.append(f"| {row[0][0]} | " + " | ".join(f"{moment:.1f}" for moment in moments) + " |")
    return "\n".join([*lines, "", _MEANING, ""])


def main() -> None:
    """Run the benchmark, and print the page or write it with `--write`."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--objects", type=int, default=1_000_000)
    parser.add_argument("--runs", type=int, default=ROUNDS)
    parser.add_argument("--write", action="store_true")
    options = parser.parse_args()
    page = render(
        options.objects, [asyncio.run(measure(options.objects)) for _ in range(options.runs)]
    )
    print(page)
    if options.write:
        PAGE.write_text(page, encoding="utf-8")


if __name__ == "__main__":
    main()
