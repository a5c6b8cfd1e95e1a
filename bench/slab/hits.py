"""Hit ratios of a real slab compared with the simulator's.

Run `python -m bench.slab.hits [--traces DIR] [--write]`. The simulator runs the same eviction
policy but counts only bytes. The difference is the cost of size classes: internal fragmentation and
slab rebalancing. `bench.policy` compares the policies themselves.
"""

from __future__ import annotations

import argparse
import sys
from array import array
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING

from bench.policy import traces
from bench.results import PAGES
from neuro._core.slab import Simulator, Slab
from neuro.errors import ObjectTooLarge, SlabFull

if TYPE_CHECKING:
    from neuro.telemetry.schemas.counters import SlabStats

PAGE = PAGES / "slab-hits.md"
MIB = 1 << 20
HEADER_BYTES = 80
SHARES = (0.03, 0.1, 0.3)
ARENA_MIB_MIN = 8
REPLAYED_BYTES_MAX = 6 << 30
"""Bodies are really written, so only the start of a longer trace is replayed."""
GENERATED = ("zipf", "shift", "churn")
GENERATED_COUNTS = (120_000, 20_000)
"""Numbers of requests and objects. The objects total about 600 MB."""
PUBLIC = ("nasa", "epa", "cran")
POLICIES = ("adaptive", "gdsf", "s3-fifo")
_ZEROS = memoryview(bytes(MIB))
_HASH_FACTOR = 0x9E3779B97F4A7C15
_MASK = (1 << 64) - 1


@dataclass(frozen=True, slots=True)
class Ratios:
    """The object hit ratio and the byte hit ratio."""

    objects: float
    bytes: float


@dataclass(frozen=True, slots=True)
class Row:
    """The results for one trace, arena size and eviction policy."""

    trace: str
    policy: str
    arena_mib: int
    slab: Ratios
    simulator: Ratios
    pages_moved: int
    relocated: int


def key_of(number: int) -> bytes:
    """Return a cache key of typical length for the object `number`."""
    return b"http://origin.example/objects/%08d" % number


def replay(trace: traces.Trace, policy: str, arena_bytes: int) -> tuple[Ratios, SlabStats]:
    """Replay a trace through a real slab, storing an object of the logged size on each miss."""
    slab = Slab(arena_bytes, hash_key=(1, 2))
    slab.set_policy({"policy": policy})
    hits = hit_bytes = 0
    for number, size in zip(trace.ids, trace.sizes, strict=True):
        key = key_of(number)
        found = slab.acquire(key)
        if found is not None:
            hits += 1
            hit_bytes += size
            found.release()
            continue
        try:
            fill = slab.begin_fill(
                key,
                status=200,
                headers=b"",
                headers_304=b"",
                meta=b"",
                body_length=size,
                born=0,
                expires=0,
            )
        except (SlabFull, ObjectTooLarge):
            continue
        while fill.filled < size:
            fill.write(_ZEROS[: size - fill.filled])
        fill.publish().release()
    stats = slab.stats()
    slab.close()
    return Ratios(hits / len(trace), hit_bytes / sum(trace.sizes)), stats


def simulate(trace: traces.Trace, policy: str, arena_bytes: int) -> Ratios:
    """Replay a trace through a simulated cache of the same size, counting header and key bytes."""
    head = HEADER_BYTES + len(key_of(0))
    hashes = array("Q", (key * _HASH_FACTOR + 1 & _MASK for key in trace.ids))
    sizes = array("Q", (size + head for size in trace.sizes))
    settings: dict[str, int | str] = {"policy": policy, "admit_permille": 250}
    lanes = [(settings, arena_bytes - MIB)]
    row = Simulator(lanes, object_count=trace.object_count).run(hashes, sizes)[-1][0]
    return Ratios(row["hits"] / row["requests"], row["hit_bytes"] / row["bytes"])


def shorten(trace: traces.Trace) -> traces.Trace:
    """Return the longest prefix of a trace that stays within the byte limit."""
    total = 0
    for at, size in enumerate(trace.sizes):
        total += size
        if total > REPLAYED_BYTES_MAX:
            ids, sizes, times = trace.ids[:at], trace.sizes[:at], trace.times[:at]
            return traces.Trace(trace.name, ids, sizes, times, trace.is_sized, trace.object_count)
    return trace


def measure(trace: traces.Trace, policies: list[str]) -> list[Row]:
    """Measure each policy at each arena size, given as a fraction of the trace's bytes."""
    rows = []
    arenas = {max(ARENA_MIB_MIN, int(trace.unique_bytes * share) // MIB) for share in SHARES}
    for arena_mib in sorted(arenas):
        for policy in policies:
            ratios, stats = replay(trace, policy, arena_mib * MIB)
            simulated = simulate(trace, policy, arena_mib * MIB)
            moved = stats["pages_moved"], stats["objects_relocated"]
            row = Row(trace.name, policy, arena_mib, ratios, simulated, *moved)
            print(to_line(row), file=sys.stderr, flush=True)
            rows.append(row)
    return rows


def to_line(row: Row) -> str:
    """Format one result as a Markdown table row."""
    cells = [row.trace, str(row.arena_mib), row.policy]
    for kind in ("objects", "bytes"):
        ours, theirs = 100 * getattr(row.slab, kind), 100 * getattr(row.simulator, kind)
        cells += [f"{ours:.2f}", f"{theirs:.2f}", f"{ours - theirs:+.2f}"]
    cells += [str(row.pages_moved), str(row.relocated)]
    return "| " + " | ".join(cells) + " |"


def to_markdown(rows: list[Row]) -> str:
    """Render the results as the contents of docs/benchmarks/slab-hits.md."""
    worst = min(rows, key=lambda row: row.slab.objects - row.simulator.objects)
    mean = sum(row.slab.objects - row.simulator.objects for row in rows) / len(rows)
    mean_bytes = sum(row.slab.bytes - row.simulator.bytes for row in rows) / len(rows)
    lines = [
        "# Effect of size classes on the hit ratio",
        "",
        "Generated by `python -m bench.slab.hits --traces DIR --write`; do not edit by hand.",
        "Hit ratios in percent of a real slab and of the simulator, which counts the same bytes",
        "(header, key, body) without pages or slots. Differences are in percentage points.",
        "",
        f"Mean difference: {100 * mean:+.2f} points of object hits, {100 * mean_bytes:+.2f} of",
        f"byte hits; worst in object hits: {worst.trace}, {worst.arena_mib} MiB, {worst.policy}.",
        "",
        (
            "| trace | arena MiB | policy | object hits | simulator | difference "
            "| byte hits | simulator | difference | pages moved | objects relocated |"
        ),
        "|---" * 11 + "|",
        *map(to_line, rows),
    ]
    return "\n".join(lines) + "\n"


def main(arguments: list[str] | None = None) -> int:
    """Run the benchmark, print the results, and write the page with `--write`."""
    parser = argparse.ArgumentParser(prog="python -m bench.slab.hits", description=__doc__)
    parser.add_argument("--traces", type=Path, help="directory with the public traces")
    parser.add_argument("--only", nargs="*", default=[], help="names of traces")
    parser.add_argument("--policies", nargs="*", default=list(POLICIES))
    parser.add_argument("--write", action="store_true", help=f"writes {PAGE.name}")
    options = parser.parse_args(arguments)
    public = PUBLIC if options.traces else ()
    rows: list[Row] = []
    for name in options.only or [*public, *GENERATED]:
        if name in GENERATED:
            trace = traces.generated(name, *GENERATED_COUNTS)
        else:
            trace = shorten(traces.load(name, options.traces))
        rows += measure(trace, options.policies)
    text = to_markdown(rows)
    print(text)
    if options.write:
        PAGE.write_text(text)
    return 0


if __name__ == "__main__":
    raise SystemExit(main())
