"""Writes the results of the pytest-benchmark suites to docs/benchmarks/microbenchmarks.md.

Usage: python -m bench.micro_report FILE, where FILE is from `pytest bench --benchmark-json FILE`.
"""

from __future__ import annotations

import json
import sys
from collections import defaultdict
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from bench.results import render_table, write_chart, write_section

if TYPE_CHECKING:
    from collections.abc import Iterator

HOT_PATHS: Final = {
    "bench_frame": "Frame codec",
    "bench_log_index": "Raft log index",
    "bench_slab": "Slab lookups",
}
OTHER_SUITES: Final = {
    "bench_gpt": "GPT-2",
    "bench_ppo": "PPO",
    "bench_raft": "Raft",
    "bench_wal": "Write-ahead log",
    "bench_transport": "Transport between nodes",
    "bench_resources": "Memory and page faults of a node",
}
CHARTED_CASES: Final = {
    "encode: `append-1`": "Frame codec: encode an append",
    "decode of a chunk with eight frames: `append-1`": "Frame codec: decode 8 appends",
    "append: `1`": "Raft log index: appends",
    "lookup: `hits`": "Slab: hits",
}
OURS: Final = ("neuro", "cython", "slab")
BASELINES: Final = ("msgpack-python", "python", "sqlite", "dict")
Result = dict[str, Any]


def _name_case(result: Result, omitted: str = "") -> str:
    name, _, parameters = str(result["name"]).removeprefix("test_").partition("[")
    rest = f"-{parameters.removesuffix(']')}-".replace(f"-{omitted}-", "-").strip("-")
    return name.replace("_", " ") + (f": `{rest}`" if rest else "")


def _find_kind(result: Result) -> str:
    return next(kind for kind in (*BASELINES, *OURS) if f"-{kind}-" in f"-{result['param']}-")


def _format_us(result: Result) -> str:
    median_us = 1e6 * result["stats"]["median"]
    return f"{median_us:,.2f}" if median_us < 100 else f"{median_us:,.0f}"


def _format_spread(*results: Result) -> str:
    return f"{max(100 * each['stats']['iqr'] / each['stats']['median'] for each in results):.0f}"


def _pair_cases(results: list[Result]) -> Iterator[tuple[str, Result, str, Result]]:
    """Yield the name of a case, our result, and the name and the result of each baseline."""
    cases: defaultdict[str, dict[str, Result]] = defaultdict(dict)
    for result in results:
        kind = _find_kind(result)
        cases[_name_case(result, kind)][kind] = result
    for name, by_kind in cases.items():
        [ours] = (result for kind, result in by_kind.items() if kind in OURS)
        yield from ((name, ours, kind, by_kind[kind]) for kind in BASELINES if kind in by_kind)


def _group_suites(report: dict[str, Any]) -> dict[str, list[Result]]:
    suites: defaultdict[str, list[Result]] = defaultdict(list)
    for result in report["benchmarks"]:
        suites[Path(result["fullname"].partition("::")[0]).stem].append(result)
    return suites


def list_chart_panels(report: dict[str, Any]) -> dict[str, dict[str, float]]:
    """Return the median times in microseconds of `CHARTED_CASES`, in Cython and in Python."""
    suites = _group_suites(report)
    return {
        CHARTED_CASES[name]: {
            label: 1e6 * result["stats"]["median"]
            for label, result in (("Cython", ours), ("Python", other))
        }
        for suite in HOT_PATHS
        for name, ours, kind, other in _pair_cases(suites.get(suite, []))
        if name in CHARTED_CASES and kind.endswith("python")
    }


def render_hot_path(results: list[Result]) -> str:
    """Render each baseline beside our implementation of the same case."""
    rows = []
    for name, ours, kind, other in _pair_cases(results):
        speedup = other["stats"]["median"] / ours["stats"]["median"]
        times = _format_us(ours), kind, _format_us(other)
        rows.append([name, *times, f"{speedup:.2f}", _format_spread(ours, other)])
    head = ["Case", "Cython (µs)", "Baseline", "Baseline (µs)", "Speedup", "Spread (%)"]
    return render_table([head, *rows])


def render_suite(results: list[Result]) -> str:
    """Render the time of each case, and then the other metrics that the cases have recorded."""
    times = [[_name_case(each), _format_us(each), _format_spread(each)] for each in results]
    metrics = [
        [f"{_name_case(each)}, `{name}`", f"{value:,.0f}"]
        for each in results
        for name, value in each["extra_info"].items()
        if isinstance(value, int | float)
    ]
    tables = [render_table([["Case", "Median (µs)", "Spread (%)"], *times])]
    if metrics:
        tables.append(render_table([["Case and figure", "Value"], *metrics]))
    return "\n\n".join(tables)


def render(report: dict[str, Any]) -> str:
    """Render a section for each suite that has results."""
    suites = _group_suites(report)
    sections = [f"Measured on {report['datetime'][:10]}."]
    for name, title in (HOT_PATHS | OTHER_SUITES).items():
        if results := suites.pop(name, []):
            render_results = render_hot_path if name in HOT_PATHS else render_suite
            sections += [f"## {title}", render_results(results)]
    if suites:
        raise ValueError(f"suites without a title: {', '.join(suites)}")
    return "\n\n".join(sections)


if __name__ == "__main__":
    saved = json.loads(Path(sys.argv[1]).read_text(encoding="utf-8"))
    write_section("microbenchmarks.md", "results", render(saved))
    write_chart("microbenchmarks", "Median time in µs (lower is better)", list_chart_panels(saved))
