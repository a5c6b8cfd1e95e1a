"""Python's work on access records stays constant under load, and remains useful and fair."""

from __future__ import annotations

import asyncio
import itertools
from collections import Counter
from random import Random
from typing import Any

import pytest

from neuro import native
from neuro.config.sites.rules import StaleRule
from neuro.config.sites.schema import SiteConfig
from neuro.config.sites.site_value_types import OriginEntry
from neuro.engine import work_budget
from neuro.engine.access_log_feed import RECORD
from neuro.engine.work_budget import LIMITS, SHARE_ALL, WorkBudget
from neuro.learning.prefetch.access_pattern_collector import ClientSampler
from tests.support.manual_clock import ManualClock
from tests.support.prefetch import GENEROUS, OWN, request_many
from tests.support.waiting import wait_for

PER_S, BURST = LIMITS["predictor"]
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


@pytest.mark.parametrize("block_count", [50, 1_000, 10_000])
def test_work_settles_at_the_budget_at_any_rate_and_sampling_ends_with_the_load(
    clock: ManualClock, block_count: int
) -> None:
    budget = WorkBudget("predictor")
    sampler = ClientSampler(budget, with_cookies=False)
    block, counts = b"".join(map(record, range(block_count))), []
    random = Random(0)
    for _ in range(1_200):
        clock.advance_ms(100)
        sampler._seed = random.getrandbits(64)  # As if each block had new clients.
        counts.append(len(sampler.pick(block, block_count)) // RECORD.size)
    assert counts[0] >= min(block_count, BURST)
    assert sum(counts[600:]) / 60 == pytest.approx(PER_S, rel=0.1)
    clock.advance_ms(60_000)
    assert budget.share == 1


def test_flood_of_one_client_costs_no_more_than_the_budget_and_displaces_no_other(
    clock: ManualClock,
) -> None:
    sampler, count = ClientSampler(WorkBudget("predictor"), with_cookies=False), 0
    for client in range(1, 1_000):
        clock.advance_ms(100)
        picked = sampler.pick(record(0) * 1_000 + record(client))
        assert picked.endswith(record(client))
        count += len(picked) // RECORD.size
    assert count <= BURST + 100 * PER_S


def test_weighted_sample_estimates_the_total(clock: ManualClock) -> None:
    budget, random, total, estimate = WorkBudget("top_lists"), Random(0), 0, 0
    for _ in range(2_000):
        clock.advance_ms(100)
        sample = budget.sample(count := random.randint(1, 2_000), 100)
        total, estimate = total + count, estimate + len(sample) * sample.step
    assert estimate == pytest.approx(total, rel=0.02)
    assert budget.event_count < total / 50


def test_sampled_objects_keep_all_their_requests() -> None:
    handles = Random(0).choices(range(1, 200), k=2_000)
    block = b"".join(itertools.starmap(record, enumerate(handles)))
    picked = native.pick_objects(block, SHARE_ALL // 4, native.ClientQuota(64))
    assert {handle: count for handle, (count, _) in picked.items()} == Counter(
        handle for handle in handles if handle * SPREAD % 2**64 < 2**62
    )


def test_only_popular_objects_are_reported_and_one_client_reports_few() -> None:
    table, quota = native.RequestCountTable(), native.ClientQuota(1)
    table.requests_min = 3
    table.count(record(1, 10) * 2 + record(1, 11) * 5 + record(1, 12) * 5, quota)
    assert table.take_new() == [11]
    table.count(record(2, 11) + record(2, 12), quota)
    assert (table.take_new(), table.take(12)) == ([12], 6)


async def test_predictor_keeps_what_it_has_paid_for_in_a_burst(
    origin: Any, start_edge: Any
) -> None:
    async with start_edge(origin.url, prediction=GENEROUS) as edge:
        worker = edge.service.prediction.worker
        worker._subscription.push(b"".join(map(record, range(500))))
        assert len(worker._subscription.poll(500)) // RECORD.size == worker.work.event_count > 0


@pytest.mark.slow
async def test_batched_reports_arrive_after_the_last_client_has_left(
    origin: Any, start_edge: Any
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
        queries = edge.service._engine_fetches.queries
        queries.register("staleness", lambda query: reported.append(query.request.target))
        for target in targets:
            origin.gives(target, b"page", *headers)
        for client in range(32):
            await request_many(edge, f"127.0.1.{client + 1}", targets[client::32], 1)
        await wait_for(lambda: len(reported) >= len(targets))
    assert sorted(reported) == sorted(targets)


@pytest.mark.extended
async def test_node_that_samples_still_learns_and_prefetches(
    origin: Any, start_edge: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    html = b"Content-Type: text/html"
    origin.gives(b"/start", b"start", b"Cache-Control: max-age=600", html)
    origin.gives(b"/next", b"next", b"Cache-Control: max-age=1", html)
    monkeypatch.setattr(WorkBudget, "share", 0.25)
    addresses = (f"127.0.{number // 250 + 1}.{number % 250 + 1}" for number in itertools.count())
    async with start_edge(origin.url, prediction=GENEROUS) as edge, asyncio.timeout(60):
        while not any(request.get(OWN[0]) == OWN[1] for request in origin.requests):
            for address in itertools.islice(addresses, 80):
                await request_many(edge, address, [b"/start", b"/next"], 1)
            await asyncio.sleep(1.2)  # The next page expires.
            edge.service.prediction._considered.clear()
            for address in itertools.islice(addresses, 20):
                await request_many(edge, address, [b"/start"], 0)
            await asyncio.sleep(0.7)
        counts = edge.service.prediction.describe()["requests"]
    assert counts["too_many"] > counts["learned"] > 0
