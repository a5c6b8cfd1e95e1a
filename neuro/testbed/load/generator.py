"""A load on nodes: worker processes, their figures put together, and how fast they could be at all.

Owns the workers and what a figure means. Never prints. Latency counts from when a request was due
if there is a rate, so that a server that stalls can not hide it; without a rate from its sending.
"""

from __future__ import annotations

import contextlib
import json
import queue
import subprocess
import threading
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Final

from neuro.testbed.errors import LocalClusterError
from neuro.testbed.load.worker import encode_job
from neuro.testbed.load.workload import KV_MARKER
from neuro.testbed.process import program_command, program_environment

if TYPE_CHECKING:
    from collections.abc import Mapping

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

    from neuro.testbed.load.workload import Workload

    Progress = Callable[[int, int], None]
    """Told answers and failures so far."""

TIMEOUT_MS: Final = 10_000
MAX_RATE_DURATION_S: Final = 1.0
_GRACE_S: Final = 30.0
_STEP_S: Final = 0.2
SUB_BITS: Final = 7
BUCKET_COUNT: Final = 38 << SUB_BITS
"""Up to 2^44 ns, some five hours; what is longer counts in the last bucket."""
_NS_PER_MS: Final = 1e6


def bucket_index(ns: int) -> int:
    """The bucket that a value falls into."""
    ns = max(0, ns)
    shift = ns.bit_length() - (SUB_BITS + 1)
    if shift <= 0:
        return ns
    return min((shift << SUB_BITS) + (ns >> shift), BUCKET_COUNT - 1)


def bucket_upper_bound_ns(bucket: int) -> int:
    """The highest value of a bucket."""
    if bucket < 2 << SUB_BITS:
        return bucket
    shift = (bucket >> SUB_BITS) - 1
    return (((bucket - (shift << SUB_BITS)) + 1) << shift) - 1


class Histogram:
    """Counts of values by bucket; sum and maximum are exact."""

    def __init__(self) -> None:
        self.counts: dict[int, int] = {}
        self.count = 0
        self.sum_ns = 0
        self.longest_ns = 0

    def record(self, ns: int) -> None:
        """One value more."""
        bucket = bucket_index(ns)
        self.counts[bucket] = self.counts.get(bucket, 0) + 1
        self.count += 1
        self.sum_ns += ns
        self.longest_ns = max(self.longest_ns, ns)

    def add(self, counts: Mapping[int, int], *, sum_ns: int, longest_ns: int) -> None:
        """What another histogram of this form has counted."""
        for bucket, count in counts.items():
            self.counts[bucket] = self.counts.get(bucket, 0) + count
            self.count += count
        self.sum_ns += sum_ns
        self.longest_ns = max(self.longest_ns, longest_ns)

    def merge(self, other: Histogram) -> None:
        """Adds another to this one."""
        self.add(other.counts, sum_ns=other.sum_ns, longest_ns=other.longest_ns)

    def percentile_ns(self, percent: float) -> int:
        """The least value that so many percent of all values do not exceed; 0 without values."""
        wanted = max(1, -(-self.count * percent // 100))
        seen = 0
        for bucket in sorted(self.counts):
            seen += self.counts[bucket]
            if seen >= wanted:
                return min(bucket_upper_bound_ns(bucket), self.longest_ns)
        return self.longest_ns

    @property
    def mean_ns(self) -> float:
        """The arithmetic mean; 0 without values."""
        return self.sum_ns / self.count if self.count else 0.0

    def describe_ms(self) -> dict[str, float]:
        """Percentiles in milliseconds, under the names that targets use."""
        names = {"p50": 50.0, "p90": 90.0, "p99": 99.0, "p99.9": 99.9, "p99.99": 99.99}
        values = {name: self.percentile_ns(percent) / _NS_PER_MS for name, percent in names.items()}
        values["max"] = self.longest_ns / _NS_PER_MS
        values["mean"] = self.mean_ns / _NS_PER_MS
        return {name: round(value, 4) for name, value in values.items()}


@dataclass
class NodeStats:
    """What one node answered."""

    node: int
    answered: int = 0
    hits: int = 0
    bytes: int = 0
    refused: int = 0
    failed: dict[str, int] = field(default_factory=dict)
    latency: Histogram = field(default_factory=Histogram)

    def add(self, values: dict[str, Any]) -> None:
        """One worker's figures of this node."""
        self.answered += values["answered"]
        self.hits += values["hits"]
        self.bytes += values["bytes"]
        self.refused += values["refused"]
        for name, count in values["failed"].items():
            self.failed[name] = self.failed.get(name, 0) + count
        counts = {int(bucket): count for bucket, count in values["counts"].items()}
        self.latency.add(counts, sum_ns=values["sum_ns"], longest_ns=values["longest_ns"])

    @property
    def errors(self) -> int:
        """Requests that got no right answer."""
        return sum(self.failed.values())


@dataclass
class LoadReport:
    """A whole run."""

    workload: str
    description: str
    connections: int
    workers: int
    rate_wanted: float
    elapsed_s: float = 0.0
    unsent: int = 0
    ceiling_per_s: float = 0.0
    nodes: list[NodeStats] = field(default_factory=list)

    def total(self) -> NodeStats:
        """All nodes as one; its `node` is 0."""
        combined = NodeStats(0)
        for each in self.nodes:
            combined.answered += each.answered
            combined.hits += each.hits
            combined.bytes += each.bytes
            combined.refused += each.refused
            for name, count in each.failed.items():
                combined.failed[name] = combined.failed.get(name, 0) + count
            combined.latency.merge(each.latency)
        if self.unsent:
            combined.failed["unsent"] = self.unsent
        return combined

    def to_document(self) -> dict[str, Any]:
        """For JSON; seconds, milliseconds and ratios by name."""
        return {
            "schema_version": 1,
            "workload": self.workload,
            "asked_for": self.description,
            "connections": self.connections,
            "workers": self.workers,
            "rate_wanted": self.rate_wanted or None,
            "latency_from": "due" if self.rate_wanted else "sent",
            "elapsed_s": round(self.elapsed_s, 3),
            "generator_ceiling_per_s": round(self.ceiling_per_s),
            "total": self.describe(self.total()),
            "nodes": [self.describe(each) for each in self.nodes],
        }

    def describe(self, stats: NodeStats) -> dict[str, Any]:
        """One row."""
        responses, elapsed_s = stats.answered, self.elapsed_s or 1.0
        return {
            "node": stats.node or None,
            "requests": responses,
            "rate": round(responses / elapsed_s, 1),
            "hit_ratio": round(stats.hits / responses, 4) if responses else None,
            "bytes_per_s": round(stats.bytes / elapsed_s),
            "errors": stats.errors,
            "failed": {name: count for name, count in stats.failed.items() if count},
            "refused_connections": stats.refused,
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
    """Loads nodes (id and port of each); returns when all is answered or given up.

    Raises:
        LocalClusterError: a worker failed.
    """
    workers = min(workers, connections)
    report = LoadReport(workload.name, workload.description, connections, workers, rate_per_s)
    report.nodes = [NodeStats(node) for node, _ in targets]
    jobs = []
    for number in range(workers):
        # Every worker begins with another node, so that the nodes share the connections evenly.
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
    """Requests a second of the same workers beside a server that only writes `answer`."""
    with _running_stub_server(response) as port:
        report = run_load(
            workload,
            [(0, port)],
            duration_s=MAX_RATE_DURATION_S,
            connections=connections,
            workers=workers,
            warm_s=MAX_RATE_DURATION_S / 10,
        )
    return report.total().answered / max(report.elapsed_s, 1e-9)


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
    """Runs one process for each; their figures, in the same order."""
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
    """Gives a worker its orders, passes on what it says, and that it said its last."""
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
        if "figures" in document:
            stats[number] = document["figures"]
            continue
        progress[number] = (document["answered"], document["failed"])
        on_progress(sum(each[0] for each in progress), sum(each[1] for each in progress))
    return [stats[number] for number in range(count)]
