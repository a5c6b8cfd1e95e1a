"""The slab's hit ratios beside the simulator's: python -m bench.slab.hits [--traces DIR] [--write].

Owns a replay of traces with sizes through a real slab, pages, slots and headers included, and
through the simulator, which runs the same policy and counts bytes only. What lies between them is
what size classes cost: the room between an object and its slot, and pages that move. Never compares
policies (bench/policy does).
"""

from __future__ import annotations

import argparse
import sys
from array import array
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from bench.policy import traces
from bench.results import PAGES
from neuro._core.slab import Simulator, Slab
from neuro.errors import ObjectTooLarge, SlabFull

PAGE = PAGES / "slab-hits.md"
MIB = 1 << 20
HEADER_BYTES = 80
SHARES = (0.03, 0.1, 0.3)
ARENA_MIB_MIN = 8
REPLAYED_BYTES_MAX = 6 << 30
"""Bodies are written for real: of a longer trace only the start is replayed."""
GENERATED = ("zipf", "shift", "churn")
GENERATED_COUNTS = (120_000, 20_000)
"""Requests and objects; about 600 MB of them."""
PUBLIC = ("nasa", "epa", "cran")
POLICIES = ("adaptive", "gdsf", "s3-fifo")
_ZEROS = memoryview(bytes(MIB))
_HASH_FACTOR = 0x9E3779B97F4A7C15
_MASK = (1 << 64) - 1


@dataclass(frozen=True, slots=True)
class Ratios:
    """Shares of the requests, and of their bytes, that were hits."""

    objects: float
    bytes: float


@dataclass(frozen=True, slots=True)
class Row:
    """One trace, arena and policy."""

    trace: str
    policy: str
    arena_mib: int
    slab: Ratios
    simulator: Ratios
    pages_moved: int
    relocated: int


def key_of(number: int) -> bytes:
    """A cache key of usual length."""
    return b"http://origin.example/objects/%08d" % number


def replay(trace: traces.Trace, policy: str, arena_bytes: int) -> tuple[Ratios, dict[str, Any]]:
    """Every request through a slab: a hit, or a fill of the object's size."""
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
    """The same requests, header and key counted, in a simulated cache of as many bytes."""
    head = HEADER_BYTES + len(key_of(0))
    hashes = array("Q", (key * _HASH_FACTOR + 1 & _MASK for key in trace.ids))
    sizes = array("Q", (size + head for size in trace.sizes))
    settings: dict[str, int | str] = {"policy": policy, "admit_permille": 250}
    lanes = [(settings, arena_bytes - MIB)]
    row = Simulator(lanes, object_count=trace.object_count).run(hashes, sizes)[-1][0]
    return Ratios(row["hits"] / row["requests"], row["hit_bytes"] / row["bytes"])


def shorten(trace: traces.Trace) -> traces.Trace:
    """The start of a trace, as long as its bytes are not more than the bound."""
    total = 0
    for at, size in enumerate(trace.sizes):
        total += size
        if total > REPLAYED_BYTES_MAX:
            ids, sizes, times = trace.ids[:at], trace.sizes[:at], trace.times[:at]
            return traces.Trace(trace.name, ids, sizes, times, trace.is_sized, trace.object_count)
    return trace


def measure(trace: traces.Trace, policies: list[str]) -> list[Row]:
    """Every share of the trace's bytes as an arena, under every policy."""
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
    """One line of the table."""
    cells = [row.trace, str(row.arena_mib), row.policy]
    for kind in ("objects", "bytes"):
        ours, theirs = 100 * getattr(row.slab, kind), 100 * getattr(row.simulator, kind)
        cells += [f"{ours:.2f}", f"{theirs:.2f}", f"{ours - theirs:+.2f}"]
    cells += [str(row.pages_moved), str(row.relocated)]
    return "| " + " | ".join(cells) + " |"


def to_markdown(rows: list[Row]) -> str:
    """docs/benchmarks/slab-hits.md."""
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
    """Runs, prints, and stores when asked to."""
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
