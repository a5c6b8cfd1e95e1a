"""Unit tests of member states, member reports and origin health."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from typing import Any

import pytest

from neuro.cluster.metadata.member_reports import MemberReport
from neuro.server.reports import origin_health
from neuro.server.reports.member_health import ClusterView, evaluate_members, is_cut_off
from neuro.server.reports.origin_health import FAILURES_MIN, WINDOW_SAMPLES, OriginHealth
from tests.support.waiting import wait_for
from tests.telemetry.samples import upstream_stats

LEADER = MemberReport(epoch=11)
THIRD = MemberReport(epoch=33, version="1.0", region="asia")
VIEW = ClusterView(
    own=2,
    roles={1: "leader", 2: "voter", 3: "voter", 4: "learner"},
    reports={1: LEADER, 2: MemberReport(), 3: THIRD, 4: MemberReport(epoch=44)},
    epochs={1: 11, 2: 22, 3: 33, 4: 44},
)


def evaluate(leader: MemberReport = LEADER, third: MemberReport = THIRD, **changes: Any) -> str:
    view = replace(VIEW, reports={**VIEW.reports, 1: leader, 3: third}, **changes)
    return " ".join(member["state"] for member in evaluate_members(view))


def test_a_member_that_is_behind_is_lagging() -> None:
    assert evaluate() == "up up up up"
    assert evaluate(leader=replace(LEADER, unresponsive=(3,))) == "up up lagging up"
    assert evaluate(leader=replace(LEADER, unresponsive_peer_ports=(3,))) == "up up lagging up"
    assert evaluate(leader=replace(LEADER, behind=(3,))) == "up up lagging up"
    assert evaluate(third=replace(THIRD, reasons=("config_behind",))) == "up up lagging up"


def test_a_report_from_an_earlier_lease_is_ignored() -> None:
    view = replace(
        VIEW, reports={**VIEW.reports, 3: replace(THIRD, epoch=7, reasons=("draining",))}
    )
    member = evaluate_members(view)[2]
    assert (member["state"], member["version"], member["region"]) == ("unknown", None, "asia")


def test_an_origin_that_is_down_for_all_members_is_not_the_fault_of_one() -> None:
    third = replace(THIRD, origins_down=("http://o",))
    assert evaluate(third=third) == "up up up up"
    assert evaluate(replace(LEADER, origins_up=("http://o",)), third) == "up up no_origin up"
    assert evaluate(third=replace(third, has_no_origin=True)) == "up up no_origin up"


def test_origin_health_uses_the_last_30_seconds() -> None:
    health = OriginHealth()
    stats = upstream_stats(errors={"upstream_timeout": 3})
    assert health.classify("o", upstream_stats()) == "idle"
    assert health.classify("o", stats) == "failing"
    for _ in range(WINDOW_SAMPLES):
        health.sample({"o": stats})
    assert health.classify("o", stats) == "idle"
    stats["status_class"][2] = 1
    assert health.classify("o", stats) == "ok"
    stats["status_class"][5] = 1
    assert health.classify("o", stats) == "degraded"


def test_queue_timeouts_do_not_count_as_errors_of_the_origin() -> None:
    stats = upstream_stats(errors={"upstream_busy": 9}, status_class=[0, 0, 1, 0, 0, 0])
    assert OriginHealth().classify("o", stats) == "ok"


def test_an_idle_origin_needs_no_samples() -> None:
    health, stats = OriginHealth(), upstream_stats(status_class=[0, 0, 1, 0, 0, 0])
    health.sample({"o": stats, "failing": upstream_stats(errors={"upstream_closed": 1})})
    assert (health.list_unsettled(), health.classify("o", stats)) == ({"failing"}, "ok")
    for _ in range(WINDOW_SAMPLES):
        health.sample({}, removed={"failing"})
    assert (health.list_unsettled(), health.classify("o", stats)) == (set(), "idle")


@pytest.mark.parametrize(("code", "down"), [("upstream_closed", {"o"}), ("upstream_busy", set())])
def test_an_origin_that_never_responds_is_down_until_it_does(code: str, down: set[str]) -> None:
    health, stats = OriginHealth(), upstream_stats(errors={code: FAILURES_MIN})
    health.sample({"o": stats})
    assert health.down == down
    stats["status_class"][5] = 1
    health.sample({"o": stats})
    assert not health.down


@pytest.mark.parametrize("earlier_responses", [0, 1])
async def test_an_origin_stays_down_without_traffic(
    monkeypatch: pytest.MonkeyPatch, earlier_responses: int
) -> None:
    monkeypatch.setattr(origin_health, "PROBE_INTERVAL_S", 0.001)
    health, probed, is_open = OriginHealth(), set[str](), False
    origins = {"o": upstream_stats(errors={"upstream_unreachable": 1}), "idle": upstream_stats()}
    origins["o"]["status_class"][2] = earlier_responses

    async def connect(url: str) -> bool:
        probed.add(url)
        return is_open

    def is_down() -> bool:
        health.sample(origins)
        return "o" in health.down

    probing = asyncio.create_task(health.probe_forever(connect))
    await wait_for(is_down)
    assert all(is_down() for _ in range(2 * WINDOW_SAMPLES))
    is_open = True
    await wait_for(lambda: not is_down())
    probing.cancel()
    assert probed == {"o"}


@pytest.mark.parametrize(
    ("origin_at_peers", "reachable", "expected"),
    [
        ("up up", [2], False),
        ("up up", [], True),
        ("up down", [2], True),
        ("up", [], True),
        ("untested untested", [], True),
        ("untested down", [], True),
        ("untested untested", [1], False),
        ("untested down", [2], False),
        ("down down", [], False),
        ("untested", [], False),
        ("", [], False),
    ],
)
def test_node_without_origin_leaves_rotation_only_if_other_nodes_can_fetch(
    origin_at_peers: str, reachable: list[int], expected: bool
) -> None:
    urls = ("http://o",)
    reports = {
        "up": MemberReport(origins_up=urls),
        "down": MemberReport(origins_down=urls),
        "untested": MemberReport(),
    }
    peers = {node: reports[state] for node, state in enumerate(origin_at_peers.split(), 1)}
    assert is_cut_off(urls, peers, {node: node in reachable for node in peers}) is expected


def test_node_that_does_not_share_its_cache_is_not_isolated() -> None:
    assert not is_cut_off(("http://o",), {1: MemberReport(), 2: MemberReport()}, {})
