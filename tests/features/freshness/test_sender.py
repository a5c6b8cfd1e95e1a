"""Prefetches and warming share their site's queue and pause with the checks."""

from __future__ import annotations

import asyncio
import contextlib
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

import pytest

from neuro.abi.records import FetchOutcome
from neuro.config.sections.policy import PolicyConfig
from neuro.engine.background_fetches import FetchResult
from neuro.engine.settings import (
    BackgroundLimits,
    OriginMember,
    OriginSettings,
    OriginsSettings,
    PredictionSettings,
)
from neuro.features.freshness.messages import Exchange
from neuro.features.freshness.sending.origin_load import PARALLEL_MAX, OriginLoad
from neuro.features.freshness.sending.pause import PAUSE_S_MIN, RETRY_AFTER_S_MAX, Pause
from neuro.features.learning.actions.owner_relay import Offer
from neuro.features.learning.actions.scheduler import CLIENT_FETCHES_MAX
from tests.support.edge import run_edge
from tests.support.site_toml import read_site
from tests.support.waiting import wait_for

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

    from neuro.edge.sites.site import Site
    from neuro.features.freshness.sending.sender import Sender
    from tests.support.scripted_origin import ScriptedOrigin

BASE = b"http://site.test/"


@dataclass
class Job:
    """A request that the test completes."""

    fetch: asyncio.Future[FetchResult] | None = None
    results: list[FetchResult] = field(default_factory=list)

    def begin(self) -> asyncio.Future[FetchResult]:
        self.fetch = asyncio.get_running_loop().create_future()
        return self.fetch

    def end(self, result: FetchResult, _duration_s: float) -> None:
        self.results.append(result)

    async def respond(self, status: int = 200, **fields: Any) -> None:
        assert self.fetch is not None
        outcome = FetchOutcome.STORED if status == 200 else FetchOutcome.FAILED
        self.fetch.set_result(FetchResult(outcome, status, **fields))
        await asyncio.sleep(0)

    @property
    def was_dropped(self) -> bool:
        return self.fetch is None and self.results == [FetchResult()]


@contextlib.asynccontextmanager
async def run_sender(origin: ScriptedOrigin, **options: Any) -> AsyncIterator[tuple[Sender, Site]]:
    async with run_edge(origin.url, **options) as edge:
        site = edge.service.sites.find(b"site.test")
        assert site is not None
        yield edge.service.freshness.sender, site


def prefetch(sender: Sender, target: bytes, p: float = 0.5, wait_s: float = 60) -> Job:
    job = Job()
    sender.prefetch(BASE + target, job, p, wait_s)
    return job


async def test_likeliest_prefetch_goes_first_once_and_in_time(origin: ScriptedOrigin) -> None:
    async with run_sender(origin) as (sender, _):
        running = [prefetch(sender, b"a"), prefetch(sender, b"b")]
        unlikely, likely = prefetch(sender, b"c", 0.2), prefetch(sender, b"d", 0.8)
        late, twice = prefetch(sender, b"e", 0.9, wait_s=0), prefetch(sender, b"d")
        await running[0].respond(first_byte_us=1_000_000)
        assert (likely.fetch is None, unlikely.fetch is None) == (False, True)
        assert late.was_dropped
        assert twice.was_dropped
    assert unlikely.was_dropped


async def test_retry_below_the_resolution_of_timers_stays_due(origin: ScriptedOrigin) -> None:
    async with run_sender(origin) as (sender, _):
        sender._retry_within(0.0001)
        sender._retry_within(60)
        await asyncio.sleep(0)
        assert sender._timer is None


async def test_retry_after_of_a_check_pauses_prefetches_and_warming(
    origin: ScriptedOrigin,
) -> None:
    async with run_sender(origin) as (sender, site):
        running, _, queued = (prefetch(sender, b"%d" % number) for number in range(3))
        sender.record_exchange(site, Exchange(0.1, 429, retry_after_s=600))
        await running.respond()
        sender.warm(BASE, warming := Job(), 60)
        assert queued.was_dropped
        assert warming.was_dropped
        assert prefetch(sender, b"later").was_dropped
        assert 300 < sender.find_pause_s(BASE) <= 600


@pytest.mark.parametrize(("status", "is_paused"), [(0, True), (429, True), (500, False)])
async def test_prefetch_pauses_checks_unless_only_its_url_fails(
    origin: ScriptedOrigin, status: int, is_paused: bool
) -> None:
    async with run_sender(origin) as (sender, site):
        for job in [prefetch(sender, b"a"), prefetch(sender, b"b")]:
            await job.respond(status, retry_after_s=10**9)
        assert bool(sender.open_host(site).paused_for_s) == is_paused
        assert sender.find_pause_s(BASE) <= RETRY_AFTER_S_MAX


async def test_origin_of_a_route_has_its_own_pause(origin: ScriptedOrigin) -> None:
    rules = read_site('[[site.route]]\npath = ["/api/*"]\norigins = ["http://127.0.0.1:9"]')
    routes = (OriginsSettings((OriginMember(OriginSettings("http://127.0.0.1:9")),)),)
    async with run_sender(origin, rules=rules, routes=routes) as (sender, _):
        await prefetch(sender, b"api/a").respond(429)
        assert prefetch(sender, b"api/b").was_dropped
        assert prefetch(sender, b"page").fetch is not None


@pytest.mark.parametrize(
    "policy",
    [
        PolicyConfig(prefetch_bytes_max=0),
        PolicyConfig(prefetch_bytes_max=1_000),
    ],
)
async def test_limits_of_the_node_cover_checks_and_prefetches(
    origin: ScriptedOrigin, policy: PolicyConfig
) -> None:
    async with run_sender(origin) as (sender, site):
        sender.set_limits(BackgroundLimits.from_policy(policy))
        sender.record_exchange(site, Exchange(0.1, 200, size_bytes=1_000_000))
        assert prefetch(sender, b"a").fetch is None
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0.01), sender.take_turn(site):
                pass


async def test_checks_and_prefetches_do_not_spend_each_others_budget(
    origin: ScriptedOrigin,
) -> None:
    async with run_sender(origin) as (sender, site):
        for_checks = sender.open_queue(site).budget
        for_checks.set_share(0.05)
        for_checks.charge(for_checks.capacity_s)
        assert sender.open_budget(BASE).prepay() is not None
        sender.open_budget(BASE).record_client_time(1_000)
        assert for_checks.level_s == 0


async def test_overdrawn_budget_stops_prefetches_but_not_warming(origin: ScriptedOrigin) -> None:
    async with run_sender(origin) as (sender, _):
        sender.open_budget(BASE).pay(100)
        sender.warm(BASE, warming := Job(), 60)
        assert prefetch(sender, b"a").was_dropped
        assert warming.fetch is not None


def test_failures_pause_a_site_only_if_they_concern_several_urls() -> None:
    pause = Pause()
    for second in range(5):
        pause.record_response(b"/a", 503, 3_600, second)
    assert pause.failed_status is None
    pause.record_response(b"/b", 503, 3_600, 10)
    assert pause.paused_until_s == 10 + PAUSE_S_MIN
    pause.record_response(b"/", 200, 0, 30)
    for key in (b"/a", b"/b"):  # These are now known to fail by themselves.
        pause.record_response(key, 503, 3_600, 40)
    assert pause.failed_status is None
    for second, key in ((50, b"/"), (50, b"/c"), (70, b"/")):
        pause.record_response(key, 503, 600, second)
    assert pause.paused_until_s == 70 + 600


def test_hints_do_not_make_a_pause_longer_than_the_fault() -> None:
    pause, now_s = Pause(), 0.0
    for _ in range(5):
        pause.record_ban(403, 0, now_s)
        assert pause.paused_until_s <= 2 * now_s + PAUSE_S_MIN
        pause.record_hint()
        now_s = pause.paused_until_s


def test_origin_that_slows_down_gets_fewer_parallel_prefetches() -> None:
    load, limits = OriginLoad(), []
    for latency_s in (0.01, 0.45, 5, 0.01):
        for _ in range(50):
            load.record_latency(latency_s)
        limits.append(load.parallel_max)
    assert limits == [PARALLEL_MAX, 4, 1, PARALLEL_MAX]


async def test_one_client_causes_only_so_many_unused_prefetches(origin: ScriptedOrigin) -> None:
    origin.gives(b"/page", b"page", b"Cache-Control: max-age=600")
    async with run_edge(origin.url, prediction=PredictionSettings()) as edge:
        assert edge.service.prediction is not None
        scheduler = edge.prediction.scheduler
        for number, client in enumerate([1] * (CLIENT_FETCHES_MAX + 5) + [2]):
            scheduler.consider(Offer(BASE + b"page?%d" % number, 0.99, 0, client, "next"))
        await wait_for(lambda: scheduler.outcomes["next"].fetched == CLIENT_FETCHES_MAX + 1)
        assert scheduler.describe()["queue"]["rejected"]["client"] == 5
