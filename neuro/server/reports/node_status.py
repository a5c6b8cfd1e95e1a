"""The status documents of a node: `/api/v1/status`, the dashboard's live event and slab pages."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import TYPE_CHECKING

import neuro
from neuro.config.demo_mode import DEMO_CLUSTER_PREFIX
from neuro.server.reports.alerts import evaluate_alerts
from neuro.telemetry.schemas import SCHEMA_VERSION
from neuro.telemetry.schemas.counters import HIT_OUTCOMES, LOOKUP_OUTCOMES, OUTCOMES
from neuro.telemetry.schemas.node_stats import EdgeCounters, SizeClass, SlabCounters
from neuro.telemetry.stat_declarations import copy_stats

if TYPE_CHECKING:
    from neuro.engine.storage import ObjectStore
    from neuro.server.reports.origin_health import OriginHealth
    from neuro.server.reports.schemas import LiveEvent, Status
    from neuro.server.reports.services import NodeServices
    from neuro.telemetry.schemas.cache import SlabPages
    from neuro.telemetry.schemas.counters import EngineStats, OriginStats, SlabStats
    from neuro.telemetry.schemas.node_stats import Cache, Origin

ALERT_WINDOW_MINUTES = 3
"""Minutes of history that alert rules evaluate."""
_US_PER_S = 1_000_000


def describe_status(services: NodeServices) -> Status:
    """Return the `/api/v1/status` document."""
    identity, cluster, monitors = services.identity, services.cluster, services.monitors
    engine, slab = services.edge.stats(), services.store.stats()
    health, prediction = monitors.sampler.health, services.edge.prediction
    origins = health.mark_unreachable(services.edge.upstream_stats())
    reasons = services.readiness.get_unready_reasons()
    started = datetime.fromtimestamp(identity.started_wall_ms / 1_000, UTC)
    status: Status = {
        "schema_version": SCHEMA_VERSION,
        "id": str(identity.id),
        "version": neuro.__version__,
        "started_at": started.isoformat(timespec="seconds").replace("+00:00", "Z"),
        "uptime_s": (services.clock.monotonic_ms() - identity.started_monotonic_ms) / 1_000,
        "ready": not reasons,
        "reasons": reasons,
        "members": monitors.members.list_members(),
        "report_pending": monitors.members.is_report_pending,
        "failures": monitors.failures.describe(),
        "access_log_error": services.access_log.error,
        "history_error": services.request_history.error,
        "parser_error": prediction.parser.error if prediction else None,
        "supervisor": services.describe_supervisor(),
        "edge": {"address": identity.edge_address, **copy_stats(EdgeCounters, engine)},
        "https": services.https.describe(),
        "dns": services.dns.describe(),
        "site_count": len(services.reloader.loaded.config.sites),
        "certificates": [] if cluster.control is None else cluster.control.describe_certificates(),
        "admin": {"address": identity.admin_address},
        "cache": describe_cache(engine, slab),
        "slab": {
            **copy_stats(SlabCounters, slab),
            **monitors.capacity.describe(),
            "eviction": services.policy.eviction.describe(),
            "size_classes": [
                copy_stats(SizeClass, row) for row in slab["size_classes"] if row["page_count"]
            ],
        },
        "origins": [_describe_origin(health, url, stats) for url, stats in origins.items()],
        "store": None if cluster.store is None else cluster.store.describe(),
        "shared": None if cluster.shared is None else cluster.shared.describe(),
        "revision": None if cluster.revisions is None else cluster.revisions.reconciler.describe(),
        "alerts": [],
    }
    minutes = monitors.sampler.history.minutes(ALERT_WINDOW_MINUTES)
    overloads = services.edge.overload.describe()["origins"]
    caching = services.edge.advice.list_alerts()
    status["alerts"] = evaluate_alerts(status, minutes, overloads, caching)
    return status


def describe_live(services: NodeServices) -> LiveEvent:
    """Return the once-per-second dashboard update: rates, alerts and status."""
    status, peers = describe_status(services), services.edge.peers
    return {
        "now": services.clock.wall_ms() / 1_000,
        "points": services.monitors.sampler.history.newest(),
        "alerts": status["alerts"],
        "overload": services.edge.overload.describe(),
        "status": status,
        "objects_from_peers": 0 if peers is None else peers.stats()["sent"]["entry"],
        "is_demo": services.reloader.loaded.config.cluster.name.startswith(DEMO_CLUSTER_PREFIX),
        "prediction": services.edge.describe_prediction() or {"enabled": False},
        "policy": services.policy.describe(),
    }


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
    return {
        "url": origin,
        "health": health.classify(origin, stats),
        "state": stats["state"],
        "weight": stats["weight"],
        "requests": stats["requests"],
        "errors": sum(stats["errors"].values()),
        "errors_5xx": stats["status_class"][5],
        "connections_open": stats["connections_open"],
        "connections_idle": stats["connections_idle"],
        "first_byte_mean_s": (
            stats["first_byte_sum_us"] / responses / _US_PER_S if responses else None
        ),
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
