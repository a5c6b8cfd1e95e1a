"""Constructors for Prometheus metric families, which add the `neurocache_` prefix."""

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
    """Return the upper bounds in seconds, and the counts, of a power-of-two latency histogram.

    Bucket `i` counts durations below 2^i microseconds. The last bucket has no bound.
    """
    return tuple(2**index / _US_PER_S for index in range(len(counts) - 1)), counts


def histogram(
    name: str, text: str, rows: Iterable[HistogramRow], *, labels: tuple[str, ...]
) -> HistogramMetricFamily:
    """Build a Prometheus histogram from rows of label values, bounds, per-bucket counts and sum."""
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
    """Build an unlabeled Prometheus counter `neurocache_<name>` with help text `text`."""
    return CounterMetricFamily(f"neurocache_{name}", text, value=value)


def gauge(name: str, text: str, value: float) -> GaugeMetricFamily:
    """Build an unlabeled Prometheus gauge `neurocache_<name>` with help text `text`."""
    return GaugeMetricFamily(f"neurocache_{name}", text, value=value)


def labeled_counter(
    name: str, text: str, label: str, rows: Iterable[tuple[str, float]]
) -> CounterMetricFamily:
    """Build a Prometheus counter with one label, from pairs of label value and count."""
    family = CounterMetricFamily(f"neurocache_{name}", text, labels=[label])
    for value, count in rows:
        family.add_metric([value], count)
    return family
