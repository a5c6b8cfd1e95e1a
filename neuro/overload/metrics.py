"""Prometheus metrics for overload protection.

Label values are configured origins or fixed strings, so cardinality is bounded.
"""

from __future__ import annotations

from functools import reduce
from typing import TYPE_CHECKING

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily
from prometheus_client.registry import Collector

from neuro.telemetry.metrics import ORIGINS_MAX
from neuro.telemetry.schemas.overload import OriginOverload
from neuro.telemetry.site_metrics import OTHER
from neuro.telemetry.stat_declarations import add_stats, export_labeled_stats, read_counter

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

    from prometheus_client.metrics_core import Metric

    from neuro.telemetry.schemas.overload import Overload


class OverloadCollector(Collector):
    """Prometheus collector that exports the `/api/v1/overload` document at each scrape."""

    def __init__(self, describe: Callable[[], Overload]) -> None:
        self._describe = describe

    def collect(self) -> Iterator[Metric]:
        """Yield overload metrics per origin, merging origins beyond `ORIGINS_MAX` into one."""
        origins = self._describe()["origins"]
        if len(origins) > ORIGINS_MAX:
            origins = [*origins[:ORIGINS_MAX], _merge_origins(origins[ORIGINS_MAX:])]
        text = "1 while the origin is overloaded; for `(other)`, while any of those origins is"
        overloaded = GaugeMetricFamily("neurocache_origin_overloaded", text, labels=["origin"])
        text = (
            "Client requests while the origin was overloaded. `requests` is the total; "
            "the other results overlap and are described under `OverloadCounts` in the "
            "admin API reference"
        )
        counts = CounterMetricFamily(
            "neurocache_overload_requests", text, labels=["origin", "result"]
        )
        for origin in origins:
            overloaded.add_metric([origin["url"]], float(origin["overloaded_for_s"] is not None))
            for result in origin["counts"]:
                counts.add_metric([origin["url"], result], read_counter(origin["counts"], result))
        yield from (overloaded, counts)
        # A value that is null in the JSON document is exported as 0.
        rows = {row["url"]: {key: value or 0 for key, value in row.items()} for row in origins}
        yield from export_labeled_stats(OriginOverload, "origin", rows)


def _merge_origins(origins: Sequence[OriginOverload]) -> OriginOverload:
    """Merge origins into one that is overloaded if any is, with the highest baseline."""
    times_s = [origin["overloaded_for_s"] for origin in origins]
    return {
        **origins[0],  # For the fields that are not exported.
        "url": OTHER,
        "overloaded_for_s": max((each for each in times_s if each is not None), default=None),
        "baseline_latency_s": max(origin["baseline_latency_s"] or 0 for origin in origins),
        "concurrency_limit": sum(origin["concurrency_limit"] or 0 for origin in origins),
        "waiting": sum(origin["waiting"] for origin in origins),
        "counts": reduce(add_stats, (origin["counts"] for origin in origins)),
    }
