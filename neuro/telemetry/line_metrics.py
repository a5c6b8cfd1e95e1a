"""Metrics of the lines before origins that suffer.

Owns names and help texts. Labels are origins of the configuration, and fixed words.
"""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING, Any, Final

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily
from prometheus_client.registry import Collector

from neuro.telemetry.metrics import ORIGINS_MAX
from neuro.telemetry.site_metrics import OTHER

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Mapping, Sequence

    from prometheus_client.metrics_core import Metric

_GAUGES: Final = (
    (
        "concurrency_limit",
        "concurrency_limit",
        "Requests that an origin gets at once; 0 while no line is in force",
    ),
    ("queued_requests", "waiting", "Requests that wait for a place or a connection"),
    (
        "baseline_latency_seconds",
        "baseline_latency_s",
        "Time until an answer begins on a quiet day; 0: not known yet",
    ),
)


class LineCollector(Collector):
    """Reads the figures at a scrape; `describe` gives the document of `/api/v1/overload`."""

    def __init__(self, describe: Callable[[], Mapping[str, Any]]) -> None:
        self._describe = describe

    def collect(self) -> Iterator[Metric]:
        """One series for each of the first origins, and one for all others."""
        origins = self._describe()["origins"]
        if len(origins) > ORIGINS_MAX:
            origins = [*origins[:ORIGINS_MAX], _add_lines(origins[ORIGINS_MAX:])]
        text = "1 while an origin has more to do than it can; beyond 64 origins any, as `(other)`"
        suffers = GaugeMetricFamily("neurocache_origin_overloaded", text, labels=["origin"])
        text = "Requests while an origin suffered, by what `neurocache ctl line -o json` counts"
        counts = CounterMetricFamily(
            "neurocache_overload_requests", text, labels=["origin", "result"]
        )
        for origin in origins:
            suffers.add_metric([origin["url"]], float(origin["overloaded_for_s"] is not None))
            for word, count in origin["counts"].items():
                counts.add_metric([origin["url"], word], count)
        yield from (suffers, counts)
        for name, key, text in _GAUGES:
            family = GaugeMetricFamily(f"neurocache_origin_{name}", text, labels=["origin"])
            for origin in origins:
                family.add_metric([origin["url"]], origin[key] or 0)
            yield family


def _add_lines(origins: Sequence[Mapping[str, Any]]) -> dict[str, Any]:
    """As one, which suffers while any does, and is as slow as the slowest."""
    counts: Counter[str] = Counter()
    for origin in origins:
        counts.update(origin["counts"])
    times_s = [origin["overloaded_for_s"] for origin in origins]
    return {
        "url": OTHER,
        "overloaded_for_s": max((each for each in times_s if each is not None), default=None),
        "baseline_latency_s": max(origin["baseline_latency_s"] or 0 for origin in origins),
        "concurrency_limit": sum(origin["concurrency_limit"] or 0 for origin in origins),
        "waiting": sum(origin["waiting"] for origin in origins),
        "counts": counts,
    }
