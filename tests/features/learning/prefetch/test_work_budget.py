"""Statistics sample the access records, and the engine's messages stay bounded under load."""

from __future__ import annotations

from random import Random
from typing import TYPE_CHECKING

import pytest

from neuro import native
from neuro.abi import topics
from neuro.config.sites.rules import StaleRule
from neuro.config.sites.schema import SiteConfig
from neuro.config.sites.site_value_types import OriginEntry
from neuro.engine import work_budget
from neuro.engine.access_log_feed import RECORD
from neuro.engine.work_budget import WorkBudget
from tests.support.manual_clock import ManualClock
from tests.support.prefetch import GENEROUS, request_many
from tests.support.waiting import wait_for

if TYPE_CHECKING:
    from tests.support.edge import StartEdge
    from tests.support.scripted_origin import ScriptedOrigin

OPEN = 8
SPREAD = 0x9E37_79B9_7F4A_7C15


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> ManualClock:
    manual = ManualClock()
    monkeypatch.setattr(work_budget, "monotonic", lambda: manual.monotonic_ms() / 1_000)
    return manual


def record(client: int, handle: int = 1) -> bytes:
    url_hash = (handle * SPREAD % 2**64).to_bytes(16, "little")
    return RECORD.pack(0, url_hash, client * SPREAD % 2**64, 0, handle, 0, 200, 0, OPEN, 0)


def test_weighted_sample_estimates_the_total(clock: ManualClock) -> None:
    budget, random, total, estimate = WorkBudget("top_lists"), Random(0), 0, 0
    for _ in range(2_000):
        clock.advance_ms(100)
        sample = budget.sample(count := random.randint(1, 2_000))
        total, estimate = total + count, estimate + len(sample) * sample.step
    assert estimate == pytest.approx(total, rel=0.02)
    assert budget.event_count < total / 50


def test_forgotten_object_is_reported_again_at_its_next_request() -> None:
    table, quota = native.RequestCountTable(), native.ClientQuota(9)
    for is_forgotten in (True, False):
        table.count(record(1, 10), quota)
        assert table.take_new() == [10]
        if is_forgotten:
            table.forget(10)
    table.count(record(1, 10), quota)
    assert table.take_new() == []


def test_only_popular_objects_are_reported_and_one_client_reports_few() -> None:
    table, quota = native.RequestCountTable(), native.ClientQuota(1)
    table.requests_min = 3
    table.count(record(1, 10) * 2 + record(1, 11) * 5 + record(1, 12) * 5, quota)
    assert table.take_new() == [11]
    table.count(record(2, 11) + record(2, 12), quota)
    assert (table.take_new(), table.take(12)) == ([12], 6)


@pytest.mark.slow
async def test_batched_reports_arrive_after_the_last_client_has_left(
    origin: ScriptedOrigin, start_edge: StartEdge
) -> None:
    headers = (b"Cache-Control: max-age=600", b"Content-Type: text/html")
    site = SiteConfig(
        hosts=("*",),
        origins=(OriginEntry(origin.url),),
        stale=(StaleRule(outdated_max=1_000),),
    )
    # 400 reports of fetches and 512 for the staleness budget exceed the 768 that are not batched.
    targets = [b"/%d" % number for number in range(512)]
    reported = []
    async with start_edge(origin.url, rules=site, prediction=GENEROUS) as edge:
        queries = edge.service.queries
        queries.register(topics.STALENESS, lambda query: reported.append(query.request.target))
        for target in targets:
            origin.gives(target, b"page", *headers)
        for client in range(32):
            await request_many(edge, f"127.0.1.{client + 1}", targets[client::32], 1)
        await wait_for(lambda: len(reported) >= len(targets))
    assert sorted(reported) == sorted(targets)


def test_request_counts_survive_the_growth_of_their_table() -> None:
    table, handles = native.RequestCountTable(500_000), range(1, 100_000)
    for handle in handles:
        table.add(handle, handle)
        assert table.track(handle)
    assert all(table.take(handle) == handle for handle in handles)
