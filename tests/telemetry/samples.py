"""Sample stats for tests that need no engine.

These are plain mappings with every key of `EdgeService.stats`, `Slab.stats` and `UpstreamStats`.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, cast

from prometheus_client.metrics_core import Metric

from generators.metrics import render_metrics_reference
from neuro.edge.parsing.parser import Parser
from neuro.engine.cpu_budget import CpuBudget
from neuro.features.dns.status import Dns
from neuro.features.freshness.status import NodePageViews, SiteChecks, SitePageViews
from neuro.features.images.status import ImageStats
from neuro.features.learning.actions.admission import Outcomes
from neuro.features.learning.ppo.agent import OnlineAgent
from neuro.features.learning.stale.change_history import DURATION
from neuro.features.learning.status.policy import Policy, StaleTally
from neuro.features.learning.status.prediction import Hints, PatternStats, Prediction
from neuro.features.objects.feature import UploadStats
from neuro.features.purge.status import PurgeStats
from neuro.features.tls.status import CertificateLoads, Https
from neuro.server.reports.member_health import ClusterView, evaluate_members
from neuro.telemetry.loop_lag import LoopLag, LoopLagStats
from neuro.telemetry.metrics import NodeMetrics
from neuro.telemetry.schemas.counters import (
    OUTCOMES,
    EdgeStats,
    OriginStats,
    PeerStats,
    ProcessStats,
    SamplingStats,
    SlabStats,
    UpstreamStats,
)
from neuro.telemetry.schemas.kv_stats import StoreStats
from neuro.telemetry.schemas.member_health import MemberStats
from neuro.telemetry.schemas.status import (
    CertificateFiles,
    ControlPlane,
    SiteFaultStats,
    SupervisorState,
)
from neuro.telemetry.site_metrics import (
    SiteCounts,
    SiteStats,
)
from neuro.telemetry.stat_declarations import Stats

CHECKS: SiteChecks = {
    "site": "blog",
    "state": "running",
    "pages": 10,
    "due": 1,
    "checks": 20,
    "origin_s": 4,
    "budget_s": 60,
    "watchers": [1],
    "cached": 9,
    "skipped": [
        {"url": "http://blog.test/cart/", "reason": "it has status 403", "is_requested": True}
    ],
    "skipped_count": 1,
    "probed_at": 1e9,
    "delay_s": 45,
    "delay_reason": "",
    "delay_exception": "",
    "probe_interval_s": 10,
    "change_count": 2,
    "changes": [
        {"found_at": 1e9 - 90, "evidence": "sitemap", "url": "http://blog.test/a/", "pages": 3}
    ],
    "sitemap": "found",
    "sitemap_detail": "It lists 20 pages.",
    "sitemap_pages": 20,
}
PAGE_VIEWS: SitePageViews = {
    "site": "blog",
    "views": 100,
    "without_wait": 90,
    "crawler_views": 10,
    "crawler_without_wait": 8,
    "outdated": 0.5,
    "checks": CHECKS,
}
POLICY: Policy = {"schema_version": 2, "goal": "latency", "origin_cost": "normal"}


def engine_stats(**changes: Any) -> EdgeStats:
    """All zero, save what is given."""
    stats: dict[str, Any] = dict.fromkeys(EdgeStats.__annotations__, 0)
    stats |= {
        "outcomes": dict.fromkeys(OUTCOMES, 0),
        "status_class": [0] * 6,
        "hit_duration": [0] * 24,
        "other_duration": [0] * 24,
    }
    return cast("EdgeStats", stats | changes)


def slab_stats(**changes: Any) -> SlabStats:
    """All zero with one size class, save what is given."""
    row = {
        "slot_bytes": 1024,
        "page_count": 2,
        "slots_total": 2048,
        "slots_live": 7,
        "bytes_requested": 7000,
        "evictions": 3,
    }
    stats = dict.fromkeys(SlabStats.__annotations__, 0) | {"size_classes": [row]}
    return cast("SlabStats", stats | changes)


def upstream_stats(**changes: Any) -> OriginStats:
    """Counters of one origin, all zero save what is given."""
    stats: dict[str, Any] = dict.fromkeys(OriginStats.__annotations__, 0)
    stats |= {
        "state": "up",
        "weight": 1,
        "errors": {},
        "status_class": [0] * 6,
        "first_byte": [0] * 27,
    }
    return cast("OriginStats", stats | changes)


def store_stats() -> Any:
    """Return stats of two members: this one leads, and the other lags and is low on space."""
    peer = {"lag": 5, "silent_s": 0.1, "queue_messages": 2, "queue_bytes": 90}
    alone = {"lag": 0, "silent_s": None, "queue_messages": 0, "queue_bytes": 0}
    names = "commands reads leader_changes restores messages_sent messages_lost channels_refused"
    return {
        **dict.fromkeys(["term", "leader", "revision", "keys", "bytes", "leases", "sessions"], 3),
        **dict.fromkeys(["first_index", "last_index", "commit_index", "applied_index"], 9),
        "node": 1,
        "role": "leader",
        "ready": True,
        "votes": True,
        "reasons": [],
        "snapshot": {"index": 1, "bytes": 100, "age_s": 7.5},
        "disk": {"free_bytes": 1 << 30, "wal_bytes": 1 << 24, "segments": 1},
        "queues": dict.fromkeys(
            ["commands", "command_bytes", "uncommitted", "unapplied", "clients"], 0
        ),
        "counts": {
            **dict.fromkeys(names.split(), 2),
            "snapshots_delivered": 1,
            "snapshots_failed": 0,
        },
        "alarms": [{"node": 2, "kind": "nospace"}],
        "members": [{"node": 1, **alone}, {"node": 2, **peer}],
        "sync_duration_sum_us": 1_500,
        "sync_duration": (0, 0, 1, 2, 0),
    }


def peer_stats() -> PeerStats:
    """Return peer fetch stats in which every value is different."""
    results = ("entry", "plain", "miss", "failed", "wrong", "skipped")
    return {
        "sent": {name: number for number, name in enumerate(results, 1)},
        "received": {name: number for number, name in enumerate(results[:3], 11)},
        "received_bytes": 7,
        "sent_bytes": 14,
        "connections": 15,
    }


def prediction_stats() -> Any:
    """What a node that has just begun says of prediction."""
    return {
        "threshold": 3.87,
        "hits_lost": 1,
        "budget": 0.5,
        "refresh": Outcomes(fetched=7, confirmed=5, used=4, wasted=1).describe(),
        "next": {
            **Outcomes().describe(),
            "clicks": 20,
            "recall": 0.4,
            "rule_recall": 0.35,
            "predictor": "model",
        },
        "cpu": {
            "cores": 0.4,
            "spent_s": 1.5,
            "level": 0,
            "sites": [],
            "sampled": 1.0,
            "is_saturated": False,
        },
        "parsing": Parser(CpuBudget()).describe(),
        "queue": {
            "rejected": dict.fromkeys(("twice", "full", "client", "budget", "paused", "late"), 0)
        },
        "hints": {name: number for number, name in enumerate(Hints.__annotations__)},
    }


def pattern_stats() -> Any:
    """Return access pattern stats in which every value is different."""
    sampling = {"sampled": 0.5, "clients": 1, "published": 3}
    left_out = {"bot": 7}
    return {"batches": 4, "bytes": 5, "lost": 6, "sampling": {**sampling, "excluded": left_out}}


def etcd_stats() -> Any:
    """What a node says of its control plane in etcd."""
    names = ("revision", "log_bytes", "requests", "failures", "restores", "states_stored")
    return {
        "following": True,
        "writable": True,
        **{name: number for number, name in enumerate(names, 21)},
    }


def https_state() -> Any:
    """What a node says of its certificates."""
    names = [["example.org", "www.example.org"], []]
    life = {"expires_at": "2040-01-01T00:00:00Z", "expiring_soon": False}
    return {"certificates": [{"names": each, **life} for each in names], "error": None}


def make_metrics(
    engine: EdgeStats | None = None,
    slab: SlabStats | None = None,
    origins: dict[str, OriginStats] | None = None,
    lag: LoopLag | None = None,
    extra: Iterable[Stats] = (),
) -> NodeMetrics:
    """The metrics of a node with these stats; of one origin that failed once when none are given."""
    if origins is None:
        origins = {"http://o": upstream_stats(errors={"upstream_timeout": 1})}
    sources: list[Stats] = [
        (ProcessStats, {"version": "1.2.3", "log_records_dropped": 4, "unhandled_exceptions": 0}),
        (LoopLagStats, (lag or LoopLag()).stats()),
        (EdgeStats, engine or engine_stats()),
        (SlabStats, slab or slab_stats()),
        (UpstreamStats, {"origins": origins}),
        (StoreStats, store_stats()),
        (PeerStats, peer_stats()),
        (
            ImageStats,
            dict.fromkeys(ImageStats.__annotations__, 0) | {"image_results": {"converted": 0}},
        ),
        (UploadStats, dict.fromkeys(UploadStats.__annotations__, 0)),
        (PatternStats, pattern_stats()),
        (Prediction, prediction_stats()),
        (SamplingStats, {"shares": {"top_lists": 1}, "events": {"top_lists": 0}}),
        *extra,
    ]
    return NodeMetrics(lambda: sources)


def collect(*sources: Stats) -> list[Metric]:
    """Return the metrics of these sources, without those of the process."""
    families = NodeMetrics(lambda: sources).collect()
    return [family for family in families if family.name.startswith("neurocache_")]


def collect_all() -> list[Metric]:
    """Every metric that a node may have."""
    life = {"expires_at": "2040-01-01T00:00:00Z", "expiring_soon": False}
    view = ClusterView(own=1, roles={1: "leader"}, reports={})
    agent = OnlineAgent(None)
    agent.learner(DURATION)
    parts: Any = {
        "stale": {"active": dict.fromkeys(StaleTally.__annotations__, 0)},
        "learning": agent.describe(),
    }
    extra: list[Stats] = [
        (ControlPlane, etcd_stats()),
        (CertificateFiles, {"certificates": [{"file": "/etc/neurocache/node-1.pem", **life}]}),
        (Https, https_state()),
        (CertificateLoads, {"parsed": 1}),
        (SiteStats, SiteCounts({"": 0}, {}, bytes(160)).stats()),
        (Dns, {"is_listening": True, "queries": {"udp": 1}, "nodes": [{"state": "live"}]}),
        (SupervisorState, {"crashes": 0, "restart_error": None}),
        (PurgeStats, {"catchup_active": 1, "lag": 2, "revalidating": 1}),
        (SiteFaultStats, {"down": 0}),
        (MemberStats, {"members": evaluate_members(view), "problem_count": 1}),
        (Policy, POLICY | parts),
        (NodePageViews, {"sites": [PAGE_VIEWS]}),
    ]
    return make_metrics(extra=extra).collect()


def render_page() -> str:
    """docs/reference/metrics.md as it should be."""
    families = (family for family in collect_all() if family.name.startswith("neurocache_"))
    return render_metrics_reference(families)
