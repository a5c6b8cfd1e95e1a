"""Prediction benchmark: next-request accuracy, and the effect of prefetching on a cache.

Run `python -m bench.prediction.run --traces DIR [--log ACCESS_LOG] [--json FILE]
[--write]`. `--traces` is the directory of public logs, and `--log` accepts any access log that `ctl
predict model train` does. Without either, a synthetic site is used as a smoke test. The
measurements are in next_request.py and parameter_grid.py.
"""

from __future__ import annotations

import argparse
import json
import sys
from pathlib import Path
from typing import Any

from bench.prediction import next_request, parameter_grid, report, traces
from bench.results import PAGES, load_results, save_results

SHORT = {"shares": (0.1,), "compared": parameter_grid.SHORT_METHODS}
"""A reduced grid with one cache size and one budget, which takes 1/6 of the time."""
MADE_UP = SHORT | {"lifetimes_s": (300,)}


def measure(trace: traces.Trace, parts: str, **grid: Any) -> dict[str, Any]:
    """Measure accuracy and cache benefit on a trace. Without timestamps, TTLs are not varied."""
    print(f"{trace.name}: {len(trace.requests)} requests", file=sys.stderr, flush=True)
    result: dict[str, Any] = {"name": trace.name}
    if parts != "cache":
        result["next"] = next_request.measure(trace)
    if parts != "next" and trace.has_clock:
        result["cache"] = parameter_grid.measure(trace, **grid)
    return result


def main(arguments: list[str] | None = None) -> int:
    """Run the benchmark from the command line and return the exit code."""
    parser = argparse.ArgumentParser(prog="bench.prediction.run", description=__doc__)
    parser.add_argument("--traces", type=Path, help="directory with the public traces")
    parser.add_argument("--only", nargs="*", default=[], help="names of traces")
    parser.add_argument("--log", type=Path, action="append", default=[], help="an access log")
    parser.add_argument("--part", choices=("both", "next", "cache"), default="both")
    parser.add_argument("--short", action="store_true", help="one cache size and budget")
    parser.add_argument("--json", type=Path, help="write all results to this JSON file")
    parser.add_argument(
        "--write",
        action="store_true",
        help="write docs/benchmarks/prediction.md, including earlier results from this host",
    )
    options = parser.parse_args(arguments)
    found = []
    if options.traces:
        names = options.only or list(traces.SOURCES)
        found = [traces.load(name, options.traces) for name in names]
    found += [traces.load_log(log) for log in options.log]
    grid = (SHORT if options.short else {}) if found else MADE_UP
    results = [measure(trace, options.part, **grid) for trace in found or [traces.generated()]]
    print(report.render(results))
    if options.json:
        options.json.write_text(_as_json(results))
    if options.write:
        together = report.merge(load_results("prediction") or [], results)
        save_results("prediction", together)
        (PAGES / "prediction.md").write_text(report.render(together))
    return 0


def _as_json(results: list[dict[str, Any]]) -> str:
    return json.dumps(results, indent=1) + "\n"


if __name__ == "__main__":
    sys.exit(main())
