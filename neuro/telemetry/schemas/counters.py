"""Raw counters of the process, the engine, the slab, origins and peers, and their metrics.

These schemas are not part of the admin API. zig/include/neurocache.h documents the fields that come
from C structs.
"""

from __future__ import annotations

from functools import reduce
from typing import Annotated, TypedDict

from neuro.telemetry.schemas.node_stats import EdgeCounters, SizeClass, SlabCounters
from neuro.telemetry.stat_declarations import (
    OTHER,
    Counter,
    Gauge,
    Histogram,
    Nested,
    add_stats,
)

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


class ProcessStats(TypedDict):
    """The version and the error counters of the worker process."""

    version: Annotated[
        str,
        Gauge(
            "build_info",
            "NeuroCache version",
            by="version",
            read=lambda stats: {stats["version"]: 1},
        ),
    ]
    log_records_dropped: Annotated[
        int, Counter("log_records_dropped", "Log records dropped because stderr was too slow")
    ]
    unhandled_exceptions: Annotated[
        int,
        Counter(
            "unhandled_exceptions",
            "Unhandled exceptions in requests and background tasks; each indicates a bug",
        ),
    ]


def _read_status_classes(stats: EngineStats | EngineOriginStats) -> dict[str, int]:
    return {f"{index}xx": stats["status_class"][index] for index in range(1, 6)}


_REJECTED = Counter(
    "requests_rejected",
    "Requests rejected as malformed, too large or too slow, by HTTP status",
    by="status",
)
_TIMEOUTS = Counter(
    "connection_timeouts",
    "Client connections closed by a timeout: `idle`, `send` or `body`",
    by="phase",
)
_ACCESS_EVENTS = Counter(
    "access_events",
    "Access records of completed responses: `recorded`, `dropped`, or `text_dropped` (a "
    "line of the access log was lost)",
    by="result",
)
_DURATION = Histogram(
    "request_duration_seconds",
    "Time from receiving the request headers to passing the last response byte to the kernel",
    by="served_by",
)


class EngineStats(EdgeCounters):
    """The fields of `nc_engine_stats`."""

    hits_not_modified: Annotated[
        int, Counter("native_hits_not_modified", "Cache hits with status 304")
    ]
    hits_partial: Annotated[int, Counter("native_hits_partial", "Cache hits with status 206")]
    rejected_400: Annotated[int, _REJECTED.series("400")]
    rejected_408: Annotated[int, _REJECTED.series("408")]
    rejected_414: Annotated[int, _REJECTED.series("414")]
    rejected_431: Annotated[int, _REJECTED.series("431")]
    rejected_501: Annotated[int, _REJECTED.series("501")]
    rejected_505: Annotated[int, _REJECTED.series("505")]
    timeouts_idle: Annotated[int, _TIMEOUTS.series("idle")]
    timeouts_send: Annotated[int, _TIMEOUTS.series("send")]
    timeouts_body: Annotated[int, _TIMEOUTS.series("body")]
    access_recorded: Annotated[int, _ACCESS_EVENTS.series("recorded")]
    access_dropped: Annotated[int, _ACCESS_EVENTS.series("dropped")]
    text_dropped: Annotated[int, _ACCESS_EVENTS.series("text_dropped")]
    buffer_bytes: Annotated[int, Gauge("buffer_bytes", "Memory in use for connection buffers")]
    buffer_pressure: Annotated[
        int,
        Gauge(
            "buffer_pressure",
            "1 while the node is reducing connection buffers to stay within the budget",
        ),
    ]
    buffer_drops: Annotated[
        int, Counter("buffer_drops", "Client connections closed to stay within the buffer budget")
    ]
    requests_aborted: Annotated[
        int, Counter("requests_aborted", "Requests that ended without a complete response")
    ]
    tunnels_joined: Annotated[
        int, Counter("tunnels", "WebSockets and other tunnels proxied to an origin")
    ]
    auth_allowed: Annotated[
        int, Counter("auth_allowed", "Requests that an authentication server has allowed")
    ]
    auth_denied: Annotated[
        int, Counter("auth_denied", "Requests that an authentication server has denied")
    ]
    auth_errors: Annotated[
        int, Counter("auth_errors", "Requests rejected because an authentication server failed")
    ]
    challenges_issued: Annotated[
        int, Counter("challenges_issued", "Proof-of-work puzzles sent to clients")
    ]
    challenge_passes_accepted: Annotated[
        int, Counter("challenge_passes_accepted", "Requests with a valid proof-of-work pass")
    ]
    challenge_passes_rejected: Annotated[
        int, Counter("challenge_passes_rejected", "Requests with a forged or expired pass")
    ]
    tunnels_dropped: Annotated[
        int,
        Counter("tunnels_dropped", "Tunnels closed at the limit to admit clients that had fewer"),
    ]
    spill_bytes: Annotated[int, Gauge("spill_bytes", "Disk space reserved for buffered bodies")]
    spill_errors: Annotated[
        int, Counter("spill_errors", "Failures to buffer a body on disk, such as a full disk")
    ]
    outcomes: Annotated[
        dict[str, int],
        Counter("requests", "Completed responses to visitors, by cache status", by="cache"),
    ]
    status_class: Annotated[
        list[int],
        Counter(
            "responses",
            "Completed responses by HTTP status class",
            by="status_class",
            read=_read_status_classes,
        ),
    ]
    hit_duration: Annotated[list[int], _DURATION.series("native")]
    other_duration: Annotated[list[int], _DURATION.series("python")]
    hit_duration_sum_us: int
    other_duration_sum_us: int


class EdgeStats(EngineStats):
    """The engine's counters and those that Python keeps."""

    buffer_bytes_max: Annotated[
        int, Gauge("buffer_max_bytes", "Memory budget for connection buffers")
    ]
    handler_failures: Annotated[
        int,
        Counter(
            "handler_failures", "Requests whose handler raised an exception; each indicates a bug"
        ),
    ]
    native_misses: Annotated[
        int, Counter("native_misses", "Client requests that were answered from an origin or a peer")
    ]
    background_tasks: Annotated[
        int, Gauge("background_tasks", "Background revalidations in progress")
    ]
    sites_compiled: Annotated[
        int,
        Counter(
            "config_sites_compiled",
            "Sites compiled at the start, or because a reload or revision has changed them",
        ),
    ]


def _compute_waste_bytes(stats: SlabStats) -> dict[str, int]:
    classes = stats["size_classes"]
    live = sum(row["slots_live"] * row["slot_bytes"] for row in classes)
    return {
        "internal": live - sum(row["bytes_requested"] for row in classes),
        "external": sum(row["slots_total"] * row["slot_bytes"] for row in classes) - live,
    }


_OBJECTS = Gauge(
    "cache_objects",
    "Objects by state: `live`, `filling`, or `retired` (removed but not yet freed)",
    by="state",
)
_FILLS = Counter("fills", "Cache fills: `started` and `aborted`", by="result")


class SlabStats(SlabCounters):
    """The fields of `nc_slab_stats`."""

    objects_live: Annotated[int, _OBJECTS.series("live")]
    objects_filling: Annotated[int, _OBJECTS.series("filling")]
    objects_retired: Annotated[int, _OBJECTS.series("retired")]
    body_bytes_live: Annotated[int, Gauge("cache_bytes", "Body bytes of cached objects")]
    lookups: int
    lookup_hits: int
    fills: Annotated[int, _FILLS.series("started")]
    fills_aborted: Annotated[int, _FILLS.series("aborted")]
    evictions: int
    evicted_bytes: Annotated[int, Counter("evicted_bytes", "Body bytes of evicted objects")]
    deletes: Annotated[int, Counter("deletes", "Objects deleted explicitly")]
    allocation_failures: Annotated[
        int, Counter("allocation_failures", "Objects not stored because no space could be freed")
    ]
    pages_moved: Annotated[
        int, Counter("slab_pages_moved", "Slab pages moved from one size class to another")
    ]
    expirations: Annotated[
        int,
        Counter(
            "slab_expirations",
            "Objects removed because they had expired and could no longer be used",
        ),
    ]
    objects_corrupt: Annotated[
        int, Counter("objects_corrupt", "Corrupt objects detected and no longer served")
    ]
    objects_verified: Annotated[
        int, Counter("objects_verified", "Object bodies verified as intact after a host crash")
    ]
    bytes_withheld: Annotated[
        int,
        Gauge(
            "slab_quarantined_bytes",
            "Space of corrupt objects that is not reused until the next restart",
        ),
    ]
    bytes_scrubbed: Annotated[
        int, Counter("scrubbed_bytes", "Bytes verified by the background scrub")
    ]
    checkpoints: Annotated[
        int, Counter("slab_checkpoints", "Checkpoints that wrote the whole cache to its file")
    ]
    objects_relocated: Annotated[
        int,
        Counter("slab_objects_relocated", "Objects copied out of a slab page that was being moved"),
    ]
    relocated_bytes: Annotated[
        int,
        Counter(
            "slab_relocated_bytes",
            "Bytes copied out of slab pages that were being moved, excluding extents",
        ),
    ]
    sync_failures: Annotated[
        int, Counter("slab_sync_failures", "Failed background writes of the cache file")
    ]
    objects_restored: Annotated[
        int, Counter("objects_restored", "Objects restored from the cache file at startup")
    ]
    objects_torn: Annotated[
        int, Counter("objects_torn", "Incompletely written object headers found at startup")
    ]
    index_slots: Annotated[int, Gauge("slab_index_slots", "Capacity of the cache index, in slots")]
    index_used: Annotated[int, Gauge("slab_index_used", "Slots in use in the cache index")]
    disk_reads: Annotated[
        int, Counter("cache_disk_reads", "Disk reads of the cache, up to 1 MiB each")
    ]
    disk_read_bytes: Annotated[
        int, Counter("cache_disk_read_bytes", "Bytes read from the cache file")
    ]
    disk_read_us: Annotated[
        int,
        Counter(
            "cache_disk_read_seconds",
            "Time spent reading the cache from disk",
            read=lambda stats: stats["disk_read_us"] / 1e6,
        ),
    ]
    disk_written_bytes: Annotated[
        int, Counter("cache_disk_written_bytes", "Body bytes written to the cache file")
    ]
    disk_errors: Annotated[
        int, Counter("cache_disk_errors", "Failed disk reads and writes of the cache")
    ]
    reclaimed_bytes: Annotated[
        int, Counter("cache_reclaimed_bytes", "Bytes of cache memory reclaimed by the kernel")
    ]
    size_classes: Annotated[
        list[SizeClass],
        Nested(SizeClass, by="slot_bytes", key="slot_bytes"),
        Gauge(
            "slab_waste_bytes",
            "Slab fragmentation: `internal` is unused space in occupied slots, `external` is "
            "empty slots",
            by="kind",
            read=_compute_waste_bytes,
        ),
    ]


class RecoveryStats(TypedDict):
    """The fields of `nc_recovery`."""

    objects: int
    bytes: int
    torn: int
    superseded: int
    duration_us: int
    previous: str
    discarded: str
    is_scanning: bool


def _count_connections(stats: EngineOriginStats) -> dict[str, int]:
    idle = stats["connections_idle"]
    return {"idle": idle, "busy": max(0, stats["connections_open"] - idle)}


class EngineOriginStats(TypedDict):
    """The fields of `nc_origin_stats`."""

    bucket_fallbacks: Annotated[
        int,
        Counter(
            "origin_bucket_fallbacks",
            "Fetches of a bucket's fallback document in place of a missing object",
        ),
    ]
    bucket_rejections: Annotated[
        int,
        Counter(
            "origin_bucket_rejections",
            "Requests not sent to a bucket because of their method or path",
        ),
    ]
    connections_open: Annotated[
        int,
        Gauge(
            "origin_connections",
            "Open origin connections: `idle` or `busy`",
            by="state",
            read=_count_connections,
        ),
    ]
    connections_idle: int
    connects: Annotated[int, Counter("origin_connects", "Connections opened to the origin")]
    reused: Annotated[
        int,
        Counter("origin_connections_reused", "Origin requests that reused a keep-alive connection"),
    ]
    retries: Annotated[int, Counter("origin_retries", "Origin requests retried after a failure")]
    unsolicited: int
    retries_refused: Annotated[
        int,
        Counter(
            "origin_retries_rejected", "Retries not made because the retry budget was exhausted"
        ),
    ]
    failovers: Annotated[
        int,
        Counter("origin_failovers", "Requests sent to the origin after another origin had failed"),
    ]
    breaker_opens: Annotated[
        int, Counter("origin_breaker_opens", "Times the origin's circuit breaker opened")
    ]
    bytes_sent: Annotated[int, Counter("origin_sent_bytes", "Bytes sent to the origin")]
    bytes_received: Annotated[
        int, Counter("origin_received_bytes", "Bytes received from the origin")
    ]
    taken_from_clients: Annotated[
        int,
        Counter(
            "origin_connections_preempted",
            "Origin connections taken from slow clients because other requests were waiting",
        ),
    ]
    miss_requests: int
    background_requests: Annotated[
        int,
        Counter(
            "origin_background_requests",
            "Origin requests that the node has started itself, such as checks and prefetches",
        ),
    ]
    client_responses: int
    first_byte_sum_us: int
    status_class: Annotated[
        list[int],
        Counter(
            "origin_responses",
            "Origin responses by HTTP status class",
            by="status_class",
            read=_read_status_classes,
        ),
    ]
    first_byte: Annotated[
        list[int],
        Histogram(
            "origin_first_byte_seconds",
            "Time until the origin's response headers arrive, without the node's own delay",
        ),
    ]


class PoolStats(EngineOriginStats):
    """The counters of one connection pool, from the engine and from Python."""

    requests: Annotated[int, Counter("origin_requests", "Requests sent to the origin")]
    queued_requests: Annotated[
        int, Gauge("origin_queued_requests", "Requests waiting for a connection to the origin")
    ]
    probes: Annotated[int, Counter("origin_probes", "Health checks sent to the origin")]
    probe_failures: Annotated[
        int, Counter("origin_probe_failures", "Failed health checks of the origin")
    ]
    errors: Annotated[
        dict[str, int], Counter("origin_errors", "Failed origin requests, by error code", by="code")
    ]


class OriginStats(PoolStats):
    """The summed counters of all pools of one origin, with its state and weight."""

    state: Annotated[
        str,
        Gauge(
            "origin_up",
            "0 if the origin is unreachable, or if health checks or the circuit breaker exclude it",
            read=lambda stats: stats["state"] == "up",
        ),
    ]
    weight: int


def _limit_origins(stats: UpstreamStats) -> dict[str, OriginStats] | None:
    """Combine the origins beyond `ORIGINS_MAX` into one, which is `up` only if all of them are."""
    rows = list(stats["origins"].items())
    origins = dict(rows[:ORIGINS_MAX])
    if others := [row for _, row in rows[ORIGINS_MAX:]]:
        state = "up" if all(row["state"] == "up" for row in others) else "down"
        origins[OTHER] = {**reduce(add_stats, others), "state": state}
    return origins or None


class UpstreamStats(TypedDict):
    """The counters of all origins, by their configured URL."""

    origins: Annotated[
        dict[str, OriginStats], Nested(OriginStats, by="origin", read=_limit_origins)
    ]


class PeerStats(TypedDict):
    """The counters of requests to and from peers."""

    sent: Annotated[
        dict[str, int],
        Counter(
            "peer_requests_sent",
            "Requests to peers by result: `entry` (a cached object), `plain` (an ordinary HTTP "
            "response), `miss`, `failed`, `wrong` (failed verification) or `skipped` (not sent "
            "after recent failures)",
            by="result",
        ),
    ]
    received: Annotated[
        dict[str, int],
        Counter(
            "peer_requests_received",
            "Requests from peers by result: `entry` (a cached object), `plain` (an ordinary HTTP "
            "response) or `miss`",
            by="result",
        ),
    ]
    received_bytes: Annotated[
        int,
        Counter(
            "peer_received_bytes",
            "Body bytes of cached objects received from peers, as announced by them",
        ),
    ]
    sent_bytes: Annotated[
        int, Counter("peer_sent_bytes", "Body bytes of cached objects sent to peers")
    ]
    connections: Annotated[
        int, Gauge("peer_connections", "Open connections from peers to the content port")
    ]


class SamplingStats(TypedDict):
    """The work budgets of the consumers of access records, by consumer."""

    shares: Annotated[
        dict[str, float],
        Gauge(
            "sampling_ratio",
            "Share of its input that the work budget lets each statistics task process",
            by="kind",
        ),
    ]
    events: Annotated[
        dict[str, int],
        Counter("sampled_events", "Requests that were charged to each work budget", by="kind"),
    ]
