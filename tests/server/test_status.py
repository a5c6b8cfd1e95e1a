"""Tests of the node's status document, alerts, object search and top URLs."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any
from unittest.mock import Mock

from neuro.abi.constants import ACCESS
from neuro.cluster.pki.peer_tls_contexts import RENEW_HINT
from neuro.engine.http.headers import Headers
from neuro.engine.storage import ObjectHead, ObjectStore
from neuro.engine.storage.object_head import SECONDS_MAX
from neuro.engine.work_budget import LIMITS
from neuro.features.tls.feature import TlsFeature
from neuro.server.reports.alerts import evaluate_alerts
from neuro.server.reports.health import list_member_problems
from neuro.server.reports.node_status import _describe_origin, describe_cache
from neuro.server.reports.object_search import ROWS_MAX, search_objects
from neuro.server.reports.origin_health import WINDOW_SAMPLES, OriginHealth
from neuro.server.reports.stats_sampler import (
    NAMES_KEPT,
    TopTraffic,
)
from neuro.telemetry.schemas.counters import OUTCOMES
from neuro.telemetry.top_k import NAMES_MAX, WINDOW_S, WINDOWS
from tests.cli.parsing import parse
from tests.telemetry.samples import engine_stats, slab_stats, upstream_stats

if TYPE_CHECKING:
    import pytest

SAMPLED_MAX, _ = LIMITS["top_lists"]
NOW_S = 1_800_000_000
_RECORD = ACCESS.select(*ACCESS.fields)
KEYS = {1: b"http://a.test/one", 2: b"http://b.test/two", 3: b"cache:/three"}


def test_the_hit_ratio_counts_only_what_could_have_hit() -> None:
    engine = engine_stats(outcomes=dict(zip(OUTCOMES, [6, 2, 1, 1, 1, 50, 50, 50, 1], strict=True)))
    cache = describe_cache(engine, slab_stats())
    assert (cache["hits"], cache["lookups"]) == (8, 12)
    assert cache["hit_ratio"] == 8 / 12
    assert describe_cache(engine_stats(), slab_stats())["hit_ratio"] is None


# -- Alerts on the dashboard.


def status(**changes: Any) -> Any:
    return {
        "id": "1",
        "members": [],
        "reasons": [],
        "slab": {},
        "origins": [],
        "store": None,
        "shared": None,
        "certificates": [],
    } | changes


def member(**changes: Any) -> dict[str, Any]:
    return {"node": 2, "version": 2} | changes


def store(**changes: Any) -> dict[str, Any]:
    return {"reasons": [], "alarms": [], "members": [], "disk": {"sync_p99_s": 0.001}} | changes


def make_origin(url: str, health: OriginHealth | None = None, **counters: Any) -> Any:
    return _describe_origin(health or OriginHealth(), url, upstream_stats(**counters))


def list_backlog_alerts(*periods: tuple[int, float], queued: int = 0) -> list[str]:
    """Return the alerts after periods of 30 s, each with its responses/s and time to first byte."""
    health, count, sum_us = OriginHealth(), 0, 0
    counters: dict[str, Any] = {}
    for responses_per_s, first_byte_s in periods:
        for _ in range(WINDOW_SAMPLES):
            count += responses_per_s
            sum_us += round(responses_per_s * first_byte_s * 1e6)
            counters = {"status_class": [0, 0, count, 0, 0, 0], "first_byte_sum_us": sum_us}
            health.sample({"http://o": upstream_stats(**counters)})
    origin = make_origin("http://o", health, queued_requests=queued, **counters)
    rows = evaluate_alerts(status(origins=[origin]), [])
    for row in rows:
        assert parse(row["command"].split()[1:])
    return [row["text"] for row in rows]


def test_backlog_at_a_slow_origin_suggests_a_limit_or_the_challenge_while_it_lasts() -> None:
    (text,) = list_backlog_alerts((20, 0.2), (20, 5.0))
    assert "takes 5.0 s" in text
    assert "`connections_max`" in text
    assert "`[[site.challenge]]`" in text
    assert not list_backlog_alerts((20, 5.0), (20, 0.2))


def test_origin_that_is_only_busy_or_only_slow_raises_no_alert() -> None:
    assert not list_backlog_alerts((2_000, 0.2))
    assert not list_backlog_alerts((2, 5.0))


def test_long_queue_suggests_the_challenge() -> None:
    (text,) = list_backlog_alerts((20, 0.2), queued=100)
    assert text.startswith("100 requests are queued for origin http://o")
    assert "`[[site.challenge]]`" in text
    assert not list_backlog_alerts((20, 0.2), queued=5)


def test_a_healthy_node_needs_nothing() -> None:
    origin = make_origin("http://o")
    quiet = {"requests": 1000.0, "errors": 1.0}
    assert not evaluate_alerts(status(origins=[origin], store=store(members=[member()])), [quiet])


def test_errors_stand_first_and_every_command_can_be_given() -> None:
    https: Any = {
        "error": "the key is of another certificate",
        "certificates": [
            {"names": ["a.test"], "days_left": 2.4, "expiring_soon": True},
            {"names": ["b.test"], "days_left": 60.0, "expiring_soon": False},
            {"names": ["day.test"], "days_left": 0.125, "expiring_soon": True},
        ],
        "acme": [
            {"name": "c.test", "has_certificate": False, "failures": 2, "reason": "DNS"},
            {"name": "d.test", "has_certificate": False, "failures": 0, "reason": None},
            {"name": "e.test", "has_certificate": True, "failures": 1, "reason": "busy"},
        ],
    }
    members: Any = [
        {"node": 1, "state": "draining", "reasons": ["draining"]},
        {"node": 2, "state": "down", "last_seen_s": 60.0},
        {"node": 3, "state": "lagging", "reasons": ["log_behind"], "down_sites": ["a.test"]},
        {"node": 4, "state": "up"},
    ]
    rows = evaluate_alerts(
        status(
            reasons=["draining", "something_new"],
            members=members,
            origins=[
                make_origin("http://a") | {"health": "degraded"},
                make_origin("http://b") | {"health": "failing"},
                make_origin("http://c") | {"state": "down", "health": "idle"},
            ],
            store=store(
                reasons=["store_no_leader"],
                members=[member(), member(node=3, version=1)],
                disk={"sync_p99_s": 0.5},
            ),
            shared={"control_plane": {"kind": "etcd", "error": "no answer"}},
            certificates=[
                {"file": "node.pem", "days_left": 9.1, "expiring_soon": True, "fix": RENEW_HINT},
                {"file": "etcd.pem", "days_left": -0.5, "expiring_soon": True, "fix": ""},
                {"file": "ca.pem", "days_left": 900.0, "expiring_soon": False, "fix": RENEW_HINT},
            ],
        ),
        [{"requests": 10.0, "errors": 1.0}, {"requests": 20.0, "errors": 2.0}],
        TlsFeature.list_alerts(Mock(_certificates=Mock(replaced_ca=None)), {"https": https}),
        [problem for each in members for problem in list_member_problems(each)],
    )
    levels = [row["level"] for row in rows]
    assert levels == sorted(levels)
    assert len(rows) == 20
    assert sum("cannot be renewed" in row["text"] for row in rows) == 1
    assert {row["page"] for row in rows if row["text"].startswith("origin ")} == {"traffic"}
    assert any(row["text"].endswith("day.test expires in 3 hours") for row in rows)
    assert any(row["text"].startswith("c.test") for row in rows)
    for row in rows:
        program, verb, *words = row["command"].split()
        assert (program, verb) == ("neurocache", "ctl")
        assert parse(["ctl", *words])


def test_a_fault_that_only_other_members_notice_is_an_alert_on_the_node_itself() -> None:
    own: Any = {"node": 1, "state": "lagging", "reasons": ["peer_port_unreachable"]}
    (row,) = evaluate_alerts(status(members=[own]), [], [], list_member_problems(own))
    assert row["text"] == "node 1 is lagging: peer_port_unreachable"


def test_a_few_requests_prove_nothing() -> None:
    assert not evaluate_alerts(status(), [{"requests": 2.0, "errors": 2.0}])


# -- Objects found by a part of their URL.


def fill(store: ObjectStore, key: bytes, size: int) -> None:
    head = ObjectHead(status=200, headers=Headers(), born=NOW_S - 5, expires=NOW_S + 60)
    fill = store.begin(key, head, size)
    fill.write(bytes(size))
    fill.publish().release()


async def test_the_largest_matches_are_shown_and_all_are_counted() -> None:
    store = ObjectStore.open(16 << 20)
    for index in range(ROWS_MAX + 20):
        fill(store, b"http://a.test/img/%d" % index, 100 + index)
    fill(store, b"http://a.test/page", 5_000)
    found = await search_objects(store, "/img/", NOW_S)
    assert (found["scanned"], found["objects"], found["is_complete"]) == (
        ROWS_MAX + 21,
        ROWS_MAX + 20,
        True,
    )
    assert len(found["rows"]) == ROWS_MAX
    assert found["grid"]["bytes"][0][0] == found["bytes"]  # small ones, and young
    assert found["rows"][0] == {
        "url": f"http://a.test/img/{ROWS_MAX + 19}", "status": 200, "bytes": ROWS_MAX + 119,
        "age_s": 5, "ttl_s": 60, "is_variant": False,
    }  # fmt: skip
    assert (await search_objects(store, "", NOW_S))["bytes"] > 5_000
    assert not (await search_objects(store, "nothing such", NOW_S))["rows"]
    store.close()


async def test_what_never_grows_stale_is_not_fresh_for_decades() -> None:
    store = ObjectStore.open(16 << 20)
    head = ObjectHead(status=200, headers=Headers(), born=NOW_S, expires=SECONDS_MAX)
    store.begin(b"http://a.test/empty", head, 0).publish().release()
    assert [row["ttl_s"] for row in (await search_objects(store, "", NOW_S))["rows"]] == [None]
    store.close()


# -- Most requested URLs, from a sample of access events.


def record(handle: int, outcome: str = "hit", size: int = 10) -> bytes:
    return _RECORD.pack(0, handle, handle, 0, size, handle, 5, 200, OUTCOMES.index(outcome), 0, 0)


def test_urls_and_hosts_are_ranked_with_their_hits_and_bytes() -> None:
    traffic = TopTraffic(KEYS.get)
    traffic.tick(100.0)
    traffic.pick(record(1) * 3 + record(2, "miss") + record(3) + record(0, "bypass") + record(9))
    traffic.tick(107.0)
    found = traffic.describe(2)
    assert (found["seconds"], found["requests"], found["unnamed"]) == (7.0, 7, 2)
    assert found["urls"] == [
        {"name": "http://a.test/one", "requests": 3, "hits": 3, "bytes": 30},
        {"name": "http://b.test/two", "requests": 1, "hits": 0, "bytes": 10},
    ]
    assert [row["name"] for row in found["hosts"]] == ["a.test", "b.test"]


def test_of_many_events_some_stand_for_all() -> None:
    requested: list[int] = []

    def find_key(handle: int) -> bytes | None:
        requested.append(handle)
        return KEYS.get(handle)

    traffic = TopTraffic(find_key)
    traffic.pick(record(1) * 10 * SAMPLED_MAX)
    found = traffic.describe(1)
    assert found["requests"] == found["urls"][0]["requests"] == 10 * SAMPLED_MAX
    assert len(requested) == 1  # the name is known by then


def test_names_are_bounded_and_old_windows_leave(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(LIMITS, "top_lists", (SAMPLED_MAX, 4 * NAMES_MAX))
    traffic = TopTraffic(lambda handle: b"http://h%d.test/" % handle)
    traffic.tick(1.0)
    for start in range(1, 2 * NAMES_MAX, SAMPLED_MAX):
        traffic.pick(b"".join(record(start + index) for index in range(SAMPLED_MAX)))
    window = traffic._windows[-1]
    assert len(window.urls) <= NAMES_MAX + SAMPLED_MAX
    assert len(window.hosts) <= NAMES_MAX + SAMPLED_MAX
    traffic.tick(1.0 + WINDOW_S)
    assert len(window.urls) == NAMES_KEPT
    for index in range(2, WINDOWS + 2):
        traffic.tick(1.0 + index * WINDOW_S)
    assert traffic.describe(1)["requests"] == 0
