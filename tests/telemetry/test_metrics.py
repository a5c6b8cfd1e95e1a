"""Tests of Prometheus metrics: valid exposition, correct values and bounded labels."""

from __future__ import annotations

import re
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, Any

import pytest
from prometheus_client.parser import text_string_to_metric_families

from neuro.cluster.pki.cert_expiry import describe_expiry
from neuro.features.tls.status import Https
from neuro.kvstore.replica.interfaces import AlarmKind
from neuro.raft import Role
from neuro.telemetry.loop_lag import LoopLag
from neuro.telemetry.schemas.counters import OUTCOMES, PeerStats
from neuro.telemetry.schemas.kv_stats import ALARMS, ROLES, StoreStats
from neuro.telemetry.schemas.status import ControlPlane, Expiry
from tests.support.repository import ROOT
from tests.telemetry.samples import (
    collect,
    collect_all,
    engine_stats,
    make_metrics,
    peer_stats,
    render_page,
    slab_stats,
    store_stats,
    upstream_stats,
)

if TYPE_CHECKING:
    from neuro.telemetry.schemas.counters import EdgeStats, OriginStats, SlabStats


def scrape(
    engine: EdgeStats | None = None,
    slab: SlabStats | None = None,
    origins: dict[str, OriginStats] | None = None,
    lag: LoopLag | None = None,
) -> dict[tuple[str, tuple[tuple[str, str], ...]], float]:
    metrics = make_metrics(engine, slab, origins, lag)
    return {
        (sample.name, tuple(sorted(sample.labels.items()))): sample.value
        for family in text_string_to_metric_families(metrics.render().decode())
        for sample in family.samples
    }


def test_names_follow_prometheus_and_carry_the_prefix() -> None:
    names = {name for name, _ in scrape(origins={"http://o": upstream_stats()})}
    own = {name for name in names if not name.startswith("process_")}
    assert own
    assert all(re.fullmatch(r"neurocache_[a-z][a-z_]*", name) for name in own)
    assert ("neurocache_build_info", (("version", "1.2.3"),)) in scrape()


def test_outcomes_are_counted_by_their_names() -> None:
    values = scrape(engine_stats(outcomes=dict.fromkeys(OUTCOMES, 1) | {"hit": 9}))
    assert values["neurocache_requests_total", (("cache", "hit"),)] == 9
    assert values["neurocache_requests_total", (("cache", "prefetched"),)] == 1


def test_a_histogram_is_cumulative_and_ends_at_infinity() -> None:
    buckets = [0] * 24
    buckets[3], buckets[10], buckets[23] = 5, 2, 1
    values = scrape(engine_stats(hit_duration=buckets, hit_duration_sum_us=2_500_000))
    name = "neurocache_request_duration_seconds"
    native = ("served_by", "native")

    def bucket(bound: str) -> float:
        return values[f"{name}_bucket", (("le", bound), native)]

    assert bucket("4e-06") == 0
    assert bucket("8e-06") == 5
    assert bucket("0.001024") == 7
    assert bucket("+Inf") == 8
    assert values[f"{name}_count", (native,)] == 8
    assert values[f"{name}_sum", (native,)] == 2.5


def test_the_slab_shows_each_size_class() -> None:
    values = scrape(slab=slab_stats(objects_live=7, body_bytes_live=6_000))
    row = (("slot_bytes", "1024"),)
    assert values["neurocache_cache_objects", (("state", "live"),)] == 7
    assert values["neurocache_cache_bytes", ()] == 6_000
    assert values["neurocache_size_class_slots_live", row] == 7
    assert values["neurocache_evictions_total", row] == 3


def test_an_origin_shows_requests_errors_and_latency() -> None:
    stats = upstream_stats(
        requests=5, errors={"upstream_timeout": 2}, connections_open=4, connections_idle=1
    )
    stats["first_byte"][26] = 1
    values = scrape(origins={"http://o:1": stats})
    origin = ("origin", "http://o:1")
    assert values["neurocache_origin_requests_total", (origin,)] == 5
    errors = (("code", "upstream_timeout"), origin)
    assert values["neurocache_origin_errors_total", errors] == 2
    assert values["neurocache_origin_connections", (origin, ("state", "busy"))] == 3
    assert values["neurocache_origin_first_byte_seconds_count", (origin,)] == 1


def test_lag_and_lost_log_lines_are_counted() -> None:
    lag = LoopLag()
    lag.record(0.003)
    lag.record(9.0)
    values = scrape(lag=lag)
    name = "neurocache_event_loop_lag_seconds"
    assert values[f"{name}_bucket", (("le", "0.005"),)] == 1
    assert values[f"{name}_count", ()] == 2
    assert values["neurocache_log_records_dropped_total", ()] == 4


def test_labels_never_come_from_traffic() -> None:
    allowed = {
        "access_events", "served_by", "cache", "code", "kind", "le", "origin", "peer", "phase",
        "reason", "result", "role", "slot_bytes", "state", "status", "status_class", "version",
    }  # fmt: skip
    labels = {label for _, pairs in scrape(origins={"o": upstream_stats()}) for label, _ in pairs}
    assert labels <= allowed


def test_the_reference_page_is_up_to_date() -> None:
    page = ROOT / "docs" / "reference" / "metrics.md"
    hint = "run: make generate"
    assert page.read_text(encoding="utf-8") == render_page(), hint


def test_every_metric_is_declared_once_and_documented() -> None:
    declaration = re.compile(r'(?:Counter|Gauge|Histogram)\(\s*"(\w+)"')
    texts = (file.read_text() for file in (ROOT / "neuro").rglob("*.py"))
    names = [
        f"neurocache_{name}"
        for text in texts
        if "stat_declarations import" in text
        for name in declaration.findall(text)
    ]
    assert len(names) == len(set(names)) > 200
    assert set(names) <= {family.name for family in collect_all()}


def test_only_optional_fields_may_be_absent() -> None:
    assert collect((ControlPlane, {"kind": "raft"}), (PeerStats, None)) == []
    with pytest.raises(KeyError):
        collect((PeerStats, {}))


def test_every_counter_says_what_it_counts() -> None:
    for family in make_metrics().collect():
        assert family.documentation, family.name


# -- Certificate expiry metrics.


def test_a_certificate_for_a_day_ends_soon_when_a_sixth_of_it_is_left() -> None:
    now = datetime.now(UTC)

    def live(hours: float, left: float) -> Expiry:
        end = now + timedelta(hours=left)
        return describe_expiry(end - timedelta(hours=hours), end, now)

    rows = [
        {"names": ["day.test"], **live(24, 12)},
        {"names": ["late.test"], **live(24, 3.5)},
        {"names": ["late.test"], **live(24, 20)},
        {"names": ["year.test"], **live(8_760, 240)},
    ]
    state: Any = {"certificates": rows, "error": None}
    found = {
        (family.name, sample.labels["host"]): sample.value
        for family in collect((Https, state))
        for sample in family.samples
        if "host" in sample.labels
    }
    for host, left, is_soon in (("day", 12, 0), ("late", 3.5, 1), ("year", 240, 1)):
        seconds = found["neurocache_certificate_expires_in_seconds", f"{host}.test"]
        assert seconds == pytest.approx(left * 3_600, abs=60)
        assert found["neurocache_certificate_expiring_soon", f"{host}.test"] == is_soon


# -- Peer fetch metrics.


def test_each_peer_result_has_its_own_counter() -> None:
    samples = {
        (sample.name, sample.labels.get("result")): sample.value
        for family in collect((PeerStats, peer_stats()))
        for sample in family.samples
    }
    assert samples["neurocache_peer_requests_sent_total", "entry"] == 1
    assert samples["neurocache_peer_requests_sent_total", "skipped"] == 6
    assert samples["neurocache_peer_requests_received_total", "miss"] == 13
    assert samples["neurocache_peer_received_bytes_total", None] == 7
    assert samples["neurocache_peer_sent_bytes_total", None] == 14
    assert samples["neurocache_peer_connections", None] == 15


def test_peer_metrics_are_part_of_a_scrape() -> None:
    assert b'neurocache_peer_requests_sent_total{result="entry"} 1.0' in make_metrics().render()


# -- KV store metrics.


def sample(name: str, **labels: str) -> float | None:
    return scrape().get((f"neurocache_store_{name}", tuple(sorted(labels.items()))))


def test_label_values_match_the_kv_store() -> None:
    """Telemetry lies below the store, so it has lists of its own."""
    assert tuple(role.name.lower() for role in Role) == ROLES
    assert {str(kind) for kind in AlarmKind} == set(ALARMS)


def test_a_member_has_one_role_and_every_alarm_is_shown_on_or_off() -> None:
    assert [sample("role", role=role) for role in ROLES] == [0.0, 0.0, 0.0, 1.0]
    assert sample("alarm", peer="2", kind="nospace") == 1.0
    assert sample("alarm", peer="1", kind="nospace") == 0.0
    assert sample("alarm", peer="2", kind="corrupt") == 0.0


def test_peers_are_the_other_members() -> None:
    assert sample("peer_lag_entries", peer="2") == 5.0
    assert sample("peer_lag_entries", peer="1") is None
    assert sample("peer_queue_bytes", peer="2") == 90.0


def test_durations_of_syncs_are_a_histogram_in_seconds() -> None:
    assert sample("sync_duration_seconds_bucket", le="4e-06") == 1.0
    assert sample("sync_duration_seconds_bucket", le="+Inf") == 3.0
    assert sample("sync_duration_seconds_sum") == 0.0015


def test_an_unknown_snapshot_age_is_left_out() -> None:
    stats = store_stats()
    stats["snapshot"]["age_s"] = None
    names = [family.name for family in collect((StoreStats, stats))]
    assert "neurocache_store_snapshot_age_seconds" not in names
