"""Sample stats for tests that need no engine.

These are plain mappings with every key of `EdgeService.stats`, `Slab.stats` and `UpstreamStats`.
"""

from __future__ import annotations

import sys
from typing import Any, cast

from prometheus_client.metrics_core import Metric

from neuro.engine.cpu_budget import CpuBudget
from neuro.engine.work_budget import WorkBudget
from neuro.learning.actions.prefetch_budget import Outcomes
from neuro.learning.actions.prefetch_queue import PrefetchQueue
from neuro.learning.metrics import PolicyCollector, PrefetchCollector, WorkBudgetCollector
from neuro.learning.ppo.agent import OnlineAgent
from neuro.learning.stale.budget import Tally
from neuro.learning.stale.change_history import DURATION
from neuro.learning.tuning.core.controller import PolicySettings, TuningController
from neuro.overload.metrics import OverloadCollector
from neuro.parsing.parser import Parser
from neuro.server.reports.member_health import ClusterView, evaluate_members
from neuro.telemetry.cluster_metrics import EtcdCollector, MemberCollector, PurgeCollector
from neuro.telemetry.loop_lag import LoopLag
from neuro.telemetry.metrics import OUTCOMES, NodeMetrics
from neuro.telemetry.metrics_docs_generator import render_metrics_reference
from neuro.telemetry.schemas.counters import EdgeStats, OriginStats, SlabStats
from neuro.telemetry.schemas.prediction import Hints
from neuro.telemetry.site_metrics import (
    ConfigLoadCollector,
    DnsCollector,
    SiteCollector,
    SiteCounts,
)
from neuro.telemetry.supervisor_metrics import SupervisorCollector
from neuro.tls.metrics import CertificateCollector


def engine_stats(**changes: Any) -> EdgeStats:
    """All zero, save what is given."""
    stats: dict[str, Any] = dict.fromkeys(EdgeStats.__annotations__, 0)
    stats["image_results"] = {"converted": 0}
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
        "sync_us_sum": 1_500,
        "sync_us_counts": (0, 0, 1, 2, 0),
    }


def peer_stats() -> dict[str, dict[str, int]]:
    """Return peer fetch stats in which every value is different."""
    results = ("entry", "plain", "miss", "failed", "wrong", "skipped", "entry_bytes")
    given = ("entry", "plain", "miss", "entry_bytes", "connections")
    return {
        "sent": {name: number for number, name in enumerate(results, 1)},
        "received": {name: number for number, name in enumerate(given, 11)},
    }


def prediction_stats() -> Any:
    """What a node that has just begun says of prediction."""
    return {
        "threshold": 3.87,
        "budgets": {"extra_requests": 0.5, "origin_growth": 0.5, "wasted_bytes": 0.5},
        "refresh": Outcomes(fetched=7, confirmed=5, used=4, wasted=1).describe(),
        "next": {**Outcomes().describe(), "clicks": 20, "recall": 0.4, "rule_recall": 0.35},
        "cpu": {"cores": 0.4, "spent_s": 1.5, "is_scarce": False, "sampled": 1.0},
        "parsing": Parser(CpuBudget()).describe(),
        "queue": {"rejected": dict(PrefetchQueue().rejected)},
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


class PurgeStats:
    """A node that may have missed purges."""

    def purge_stats(self) -> dict[str, int]:
        return {"catchup_active": 1, "lag": 2, "revalidating": 1}


def https_state() -> Any:
    """What a node says of its certificates."""
    names = [["example.org", "www.example.org"], []]
    life = {"expires_at": "2040-01-01T00:00:00Z", "expiring_soon": False}
    return {"certificates": [{"names": each, **life} for each in names], "error": None}


def overload_state() -> Any:
    """Return the overload protection state of one overloaded origin."""
    origin = {
        "url": "http://o",
        "overloaded_for_s": 9.0,
        "concurrency_limit": 8,
        "waiting": 3,
        "baseline_latency_s": 0.2,
        "page_baseline_s": 0.3,
    }
    return {"origins": [{**origin, "counts": {"requests": 9, "waiting_page": 4}}]}


class ClusterCertificates:
    """A control plane that knows of one certificate."""

    def describe_certificates(self) -> list[Any]:
        life = {"expires_at": "2040-01-01T00:00:00Z", "expiring_soon": False}
        return [{"file": "/etc/neurocache/node-1.pem", **life}]


def make_metrics(
    engine: EdgeStats | None = None,
    slab: SlabStats | None = None,
    origins: dict[str, OriginStats] | None = None,
    lag: LoopLag | None = None,
) -> NodeMetrics:
    """The metrics of a node with these stats; of one origin that failed once when none are given."""
    metrics = NodeMetrics(
        version="1.2.3",
        engine_stats=lambda: engine or engine_stats(),
        slab_stats=lambda: slab or slab_stats(),
        upstream_stats=lambda: (
            {"http://o": upstream_stats(errors={"upstream_timeout": 1})}
            if origins is None
            else origins
        ),
        loop_lag=lag or LoopLag(),
        log_records_dropped=lambda: 4,
        store_stats=store_stats,
        peer_stats=peer_stats,
    )
    metrics.registry.register(PrefetchCollector(pattern_stats, prediction_stats))
    metrics.registry.register(WorkBudgetCollector([WorkBudget("top_lists")]))
    return metrics


def collect_all() -> list[Metric]:
    """Every metric that a node may have."""
    registry = make_metrics().registry
    registry.register(EtcdCollector(etcd_stats))
    registry.register(CertificateCollector(https_state, ClusterCertificates))
    registry.register(SiteCollector(lambda: SiteCounts({"": 0}, {}, bytes(128))))
    registry.register(ConfigLoadCollector(lambda: (1, 1)))
    dns: Any = {"is_listening": True, "queries": {"udp": 1}, "nodes": [{"state": "live"}]}
    registry.register(DnsCollector(lambda: dns))
    supervisor: Any = {"crashes": 0, "restart_error": None}
    registry.register(SupervisorCollector(lambda: supervisor))
    registry.register(OverloadCollector(overload_state))
    registry.register(PurgeCollector(PurgeStats))
    view = ClusterView(own=1, roles={1: "leader"}, reports={})
    registry.register(MemberCollector(lambda: evaluate_members(view)))
    agent = OnlineAgent(None)
    agent.learner(DURATION)
    parts: Any = {"stale": {"active": Tally().describe()}, "learning": agent.describe()}
    registry.register(
        PolicyCollector(lambda: TuningController(PolicySettings(), 0).describe() | parts)
    )
    return list(registry.collect())


def render_page() -> str:
    """docs/reference/metrics.md as it should be."""
    families = (family for family in collect_all() if family.name.startswith("neurocache_"))
    return render_metrics_reference(families)


if __name__ == "__main__":
    sys.stdout.write(render_page())
