"""Counters and latency histograms of a load run."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from collections.abc import Mapping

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


@dataclass
class Histogram:
    """A log-linear latency histogram in nanoseconds. The sum and the maximum are exact."""

    counts: dict[int, int] = field(default_factory=dict)
    count: int = 0
    sum_ns: int = 0
    longest_ns: int = 0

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
        self.refused_connections += values["refused_connections"]
        for name, count in values["failed"].items():
            self.failed[name] = self.failed.get(name, 0) + count
        latency = values["latency"]
        counts = {int(bucket): count for bucket, count in latency["counts"].items()}
        self.latency.add(counts, sum_ns=latency["sum_ns"], longest_ns=latency["longest_ns"])

    @property
    def errors(self) -> int:
        """The total number of failed requests."""
        return sum(self.failed.values())
