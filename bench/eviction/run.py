"""Compares the PPO actor with the formula on public logs, in the simulator and in the real slab.

Run `python -m bench.eviction.run --traces DIR`. The results do not depend on the load of the host.
The reference is an exact LRU cache. The exit code is 1 if a target is missed.
docs/benchmarks/eviction.md has the results.
"""

from __future__ import annotations

import argparse
import random
import sys
from collections import OrderedDict
from itertools import product
from pathlib import Path
from typing import TYPE_CHECKING, Final

import numpy as np

from bench.eviction.workloads import LOGS, METRICS, Workload, load_workload, make_workload
from bench.prediction.log_formats import read_log
from bench.results import write_section
from neuro import native
from neuro.features.learning.eviction.traces import Scenario, count_distinct_bytes, simulate
from tests.engine.slab import traffic_changes
from tests.engine.slab.slab_driver import store_fetched

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from numpy.typing import NDArray

    from neuro.features.learning.eviction.traces import Goal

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
COST_CHANGES_MAX: Final = {
    "nasa": -26.6,
    "nasa-august": -25.9,
    "wordpress-2016": -10.9,
    "epa": -21.4,
    "cran": -12.5,
    "semicomplete": -0.5,
    "scarab": -5.3,
    "youtube": -6.2,
    "web07": -6.4,
    "mean": -13.2,
}
"""Regression limits for PPO in the simulator, as changes from LRU in percent."""
WAIT_CHANGE_MAX: Final = -17.3
"""This is 90% of the mean gain that PPO has without a price on bytes."""
IMPROVED_LOGS_MIN: Final = 8
"""Logs on which PPO must have less waiting time and fewer missed bytes than LRU."""
FORMULA_CHANGE_MAX: Final = -13
SLAB_CHANGE_MAX: Final = -9
BYTES_CHANGE_MAX: Final = -6
_FOREVER_S: Final = 1 << 30
_OBJECT_HEADER_BYTES: Final = 128
_COST, _WAIT, _BYTES = map(METRICS.index, ("cost", "wait", "bytes"))

Scores = list[list[float]]
"""The `METRICS` of each cell."""


def list_scenarios(workload: Workload, goal: Goal = "latency") -> list[Scenario]:
    """Return a workload with the cache size and the TTLs of each of `CELLS`."""
    total_bytes = count_distinct_bytes(workload.requests)
    return [
        Scenario(workload.with_ttls(*ttls_s), int(share * total_bytes), goal)
        for share, ttls_s in CELLS
    ]


def simulate_cells(workload: Workload, goal: Goal, weights: bytes | None) -> Scores:
    """Replay a workload in the simulator, once for each of `CELLS`."""
    return [workload.score(simulate(each, weights)) for each in list_scenarios(workload, goal)]


def simulate_lru_cells(workload: Workload) -> Scores:
    """Replay a workload in an LRU cache, once for each of `CELLS`."""
    return [workload.score(simulate_lru(each)) for each in list_scenarios(workload)]


def simulate_lru(scenario: Scenario) -> NDArray[np.bool_]:
    """Return for each request whether it is a hit in an LRU cache without unused space."""
    cached: OrderedDict[int, tuple[int, int]] = OrderedDict()  # Sizes and expiry times.
    used_bytes, hits = 0, []
    for key, size, now_s, ttl_s, *_ in scenario.requests.tolist():
        old_size, expires_s = cached.pop(key, (0, 0))
        hits.append(is_hit := now_s < expires_s)
        if size <= scenario.capacity_bytes:
            cached[key] = size, expires_s if is_hit else now_s + ttl_s
            used_bytes += size - old_size
        while used_bytes > scenario.capacity_bytes:
            used_bytes -= cached.popitem(last=False)[1][0]
    return np.array(hits)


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
            key, size, fetch_time_us=fetch_time_us, lifetime_s=_FOREVER_S, kind=kind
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
    tables: dict[str, dict[str, NDArray[np.float64]]] = {"latency": {}, "bytes": {}, "slab": {}}
    goals: tuple[Goal, ...] = ("latency", "bytes")
    for name in LOGS:
        workload = load_workload(name, directory)
        lru = simulate_lru_cells(workload)
        for goal in goals:
            runs = (simulate_cells(workload, goal, weights) for weights in (None, actor))
            tables[goal][name] = np.stack([compare(each, lru) for each in runs])
        for size in SLAB_MIB.get(name, ()):
            row = f"{name}, {size} MiB"
            scenario = Scenario(workload.with_ttls(_FOREVER_S, _FOREVER_S), size << 20)
            lru = [workload.score(simulate_lru(scenario))]
            runs = ([replay_in_slab(workload, size, weights)] for weights in (None, actor))
            tables["slab"][row] = np.stack([compare(each, lru) for each in runs])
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
        cells = " | ".join(f"{count:,}" for count in own)
        lines.append(f"| {name} | {lru:,} | {cells} |")
        ratios.append(max(own) / lru)
    return "\n".join(lines), max(ratios)


def check_targets(tables: dict[str, dict[str, NDArray[np.float64]]]) -> Iterator[tuple[str, bool]]:
    """Yield each target, and whether it is met."""
    for name, changes in tables["latency"].items():
        limit = COST_CHANGES_MAX[name]
        yield f"{name}: PPO changes the miss cost by at most {limit}%", changes[1, _COST] <= limit
    improved = [name for name in LOGS if tables["latency"][name][1, [_WAIT, _BYTES]].max() < 0]
    yield "PPO has less waiting and fewer missed bytes than LRU", len(improved) >= IMPROVED_LOGS_MIN
    wait = tables["latency"]["mean"][1, _WAIT]
    yield "PPO meets its target for the waiting time", wait <= WAIT_CHANGE_MAX
    formula, actor = tables["latency"]["mean"][:, _COST]
    yield "the formula meets its target in the simulator", formula <= FORMULA_CHANGE_MAX
    yield "PPO beats the formula in the simulator", actor < formula
    formula, actor = tables["slab"]["mean"][:, _COST]
    yield "PPO meets its target in the slab", actor <= SLAB_CHANGE_MAX
    yield "PPO is no worse than the formula in the slab", actor <= formula
    yield (
        "the goal `bytes` meets its target",
        tables["bytes"]["mean"][1, _BYTES] <= BYTES_CHANGE_MAX,
    )


def main(arguments: list[str] | None = None) -> int:
    """Run the benchmark from the command line, and return the exit code."""
    parser = argparse.ArgumentParser(prog="bench.eviction.run", description=__doc__)
    source = parser.add_mutually_exclusive_group(required=True)
    source.add_argument("--traces", type=Path, help="directory with the public traces")
    source.add_argument("--log", type=Path, help="compare PPO with the formula on an access log")
    parser.add_argument("--weights", type=Path, help="an actor to use instead of the shipped one")
    parser.add_argument("--check", action="store_true", help="exit with 1 if a target is missed")
    parser.add_argument("--write", action="store_true", help="update the page")
    options = parser.parse_args(arguments)
    actor = (
        options.weights.read_bytes() if options.weights else native.pretrained_eviction_weights()
    )
    if options.log:
        workload = make_workload(list(read_log(options.log)))
        changes = compare(*(simulate_cells(workload, "latency", each) for each in (actor, None)))
        print(
            "PPO against the formula:", *map("{} {:+.1f}%".format, METRICS, changes, strict=False)
        )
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
    return int(options.check and bool(missed))


if __name__ == "__main__":
    sys.exit(main())
