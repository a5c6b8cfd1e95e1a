"""PPO makes the duration decision in a running edge, and attacks break no bound."""

from __future__ import annotations

import asyncio
import time
from functools import partial
from random import Random
from typing import TYPE_CHECKING

import pytest

from neuro.engine.cache import change_rates
from neuro.engine.cache.change_rates import PAGE, CachedCopy, ChangeRates, url_pattern
from neuro.features.learning.ppo.learner import Learner, Mode
from neuro.features.learning.stale.change_history import DURATION
from tests.features.learning.stale.edge_budget import STALE_DETAIL, count, fill_budget
from tests.features.learning.stale.simulated_site import PAGES, Site
from tests.support.edge import MIB, Edge, run_edge
from tests.support.scripted_origin import OriginRequest, ScriptedOrigin
from tests.support.waiting import wait_for

if TYPE_CHECKING:
    from neuro.features.freshness.comparison.fetch_results import FetchedObject
    from neuro.features.learning.ppo.learner import Decision

EXPIRED = (
    b"Cache-Control: max-age=10, stale-if-error=999",
    b"Age: 100",
    b"Content-Type: text/html",
)
"""Headers of a page that has expired when it arrives."""


async def count_stale(edge: Edge, paths: list[bytes]) -> int:
    """Request each path in turn, wait for its revalidation, and count the stale responses."""
    client, stale = await edge.connect(), 0
    for path in paths:
        client.send(b"GET", path)
        stale += STALE_DETAIL in (await client.read()).cache_status
        while edge.service.stats()["background_tasks"]:
            await asyncio.sleep(0)
    client.close()
    return stale


def set_mode(edge: Edge, decision: Decision, mode: Mode) -> Learner:
    learner = edge.service.learning.agent.learner(decision)
    learner.mode = mode
    return learner


def has_reported(reports: list[FetchedObject], count: int) -> bool:
    return sum(b"?" in each.key for each in reports) >= count


async def browse_shop(origin: ScriptedOrigin, mode: Mode) -> tuple[int, Learner]:
    """Each URL is requested twice. Search results always change, and articles never do."""
    async with run_edge(origin.url, outdated_one_in=100) as edge:
        learner = set_mode(edge, DURATION, mode)
        reports: list[FetchedObject] = []
        edge.service.freshness.results.listeners.append(reports.append)
        stale = 0
        for first, last in ((0, 50), (50, 100), (100, 120)):  # The engine reports 512 fetches.
            await fill_budget(edge, origin, 500)
            paths = [
                b"/%b=%d" % (name, n) for n in range(first, last) for name in (b"a?id", b"s?q")
            ]
            reported_count = 4 * first
            await count_stale(edge, paths)
            # Each report stores a correction with its copy.
            await wait_for(partial(has_reported, reports, reported_count + len(paths)))
            stale = await count_stale(edge, paths)
            await wait_for(partial(has_reported, reports, reported_count + 2 * len(paths)))
        assert count(edge)["outdated"] <= count(edge)["requests"] / 100
        return stale, learner


async def test_learned_policy_serves_stale_what_never_changes(origin: ScriptedOrigin) -> None:
    random = Random(0)
    origin.gives(b"/a", b"article", *EXPIRED)

    @origin.on(b"/s")
    async def search(request: OriginRequest) -> None:
        await request.respond(random.randbytes(8), *EXPIRED)

    stale, learner = await browse_shop(origin, "auto")
    status = learner.status()
    assert status.policy == "learned"
    assert learner.network.get_weights() != Learner(DURATION).network.get_weights()
    assert stale >= 18


async def browse_during_crawl(origin: ScriptedOrigin) -> int:
    """Request 20 articles in a full cache. Once they have expired, a crawler requests new URLs."""
    async with run_edge(
        origin.url, outdated_one_in=10, arena_bytes=8 * MIB, object_bytes_max=MIB
    ) as edge:
        await fill_budget(edge, origin, 100)
        stale = 0
        for turn in range(7):
            stale = await count_stale(edge, [b"/a?%d" % n for n in range(20)])
            await asyncio.sleep(2.2 - time.time() % 1)  # The TTL, in the slab's whole seconds.
            await count_stale(edge, [b"/crawled?%d-%d" % (turn, n) for n in range(25)])
        return stale


@pytest.mark.slow
async def test_full_cache_retains_what_the_budget_may_serve(origin: ScriptedOrigin) -> None:
    origin.gives(b"/a", bytes(100_000), b"Cache-Control: max-age=2", b"Content-Type: text/html")
    origin.gives(b"/crawled", bytes(100_000), b"Cache-Control: max-age=999")
    assert await browse_during_crawl(origin) >= 15


def test_invented_urls_do_not_grow_the_tables(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(change_rates, "RECORDS_MAX", 100)
    random, rates = Random(0), ChangeRates()
    for key in range(1_000):
        pattern = url_pattern(b"/" + bytes(random.choices(b"abcdefgh/", k=random.randrange(500))))
        assert len(pattern) <= change_rates.PATTERN_BYTES_MAX
        cached = CachedCopy(key, PAGE, key, key + 1, pattern)
        rates.record(cached, key + 2, is_changed=False)
    assert len(rates._groups) == len(rates._objects) == 100


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.slow
def test_policy_that_always_serves_stale_cannot_exceed_the_budget(seed: int) -> None:
    """The origin changes everything at once, at random times, and the weights are the worst."""
    site, random = Site(mode="frozen"), Random(seed)
    network = site.budget.learner.network
    network.set_weights([*network.get_weights()[:-1], 1_000], 0)
    for _ in range(30):
        changed = random.choice([(), range(PAGES), random.sample(range(PAGES), 10)])
        site.go_round(changed)
        assert site.state.outdated_count <= site.state.responses / 1_000 + 10
    assert site.state.outdated_count > 10


@pytest.mark.parametrize(
    ("target", "pattern"),
    [
        (b"/2015/03/a-title/", b"/0/0/w/"),
        (b"/img/photo12.jpg", b"/img/photo0.jpg"),
        (b"/search?q=a&page=2", b"/search?qw"),
    ],
)
def test_urls_of_one_template_share_a_pattern(target: bytes, pattern: bytes) -> None:
    assert url_pattern(target) == pattern
