"""How well requests are foreseen, and what that is worth to a cache.

Run: `python -m bench.prediction.run --traces DIR [--log ACCESS_LOG] [--json FILE] [--write]`. Owns
the order of the measurements. Never: their protocols (next_request.py, parameter_grid.py) or the
page's words (report.py). `--traces` names the folder with the public logs; `--log` takes any access
log that `ctl model train` takes. Without either it measures a site that it makes up, which proves
that it runs.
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
"""A sixth of the work: one cache size and one budget."""
MADE_UP = SHORT | {"lifetimes_s": (300,)}


def measure(trace: traces.Trace, parts: str, **grid: Any) -> dict[str, Any]:
    """Both parts for one trace; without a clock lifetimes mean nothing, and there is only one."""
    print(f"{trace.name}: {len(trace.requests)} requests", file=sys.stderr, flush=True)
    result: dict[str, Any] = {"name": trace.name}
    if parts != "cache":
        result["next"] = next_request.measure(trace)
    if parts != "next" and trace.has_clock:
        result["cache"] = parameter_grid.measure(trace, **grid)
    return result


def main(arguments: list[str] | None = None) -> int:
    """Entry point."""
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
