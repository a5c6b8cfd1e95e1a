"""Statistics of the edge engine, its CPU budget, the cache and the origins in the admin API.

The JSON fields, their OpenAPI schema and their Prometheus metrics are derived from these classes;
see `neuro.telemetry.stat_declarations`. Class docstrings appear in the admin API reference.
"""

from __future__ import annotations

from typing import Annotated, Literal, TypedDict

from neuro.telemetry.stat_declarations import Counter, Gauge

RecentHealth = Literal["ok", "degraded", "failing", "idle"]


class EdgeCounters(TypedDict):
    """The fields of `Edge` that the engine counts."""

    connections_open: Annotated[int, Gauge("connections_open", "Open client connections")]
    connections_accepted: Annotated[
        int, Counter("connections_accepted", "Client connections accepted")
    ]
    connections_refused: Annotated[
        int,
        Counter(
            "connections_refused",
            "Client connections rejected because the connection limit was reached",
        ),
    ]
    tunnels_open: Annotated[int, "Open WebSockets and other tunnels", Gauge("tunnels_open")]
    requests: Annotated[
        int,
        "Valid requests, including prefetches, speculation rules and readiness probes",
        Counter(
            "http_requests",
            "Valid HTTP requests received, including prefetches, speculation rules and readiness "
            "probes, which the counters of responses omit",
        ),
    ]
    requests_in_flight: Annotated[
        int,
        "Requests in progress, other than cache hits",
        Gauge("requests_in_flight", "Requests in progress, other than cache hits"),
    ]
    hits_native: Annotated[
        int,
        "Cache hits served by the edge engine, including 206 and 304 responses",
        Counter("native_hits", "Cache hits served by the edge engine, without Python"),
    ]
    slow_path: Annotated[
        int,
        "Requests that Python served, or that waited for its decision",
        Counter("slow_path_requests"),
    ]
    shed: Annotated[
        int,
        "Requests rejected with 503 because a resource limit of the node was reached",
        Counter("requests_shed"),
    ]
    bytes_received: Annotated[int, Counter("received_bytes", "Bytes received from clients")]
    bytes_sent: Annotated[int, Counter("sent_bytes", "Bytes sent to clients")]


class Edge(EdgeCounters):
    """Client connections and requests since the node started."""

    address: Annotated[str, "Address that clients connect to"]


class Cache(TypedDict):
    """Cache contents and hit ratio."""

    objects: int
    bytes: Annotated[int, "Body bytes of the cached objects"]
    evictions: Annotated[int, "Objects evicted to free space"]
    hits: Annotated[int, "Lookups served from the cache without waiting for an origin"]
    lookups: Annotated[
        int, "Completed responses to requests that could have been served from the cache"
    ]
    hit_ratio: Annotated[float | None, "Hits divided by lookups; null before the first lookup"]
    outcomes: Annotated[dict[str, int], "Completed responses by cache status"]


class SizeClass(TypedDict):
    """A slab size class: objects of similar size that share slab pages."""

    slot_bytes: int
    page_count: Annotated[int, Gauge("size_class_pages", "Slab pages assigned to the size class")]
    slots_total: Annotated[int, Gauge("size_class_slots", "Slots in the size class")]
    slots_live: Annotated[
        int, Gauge("size_class_slots_live", "Slots of the size class that hold a live object")
    ]
    bytes_requested: Annotated[
        int,
        "Bytes that its objects need, excluding the unused remainder of each slot",
        Gauge("size_class_requested_bytes", "Bytes that the live objects of the size class need"),
    ]
    evictions: Annotated[int, Counter("evictions", "Objects evicted to free space, by size class")]


class Restoring(TypedDict):
    """Objects of the previous run that the recovery scan has found so far."""

    objects: int
    bytes: int


class Warning(TypedDict):  # noqa: A001 - the name of the type in the OpenAPI document
    """A warning about memory or disk."""

    code: Annotated[str, "Code as in the `warnings` of `/readyz`"]
    text: str
    fix: str


class SlabCounters(TypedDict):
    """The fields of `Slab` that the allocator counts."""

    arena_bytes: Annotated[int, "Size of the cache file", Gauge("slab_arena_bytes")]
    memory_bytes_max: Annotated[
        int,
        "Limit on the part that is held in memory",
        Gauge("cache_memory_max_bytes", "Limit on the part of the cache that is held in memory"),
    ]
    memory_bytes: Annotated[
        int,
        "Bytes currently in memory",
        Gauge("cache_memory_bytes", "Bytes of the cache currently in memory"),
    ]
    head_bytes: Annotated[
        int,
        "Part of `memory_bytes` that always stays in memory: headers and small bodies",
        Gauge("cache_head_bytes", "Cache memory that is never paged out: headers and small bodies"),
    ]
    disk_frozen: Annotated[
        int,
        "1 while the file system blocks writes, otherwise 0",
        Gauge("cache_disk_frozen", "1 while the file system of the cache blocks writes"),
    ]
    disk_read_only: Annotated[
        int,
        "1 while the file system rejects writes, otherwise 0",
        Gauge("cache_disk_read_only", "1 while the file system of the cache rejects writes"),
    ]
    pages_total: Annotated[int, "Slab pages of 1 MiB each", Gauge("slab_pages")]
    pages_free: Annotated[int, Gauge("slab_pages_free", "Slab pages not assigned to a size class")]


class Capacity(TypedDict):
    """The fields of `Slab` that the capacity monitor reports."""

    disk_read_mean_s: Annotated[
        float | None,
        "Mean duration of a disk read in the last minute; null if there were too few reads",
    ]
    restoring: Annotated[Restoring | None, "Null once the recovery scan has finished"]
    warnings: list[Warning]


class Origin(TypedDict):
    """State and counters of one origin."""

    url: str
    health: Annotated[
        RecentHealth,
        "Based on the requests of the last 30 s: `ok`, `degraded` (some failed), `failing` "
        "(all failed) or `idle` (none). Connection errors and 5xx responses count as "
        "failures",
    ]
    state: Annotated[
        str,
        "`up`; `unreachable` (it still receives requests, but they fail); or why it receives "
        "none: `down` (health checks), `open` or `half-open` (circuit breaker)",
    ]
    weight: int
    requests: int
    background_requests: Annotated[int, "Of these, requests that the node has started itself"]
    errors: Annotated[int, "Connection errors"]
    errors_5xx: int
    connections_open: int
    connections_idle: int
    first_byte_mean_s: float | None
    recent_first_byte_s: Annotated[
        float, "Mean time to first byte in the last 30 s; 0 without responses"
    ]
    pending_requests: Annotated[
        float, "Mean number of requests that waited for the origin's response in the last 30 s"
    ]
    queued_requests: Annotated[int, "Requests that are waiting for a connection"]


class SiteLoad(TypedDict):
    """The level of load that applies to the learning for one site."""

    site: Annotated[str, "The site's first host, or `default`"]
    level: Annotated[int, "1 is high, and 2 is overload"]


class LearningCpu(TypedDict):
    """The CPU budget that all learning on a node shares."""

    cores: Annotated[
        float,
        "Size of the budget",
        Gauge("learning_cpu_budget_cores", "CPU time per second that learning may use"),
    ]
    spent_s: Annotated[
        float,
        "CPU time used since the node started",
        Counter("learning_cpu_seconds", "CPU time that learning has used"),
    ]
    level: Annotated[
        int,
        "The node's load: 0 is low, 1 is high, and 2 is overload",
        Gauge("learning_load_level", "Load of learning: 0 is low, 1 is high, and 2 is overload"),
    ]
    is_saturated: Annotated[
        bool,
        "Whether the engine is saturated, so that nothing is prefetched",
        Gauge("engine_saturated", "1 while the engine is saturated, so that nothing is prefetched"),
    ]
    sites: Annotated[list[SiteLoad], "The sites whose load is not low"]
    sampled: Annotated[
        float,
        "Share of the clients of overloaded sites that is processed, 0 to 1",
        Gauge(
            "learning_sampled_ratio", "Share of the clients that the budget lets learning process"
        ),
    ]
