"""Benchmarks slab allocation against malloc implementations, and slab lookups.

Run `python -m bench.slab.run [--tiny] [--write] [--check]`. Allocators run in turn, in reverse
order every second round, so that noise affects them equally. Each result is the median of the
rounds.
"""

from __future__ import annotations

import argparse
import json
import os
import platform
import subprocess
import sys
from collections import defaultdict
from datetime import UTC, datetime
from pathlib import Path
from statistics import median
from typing import Any

from bench.results import PAGES, load_results, save_results
from bench.slab.sizes import load_mix

ROOT = Path(__file__).resolve().parents[2]
THREADS = (1, 2, 4, 8)
SIZE_LIMITS = (65_536, 8_388_608)
ARENA_BYTES = 1 << 30
LIBRARY_DIRECTORIES = (Path("/usr/lib/x86_64-linux-gnu"), Path("/usr/lib/aarch64-linux-gnu"))
PARTS = ("pairs", "lookups", "fills")
PRELOADS = {"jemalloc": "libjemalloc.so.2", "mimalloc": "libmimalloc.so"}
LOOKUP_NS_MAX = 100
METADATA_BYTES_MAX = 100
PATTERNS = {
    "hot": "1,000 hot keys",
    "zipf": "Zipf 0.99",
    "uniform": "uniform, one at a time",
    "batched": "uniform, `findMany`: batches of 32 precomputed keys, overlapping loads",
    "dependent": "uniform, each key depends on the previous result",
    "absent": "uniform, absent keys",
}
Summary = dict[tuple[int, int], dict[str, float]]


def parse(arguments: list[str] | None) -> argparse.Namespace:
    """Parse the command line. The test suite runs `--tiny`."""
    parser = argparse.ArgumentParser(prog="python -m bench.slab.run", description=__doc__)
    parser.add_argument(
        *("--parts", "-p"),
        nargs="+",
        choices=PARTS,
        default=list(PARTS),
        help="sections to run; --write keeps the stored results of the others",
    )
    parser.add_argument("--threads", nargs="+", type=int, default=list(THREADS))
    parser.add_argument(
        "--pairs", type=int, default=4_000_000, help="pairs per round, over all threads"
    )
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument(
        "--objects", type=int, default=10_000_000, help="objects to look up, 256 bytes each"
    )
    parser.add_argument("--lookups", type=int, default=4_000_000)
    parser.add_argument("--fills", type=int, default=400_000)
    parser.add_argument("--arena", type=int, default=ARENA_BYTES, metavar="BYTES")
    parser.add_argument("--tiny", action="store_true", help="run a short smoke test")
    parser.add_argument("--require-all", action="store_true", help="a missing malloc is an error")
    parser.add_argument(
        "--write", action="store_true", help="write the results to docs/benchmarks/"
    )
    parser.add_argument(
        "--check",
        action="store_true",
        help="exit with status 1 if a target is missed",
    )
    options = parser.parse_args(arguments)
    if options.tiny:
        options.threads, options.rounds, options.pairs = [1, 2], 1, 20_000
        options.objects, options.lookups, options.fills = 20_000, 20_000, 2_000
        options.arena = 64 << 20
    return options


def find_contenders(*, require_all: bool) -> dict[str, Path | None]:
    """Map each allocator to its LD_PRELOAD library; None for the slab and for libc's malloc."""
    found: dict[str, Path | None] = {"slab": None, "glibc": None}
    for name, library in PRELOADS.items():
        paths = [path for place in LIBRARY_DIRECTORIES for path in place.glob(f"{library}*")]
        if paths:
            found[name] = paths[0]
        elif require_all:
            remedy = "Install Debian's package, or leave out --require-all"
            raise SystemExit(f"{library} is missing\n{remedy}")
        else:
            print(f"{name}: left out, {library} is not installed", file=sys.stderr)
    return found


def build_program() -> Path:
    """Compile the Zig benchmark program in the release build mode, and return its path."""
    command = [sys.executable, "build/zig_archive.py", "bench"]
    subprocess.run(command, cwd=ROOT, check=True)
    return ROOT / "build/out/bin/slab_bench"


def call(program: Path, *arguments: object, preload: Path | None = None, text: str = "") -> Any:
    """Run the benchmark program once and return its parsed JSON output."""
    environment = dict(os.environ)
    if preload is not None:
        environment["LD_PRELOAD"] = str(preload)
    done = subprocess.run(
        [program, *map(str, arguments)],
        input=text,
        env=environment,
        check=True,
        capture_output=True,
        text=True,
    )
    return json.loads(done.stdout)


def run_pairs(program: Path, options: argparse.Namespace) -> list[dict[str, Any]]:
    """Time allocate/free pairs for every allocator, thread count and size limit."""
    contenders = find_contenders(require_all=options.require_all)
    mix = "".join(f"{size} {share:.9f}\n" for size, share in load_mix().items())
    runs = []
    for at in range(options.rounds):
        order = list(contenders.items())
        for name, library in reversed(order) if at % 2 else order:
            kind = "slab" if name == "slab" else "malloc"
            for limit in SIZE_LIMITS:
                for threads in options.threads:
                    steps = max(options.pairs // threads, 1)
                    run = call(
                        *(program, "pairs", kind, threads, steps, options.arena, limit),
                        preload=library,
                        text=mix,
                    )
                    runs.append({"contender": name, "size_limit": limit, **run})
    return runs


def main(arguments: list[str] | None = None) -> int:
    """Run the benchmark, print the results, and write the page with `--write`."""
    options = parse(arguments)
    program = build_program()
    results: dict[str, Any] = {
        "when": datetime.now(UTC).isoformat(timespec="seconds"),
        "machine": f"{platform.machine()}, {os.cpu_count()} cores",
        "load_before": os.getloadavg()[0],
    }
    if "pairs" in options.parts:
        results["pairs"] = run_pairs(program, options)
    if "lookups" in options.parts:
        results["lookups"] = [
            call(program, "lookups", options.objects, threads, options.lookups // threads)
            for threads in options.threads[:2]
        ]
    if "fills" in options.parts:
        results["fills"] = [
            call(program, "fills", threads, options.fills // threads) for threads in options.threads
        ]
    if options.write:
        results = (load_results("slab") or {}) | results
    summary = summarize(results)
    text = to_markdown(results, summary)
    print(text)
    if options.write:
        save_results("slab", results)
        (PAGES / "slab.md").write_text(text)
    faults = check_targets(results, summary)
    for fault in faults:
        print(f"target missed: {fault}", file=sys.stderr)
    return 1 if faults and options.check else 0


# -- Evaluation and report


def summarize(results: dict[str, Any]) -> Summary:
    """Return the median wall nanoseconds per pair, by (size limit, threads) and allocator."""
    runs: dict[tuple[int, int], dict[str, list[float]]] = defaultdict(lambda: defaultdict(list))
    for run in results.get("pairs", []):
        runs[run["size_limit"], run["threads"]][run["contender"]].append(run["wall_ns_per_pair"])
    return {
        case: {name: median(timings) for name, timings in by_name.items()}
        for case, by_name in sorted(runs.items())
    }


def metadata_bytes(lookup: dict[str, Any]) -> float:
    """Return the per-object overhead in bytes, excluding key, headers and body."""
    return float(lookup["header_bytes"] + lookup["index_bytes"] + lookup["side_bytes"])


def check_targets(results: dict[str, Any], summary: Summary) -> list[str]:
    """Return a message for each missed target, considering only the parts that were measured."""
    faults = []
    for (limit, threads), timings in summary.items():
        for name, figure in timings.items():
            if name != "slab" and timings["slab"] >= figure:
                faults.append(
                    f"pairs up to {limit} bytes, {threads} threads: {timings['slab']:.0f} ns, "
                    f"{name} {figure:.0f} ns"
                )
    for one in results.get("lookups", [])[:1]:
        if one["batched"]["cpu_ns"] >= LOOKUP_NS_MAX:
            faults.append(
                f"a `findMany` lookup takes {one['batched']['cpu_ns']} ns, "
                f"its memory loads alone take {one['bare_loads_ns']} ns"
            )
        if metadata_bytes(one) > METADATA_BYTES_MAX:
            faults.append(f"metadata per object: {metadata_bytes(one):.1f} bytes")
    if any(run["refused"] for run in results.get("pairs", [])):
        faults.append("an allocation failed with memory 70% full")
    return faults


def to_markdown(results: dict[str, Any], summary: Summary) -> str:
    """Render the results as the contents of docs/benchmarks/slab.md."""
    lines = [
        "# Slab allocation and lookup",
        "",
        (
            f"{results['when']}, {results['machine']}, initial load {results['load_before']:.1f}. "
            "Generated by `python -m bench.slab.run --write`."
        ),
    ]
    if summary:
        lines += _pairs_table(summary)
    for one in results.get("lookups", [])[:1]:
        lines += _lookups_table(one)
    if "fills" in results:
        lines += [
            "",
            "## Small cache fills under one write lock",
            "",
            "| threads | wall ns | CPU ns |",
        ]
        lines += ["|---|---|---|"]
        lines += [
            f"| {run['threads']} | {run['wall_ns_per_fill']:.0f} | {run['cpu_ns_per_fill']:.0f} |"
            for run in results["fills"]
        ]
    faults = check_targets(results, summary)
    lines += ["", "## Targets", ""]
    lines += [f"- missed: {fault}" for fault in faults] or ["- all targets met"]
    return "\n".join(lines) + "\n"


def _pairs_table(summary: Summary) -> list[str]:
    names = sorted({name for timings in summary.values() for name in timings}, key=_slab_first)
    lines = [
        "",
        "## Wall time per allocate/free pair (ns)",
        "",
        (
            "A 1 GiB arena is 70% full, with the size distribution in\n"
            "`bench/slab/sizes.json`. Each step frees a random object, allocates an object of\n"
            "the size that the previous step freed, and writes its first word. Values are\n"
            "medians."
        ),
        "",
        f"| maximum size | threads | {' | '.join(names)} |",
        "|---" * (2 + len(names)) + "|",
    ]
    for (limit, threads), timings in summary.items():
        cells = " | ".join(f"{timings[name]:.0f}" for name in names)
        lines.append(f"| {limit // 1024} KiB | {threads} | {cells} |")
    return lines


def _lookups_table(one: dict[str, Any]) -> list[str]:
    lines = [
        "",
        f"## Lookups in a cache of {one['objects']:,} objects",
        "",
        (
            "Each lookup hashes the full key, reads the index and compares the key. One\n"
            f"dependent memory load took {one['memory_latency_ns']:.0f} ns in the same\n"
            "process, with huge pages. A cold lookup that cannot be overlapped waits for two\n"
            "such loads: the bucket and the object. With full overlap, reading only the 3 CPU\n"
            f"cache lines of a lookup took {one['bare_loads_ns']:.0f} ns, which is the lower\n"
            "bound for random lookups on this host."
        ),
        "",
        "| access pattern | CPU ns | million/s per core | multiple of memory latency |",
        "|---|---|---|---|",
    ]
    for pattern, meaning in PATTERNS.items():
        cpu_ns = one[pattern]["cpu_ns"]
        ratio = cpu_ns / one["memory_latency_ns"]
        lines.append(f"| {meaning} | {cpu_ns:.0f} | {1000 / cpu_ns:.1f} | {ratio:.1f} |")
    return [
        *lines,
        "",
        "## Metadata per object",
        "",
        (
            f"Header {one['header_bytes']} bytes, index {one['index_bytes']:.1f}, slab pages "
            f"and other {one['side_bytes']:.1f}: {metadata_bytes(one):.1f} plus key and headers."
        ),
    ]


def _slab_first(name: str) -> tuple[bool, str]:
    return name != "slab", name


if __name__ == "__main__":
    raise SystemExit(main())
