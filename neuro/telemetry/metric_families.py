"""Families of metrics as the collectors of a node write them.

Owns the prefix of every name. Never counts, never knows what is counted.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from prometheus_client.core import (
    CounterMetricFamily,
    GaugeMetricFamily,
    HistogramMetricFamily,
)

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

_US_PER_S = 1_000_000

HistogramRow = tuple[tuple[str, ...], "Sequence[float]", "Sequence[int]", float]


def power_buckets(counts: Sequence[int]) -> tuple[tuple[float, ...], Sequence[int]]:
    """Bounds in seconds of buckets that count durations below 2^i microseconds; the last: all."""
    return tuple(2**index / _US_PER_S for index in range(len(counts) - 1)), counts


def histogram(
    name: str, text: str, rows: Iterable[HistogramRow], *, labels: tuple[str, ...]
) -> HistogramMetricFamily:
    """Of rows with label values, bounds, counts between them, and the sum."""
    family = HistogramMetricFamily(f"neurocache_{name}", text, labels=labels)
    for values, bounds, counts, total in rows:
        running = 0
        buckets = []
        for bound, count in zip((*bounds, "+Inf"), counts, strict=True):
            running += count
            buckets.append((str(bound), float(running)))
        family.add_metric(values, buckets, total)
    return family


def counter(name: str, text: str, value: float) -> CounterMetricFamily:
    """One number that only grows."""
    return CounterMetricFamily(f"neurocache_{name}", text, value=value)


def gauge(name: str, text: str, value: float) -> GaugeMetricFamily:
    """One number."""
    return GaugeMetricFamily(f"neurocache_{name}", text, value=value)


def labelled(
    name: str, text: str, label: str, rows: Iterable[tuple[str, float]]
) -> CounterMetricFamily:
    """A counter for each value of one label."""
    family = CounterMetricFamily(f"neurocache_{name}", text, labels=[label])
    for value, count in rows:
        family.add_metric([value], count)
    return family
