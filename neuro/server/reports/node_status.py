"""The status documents of a node: `/api/v1/status`, the dashboard's live event and slab pages."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any

import neuro
from neuro.config.demo_mode import is_demo_cluster
from neuro.server.reports.alerts import evaluate_alerts
from neuro.server.reports.health import list_problems
from neuro.telemetry.loop_lag import LoopLagStats
from neuro.telemetry.schemas import SCHEMA_VERSION
from neuro.telemetry.schemas.counters import (
    HIT_OUTCOMES,
    LOOKUP_OUTCOMES,
    OUTCOMES,
    EdgeStats,
    EngineStats,
    OriginStats,
    PeerStats,
    ProcessStats,
    SamplingStats,
    SlabStats,
    UpstreamStats,
)
from neuro.telemetry.schemas.kv_stats import StoreStats
from neuro.telemetry.schemas.member_health import MemberStats
from neuro.telemetry.schemas.node_stats import EdgeCounters, SizeClass, SlabCounters
from neuro.telemetry.schemas.status import (
    CertificateFiles,
    ControlPlane,
    SiteFaultStats,
    SupervisorState,
)
from neuro.telemetry.site_metrics import SiteStats
from neuro.telemetry.stat_declarations import copy_stats

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Mapping

    from neuro.engine.storage import ObjectStore
    from neuro.server.reports.origin_health import OriginHealth
    from neuro.server.reports.schemas import LiveEvent, Status, Totals
    from neuro.server.reports.services import NodeServices
    from neuro.telemetry.schemas.cache import SlabPages
    from neuro.telemetry.schemas.node_stats import Cache, Origin
    from neuro.telemetry.stat_declarations import Stats

_US_PER_S = 1_000_000


def describe_totals(services: NodeServices) -> Totals:
    """Return the `/api/v1/totals` document."""
    return _describe_totals(services, services.edge.stats(), services.store.stats())


def _describe_totals(services: NodeServices, engine: EngineStats, slab: SlabStats) -> Totals:
    identity = services.identity
    reasons = services.readiness.get_unready_reasons()
    started = datetime.fromtimestamp(identity.started_wall_ms / 1_000, UTC)
    return {
        "schema_version": SCHEMA_VERSION,
        "id": str(identity.id),
        "version": neuro.__version__,
        "started_at": started.isoformat(timespec="seconds").replace("+00:00", "Z"),
        "uptime_s": (services.clock.monotonic_ms() - identity.started_monotonic_ms) / 1_000,
        "ready": not reasons,
        "reasons": reasons,
        "cache": describe_cache(engine, slab),
    }


def describe_status(services: NodeServices) -> Status:
    """Return the `/api/v1/status` document."""
    identity, cluster, monitors = services.identity, services.cluster, services.monitors
    engine, slab = services.edge.stats(), services.store.stats()
    health = monitors.sampler.health
    origins = health.mark_unreachable(services.edge.upstream_stats())
    problems = list_problems(services)
    status: Status = {
        **_describe_totals(services, engine, slab),
        "problems": [problem.text for problem in problems],
        "members": monitors.members.list_members(),
        "report_pending": monitors.members.is_report_pending,
        "failures": monitors.failures.describe(),
        "access_log_error": services.access_log.error,
        "history_error": services.request_history.error,
        "supervisor": services.describe_supervisor(),
        "edge": {"address": str(identity.edge_address), **copy_stats(EdgeCounters, engine)},
        "site_count": len(services.reloader.loaded.config.sites),
        "broken_sites": services.reloader.availability.broken_sites,
        "reload_error": services.reloader.error or None,
        "needs_restart": list(services.reloader.needs_restart),
        "certificates": [] if cluster.control is None else cluster.control.describe_certificates(),
        "admin": {"address": str(identity.admin_address)},
        "slab": {
            **copy_stats(SlabCounters, slab),
            **monitors.capacity.describe(),
            "size_classes": [
                copy_stats(SizeClass, row) for row in slab["size_classes"] if row["page_count"]
            ],
        },
        "origins": [_describe_origin(health, url, stats) for url, stats in origins.items()],
        "store": None if cluster.store is None else cluster.store.describe(),
        "shared": None if cluster.shared is None else cluster.shared.describe(),
        "alerts": [],
    }
    minutes = monitors.sampler.history.minutes()
    _add_fields(status, (feature.describe_status() for feature in services.features))
    alerts = (alert for feature in services.features for alert in feature.list_alerts(status))
    status["alerts"] = evaluate_alerts(status, minutes, alerts, problems)
    return status


def describe_live(services: NodeServices) -> LiveEvent:
    """Return the once-per-second dashboard update: alerts and status."""
    status, peers = describe_status(services), services.edge.peers
    event: LiveEvent = {
        "now": services.clock.wall_ms() / 1_000,
        "alerts": status["alerts"],
        "status": status,
        "objects_from_peers": 0 if peers is None else peers.stats()["sent"]["entry"],
        "is_demo": is_demo_cluster(services.reloader.loaded.config.cluster.name),
    }
    _add_fields(event, (feature.describe_live() for feature in services.features))
    return event


def _add_fields(document: Any, additions: Iterable[Mapping[str, object]]) -> None:
    for fields in additions:
        for name, value in fields.items():
            document[name] = document[name] | value if name in document else value


def read_metrics(services: NodeServices) -> Iterator[Stats]:
    """Yield the declarations and current values of all metrics of a node."""
    edge, monitors, control = services.edge, services.monitors, services.cluster.control
    process = ProcessStats(
        version=neuro.__version__,
        log_records_dropped=monitors.log_records_dropped(),
        unhandled_exceptions=monitors.failures.count,
    )
    origins = monitors.sampler.health.mark_unreachable(edge.upstream_stats())
    yield ProcessStats, process
    yield LoopLagStats, monitors.loop_lag.stats()
    yield SupervisorState, services.describe_supervisor()
    yield EdgeStats, edge.stats()
    yield SiteStats, edge.read_site_counts().stats()
    yield SiteFaultStats, {"down": len(services.reloader.loaded.config.down_sites)}
    yield SamplingStats, edge.access.stats()
    yield SlabStats, services.store.slab.stats()
    yield UpstreamStats, {"origins": origins}
    problem_count = len(list_problems(services))
    yield MemberStats, {"members": monitors.members.list_members(), "problem_count": problem_count}
    yield StoreStats, control.status.stats() if control and control.status else None
    yield ControlPlane, control.describe() if control else None
    yield CertificateFiles, {"certificates": control.describe_certificates() if control else []}
    yield PeerStats, edge.peers.stats() if edge.peers else None
    for feature in services.features:
        yield from feature.read_metrics()


def describe_slab_pages(store: ObjectStore, first: int, count: int) -> SlabPages:
    """Return the size class and occupancy of `count` slab pages from `first`. Takes no lock."""
    stats = store.stats()
    total = stats["pages_total"] + 1  # Page 0 holds the superblock.
    page_bytes = stats["arena_bytes"] // total
    pages = store.slab.pages(first, min(count, max(total - first, 0)))
    next_page = first + len(pages)
    return {
        "schema_version": SCHEMA_VERSION,
        "page_bytes": page_bytes,
        "size_classes": [
            {"slot_bytes": row["slot_bytes"], "slots": page_bytes // row["slot_bytes"]}
            for row in stats["size_classes"]
        ],
        "first": first,
        "next": next_page if next_page < total else None,
        "pages": [(size_class, taken, int(moves)) for size_class, taken, moves in pages],
    }


def _describe_origin(health: OriginHealth, origin: str, stats: OriginStats) -> Origin:
    responses = sum(stats["first_byte"])
    load = health.measure_load(origin, stats)
    return {
        "url": origin,
        "health": health.classify(origin, stats),
        "state": stats["state"],
        "weight": stats["weight"],
        "requests": stats["requests"],
        "background_requests": stats["background_requests"],
        "errors": sum(stats["errors"].values()),
        "errors_5xx": stats["status_class"][5],
        "connections_open": stats["connections_open"],
        "connections_idle": stats["connections_idle"],
        "first_byte_mean_s": (
            stats["first_byte_sum_us"] / responses / _US_PER_S if responses else None
        ),
        "recent_first_byte_s": load.first_byte_s,
        "pending_requests": load.pending_requests,
        "queued_requests": stats["queued_requests"],
    }


def describe_cache(engine: EngineStats, slab: SlabStats) -> Cache:
    """Return the `cache` section of the status document: objects, bytes and hit ratio.

    A lookup is a request that the cache could have served. It is a hit if its body came from the
    slab without waiting for an origin. Bypasses, errors and writes are not counted.
    """
    outcomes = {name: engine["outcomes"][name] for name in OUTCOMES}
    hits = sum(outcomes[name] for name in HIT_OUTCOMES)
    lookups = sum(outcomes[name] for name in LOOKUP_OUTCOMES)
    return {
        "objects": slab["objects_live"],
        "bytes": slab["body_bytes_live"],
        "evictions": slab["evictions"],
        "hits": hits,
        "lookups": lookups,
        "hit_ratio": hits / lookups if lookups else None,
        "outcomes": outcomes,
    }
