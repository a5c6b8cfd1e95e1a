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

from neuro.testbed.detached_processes import program_command, program_environment
from neuro.testbed.errors import LocalClusterError
from neuro.testbed.load.worker import encode_job
from neuro.testbed.load.workload import KV_MARKER

if TYPE_CHECKING:
    from collections.abc import Mapping

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

    from neuro.testbed.load.workload import Workload

    Progress = Callable[[int, int], None]
    """Callback that receives the numbers of responses and failures so far."""

TIMEOUT_MS: Final = 10_000
MAX_RATE_DURATION_S: Final = 1.0
_GRACE_S: Final = 30.0
_STEP_S: Final = 0.2
SUB_BITS: Final = 7
BUCKET_COUNT: Final = 38 << SUB_BITS
"""Covers latencies up to 2^44 ns (about 5 hours). Larger values go into the last bucket."""
_NS_PER_MS: Final = 1e6


def bucket_index(ns: int) -> int:
    """Return the index of the log-linear histogram bucket for a latency in nanoseconds."""
    ns = max(0, ns)
    shift = ns.bit_length() - (SUB_BITS + 1)
    if shift <= 0:
        return ns
    return min((shift << SUB_BITS) + (ns >> shift), BUCKET_COUNT - 1)


def bucket_upper_bound_ns(bucket: int) -> int:
    """Return the largest latency, in nanoseconds, that falls into `bucket`."""
    if bucket < 2 << SUB_BITS:
        return bucket
    shift = (bucket >> SUB_BITS) - 1
    return (((bucket - (shift << SUB_BITS)) + 1) << shift) - 1


class Histogram:
    """A log-linear latency histogram in nanoseconds. The sum and the maximum are exact."""

    def __init__(self) -> None:
        self.counts: dict[int, int] = {}
        self.count = 0
        self.sum_ns = 0
        self.longest_ns = 0

    def record(self, ns: int) -> None:
        """Add one latency sample, in nanoseconds."""
        bucket = bucket_index(ns)
        self.counts[bucket] = self.counts.get(bucket, 0) + 1
        self.count += 1
        self.sum_ns += ns
        self.longest_ns = max(self.longest_ns, ns)

    def add(self, counts: Mapping[int, int], *, sum_ns: int, longest_ns: int) -> None:
        """Add the per-bucket counts, sum and maximum of a histogram with the same bucket layout."""
        for bucket, count in counts.items():
            self.counts[bucket] = self.counts.get(bucket, 0) + count
            self.count += count
        self.sum_ns += sum_ns
        self.longest_ns = max(self.longest_ns, longest_ns)

    def merge(self, other: Histogram) -> None:
        """Add all samples of `other` to this histogram, in place."""
        self.add(other.counts, sum_ns=other.sum_ns, longest_ns=other.longest_ns)

    def percentile_ns(self, percent: float) -> int:
        """Return the latency at percentile `percent` (0 to 100), or 0 if there are no samples."""
        wanted = max(1, -(-self.count * percent // 100))
        seen = 0
        for bucket in sorted(self.counts):
            seen += self.counts[bucket]
            if seen >= wanted:
                return min(bucket_upper_bound_ns(bucket), self.longest_ns)
        return self.longest_ns

    @property
    def mean_ns(self) -> float:
        """The mean latency in nanoseconds, or 0 if there are no samples."""
        return self.sum_ns / self.count if self.count else 0.0

    def describe_ms(self) -> dict[str, float]:
        """Return latency statistics in milliseconds, keyed `p50` to `p99.99`, `max` and `mean`."""
        names = {"p50": 50.0, "p90": 90.0, "p99": 99.0, "p99.9": 99.9, "p99.99": 99.99}
        values = {name: self.percentile_ns(percent) / _NS_PER_MS for name, percent in names.items()}
        values["max"] = self.longest_ns / _NS_PER_MS
        values["mean"] = self.mean_ns / _NS_PER_MS
        return {name: round(value, 4) for name, value in values.items()}


@dataclass
class NodeStats:
    """Response, hit, byte and error counts and the latency histogram of one node under load."""

    node: int
    responses: int = 0
    hits: int = 0
    bytes: int = 0
    refused_connections: int = 0
    failed: dict[str, int] = field(default_factory=dict)
    latency: Histogram = field(default_factory=Histogram)

    def add(self, values: dict[str, Any]) -> None:
        """Add the statistics that one worker process reported for this node."""
        self.responses += values["responses"]
        self.hits += values["hits"]
        self.bytes += values["bytes"]
        self.refused_connections += values["refused"]
        for name, count in values["failed"].items():
            self.failed[name] = self.failed.get(name, 0) + count
        counts = {int(bucket): count for bucket, count in values["counts"].items()}
        self.latency.add(counts, sum_ns=values["sum_ns"], longest_ns=values["longest_ns"])

    @property
    def errors(self) -> int:
        """The total number of failed requests."""
        return sum(self.failed.values())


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
    ceiling_per_s: float = 0.0
    nodes: list[NodeStats] = field(default_factory=list)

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
            "generator_ceiling_per_s": round(self.ceiling_per_s),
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
            {
                "ports": ports,
                "requests": workload.requests,
                "order": workload.order[number::workers].tobytes(),
                "connections": connections // workers + (number < connections % workers),
                "is_looping": workload.is_looping,
                "marker": KV_MARKER if workload.is_kv else b"",
                "timeout_ms": timeout_ms,
                "duration_s": duration_s,
                "rate_per_s": rate_per_s / workers,
                "warm_s": warm_s,
            }
        )
    limit_s = duration_s + warm_s + timeout_ms / 1_000 + _GRACE_S
    for number, stats in enumerate(_run_workers(jobs, limit_s, on_progress)):
        offset = number % len(targets)
        rows = [*report.nodes[offset:], *report.nodes[:offset]]
        for row, values in zip(rows, stats["targets"], strict=True):
            row.add(values)
        report.unsent += stats["unsent"]
        report.elapsed_s = max(report.elapsed_s, stats["elapsed_s"])
    return report


def measure_max_rate(
    workload: Workload, response: bytes, *, connections: int, workers: int = 1
) -> float:
    """Measure the generator's maximum requests/s against a stub that always sends `response`."""
    with _running_stub_server(response) as port:
        report = run_load(
            workload,
            [(0, port)],
            duration_s=MAX_RATE_DURATION_S,
            connections=connections,
            workers=workers,
            warm_s=MAX_RATE_DURATION_S / 10,
        )
    return report.total().responses / max(report.elapsed_s, 1e-9)


@contextlib.contextmanager
def _running_stub_server(response: bytes) -> Iterator[int]:
    args = [*program_command(), "test", "role", "blank"]
    with subprocess.Popen(
        args, stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=program_environment()
    ) as process:
        try:
            if process.stdin is None or process.stdout is None:
                raise LocalClusterError("cannot open pipes to a load generator worker")
            process.stdin.write(len(response).to_bytes(4, "big") + response)
            process.stdin.flush()
            yield int(json.loads(process.stdout.readline())["port"])
        finally:
            process.kill()


def _run_workers(
    jobs: Sequence[dict[str, Any]], limit_s: float, on_progress: Progress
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
    job: dict[str, Any],
    lines: queue.Queue[tuple[int, dict[str, Any] | None]],
) -> None:
    """Send a worker its job and queue each JSON line that it prints, followed by None at EOF."""
    with contextlib.suppress(OSError, ValueError):
        if process.stdin is not None and process.stdout is not None:
            with process.stdin as pipe:
                pipe.write(encode_job(job))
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
        if document is None:
            raise LocalClusterError(f"load generator worker {number + 1} exited without results")
        if "stats" in document:
            stats[number] = document["stats"]
            continue
        progress[number] = (document["responses"], document["failed"])
        on_progress(sum(each[0] for each in progress), sum(each[1] for each in progress))
    return [stats[number] for number in range(count)]
