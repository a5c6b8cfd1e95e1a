"""Compares the PPO actor with the formula on public logs, in the simulator and in the real slab.

Run `python -m bench.eviction.run --traces DIR`. The results do not depend on the load of the host.
The reference is the policy of version 0.3, whose figures for the same workloads are in
previous.json. The exit code is 1 if a target is missed. docs/benchmarks/eviction.md has the
results.
"""

from __future__ import annotations

import argparse
import json
import random
import sys
from itertools import product
from pathlib import Path
from typing import TYPE_CHECKING, Final

import numpy as np

from bench.eviction.workloads import LOGS, METRICS, Workload, load_workload, make_workload
from bench.prediction.log_formats import read_log
from bench.results import write_section
from neuro import native
from neuro.learning.eviction.traces import Scenario, count_distinct_bytes, simulate
from tests.engine.slab import traffic_changes
from tests.engine.slab.slab_driver import store_fetched

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from numpy.typing import NDArray

    from neuro.learning.eviction.traces import Goal

DAY_S: Final = 86_400
CELLS: Final = tuple(product((0.01, 0.1), ((600, DAY_S), (DAY_S, 30 * DAY_S))))
"""The cache's share of the distinct bytes, and the TTLs of pages and of other objects."""
SLAB_MIB: Final = {
    "wordpress-2016": (64, 128),
    "cran": (256, 2_048),
    "semicomplete": (64,),
    "scarab": (128,),
    "youtube": (64,),
    "web07": (64,),
}
COST_CHANGES_MAX: Final = {"mean": -3.7, "nasa": -11, "wordpress-2016": -6}
"""Targets for PPO in the simulator, in percent. No log may exceed `WORST_CHANGE_MAX`."""
WORST_CHANGE_MAX: Final = 0.5
MEAN_CHANGE_MAX: Final = -3
"""The target for the formula in the simulator, and for PPO in the slab."""
_OBJECT_HEADER_BYTES: Final = 128
_COST, _BYTES = METRICS.index("cost"), METRICS.index("bytes")

Scores = list[list[float]]
"""The `METRICS` of each cell."""


def simulate_cells(workload: Workload, goal: Goal, weights: bytes | None) -> Scores:
    """Replay a workload in the simulator, once for each of `CELLS`."""
    total_bytes = count_distinct_bytes(workload.requests)
    scenarios = (
        Scenario(workload.with_ttls(*ttls_s), int(share * total_bytes), goal)
        for share, ttls_s in CELLS
    )
    return [workload.score(simulate(scenario, weights)) for scenario in scenarios]


def replay_in_slab(workload: Workload, mebibytes: int, weights: bytes | None) -> list[float]:
    """Replay a workload in a real slab, as the edge uses it. Nothing expires."""
    slab, hits = native.Slab(mebibytes << 20, hash_key=(1, 2)), []
    slab.set_policy("latency", weights)
    length_max = (mebibytes << 20) // 4
    for number, size, _, _, fetch_time_us, kind, _ in workload.requests.tolist():
        key, length = b"/%d" % number, size - _OBJECT_HEADER_BYTES
        hits.append((found := slab.acquire(key)) is not None)
        if found is not None:
            found.release()
        elif length <= length_max and slab.admit(
            key, size, fetch_time_us=fetch_time_us, lifetime_s=1 << 30, kind=kind
        ) in ("ordinary", "popular"):
            store_fetched(slab, key, length, fetch_time_us, kind)
    slab.close()
    return workload.score(np.array(hits))


def compare(scores: Scores, reference: Scores) -> NDArray[np.float64]:
    """Return the mean change of each metric over the cells, in percent."""
    changes: NDArray[np.float64] = 100 * (np.array(scores) / reference - 1).mean(0)
    return changes


def format_table(title: str, rows: Mapping[str, NDArray[np.float64]]) -> str:
    """Return a table of changes [policy, metric], for the formula and then for PPO."""
    names = ("Miss cost", "Waiting time", "Misses", "Missed bytes")
    lines = [f"| {title} | {' | '.join(f'{name}: formula | PPO' for name in names)} |"]
    lines.append("|---|" + "---:|" * 2 * len(names))
    for name, changes in rows.items():
        lines.append(f"| {name} | {' | '.join(f'{value:+.1f}' for value in changes.T.flat)} |")
    return "\n".join(lines)


def measure(directory: Path, actor: bytes) -> dict[str, dict[str, NDArray[np.float64]]]:
    """Return the changes [policy, metric] by table and row."""
    previous = json.loads(Path(__file__).with_name("previous.json").read_text(encoding="utf-8"))
    tables: dict[str, dict[str, NDArray[np.float64]]] = {"latency": {}, "bytes": {}, "slab": {}}
    goals: tuple[Goal, ...] = ("latency", "bytes")
    for name in LOGS:
        workload = load_workload(name, directory)
        for goal in goals:
            runs = (simulate_cells(workload, goal, weights) for weights in (None, actor))
            tables[goal][name] = np.stack([compare(each, previous[goal][name]) for each in runs])
        for size in SLAB_MIB.get(name, ()):
            row = f"{name}, {size} MiB"
            runs = ([replay_in_slab(workload, size, weights)] for weights in (None, actor))
            tables["slab"][row] = np.stack([compare(each, previous["slab"][row]) for each in runs])
    for rows in tables.values():
        rows["mean"] = np.mean(list(rows.values()), 0)
    return tables


def measure_recovery(actor: bytes) -> tuple[str, float]:
    """Return a table of the misses after each change of traffic, and the highest ratio to LRU."""
    lines, ratios = ["| Change | LRU | Formula | PPO |", "|---|---:|---:|---:|"], []
    for name, make_change in traffic_changes.CHANGES.items():
        change = make_change(random.Random(2))
        lru = traffic_changes.count_lru_misses(change)
        own = [traffic_changes.count_slab_misses(change, weights) for weights in (None, actor)]
        cells = " | ".join(f"{count:,} ({count / lru:.1f})" for count in own)
        lines.append(f"| {name} | {lru:,} | {cells} |")
        ratios.append(max(own) / lru)
    return "\n".join(lines), max(ratios)


def check_targets(tables: dict[str, dict[str, NDArray[np.float64]]]) -> Iterator[tuple[str, bool]]:
    """Yield each target, and whether it is met."""
    for name, changes in tables["latency"].items():
        limit = COST_CHANGES_MAX.get(name, WORST_CHANGE_MAX)
        yield f"{name}: PPO changes the miss cost by at most {limit}%", changes[1, _COST] <= limit
    formula, actor = tables["latency"]["mean"][:, _COST]
    yield "the formula meets its target in the simulator", formula <= MEAN_CHANGE_MAX
    yield "PPO beats the formula in the simulator", actor < formula
    formula, actor = tables["slab"]["mean"][:, _COST]
    yield "PPO meets its target in the slab", actor <= MEAN_CHANGE_MAX
    yield "PPO is no worse than the formula in the slab", actor <= formula
    yield "the goal `bytes` misses no more bytes", tables["bytes"]["mean"][1, _BYTES] <= 0


def main(arguments: list[str] | None = None) -> int:
    """Run the benchmark from the command line, and return the exit code."""
    parser = argparse.ArgumentParser(prog="bench.eviction.run", description=__doc__)
    source = parser.add_mutually_exclusive_group(required=True)
    source.add_argument("--traces", type=Path, help="directory with the public traces")
    source.add_argument("--log", type=Path, help="compare PPO with the formula on an access log")
    parser.add_argument("--weights", type=Path, help="an actor to use instead of the shipped one")
    parser.add_argument("--write", action="store_true", help="update the page")
    options = parser.parse_args(arguments)
    actor = (
        options.weights.read_bytes() if options.weights else native.pretrained_eviction_weights()
    )
    if options.log:
        workload = make_workload(list(read_log(options.log)))
        changes = compare(*(simulate_cells(workload, "latency", each) for each in (actor, None)))
        print("PPO against the formula:", *map("{} {:+.1f}%".format, METRICS, changes))
        return 0
    tables = measure(options.traces, actor)
    texts = {name: format_table("Log", rows) for name, rows in tables.items()}
    texts["recovery"], lru_ratio = measure_recovery(actor)
    for name, text in texts.items():
        print(f"{name}:", text, sep="\n")
        if options.write:
            write_section("eviction.md", name, text)
    missed = [target for target, is_met in check_targets(tables) if not is_met]
    if lru_ratio > traffic_changes.LRU_RATIO_MAX:
        missed.append("the misses after a change of traffic are close to those of LRU")
    print(*(f"MISSED: {target}" for target in missed), sep="\n")
    return int(bool(missed))


if __name__ == "__main__":
    sys.exit(main())
