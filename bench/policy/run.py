"""Hit ratios of every eviction policy on every trace, against libcachesim and offline bounds.

Run `python -m bench.policy.run --traces DIR [--write]`. Without `--traces`, only synthetic traces
are used. If libcachesim is not installed, its columns are omitted with a notice.
"""

from __future__ import annotations

import argparse
import sys
import time
from array import array
from importlib import metadata
from pathlib import Path
from typing import Any

from bench.policy import libcachesim_baseline, report, traces
from bench.policy.bounds import Intervals
from bench.results import PAGES, load_results, save_results
from neuro._core.slab import Simulator

SHARES = (0.001, 0.01, 0.1)
"""Cache sizes, as fractions of the total size of all distinct objects."""
OWN = {
    "S3-FIFO": "s3-fifo",
    "GDSF": "gdsf",
    "LRU": "lru",
}
_EAGER_AND_RIGID = 3
_HASH_FACTOR = 0x9E3779B97F4A7C15
_MASK = (1 << 64) - 1
GENERATED = ("zipf", "scan", "loop", "shift", "churn")


Peers = list[dict[str, tuple[float, float] | None]]


def measure(trace: traces.Trace, *, with_peers: bool, kept: Peers | None = None) -> dict[str, Any]:
    """Measure all policies and sizes on a trace. `kept` supplies earlier libcachesim results."""
    capacities = [max(1, int(trace.unique_bytes * share)) for share in SHARES]
    textbook, _ = simulate(trace, list(OWN.values()), capacities, flags=_EAGER_AND_RIGID)
    alone = {name: simulate(trace, [policy], capacities) for name, policy in OWN.items()}
    adaptive, adaptive_seconds = simulate(trace, ["adaptive"], capacities)
    intervals = Intervals(trace)
    peer_file = libcachesim_baseline.TraceFile(trace) if with_peers and kept is None else None
    cells = []
    for at, (share, capacity) in enumerate(zip(SHARES, capacities, strict=True)):
        bound = intervals.bounds(capacity)
        cells.append(
            {
                "share": share,
                "capacity": capacity,
                "textbook": dict(zip(OWN, textbook[at], strict=True)),
                "slab": {name: ratios[at][0] for name, (ratios, _) in alone.items()},
                "adaptive": adaptive[at][0],
                "bound": (bound.objects, bound.bytes),
                "infinite": (bound.objects_infinite, bound.bytes_infinite),
                "peers": peer_ratios(peer_file, capacity) if kept is None else kept[at],
            }
        )
    if peer_file is not None:
        peer_file.close()
    runs = {name: seconds for name, (_, seconds) in alone.items()} | {"adaptive": adaptive_seconds}
    return {
        "name": trace.name,
        "requests": len(trace),
        "objects": trace.object_count,
        "is_sized": trace.is_sized,
        "requests_per_cpu_s": {
            name: len(trace) * len(SHARES) / max(seconds, 1e-9) for name, seconds in runs.items()
        },
        "cells": cells,
    }


def simulate(
    trace: traces.Trace, policies: list[str], capacities: list[int], flags: int = 0
) -> tuple[list[list[tuple[float, float]]], float]:
    """Return each policy's object and byte hit ratios at each capacity, and the CPU seconds."""
    hashes = array("Q", (key * _HASH_FACTOR + 1 & _MASK for key in trace.ids))
    lanes: list[tuple[dict[str, int | str], int]] = [
        ({"policy": policy, "flags": flags}, capacity)
        for capacity in capacities
        for policy in policies
    ]
    simulator = Simulator(lanes, object_count=trace.object_count)
    started = time.process_time()
    rows = simulator.run(hashes, trace.sizes)[-1]
    seconds = time.process_time() - started
    ratios = [(row["hits"] / row["requests"], row["hit_bytes"] / row["bytes"]) for row in rows]
    width = len(policies)
    return [ratios[at : at + width] for at in range(0, len(ratios), width)], seconds


def peer_ratios(
    file: libcachesim_baseline.TraceFile | None, capacity: int
) -> dict[str, tuple[float, float] | None]:
    """Return libcachesim's hit ratios; None for a policy that timed out or rejects this size."""
    if file is None:
        return {}
    return {
        policy: libcachesim_baseline.ratios(file.path, policy, capacity)
        for policy in libcachesim_baseline.TWELVE
    }


def _version() -> str:
    """Return libcachesim's version, or an empty string if it is not installed."""
    try:
        return libcachesim_baseline.version()
    except metadata.PackageNotFoundError:
        print("libcachesim is not installed: its columns are left out", file=sys.stderr)
        return ""


def main(arguments: list[str] | None = None) -> int:
    """Run the benchmark from the command line and return the exit code."""
    parser = argparse.ArgumentParser(prog="bench.policy.run", description=__doc__)
    parser.add_argument("--traces", type=Path, help="directory with the public traces")
    parser.add_argument("--only", nargs="*", default=[], help="names of traces")
    parser.add_argument("--write", action="store_true", help="write docs/benchmarks/policy.md")
    parser.add_argument(
        "--keep-peers", action="store_true", help="reuse libcachesim's results from the last run"
    )
    options = parser.parse_args(arguments)
    before: dict[str, Any] = {"traces": []}
    if options.keep_peers:
        before = load_results("policy") or before
    library = before.get("libcachesim") or _version()
    kept = {each["name"]: [cell["peers"] for cell in each["cells"]] for each in before["traces"]}
    results = []
    names = options.only or list(traces.READERS)
    for name in names if options.traces else []:
        trace = traces.load(name, options.traces)
        print(f"{name}: {len(trace)} requests", file=sys.stderr, flush=True)
        results.append(measure(trace, with_peers=bool(library), kept=kept.get(name)))
    chosen = [name for name in GENERATED if options.traces or not options.only or name in names]
    made = [measure(traces.generated(name), with_peers=False) for name in chosen]
    result = {"libcachesim": library, "shares": SHARES, "traces": results, "generated": made}
    text = report.render(result)
    print(text)
    if options.write:
        (PAGES / "policy.md").write_text(text)
        save_results("policy", result)
    return 0


if __name__ == "__main__":
    sys.exit(main())
