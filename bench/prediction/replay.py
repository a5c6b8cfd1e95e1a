"""Validates the simulated cache against a real node on the same access log.

Run `python -m bench.prediction.replay ACCESS_LOG [--ttl SECONDS] [--speed N] [--json FILE]`. Both
caches are large enough for all objects; eviction is covered by parameter_grid.py and the node's
tests. The run takes the log's duration divided by the speed.
"""

from __future__ import annotations

import argparse
import json
import sys
import tempfile
from pathlib import Path
from typing import Any

from bench.prediction import parameter_grid, traces
from neuro.testbed.prefetch_replay_comparison import (
    LATE_S_MAX,
    ReplayOptions,
    plan_replay,
    replay,
    to_document,
)

POINTS_MAX = 2.0
"""Maximum difference in hit ratio. A larger one means that the simulator or the node is wrong."""
COMPARED = tuple(
    method
    for method in parameter_grid.METHODS
    if method.name == "none" or (method.name == "ours" and method.budget == 0.10)
)


def compare(log: Path, options: ReplayOptions) -> dict[str, Any]:
    """Return the simulated and real hit ratios, with and without prediction, in percent."""
    lifetimes_s = (round(options.ttl_s),)
    simulated = parameter_grid.measure(traces.load_log(log), lifetimes_s, (1.0,), COMPARED)
    print("simulated; now two nodes", file=sys.stderr, flush=True)
    with tempfile.TemporaryDirectory() as directory:
        sides, late_s = replay(plan_replay(log, options), options, Path(directory))
    replayed = to_document(sides, options, late_s)
    rows = []
    for row, side in zip(simulated, replayed["runs"], strict=True):
        expected, found = 100 * row["hit_ratio"], 100 * side["hit_ratio"]
        rows.append(
            {
                "prediction": side["prediction"],
                "simulated": round(expected, 1),
                "node": round(found, 1),
                "apart": round(found - expected, 1),
            }
        )
    return {"rows": rows, "simulated": simulated, "replayed": replayed}


def main(arguments: list[str] | None = None) -> int:
    """Run the comparison. Return 1 if the hit ratios differ too much."""
    parser = argparse.ArgumentParser(prog="bench.prediction.replay", description=__doc__)
    parser.add_argument("log", type=Path, metavar="ACCESS_LOG")
    parser.add_argument("--ttl", type=float, default=300.0, help="TTL of all objects in seconds")
    parser.add_argument("--speed", type=float, default=0.0, help="replay speed factor")
    parser.add_argument("--latency", type=int, default=50, help="origin latency in milliseconds")
    parser.add_argument("--json", type=Path, help="write all results to this JSON file")
    options = parser.parse_args(arguments)
    wanted = ReplayOptions(options.ttl, options.latency, options.speed)
    result = compare(options.log, wanted)
    for row in result["rows"]:
        print("prediction {prediction:3}: simulated {simulated} %, node {node} %".format(**row))
    late_s = result["replayed"]["late_s"]
    if late_s > LATE_S_MAX:
        print(f"requests came {late_s} s late: this machine is too busy, or `--speed` too high")
    if options.json:
        options.json.write_text(json.dumps(result, indent=1) + "\n")
    return int(any(abs(row["apart"]) > POINTS_MAX for row in result["rows"]))


if __name__ == "__main__":
    sys.exit(main())
