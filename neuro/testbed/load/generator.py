"""Load generator: runs worker processes against nodes and aggregates their statistics.

With a fixed request rate, latency is measured from each request's scheduled time, so a stalled
server cannot hide its delay (coordinated omission). Without a rate, it is measured from the time
the request is sent.
"""

from __future__ import annotations

import contextlib
import json
import queue
import subprocess
import threading
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Final

import msgpack

from neuro.testbed.detached_processes import program_environment
from neuro.testbed.errors import LocalClusterError
from neuro.testbed.load.stats import NodeStats
from neuro.testbed.load.worker import Job
from neuro.testbed.load.workload import KV_MARKER
from neuro.util.own_command import program_command

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from neuro.testbed.load.workload import Workload

    Progress = Callable[[int, int], None]
    """Callback that receives the numbers of responses and failures so far."""

TIMEOUT_MS: Final = 10_000
SATURATED_UTILIZATION: Final = 0.9
_GRACE_S: Final = 30.0
_STEP_S: Final = 0.2


@dataclass
class LoadReport:
    """The parameters and per-node results of one load run."""

    workload: str
    description: str
    connections: int
    workers: int
    target_rate: float
    elapsed_s: float = 0.0
    unsent: int = 0
    utilization: float = 0.0
    """Share of the time, 0 to 1, in which the busiest worker was running or waiting for a CPU."""
    nodes: list[NodeStats] = field(default_factory=list)

    @property
    def is_generator_saturated(self) -> bool:
        """Whether the load generator, rather than the nodes, limited the results."""
        return self.utilization >= SATURATED_UTILIZATION

    def total(self) -> NodeStats:
        """Return the statistics summed over all nodes, with node ID 0."""
        combined = NodeStats(0)
        for each in self.nodes:
            combined.responses += each.responses
            combined.hits += each.hits
            combined.bytes += each.bytes
            combined.refused_connections += each.refused_connections
            for name, count in each.failed.items():
                combined.failed[name] = combined.failed.get(name, 0) + count
            combined.latency.merge(each.latency)
        if self.unsent:
            combined.failed["unsent"] = self.unsent
        return combined

    def to_document(self) -> dict[str, Any]:
        """Return the report as a JSON-serializable dict."""
        return {
            "schema_version": 2,
            "workload": self.workload,
            "description": self.description,
            "connections": self.connections,
            "workers": self.workers,
            "target_rate": self.target_rate or None,
            "latency_from": "due" if self.target_rate else "sent",
            "elapsed_s": round(self.elapsed_s, 3),
            "generator_utilization": round(self.utilization, 2),
            "generator_saturated": self.is_generator_saturated,
            "total": self.describe(self.total()),
            "nodes": [self.describe(each) for each in self.nodes],
        }

    def describe(self, stats: NodeStats) -> dict[str, Any]:
        """Return throughput, hit ratio, errors and latency of one node or the total, for JSON."""
        responses, elapsed_s = stats.responses, self.elapsed_s or 1.0
        return {
            "node": stats.node or None,
            "requests": responses,
            "rate": round(responses / elapsed_s, 1),
            "hit_ratio": round(stats.hits / responses, 4) if responses else None,
            "bytes_per_s": round(stats.bytes / elapsed_s),
            "errors": stats.errors,
            "failed": {name: count for name, count in stats.failed.items() if count},
            "refused_connections": stats.refused_connections,
            "latency_ms": stats.latency.describe_ms(),
        }


def run_load(
    workload: Workload,
    targets: Sequence[tuple[int, int]],
    *,
    duration_s: float,
    connections: int,
    workers: int = 1,
    rate_per_s: float = 0.0,
    warm_s: float = 0.0,
    timeout_ms: int = TIMEOUT_MS,
    on_progress: Progress = lambda *_: None,
) -> LoadReport:
    """Run `workload` against nodes, and return once every request has completed or timed out.

    Args:
        targets: (node ID, port) of each node.
        connections: Total number of connections over all workers.
        rate_per_s: Total request rate; 0 sends as fast as possible.
        warm_s: Initial period that is excluded from the results.

    Raises:
        LocalClusterError: A worker process failed.
    """
    workers = min(workers, connections)
    report = LoadReport(workload.name, workload.description, connections, workers, rate_per_s)
    report.nodes = [NodeStats(node) for node, _ in targets]
    jobs = []
    for number in range(workers):
        # Each worker starts at a different node, which spreads connections evenly over the nodes.
        offset = number % len(targets)
        ports = [port for _, port in (*targets[offset:], *targets[:offset])]
        jobs.append(
            Job(
                ports=ports,
                requests=workload.requests,
                order=workload.order[number::workers].tolist(),
                connections=connections // workers + (number < connections % workers),
                is_looping=workload.is_looping,
                marker=KV_MARKER if workload.is_kv else b"",
                timeout_s=timeout_ms / 1_000,
                duration_s=duration_s,
                rate_per_s=rate_per_s / workers,
                warm_s=warm_s,
            )
        )
    limit_s = duration_s + warm_s + timeout_ms / 1_000 + _GRACE_S
    for number, stats in enumerate(_run_workers(jobs, limit_s, on_progress)):
        offset = number % len(targets)
        rows = [*report.nodes[offset:], *report.nodes[:offset]]
        for row, values in zip(rows, stats["targets"], strict=True):
            row.add(values)
        report.utilization = max(report.utilization, stats["utilization"])
        report.unsent += stats["unsent"]
        report.elapsed_s = max(report.elapsed_s, stats["elapsed_s"])
    return report


def _run_workers(
    jobs: Sequence[Job], limit_s: float, on_progress: Progress
) -> list[dict[str, Any]]:
    """Run one worker process per job, and return their statistics in the same order."""
    lines: queue.Queue[tuple[int, dict[str, Any] | None]] = queue.Queue()
    args = [*program_command(), "test", "role", "load"]
    processes = [
        subprocess.Popen(
            args, stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=program_environment()
        )
        for _ in jobs
    ]
    readers = []
    try:
        for number, (process, job) in enumerate(zip(processes, jobs, strict=True)):
            reader = threading.Thread(target=_feed, args=(number, process, job, lines))
            reader.start()
            readers.append(reader)
        return _gather(lines, len(jobs), limit_s, on_progress)
    finally:
        for process in processes:
            process.kill()
            process.wait()
        for reader in readers:
            reader.join()


def _feed(
    number: int,
    process: subprocess.Popen[bytes],
    job: Job,
    lines: queue.Queue[tuple[int, dict[str, Any] | None]],
) -> None:
    """Send a worker its job and queue each JSON line that it prints, followed by None at EOF."""
    with contextlib.suppress(OSError, ValueError):
        if process.stdin is not None and process.stdout is not None:
            with process.stdin as pipe:
                pipe.write(msgpack.packb(vars(job)))
            with process.stdout as output:
                for line in output:
                    lines.put((number, json.loads(line)))
    lines.put((number, None))


def _gather(
    lines: queue.Queue[tuple[int, dict[str, Any] | None]],
    count: int,
    limit_s: float,
    on_progress: Progress,
) -> list[dict[str, Any]]:
    stats: dict[int, dict[str, Any]] = {}
    progress = [(0, 0)] * count
    elapsed_s = 0.0
    while len(stats) < count:
        try:
            number, document = lines.get(timeout=_STEP_S)
        except queue.Empty:
            elapsed_s += _STEP_S
            if elapsed_s > limit_s:
                raise LocalClusterError("a load generator worker did not finish in time") from None
            continue
        if number in stats:  # A finished worker has closed its output.
            continue
        if document is None:
            raise LocalClusterError(f"load generator worker {number + 1} exited without results")
        if "stats" in document:
            stats[number] = document["stats"]
            continue
        progress[number] = (document["responses"], document["failed"])
        on_progress(sum(each[0] for each in progress), sum(each[1] for each in progress))
    return [stats[number] for number in range(count)]
