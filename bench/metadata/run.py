"""Cost of one million metadata entries: `python -m bench.metadata.run [--tiny] [--write]`.

On one node it measures memory, apply rate, event loop stalls while a thread serializes a snapshot,
snapshot size and restore time. On ten nodes it measures the time from the last announcement until
every node has every entry. There is no pass/fail check; the page shows reference values next to the
results.
"""

from __future__ import annotations

import argparse
import asyncio
import gc
import json
import os
import platform
import tempfile
import time
from dataclasses import asdict, dataclass
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Final

from bench.metadata.cluster import EXPIRES_AT, SIZE_BYTES, ClusterResult, key_of, measure_cluster
from bench.results import PAGES
from neuro.cluster.kv import Op as KeyOp
from neuro.cluster.kv import make_payload
from neuro.cluster.member.combined_state_machine import ReplicatedState
from neuro.cluster.metadata import Op, commands, make_command

NODES = 10
BATCH = 4_096
TICK_S = 0.001
LOAD_PER_S = 5_000
"""Total announcement rate. Each object represents a response that some node has just stored."""
PAGE: Final = PAGES / "metadata.md"
MEGABYTE: Final = 1_000_000


@dataclass(frozen=True, slots=True)
class Results:
    """The memory, timing and size results of the metadata benchmark."""

    entries: int
    table_bytes: int
    process_growth_bytes: int
    apply_us_each: float
    find_us: float
    snapshot_bytes: int
    snapshot_s: float
    freeze_s: float
    loop_stall_idle_s: float
    loop_stall_snapshot_s: float
    restore_s: float
    fleet: ClusterResult


def resident_bytes() -> int:
    """Return this process's resident set size in bytes."""
    pages = int(Path("/proc/self/statm").read_text().split()[1])
    return pages * os.sysconf("SC_PAGE_SIZE")


def fill(state: ReplicatedState, count: int) -> float:
    """Apply `count` announcements in batches from ten nodes, and return the seconds taken."""
    for node in range(1, NODES + 1):
        head = commands.JOIN_HEAD.pack(600_000, 0, 0)
        state.apply(node, 1, make_command(Op.JOIN, node, 0, head))
    spent = 0.0
    for number, start in enumerate(range(0, count, BATCH)):
        node = number % NODES + 1
        records = [
            commands.DIRECTORY_ENTRY.pack(key_of(at), key_of(at) * 2, SIZE_BYTES, EXPIRES_AT)
            for at in range(start, min(start + BATCH, count))
        ]
        payload = make_command(Op.CHANGES, node, node, commands.pack_changes(records, []))
        began = time.perf_counter()
        state.apply(100 + number, 1, payload)
        spent += time.perf_counter() - began
    return spent


async def measure_stall(work: asyncio.Future[float] | None, seconds: float) -> float:
    """Return the worst delay of a 1 ms timer until `work` completes, or else during `seconds`."""
    worst, end = 0.0, time.perf_counter() + seconds
    while (work is not None and not work.done()) or (work is None and time.perf_counter() < end):
        began = time.perf_counter()
        await asyncio.sleep(TICK_S)
        worst = max(worst, time.perf_counter() - began - TICK_S)
    return worst


async def measure_snapshot(state: ReplicatedState) -> tuple[int, float, float, float, float, float]:
    """Return snapshot size, serialize and freeze times, stall without and with it, restore time."""
    idle = await measure_stall(None, 1.0)
    began = time.perf_counter()
    picture = state.snapshot()
    freeze_s = time.perf_counter() - began
    chunks: list[bytes] = []

    def drain() -> float:
        start = time.perf_counter()
        chunks.extend(picture)
        return time.perf_counter() - start

    work = asyncio.get_running_loop().run_in_executor(None, drain)
    stall = await measure_stall(work, 0)
    restored = ReplicatedState()
    began = time.perf_counter()
    restored.restore(chunks)
    restore_s = time.perf_counter() - began
    if restored.state_hash != state.state_hash:
        raise RuntimeError("the restored state differs from the original")
    return sum(map(len, chunks)), work.result(), freeze_s, idle, stall, restore_s


def main() -> None:
    """Run the benchmark and print the results."""
    parser = argparse.ArgumentParser(prog="python -m bench.metadata.run", description=__doc__)
    parser.add_argument("--tiny", action="store_true", help="run a short smoke test")
    parser.add_argument(
        "--write", action="store_true", help="write the results to docs/benchmarks/"
    )
    options = parser.parse_args()
    count = 20_000 if options.tiny else 1_000_000
    gc.collect()
    before = resident_bytes()
    state = ReplicatedState()
    spent = fill(state, count)
    gc.collect()
    growth = resident_bytes() - before
    began = time.perf_counter()
    for number in range(10_000):
        state.metadata.find(key_of(number * (count // 10_000)))
    find_us = (time.perf_counter() - began) * 100
    state.apply(10**6, 1, make_payload(KeyOp.PUT, "key", b"value", 0))
    size, drain_s, freeze_s, idle, stall, restore_s = asyncio.run(measure_snapshot(state))
    table_bytes = state.metadata.entries.memory_bytes
    del state
    with tempfile.TemporaryDirectory() as directory:
        fleet = measure_cluster(
            Path(directory),
            nodes=3 if options.tiny else NODES,
            entries=count,
            load_per_s=LOAD_PER_S,
            load_s=1 if options.tiny else 10,
        )
    results = Results(
        entries=count,
        table_bytes=table_bytes,
        process_growth_bytes=growth,
        apply_us_each=spent / count * 1e6,
        find_us=find_us,
        snapshot_bytes=size,
        snapshot_s=drain_s,
        freeze_s=freeze_s,
        loop_stall_idle_s=idle,
        loop_stall_snapshot_s=stall,
        restore_s=restore_s,
        fleet=fleet,
    )
    print(json.dumps(asdict(results), indent=2))
    if options.write:
        write_report(asdict(results))


# -- Report


def write_report(results: dict[str, Any]) -> None:
    """Write the results to the benchmark page."""
    PAGE.write_text(make_page(results), encoding="utf-8")


def make_page(results: dict[str, Any]) -> str:
    """Render the results as Markdown."""
    fleet = results["fleet"]
    size = f"{results['snapshot_bytes'] / MEGABYTE:.0f} MB in {results['snapshot_s']:.1f} s"
    shared = (
        f"{fleet['nodes']} nodes that share {fleet['entries']:,} entries and announce "
        f"{fleet['load_per_s']:,} per second: replication lag after the last one"
    )
    rows = [
        (
            f"table of {results['entries']:,} entries from 10 nodes",
            f"{results['table_bytes'] / MEGABYTE:.0f} MB",
            "target: at most 300 MB per node",
        ),
        (
            "total memory growth of the process",
            f"{results['process_growth_bytes'] / MEGABYTE:.0f} MB",
            "same target",
        ),
        (
            "applying an announcement, in batches of 4,096",
            f"{results['apply_us_each']:.1f} us",
            "",
        ),
        (
            "`find` by key hash, including allocation of the result",
            f"{results['find_us']:.0f} us",
            "",
        ),
        (
            "freezing the state for a snapshot",
            f"{results['freeze_s'] * 1e3:.2f} ms",
            "the only step that blocks the event loop",
        ),
        (
            f"longest event loop stall while a thread writes the snapshot ({size})",
            f"{results['loop_stall_snapshot_s'] * 1e3:.0f} ms",
            f"{results['loop_stall_idle_s'] * 1e3:.0f} ms without a snapshot, in the same run",
        ),
        ("restoring the snapshot", f"{results['restore_s']:.1f} s", "outside the event loop"),
        (
            shared,
            f"{fleet['converged_after_s']:.2f} s",
            "target: at most 1 s",
        ),
        (
            "total memory of the largest of these nodes",
            f"{fleet['resident_bytes'] / MEGABYTE:.0f} MB",
            "target: at most 300 MB",
        ),
    ]
    table = "\n".join(f"| {what} | {figure} | {beside} |" for what, figure, beside in rows)
    preloaded = fleet["entries"] - fleet["load_per_s"] * round(fleet["load_s"])
    return f"""\
# Replicated object directory

Memory use and speed of the directory that records which node holds which object.

Generated by `python -m bench.metadata.run --write` on {platform.system()} {platform.machine()},
{os.cpu_count()} cores, {datetime.now(UTC):%Y-%m-%d}.

| measurement | result | notes |
|---|---|---|
{table}

In the last two rows, each node is a process with its own storage and sockets. Seven nodes are
voters, and all share the cores of one host. The first {preloaded:,} entries were announced as
fast as the cluster accepted them, which took {fleet["preload_s"]:.0f} s.
"""


if __name__ == "__main__":
    main()
