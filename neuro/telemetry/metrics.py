"""The node's Prometheus registry, and the metrics of the engine, the slab and the origins.

The components keep plain counters, which are read at scrape time, so metrics add no cost to a
request. Label values come from fixed lists and the configuration, never from clients.
"""

from __future__ import annotations

from functools import reduce
from typing import TYPE_CHECKING

from prometheus_client import CollectorRegistry, ProcessCollector, generate_latest
from prometheus_client.core import (
    CounterMetricFamily,
    GaugeMetricFamily,
    InfoMetricFamily,
)
from prometheus_client.registry import Collector

from neuro.telemetry.cluster_metrics import peer_metrics, store_metrics
from neuro.telemetry.loop_lag import BUCKETS_S, LoopLag
from neuro.telemetry.metric_families import (
    counter,
    gauge,
    histogram,
    labeled_counter,
    power_buckets,
)
from neuro.telemetry.schemas.node_stats import Cache, Edge, Origin, SizeClass, Slab
from neuro.telemetry.site_metrics import OTHER
from neuro.telemetry.stat_declarations import (
    add_stats,
    export_labeled_stats,
    export_stats,
    read_counter,
)

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence

    from prometheus_client.metrics_core import Metric

    from neuro.telemetry.schemas.counters import EdgeStats, OriginStats, SlabStats
    from neuro.telemetry.schemas.kv_stats import StoreStats

CONTENT_TYPE = "text/plain; version=0.0.4; charset=utf-8"
_US_PER_S = 1_000_000
ORIGINS_MAX = 64
"""Number of origins with their own label, at about 50 lines each. The rest are combined."""

OUTCOMES = (
    "hit",
    "miss",
    "revalidated",
    "stale",
    "collapsed",
    "bypass",
    "error",
    "object_api",
    "prefetched",
)
"""Names of NC_OUTCOME_*, in the order of the C header."""
HIT_OUTCOMES = ("hit", "stale", "prefetched")
LOOKUP_OUTCOMES = (*HIT_OUTCOMES, "miss", "revalidated", "collapsed")

# (key in the stats, metric, help); a counter's metric gets `_total`.
_ENGINE_COUNTERS = (
    ("auth_allowed", "auth_allowed", "Requests that an authentication server has allowed"),
    ("auth_denied", "auth_denied", "Requests that an authentication server has denied"),
    ("auth_errors", "auth_errors", "Requests rejected because an authentication server failed"),
    ("challenges_issued", "challenges_issued", "Proof-of-work puzzles sent to clients"),
    (
        "challenge_passes_accepted",
        "challenge_passes_accepted",
        "Requests with a valid proof-of-work pass",
    ),
    (
        "challenge_passes_rejected",
        "challenge_passes_rejected",
        "Requests with a forged or expired pass",
    ),
    ("buffer_drops", "buffer_drops", "Client connections closed to stay within the buffer budget"),
    ("requests_aborted", "requests_aborted", "Requests that ended without a complete response"),
    ("spill_errors", "spill_errors", "Failures to buffer a body on disk, such as a full disk"),
    ("delta_sent_bytes", "delta_sent_bytes", "Body bytes of the responses sent as a delta"),
    ("deltas_created", "deltas_created", "Deltas created by dictionary compression"),
    ("deltas_declined", "deltas_declined", "Deltas not created because of a resource limit"),
    ("hits_not_modified", "native_hits_not_modified", "Cache hits with status 304"),
    ("hits_partial", "native_hits_partial", "Cache hits with status 206"),
    (
        "overload_shed",
        "overload_shed",
        "Requests shed with 503 by overload protection, including waiting pages",
    ),
    ("image_saved_bytes", "image_saved_bytes", "Bytes removed from images, once per conversion"),
    ("image_worker_starts", "image_worker_starts", "Starts of the image worker process"),
    ("tunnels_joined", "tunnels", "WebSockets and other tunnels proxied to an origin"),
    (
        "tunnels_dropped",
        "tunnels_dropped",
        "Tunnels closed at the limit to admit clients that had fewer",
    ),
    (
        "native_misses",
        "native_misses",
        "Client requests that were answered from an origin or a peer",
    ),
    (
        "handler_failures",
        "handler_failures",
        "Requests whose handler raised an exception; each indicates a bug",
    ),
)
_REJECTIONS = ("400", "408", "414", "431", "501", "505")
_TIMEOUT_PHASES = ("idle", "send", "body")
_SLAB_COUNTERS = (
    ("evicted_bytes", "evicted_bytes", "Body bytes of evicted objects"),
    ("deletes", "deletes", "Objects deleted explicitly"),
    (
        "allocation_failures",
        "allocation_failures",
        "Objects not stored because no space could be freed",
    ),
    ("pages_moved", "slab_pages_moved", "Slab pages moved from one size class to another"),
    (
        "objects_relocated",
        "slab_objects_relocated",
        "Objects copied out of a slab page that was being moved",
    ),
    (
        "relocated_bytes",
        "slab_relocated_bytes",
        "Bytes copied out of slab pages that were being moved, excluding extents",
    ),
    (
        "expirations",
        "slab_expirations",
        "Objects removed because they had expired and could no longer be used",
    ),
    ("objects_restored", "objects_restored", "Objects restored from the cache file at startup"),
    ("objects_torn", "objects_torn", "Incompletely written object headers found at startup"),
    ("objects_verified", "objects_verified", "Object bodies verified as intact after a host crash"),
    ("objects_corrupt", "objects_corrupt", "Corrupt objects detected and no longer served"),
    ("bytes_scrubbed", "scrubbed_bytes", "Bytes verified by the background scrub"),
    ("checkpoints", "slab_checkpoints", "Checkpoints that wrote the whole cache to its file"),
    ("sync_failures", "slab_sync_failures", "Failed background writes of the cache file"),
    ("disk_reads", "cache_disk_reads", "Disk reads of the cache, up to 1 MiB each"),
    ("disk_read_bytes", "cache_disk_read_bytes", "Bytes read from the cache file"),
    ("disk_written_bytes", "cache_disk_written_bytes", "Body bytes written to the cache file"),
    ("disk_errors", "cache_disk_errors", "Failed disk reads and writes of the cache"),
    ("reclaimed_bytes", "cache_reclaimed_bytes", "Bytes of cache memory reclaimed by the kernel"),
)
_UPSTREAM_COUNTERS = (
    ("retries", "origin_retries", "Origin requests retried after a failure"),
    (
        "retries_refused",
        "origin_retries_rejected",
        "Retries not made because the retry budget was exhausted",
    ),
    (
        "failovers",
        "origin_failovers",
        "Requests sent to the origin after another origin had failed",
    ),
    ("breaker_opens", "origin_breaker_opens", "Times the origin's circuit breaker opened"),
    (
        "bucket_fallbacks",
        "origin_bucket_fallbacks",
        "Fetches of a bucket's fallback document in place of a missing object",
    ),
    (
        "bucket_rejections",
        "origin_bucket_rejections",
        "Requests not sent to a bucket because of their method or path",
    ),
    ("probes", "origin_probes", "Health checks sent to the origin"),
    ("probe_failures", "origin_probe_failures", "Failed health checks of the origin"),
    ("connects", "origin_connects", "Connections opened to the origin"),
    ("reused", "origin_connections_reused", "Origin requests that reused a keep-alive connection"),
    (
        "taken_from_clients",
        "origin_connections_preempted",
        "Origin connections taken from slow clients because other requests were waiting",
    ),
    ("bytes_sent", "origin_sent_bytes", "Bytes sent to the origin"),
    ("bytes_received", "origin_received_bytes", "Bytes received from the origin"),
)


class NodeMetrics:
    """The Prometheus registry of one node. Its callbacks are called at each scrape.

    Args:
        version: The NeuroCache version.
        engine_stats: Returns `nc_engine_stats` together with Python's counters.
        slab_stats: Returns `nc_slab_stats`.
        upstream_stats: Returns the counters of each origin, by its configured URL.
        loop_lag: The event loop lag histogram.
        log_records_dropped: Returns the number of dropped log records.
        store_stats: Returns the status of the KV store member, or None if there is none.
        peer_stats: Returns the counters of peer requests, or None without a cluster.
        failure_count: Returns the number of unhandled exceptions.
    """

    def __init__(
        self,
        *,
        version: str,
        engine_stats: Callable[[], EdgeStats],
        slab_stats: Callable[[], SlabStats],
        upstream_stats: Callable[[], Mapping[str, OriginStats]],
        loop_lag: LoopLag,
        log_records_dropped: Callable[[], int],
        store_stats: Callable[[], StoreStats | None] = lambda: None,
        peer_stats: Callable[[], Mapping[str, Mapping[str, int]] | None] = lambda: None,
        failure_count: Callable[[], int] = lambda: 0,
    ) -> None:
        self.registry = CollectorRegistry(auto_describe=False)
        collector = _NodeCollector(
            version,
            engine_stats,
            slab_stats,
            upstream_stats,
            loop_lag,
            log_records_dropped,
            store_stats,
            peer_stats,
            failure_count,
        )
        self.registry.register(collector)
        ProcessCollector(registry=self.registry)

    def render(self) -> bytes:
        """Render all metrics in the Prometheus text format, for `/metrics`."""
        return generate_latest(self.registry)


class _NodeCollector(Collector):
    def __init__(
        self,
        version: str,
        engine_stats: Callable[[], EdgeStats],
        slab_stats: Callable[[], SlabStats],
        upstream_stats: Callable[[], Mapping[str, OriginStats]],
        loop_lag: LoopLag,
        log_records_dropped: Callable[[], int],
        store_stats: Callable[[], StoreStats | None],
        peer_stats: Callable[[], Mapping[str, Mapping[str, int]] | None],
        failure_count: Callable[[], int],
    ) -> None:
        self._failure_count = failure_count
        self._store_stats = store_stats
        self._peer_stats = peer_stats
        self._version = version
        self._engine_stats = engine_stats
        self._slab_stats = slab_stats
        self._upstream_stats = upstream_stats
        self._loop_lag = loop_lag
        self._log_records_dropped = log_records_dropped

    def describe(self) -> Iterable[Metric]:
        """Return no descriptions, so that the registry does not collect at registration."""
        return ()

    def collect(self) -> Iterator[Metric]:
        """Yield all metrics of the node, reading each source once."""
        yield InfoMetricFamily("neurocache_build", "NeuroCache version", {"version": self._version})
        yield from engine_metrics(self._engine_stats())
        yield from slab_metrics(self._slab_stats())
        yield from upstream_metrics(self._upstream_stats())
        yield histogram(
            "event_loop_lag_seconds",
            "Delay of timers in the Python event loop",
            [((), BUCKETS_S, self._loop_lag.bucket_counts, self._loop_lag.sum_s)],
            labels=(),
        )
        yield counter(
            "log_records_dropped",
            "Log records dropped because stderr was too slow",
            self._log_records_dropped(),
        )
        text = "Unhandled exceptions in requests and background tasks; each indicates a bug"
        yield counter("unhandled_exceptions", text, self._failure_count())
        store = self._store_stats()
        if store is not None:
            yield from store_metrics(store)
        peers = self._peer_stats()
        if peers is not None:
            yield from peer_metrics(peers)


def engine_metrics(stats: EdgeStats) -> Iterator[Metric]:
    """Yield the edge engine's Prometheus metrics: connections, requests and response times."""
    yield from export_stats(Edge, stats)
    for key, name, text in _ENGINE_COUNTERS:
        yield counter(name, text, read_counter(stats, key))
    yield labeled_counter(
        "image_conversions",
        "Attempted image conversions; the original is served unless the result is `converted`",
        "result",
        stats["image_results"].items(),
    )
    yield gauge(
        "image_queue_bytes", "Bytes of images held for conversion", stats["image_queue_bytes"]
    )
    yield labeled_counter(
        "requests",
        "Completed responses by cache status",
        "cache",
        ((name, stats["outcomes"][name]) for name in OUTCOMES),
    )
    yield labeled_counter(
        "responses",
        "Completed responses by HTTP status class",
        "status_class",
        ((f"{index}xx", stats["status_class"][index]) for index in range(1, 6)),
    )
    yield labeled_counter(
        "requests_rejected",
        "Requests rejected as malformed, too large or too slow, by HTTP status",
        "status",
        ((status, read_counter(stats, f"rejected_{status}")) for status in _REJECTIONS),
    )
    yield labeled_counter(
        "connection_timeouts",
        "Client connections closed by a timeout: `idle`, `send` or `body`",
        "phase",
        ((phase, read_counter(stats, f"timeouts_{phase}")) for phase in _TIMEOUT_PHASES),
    )
    yield labeled_counter(
        "access_events",
        "Access records of completed responses: `recorded`, `dropped`, or "
        "`text_dropped` (a line of the access log was lost)",
        "result",
        (
            ("recorded", stats["access_recorded"]),
            ("dropped", stats["access_dropped"]),
            ("text_dropped", stats["text_dropped"]),
        ),
    )
    yield from _engine_gauges(stats)
    yield from _engine_histograms(stats)


def _engine_gauges(stats: EdgeStats) -> Iterator[Metric]:
    yield gauge("spill_bytes", "Disk space reserved for buffered bodies", stats["spill_bytes"])
    yield gauge("buffer_bytes", "Memory in use for connection buffers", stats["buffer_bytes"])
    yield gauge(
        "buffer_max_bytes", "Memory budget for connection buffers", stats["buffer_bytes_max"]
    )
    yield gauge(
        "buffer_pressure",
        "1 while the node is reducing connection buffers to stay within the budget",
        stats["buffer_pressure"],
    )
    yield gauge(
        "background_tasks", "Background revalidations in progress", stats["background_tasks"]
    )


def _engine_histograms(stats: EdgeStats) -> Iterator[Metric]:
    yield histogram(
        "request_duration_seconds",
        "Time from receiving the request headers to passing the last response byte to the kernel",
        [
            (
                ("native",),
                *power_buckets(stats["hit_duration"]),
                stats["hit_duration_sum_us"] / _US_PER_S,
            ),
            (
                ("python",),
                *power_buckets(stats["other_duration"]),
                stats["other_duration_sum_us"] / _US_PER_S,
            ),
        ],
        labels=("served_by",),
    )


def slab_metrics(stats: SlabStats) -> Iterator[Metric]:
    """Yield the cache storage's Prometheus metrics. Size classes are labeled by slot size."""
    yield from export_stats(Cache, stats)
    yield from export_stats(Slab, stats)
    for key, name, text in _SLAB_COUNTERS:
        yield counter(name, text, read_counter(stats, key))
    yield labeled_counter(
        "fills",
        "Cache fills: `started` and `aborted`",
        "result",
        (("started", stats["fills"]), ("aborted", stats["fills_aborted"])),
    )
    objects = GaugeMetricFamily(
        "neurocache_cache_objects",
        "Objects by state: `live`, `filling`, or `retired` (removed but not yet freed)",
        labels=["state"],
    )
    for state in ("live", "filling", "retired"):
        objects.add_metric([state], read_counter(stats, f"objects_{state}"))
    yield objects
    yield gauge(
        "slab_quarantined_bytes",
        "Space of corrupt objects that is not reused until the next restart",
        stats["bytes_withheld"],
    )
    read_s = stats["disk_read_us"] / 1_000_000
    yield counter("cache_disk_read_seconds", "Time spent reading the cache from disk", read_s)
    yield gauge("slab_index_slots", "Capacity of the cache index, in slots", stats["index_slots"])
    yield gauge("slab_index_used", "Slots in use in the cache index", stats["index_used"])
    yield from _size_class_metrics(stats["size_classes"])


def _size_class_metrics(classes: Sequence[SizeClass]) -> Iterator[Metric]:
    rows = {str(row["slot_bytes"]): row for row in classes}
    yield from export_labeled_stats(SizeClass, "slot_bytes", rows)
    waste = GaugeMetricFamily(
        "neurocache_slab_waste_bytes",
        "Slab fragmentation: `internal` is unused space in occupied slots, `external` "
        "is empty slots",
        labels=["kind"],
    )
    live = sum(row["slots_live"] * row["slot_bytes"] for row in classes)
    waste.add_metric(["internal"], live - sum(row["bytes_requested"] for row in classes))
    waste.add_metric(
        ["external"], sum(row["slots_total"] * row["slot_bytes"] for row in classes) - live
    )
    yield waste


def upstream_metrics(origins: Mapping[str, OriginStats]) -> Iterator[Metric]:
    """Yield the Prometheus metrics of origin requests and connections, labeled by origin."""
    if not origins:
        return
    if len(origins) > ORIGINS_MAX:
        rows = list(origins.items())
        origins = {
            **dict(rows[:ORIGINS_MAX]),
            OTHER: _add_origins([s for _, s in rows[ORIGINS_MAX:]]),
        }
    yield from export_labeled_stats(Origin, "origin", origins)
    for key, name, text in _UPSTREAM_COUNTERS:
        yield labeled_counter(
            name, text, "origin", ((o, read_counter(stats, key)) for o, stats in origins.items())
        )
    errors = CounterMetricFamily(
        "neurocache_origin_errors",
        "Failed origin requests, by error code",
        labels=["origin", "code"],
    )
    responses = CounterMetricFamily(
        "neurocache_origin_responses",
        "Origin responses by HTTP status class",
        labels=["origin", "status_class"],
    )
    open_count = GaugeMetricFamily(
        "neurocache_origin_connections",
        "Open origin connections: `idle` or `busy`",
        labels=["origin", "state"],
    )
    up = GaugeMetricFamily(
        "neurocache_origin_up",
        "0 if the origin is unreachable, or if health checks or the circuit breaker exclude it",
        labels=["origin"],
    )
    durations = []
    for origin, stats in origins.items():
        up.add_metric([origin], stats["state"] == "up")
        for code, count in stats["errors"].items():
            errors.add_metric([origin, code], count)
        for index in range(1, 6):
            responses.add_metric([origin, f"{index}xx"], stats["status_class"][index])
        idle = stats["connections_idle"]
        open_count.add_metric([origin, "idle"], idle)
        open_count.add_metric([origin, "busy"], max(0, stats["connections_open"] - idle))
        durations.append(
            (
                (origin,),
                *power_buckets(stats["first_byte"]),
                stats["first_byte_sum_us"] / _US_PER_S,
            )
        )
    yield errors
    yield responses
    yield up
    yield open_count
    yield histogram(
        "origin_first_byte_seconds",
        "Time until the origin's response headers arrive, without the node's own delay",
        durations,
        labels=("origin",),
    )


def _add_origins(origins: Sequence[OriginStats]) -> OriginStats:
    """Sum the statistics of several origins. The result is `up` only if all of them are."""
    state = "up" if all(stats["state"] == "up" for stats in origins) else "down"
    return {**reduce(add_stats, origins), "state": state}
