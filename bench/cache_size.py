"""Measures small, growing and very large caches, for docs/guides/operations/sizing.md.

Run `python -m bench.cache_size PART`. `small` needs `--traces DIR`, `grow` needs 4 GiB of disk
space, and `objects` and `pages` need root, to mount a sparse 9 TiB file system.
"""

from __future__ import annotations

import argparse
import contextlib
import os
import random
import re
import statistics
import tempfile
import time
from pathlib import Path
from typing import TYPE_CHECKING, Final

from bench.eviction.workloads import load_workload
from neuro import native
from tests.engine.disk import kernel
from tests.engine.disk.file_system import HUGE, mounted
from tests.engine.slab.slab_driver import MIB, begin, body_of, put, read, store_fetched

if TYPE_CHECKING:
    from collections.abc import Callable

GIB: Final = 1 << 30
TIB: Final = 1 << 40
SMALL_MIB: Final = {"wordpress-2016": (16, 64, 128), "web07": (16, 64), "cran": (256, 2_048)}
OBJECT_COUNT: Final = 5_000_000


def measure_small(traces: Path, *, has_admission: bool) -> None:
    """Store the misses of a log, and print the mean share of bodies after the first third."""
    for name, sizes in SMALL_MIB.items():
        requests = load_workload(name, traces).requests.tolist()
        for mib in sizes:
            slab, shares, misses = native.Slab(mib * MIB), [], []
            slab.set_policy("hits", native.pretrained_eviction_weights())
            for at, (number, size, *_) in enumerate(requests):
                misses.append((found := slab.acquire(key := b"/%d" % number)) is None)
                if found is not None:
                    found.release()
                elif size <= mib * MIB // 4 and (
                    not has_admission
                    or slab.admit(key, size, fetch_time_us=2_000, lifetime_s=1 << 30)
                    in ("ordinary", "popular")
                ):
                    store_fetched(slab, key, size)
                if at % 200 == 0 and at > len(requests) // 3:
                    shares.append(slab.stats()["body_bytes_live"] / MIB / mib)
            slab.close()
            share, missed = statistics.fmean(shares), statistics.fmean(misses[len(misses) // 3 :])
            print(f"{name}, {mib} MiB: bodies fill {share:.1%}, misses {missed:.1%}")


def reopen(path: str, size_bytes: int, memory_bytes: int) -> native.Slab:
    """Open a cache, wait for its recovery scan, and print the times and the memory."""
    before, start_s = read_memory(), time.monotonic()
    slab = native.Slab(size_bytes, path=path, memory_bytes=memory_bytes)
    open_s = time.monotonic() - start_s
    while (found := slab.recovery())["is_scanning"]:
        time.sleep(0.01)
    scan_s = found["duration_us"] / 1e6
    print(f"open {open_s:.2f} s, scan {scan_s:.2f} s, {found['objects']} objects", end="; ")
    print_growth(before)
    return slab


def read_memory() -> dict[str, int]:
    """Return this process's anonymous memory, mapped files and page tables, in KiB."""
    status = Path("/proc/self/status").read_text(encoding="ascii")
    return {name: int(kib) for name, kib in re.findall(r"(RssAnon|RssFile|VmPTE):\s*(\d+)", status)}


def print_growth(before: dict[str, int]) -> None:
    """Print the change since an earlier `read_memory`."""
    parts = (f"{name} {(kib - before[name]) / 1024:+.1f}" for name, kib in read_memory().items())
    print(*parts, "MiB", flush=True)


def measure_growth(path: str, memory_bytes: int) -> None:
    """Double a full 2 GiB cache, and print the share of its objects that are intact."""
    rng, lengths = random.Random(1), dict[bytes, int]()
    with contextlib.closing(native.Slab(2 * GIB, path=path)) as slab:
        while len(lengths) % 100 or not slab.stats()["evictions"]:
            lengths[key := b"/%d" % len(lengths)] = int(rng.lognormvariate(10, 1.3))
            put(slab, key, body_of(key, 0, lengths[key])).release()
        count = slab.stats()["objects_live"]
    with contextlib.closing(reopen(path, 4 * GIB, memory_bytes)) as slab:
        start_s = time.monotonic()
        while slab.stats()["head_bytes"] > memory_bytes // 2:
            time.sleep(0.1)
        print(f"heads within their budget after {time.monotonic() - start_s:.1f} s")
        kept = sum(read(slab, key) == body_of(key, 0, size) for key, size in lengths.items())
    print(f"{memory_bytes // GIB} GiB of memory: kept {kept} of {count} objects")
    Path(path).unlink()


def store_objects(slab: native.Slab) -> None:
    """Store small objects, whose heads are all that a recovery scan reads of large ones."""
    for number in range(OBJECT_COUNT):
        store_fetched(slab, b"https://example.org/%d" % number, 200)


def reserve_pages(slab: native.Slab) -> object:
    """Allocate 1 TiB without writing it."""
    return [begin(slab, b"reserved", 64 * GIB) for _ in range(16)]


def measure_large(path: str, work: Callable[[native.Slab], object]) -> None:
    """Do the work in an 8 TiB cache, and recover it after a kill and without the page cache."""
    if (child := os.fork()) == 0:
        slab, before = reopen(path, 8 * TIB, 8 * GIB), read_memory()
        _kept = work(slab)
        print_growth(before)
        os._exit(0)
    os.waitpid(child, 0)
    reopen(path, 8 * TIB, 8 * GIB).close()
    kernel.reclaim(path)
    kernel.reclaim(str(Path(path).parents[1] / "disk.img"))
    reopen(path, 8 * TIB, 8 * GIB).close()


def main() -> None:
    """Run one part of the benchmark from the command line."""
    parser = argparse.ArgumentParser(prog="bench.cache_size", description=__doc__)
    parser.add_argument("part", choices=("small", "grow", "objects", "pages"))
    parser.add_argument("--traces", type=Path, default=Path(), help="directory with the traces")
    parser.add_argument("--admission", action="store_true", help="store only admitted misses")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        if options.part == "small":
            measure_small(options.traces, has_admission=options.admission)
        elif options.part == "grow":
            for memory_bytes in (4 * GIB, 2 * GIB):
                measure_growth(f"{folder}/arena", memory_bytes)
        else:
            with mounted(Path(folder), *HUGE) as disk:
                work = store_objects if options.part == "objects" else reserve_pages
                measure_large(str(disk / "arena"), work)


if __name__ == "__main__":
    main()
