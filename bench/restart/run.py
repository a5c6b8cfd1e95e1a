"""Extended crash recovery tests and timings: `python -m bench.restart.run`.

The run fails as soon as an invalid object is served, and the error says how to reproduce it.
"""

from __future__ import annotations

import argparse
import os
import random
import re
import signal
import statistics
import sys
import tempfile
import threading
import time
from dataclasses import asdict, dataclass
from pathlib import Path

from bench.restart.crash import run_crashes
from bench.restart.oracle import (
    ARENA_BYTES,
    MIB,
    NEVER,
    OBJECT_BYTES_MAX,
    Actor,
    IntegrityError,
    Oracle,
    key_of,
    wait_until_attached,
)
from neuro.native import Slab
from tests.support.repository import ROOT

SHARED_MEMORY = Path("/dev/shm")
SPEED, KILLS = "Recovery time", "`kill -9` under load"
CRASHES, DAMAGED = "Simulated host crashes", "Simulated file corruption"
SPEED_LABELS = {
    "objects": "objects",
    "first_hit_s": "time to the first hit (s)",
    "hit_in_the_middle_s": "time to a hit in the middle of the file (s)",
    "scan_s": "recovery scan (s)",
    "scan_cpu_s": "CPU time of the scan, all threads (s)",
    "close_s": "shutdown (s)",
    "flush_us": "flush (us)",
}
PAGE = ROOT / "docs" / "benchmarks" / "restart.md"
FIELDS = (
    b"Content-Type: text/html; charset=utf-8\r\n"
    b"Date: Sun, 22 Nov 2026 10:00:00 GMT\r\n"
    b'ETag: "0123456789abcdef"\r\n'
    b"Last-Modified: Sun, 22 Nov 2026 10:00:00 GMT\r\n"
    b"Cache-Control: max-age=3600\r\n"
)
BODY_BYTES = 1_000
FLUSH_COUNT = 200
KEY_COUNT = 400
WRITER_COUNT = 2
WRITES_MIN = 20
LIFE_MS_MIN, LIFE_MS_MAX = 10, 90


def main(arguments: list[str]) -> int:
    """Run the selected tests and return the exit code."""
    parser = argparse.ArgumentParser(prog="python -m bench.restart.run", description=__doc__)
    parser.add_argument("--kills", type=int, default=1_000, help="random kill -9 under load")
    parser.add_argument(
        "--crashes", type=int, default=1_000, help="number of simulated host crashes"
    )
    parser.add_argument("--damaged", type=int, default=1_000, help="number of corrupted files")
    parser.add_argument(
        "--objects", type=int, default=1_000_000, help="objects for the timing run; 0 skips it"
    )
    parser.add_argument("--rounds", type=int, default=3, help="timing runs; the median is reported")
    parser.add_argument("--seed", type=int, default=int(time.time()))
    parser.add_argument("--directory", type=Path, help="directory for timing (default: TMPDIR)")
    parser.add_argument(
        "--images",
        type=Path,
        default=SHARED_MEMORY if SHARED_MEMORY.is_dir() else None,
        help="directory with fast fsync for kills and crashes (default: /dev/shm)",
    )
    parser.add_argument(
        "--write",
        action="store_true",
        help=f"writes {PAGE.relative_to(ROOT)}; parts that were not run stay as they are",
    )
    options = parser.parse_args(arguments)
    tables: dict[str, list[str]] = {}
    with (
        tempfile.TemporaryDirectory(dir=options.directory, prefix="restart-") as speed_directory,
        tempfile.TemporaryDirectory(dir=options.images, prefix="restart-") as directory,
    ):
        try:
            _run(options, Path(speed_directory), Path(directory), tables)
        except IntegrityError as fault:
            print(f"FAULT: {fault}\nrepeat with --seed {options.seed}", file=sys.stderr)
            return 1
    if options.write:
        stored = read_tables(PAGE.read_text(encoding="utf-8")) if PAGE.exists() else {}
        PAGE.write_text(to_page(stored | tables), encoding="utf-8")
    return 0


def _run(
    options: argparse.Namespace,
    speed_directory: Path,
    directory: Path,
    tables: dict[str, list[str]],
) -> None:
    def add_table(title: str, *lines: str) -> None:
        print(title, *lines, sep="\n", flush=True)
        tables[title] = list(lines)

    seed = options.seed
    if options.objects:
        runs = [measure_speed(speed_directory, options.objects) for _ in range(options.rounds)]
        speed = sorted(runs, key=lambda run: run.scan_s)[len(runs) // 2]
        add_table(
            SPEED,
            *(
                f"| {SPEED_LABELS[key]} | {round(value, 3):,} |"
                for key, value in asdict(speed).items()
            ),
            f"| objects scanned per second | {speed.objects / speed.scan_s:,.0f} |",
            f"| CPU ns per object | {speed.scan_cpu_s * 1e9 / speed.objects:,.0f} |",
        )
    if options.kills:
        kills = run_kills(directory, options.kills, seed)
        add_table(
            KILLS,
            f"| kills | {kills.kills:,} in {kills.seconds:,.0f} s |",
            f"| objects recovered (counted for half of the kills) | {kills.restored:,} |",
            f"| objects verified byte by byte after a complete scan | {kills.checked:,} |",
            "| corrupt, outdated or purged objects served | 0 |",
        )
    for title, count in ((CRASHES, options.crashes), (DAMAGED, options.damaged)):
        if count:
            crash = run_crashes(directory, count, seed, is_damaged=title == DAMAGED)
            add_table(
                title,
                f"| disk images | {crash.images:,} in {crash.seconds:,.0f} s |",
                f"| objects served and verified | {crash.objects:,} |",
                f"| torn bodies detected and not served | {crash.corrupt:,} |",
                f"| files rejected entirely | {crash.refused:,} |",
                "| corrupt, outdated or purged objects served | 0 |",
            )


def read_tables(page: str) -> dict[str, list[str]]:
    """Parse a page written by `to_page` into table rows by title."""
    table = r"^## (.+)\n\n\| measurement \| result \|\n\|---\|---\|\n((?:\|.*\n)+)"
    found = re.findall(table, page, re.MULTILINE)
    return {title: rows.splitlines() for title, rows in found}


def to_page(tables: dict[str, list[str]]) -> str:
    """Render the tables as the contents of docs/benchmarks/restart.md."""
    parts = [
        (
            "# Restart and crash recovery\n"
            "\n"
            "Recovery time of the cache, and its integrity after crashes. Times depend on the\n"
            "host and its load. [The slab](../development/internals/slab.md) describes how\n"
            "recovery works.\n"
            "\n"
            "Generated by `python -m bench.restart.run --write`; do not edit by hand.\n"
        )
    ]
    for title in (SPEED, KILLS, CRASHES, DAMAGED):
        if title in tables:
            rows = "\n".join(tables[title])
            parts.append(f"## {title}\n\n| measurement | result |\n|---|---|\n{rows}\n")
    return "\n".join(parts)


# -- Recovery time after `kill -9`: first hit and complete scan. The file is in the page cache, as
# it is when only the process has died.


@dataclass(frozen=True, slots=True)
class RecoveryTimes:
    """The timings of one recovery. `scan_cpu_s` is summed over all threads."""

    objects: int
    first_hit_s: float
    hit_in_the_middle_s: float
    scan_s: float
    scan_cpu_s: float
    close_s: float
    flush_us: float


def measure_speed(directory: Path, object_count: int) -> RecoveryTimes:
    """Fill a slab in a child process, kill the child, and time the recovery."""
    path = str(directory / "arena")
    arena_bytes = max(16 * MIB, object_count * 2_048)
    _fill_and_die(path, arena_bytes, object_count)
    started = time.perf_counter()
    cpu_started = time.process_time()
    slab = Slab(arena_bytes, path=path)
    first = _wait_for_any(slab, object_count, started)
    middle = _wait_for(slab, object_count // 2, started)
    attachment = wait_until_attached(slab)
    cpu = time.process_time() - cpu_started
    flush_us = _measure_flush(slab)
    close_started = time.perf_counter()
    slab.close()
    close_s = time.perf_counter() - close_started
    Path(path).unlink()
    return RecoveryTimes(
        objects=int(str(attachment["objects"])),
        first_hit_s=first,
        hit_in_the_middle_s=middle,
        scan_s=int(str(attachment["duration_us"])) / 1e6,
        scan_cpu_s=cpu,
        close_s=close_s,
        flush_us=flush_us,
    )


def _key(number: int) -> bytes:
    return b"http://www.example.org/some/path/object-%d.html" % number


def _fill_and_die(path: str, arena_bytes: int, object_count: int) -> None:
    child = os.fork()
    if child == 0:
        slab = Slab(arena_bytes, path=path, hash_key=(1, 2))
        body = bytes(BODY_BYTES)
        for number in range(object_count):
            fill = slab.begin_fill(
                _key(number),
                status=200,
                headers=FIELDS,
                headers_304=FIELDS[42:],
                meta=bytes(100),
                body_length=len(body),
                born=1,
                expires=NEVER,
            )
            fill.write(body)
            fill.publish().release()
        os.kill(os.getpid(), signal.SIGKILL)
    os.waitpid(child, 0)


def _wait_for_any(slab: Slab, object_count: int, started: float) -> float:
    number = 0
    while (found := slab.acquire(_key(number % object_count))) is None:
        number += max(1, object_count // 97)
    found.release()
    return time.perf_counter() - started


def _wait_for(slab: Slab, number: int, started: float) -> float:
    while (found := slab.acquire(_key(number))) is None:
        time.sleep(0.0005)
    found.release()
    return time.perf_counter() - started


def _measure_flush(slab: Slab) -> float:
    """Return the median microseconds from a removal until it is durable."""
    times = []
    for number in range(FLUSH_COUNT):
        started = time.perf_counter()
        slab.delete(_key(number))
        slab.flush()
        times.append(time.perf_counter() - started)
    return statistics.median(times) * 1e6


# -- Repeated `kill -9` under a load of hits, fills, replacements, removals and evictions. Each
# child recovers the previous child's arena, verifies it while modifying it, and is killed at a
# random time.


@dataclass(slots=True)
class KillReport:
    """The results of a kill test. `restored` and `checked` are summed over all children."""

    kills: int = 0
    restored: int = 0
    checked: int = 0
    seconds: float = 0.0


def run_kills(directory: Path, count: int, seed: int) -> KillReport:
    """Start and kill `count` successive child processes that share one arena.

    Raises:
        IntegrityError: An invalid object was served, or a child failed in another way.
    """
    rng = random.Random(seed)
    oracle = Oracle(KEY_COUNT + 2)  # The last two keys are counters for the report.
    path = str(directory / "arena")
    started = time.monotonic()
    for number in range(count):
        child = os.fork()
        if child == 0:
            _run_child(path, oracle, seed * 1_000_003 + number)
        # Some children may be killed while they open the arena. On a slow disk, all would be.
        if number % 2 == 0:
            _wait_for_writes(child, oracle)
        time.sleep(rng.uniform(LIFE_MS_MIN, LIFE_MS_MAX) / 1_000)
        os.kill(child, signal.SIGKILL)
        _, status = os.waitpid(child, 0)
        if not os.WIFSIGNALED(status) or os.WTERMSIG(status) != signal.SIGKILL:
            raise IntegrityError(
                f"kill {number} of seed {seed}: status {status}: {oracle.message()}"
            )
    report = KillReport(kills=count, seconds=time.monotonic() - started)
    report.restored = oracle.started(KEY_COUNT)
    report.checked = oracle.started(KEY_COUNT + 1)
    return report


def _wait_for_writes(child: int, oracle: Oracle) -> None:
    """Wait until a child has begun `WRITES_MIN` more writes, or has exited."""

    def count_writes() -> int:
        return sum(map(oracle.started, range(KEY_COUNT)))

    wanted = count_writes() + WRITES_MIN
    while count_writes() < wanted:
        if os.waitid(os.P_PID, child, os.WEXITED | os.WNOHANG | os.WNOWAIT):
            return
        time.sleep(0.001)


def _run_child(path: str, oracle: Oracle, seed: int) -> None:
    """Run the child's workload until the process is killed."""
    try:
        slab = Slab(ARENA_BYTES, path=path, object_bytes_max=OBJECT_BYTES_MAX, hash_key=(seed, 1))
        threads = [
            threading.Thread(target=_write, args=(slab, oracle, number, seed), daemon=True)
            for number in range(WRITER_COUNT)
        ]
        rng = random.Random(seed)
        reader = Actor(slab, oracle, rng)
        if rng.random() < 0.5:
            attachment = wait_until_attached(slab)
            _add(oracle, KEY_COUNT, int(str(attachment["objects"])))
            for index in range(KEY_COUNT):
                _add(oracle, KEY_COUNT + 1, reader.read(index))
        for thread in threads:
            thread.start()
        while True:
            reader.read(rng.randrange(KEY_COUNT))
    except BaseException as error:  # noqa: BLE001 (the parent reports it)
        oracle.report(repr(error))
        os._exit(1)


def _add(oracle: Oracle, counter: int, amount: int) -> None:
    for _ in range(amount):
        oracle.begin(counter)


def _write(slab: Slab, oracle: Oracle, number: int, seed: int) -> None:
    rng = random.Random(seed * 8 + number)
    actor = Actor(slab, oracle, rng)
    try:
        while True:
            index = rng.randrange(number, KEY_COUNT, WRITER_COUNT)
            if rng.random() < 0.75:
                version = actor.put(index)
                if version is not None:
                    oracle.raise_floor(index, version)
            else:
                slab.delete(key_of(index))
                if rng.random() < 0.02:
                    slab.flush()
                oracle.raise_floor(index, oracle.started(index) + 1)
    except BaseException as error:  # noqa: BLE001 (the parent reports it)
        oracle.report(repr(error))
        os._exit(1)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
