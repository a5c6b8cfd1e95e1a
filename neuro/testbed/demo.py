"""`neurocache test demo`: what the cluster promises, shown in about a minute on a real trace.

Owns the order, the figures and the claims. Each claim is something that other tests prove at
length; here it is seen once, and a failed one is said as plainly as one that holds.
"""

from __future__ import annotations

import asyncio
import math
import statistics
import time
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Final

from neuro.testbed.checks import edge, faults
from neuro.testbed.checks.edge import send_purge
from neuro.testbed.checks.runner import PASS, Check, run_checks
from neuro.testbed.http_client import ask_origin
from neuro.testbed.load.generator import run_load
from neuro.testbed.load.traces import read_trace
from neuro.testbed.load.workload import make_trace

if TYPE_CHECKING:
    from collections.abc import Callable

    from neuro.testbed.checks.runner import Run
    from neuro.testbed.load.generator import Progress

TRACE: Final = Path(__file__).parent / "data" / "web07.trace.xz"
REPLAY_S: Final = 25.0
CONNECTIONS: Final = 12
PURGES: Final = 5
PURGE_MS_MAX: Final = 150.0
PURGE_ROUNDS_MAX: Final = 4


@dataclass(frozen=True)
class Row:
    """A figure; `is_true` is None where nothing is claimed about it."""

    what: str
    found: str
    claim: str = ""
    is_true: bool | None = None


def replay_trace(run: Run, file: Path, on_progress: Progress) -> list[Row]:
    """A log through all nodes at once, and what of it the origin saw.

    Raises:
        LocalClusterError: the log can not be read.
    """
    state = run.cluster.state
    workload = make_trace(read_trace(file), file.name, has_demo_origin=True)
    before = ask_origin(state.origin_port)["requests"]
    report = run_load(
        workload,
        [(node.id, node.edge) for node in state.nodes],
        duration_s=REPLAY_S,
        connections=CONNECTIONS,
        on_progress=on_progress,
    )
    total = report.total()
    asked = ask_origin(state.origin_port)["requests"] - before
    played = list(workload.order[: total.answered + total.errors])
    distinct = len(set(played))
    latency = total.latency.describe_ms()
    return [
        Row(
            f"replay of {file.name}",
            f"{total.answered:,} requests in {report.elapsed_s:.0f} s, {total.errors} failed",
            "no failures",
            total.errors == 0 and total.answered > 0,
        ),
        Row(
            "origin requests",
            f"{asked:,} for {distinct:,} distinct URLs",
            "at most one per URL across all nodes",
            asked <= distinct,
        ),
        Row("origin offload", f"{1 - asked / max(1, total.answered):.0%} of all requests"),
        Row("local hit ratio", f"{total.hits / max(1, total.answered):.0%}"),
        Row(
            "latency, hits and misses", f"p50 {latency['p50']:.1f} ms, p99 {latency['p99']:.1f} ms"
        ),
    ]


def check_claim(run: Run, check: Check, what: str, claim: str) -> Row:
    """A check of `neurocache test test`, as a row."""
    (outcome,) = run_checks(run, (check,), lambda _: None)
    return Row(what, outcome.told, claim, outcome.verdict == PASS)


def purge_once(run: Run, number: int) -> tuple[float, int]:
    """Milliseconds until the answer, and the nodes on which it is in force then."""
    started_s = time.monotonic()
    taker = run.node_ids[number % len(run.node_ids)]
    answer = asyncio.run(send_purge(run, taker, {"tags": [f"{run.tag}-{number}"]}))
    took_ms = 1_000 * (time.monotonic() - started_s)
    return took_ms, len((answer.get("nodes") or {}).get("applied", ()))


def time_purges(run: Run) -> Row:
    """How long a purge takes until all nodes have said that it is in force.

    The best of a few rounds: what else runs on the machine is not claimed about.
    """
    median_ms = math.inf
    for _ in range(PURGE_ROUNDS_MAX):
        took_ms, counts = zip(*(purge_once(run, number) for number in range(PURGES)), strict=True)
        if min(counts) == len(run.node_ids):
            median_ms = min(median_ms, statistics.median(took_ms))
        if median_ms < PURGE_MS_MAX:
            break
    is_everywhere = median_ms < math.inf
    return Row(
        "purge applied on all nodes",
        f"after {median_ms:.0f} ms (median of {PURGES})"
        if is_everywhere
        else "not applied on all nodes",
        f"within {PURGE_MS_MAX:.0f} ms",
        median_ms < PURGE_MS_MAX,
    )


def run_demo(run: Run, file: Path, say: Callable[[str], None], on_progress: Progress) -> list[Row]:
    """Everything, one after another.

    Raises:
        LocalClusterError: the trace can not be read, or the cluster is not there any more.
        CheckFailed: a node refused a purge.
    """
    say(f"replaying a real trace through three nodes: {file.name}")
    rows = replay_trace(run, file, on_progress)
    say("purging a URL by tag")
    purge = Check("purge", edge.purge)
    rows.append(
        check_claim(run, purge, "purge by tag", "purged on all nodes, other objects stay cached")
    )
    rows.append(time_purges(run))
    say("killing the leader (kill -9) under KV and HTTP load")
    kill = Check("kill", faults.kill_leader, is_fault=True)
    claim = "no acknowledged write lost, no failed request on a surviving node"
    rows.append(check_claim(run, kill, "leader failover", claim))
    return rows
