"""Tests that expired responses are served immediately, but only within the staleness budget."""

from __future__ import annotations

import asyncio
import contextlib
import time
from functools import partial
from random import Random
from typing import TYPE_CHECKING, Any
from unittest import mock

import pytest

from neuro.abi import topics
from neuro.abi.constants import BUDGET_CAPACITY_MIN
from neuro.abi.records import FetchReport
from neuro.cli.ctl.policy_report import describe
from neuro.config.sections.prediction import PredictionConfig
from neuro.config.sites.rules import StaleRule, TtlRule
from neuro.edge.browser_headers import BROWSER_HEADERS
from neuro.engine.cache.change_rates import PAGE_AGE_S_MAX
from neuro.engine.cpu_budget import Level, Load
from neuro.engine.dry_run import is_served_stale as covers
from neuro.engine.http.dates import format_date
from neuro.engine.settings import PredictionSettings, PrefetchParameters
from neuro.features.learning.actions.owner_relay import Offer
from neuro.native import Slab
from tests.features.learning.stale.edge_budget import STALE_DETAIL, count, fill_budget, trust_origin
from tests.support.edge import MIB, Edge, run_edge
from tests.support.explain import explain
from tests.support.peer_cluster import run_cluster
from tests.support.prefetch import request_many
from tests.support.site_toml import site
from tests.support.waiting import DEADLINE_S, wait_for
from tests.telemetry.samples import POLICY

if TYPE_CHECKING:
    from collections.abc import AsyncIterator
    from pathlib import Path

    from tests.support.scripted_origin import OriginRequest, ScriptedOrigin

ONE_IN = 10
HOVER = (b"Sec-Purpose: prefetch", b'Sec-Speculation-Tags: "neurocache"')
REVALIDATIONS = 40
"""Unchanged revalidations after which the risk of one stale response fits any budget here."""


class Page:
    """A resource that is expired on arrival. Its origin responds when `gate` is open."""

    def __init__(
        self,
        origin: ScriptedOrigin,
        path: bytes,
        control: bytes = b"max-age=10",
        *,
        has_tag: bool = True,
        media_type: bytes = b"text/html",
        is_old: bool = True,
    ) -> None:
        self.text = b"first"
        self.status = b"200 OK"
        self.gate = asyncio.Event()
        self.gate.set()
        self._has_tag = has_tag
        self._lines = [b"Cache-Control: %b, stale-if-error=999" % control]
        self._lines += [b"Age: 100"] * is_old
        self._lines.append(b"Content-Type: " + media_type)
        origin.on(path)(self._respond)

    async def _respond(self, request: OriginRequest) -> None:
        await self.gate.wait()
        tag = b'"%b"' % self.text
        date = b"Date: " + format_date(int(time.time()))
        lines = [date, *self._lines, *([b"ETag: " + tag] if self._has_tag else [])]
        if request.get(b"if-none-match") == tag and self.status == b"200 OK":
            await request.respond(b"", *lines, status=b"304 Not Modified")
        else:
            await request.respond(self.text, *lines, status=self.status)


async def settle(edge: Edge) -> None:
    await wait_for(lambda: not edge.service.stats()["background_tasks"])
    assert edge.service._dispatcher is not None
    edge.service._dispatcher.poll_events()  # The reports of the finished fetches may still be queued.


async def is_served_stale(edge: Edge, path: bytes, *lines: bytes) -> bool:
    reply = await edge.get(path, *lines)
    await settle(edge)
    return STALE_DETAIL in reply.cache_status


@contextlib.asynccontextmanager
async def trusting(origin: ScriptedOrigin, **options: Any) -> AsyncIterator[Edge]:
    """An edge with a full budget whose site has never changed."""
    Page(origin, b"/steady")
    async with run_edge(origin.url, **{"outdated_one_in": ONE_IN, **options}) as edge:
        await fill_budget(edge, origin, 10 * ONE_IN)
        for _ in range(REVALIDATIONS):
            await is_served_stale(edge, b"/steady")
        assert await is_served_stale(edge, b"/steady")
        yield edge


@pytest.mark.slow
@pytest.mark.parametrize("has_tag", [True, False])
async def test_stale_hit_is_immediate_and_revalidation_counts_outdated_responses(
    origin: ScriptedOrigin, has_tag: bool
) -> None:
    page = Page(origin, b"/a", has_tag=has_tag)
    async with trusting(origin) as edge:
        await edge.get(b"/a")
        before = count(edge)
        assert explain(edge, b"/a")["decision"]["reason"] == "stale-by-budget"
        assert await is_served_stale(edge, b"/a")
        assert count(edge)["confirmed"] == before["confirmed"] + 1
        assert count(edge)["requests"] >= 10 * ONE_IN + count(edge)["served_stale"] - 1
        page.text = b"other"
        page.gate.clear()
        replies = [await edge.get(b"/a") for _ in range(3)]
        assert [reply.body for reply in replies] == [b"first"] * 3
        assert all(int(reply.get(b"age") or 0) >= 100 for reply in replies)
        assert b"; ttl=-" in replies[0].cache_status
        page.gate.set()
        await wait_for(lambda: count(edge)["outdated"] == 3)
        assert origin.counts[b"/a"] == 3
        assert (await edge.get(b"/a")).body == b"other"


@pytest.mark.slow
async def test_origins_ttl_is_final_on_the_paths_whose_rule_does_not_extend_it(
    origin: ScriptedOrigin,
) -> None:
    Page(origin, b"/price")
    rules = site(
        stale=(
            StaleRule(path=("/price",), outdated_max=ONE_IN, extends_origin_ttl=False),
            StaleRule(outdated_max=ONE_IN),
        )
    )
    async with trusting(origin, rules=rules, outdated_one_in=0) as edge:
        for _ in range(10 * ONE_IN):
            assert not await is_served_stale(edge, b"/price")


@pytest.mark.extended
async def test_charges_are_settled_although_a_flood_of_misses_is_only_sampled(
    origin: ScriptedOrigin,
) -> None:
    page, targets = Page(origin, b"/a"), [b"/flood/%d" % number for number in range(1_500)]
    for target in targets:
        origin.gives(target, b"x", b"Cache-Control: max-age=600")
    async with trusting(origin) as edge:
        await edge.get(b"/a")
        started_s = time.monotonic()
        with mock.patch("neuro.abi.readers.FetchReport", wraps=FetchReport) as reports:
            await request_many(edge, "127.0.6.6", targets, 1)
            await settle(edge)
        assert reports.call_count <= 513 + 10 * (time.monotonic() - started_s)
        for _ in range(20):
            assert await is_served_stale(edge, b"/a")
        page.status = b"410 Gone"
        assert await is_served_stale(edge, b"/a")
        assert (await edge.get(b"/a")).status == 410
        tally = count(edge)
        assert (tally["confirmed"], tally["outdated"]) == (tally["served_stale"] - 1, 1)


async def test_burst_gets_no_more_stale_hits_than_the_budget(origin: ScriptedOrigin) -> None:
    page = Page(origin, b"/a")
    async with trusting(origin) as edge:
        await edge.get(b"/a")
        page.text = b"other"
        page.gate.clear()
        served_count = count(edge)["served_stale"]
        crowd = [asyncio.create_task(edge.get(b"/a")) for _ in range(60)]
        await wait_for(
            lambda: (
                count(edge)["served_stale"]
                - served_count
                + explain(edge, b"/a")["fetch"]["waiting"]
                >= len(crowd) - 1  # One client may be fetching.
            )
        )
        page.gate.set()
        old = [reply.body for reply in await asyncio.gather(*crowd)].count(b"first")
        await settle(edge)
        assert 0 < old == count(edge)["outdated"] <= count(edge)["requests"] / ONE_IN


async def test_decisions_need_no_python(origin: ScriptedOrigin) -> None:
    async with trusting(origin) as edge:
        edge.service.access.cpu.charge(1_000)
        edge.service.queries.register(topics.STALENESS, lambda _: None)
        assert all([await is_served_stale(edge, b"/steady") for _ in range(30)])
        assert count(edge)["confirmed"] == count(edge)["served_stale"]


async def test_difference_that_is_no_edit_is_refunded_even_in_overload(
    origin: ScriptedOrigin,
) -> None:
    page = Page(origin, b"/a", has_tag=False)
    async with trusting(origin) as edge:
        reports: list[object] = []
        edge.service.freshness.results.listeners.append(reports.append)

        async def render_again() -> bool:
            page.text = b"<p>A page.</p><!-- Rendered in %d ms -->" % (number := len(reports))
            was_served_stale = await is_served_stale(edge, b"/a")
            await wait_for(lambda: len(reports) > number)
            return was_served_stale

        await settle(edge)
        for _ in range(5):  # The node learns which part varies.
            await render_again()
        edge.slab.delete(b"http://site.test/a")
        await render_again()
        before = count(edge)
        with mock.patch.object(edge.service.access.cpu, "get_load") as get_load:
            get_load.return_value = Load(Level.OVERLOAD)
            assert all([await render_again() for _ in range(20)])
        assert count(edge)["confirmed"] == before["confirmed"] + 20


async def test_page_that_keeps_changing_waits_and_the_others_do_not(origin: ScriptedOrigin) -> None:
    page = Page(origin, b"/a")
    async with trusting(origin) as edge:
        served = []
        for number in range(8):
            page.text = b"%d" % number
            served.append(await is_served_stale(edge, b"/a"))
        assert served[1] and not any(served[4:])
        assert await is_served_stale(edge, b"/steady")


async def test_history_of_a_page_survives_a_restart(origin: ScriptedOrigin, tmp_path: Path) -> None:
    """A new node knows nothing about the site, so only the page's own history can permit this."""
    for path in (b"/a", b"/b"):
        Page(origin, path)
    open_slab = partial(Slab, 64 * MIB, path=str(tmp_path / "arena"))
    async with trusting(origin, slab=open_slab(), data_dir=tmp_path) as edge:
        await edge.get(b"/b")
        for _ in range(REVALIDATIONS):
            await is_served_stale(edge, b"/a")
    options: Any = {"outdated_one_in": ONE_IN, "slab": open_slab(), "data_dir": tmp_path}
    async with run_edge(origin.url, **options) as edge:
        reasons = [explain(edge, path)["decision"]["reason"] for path in (b"/a", b"/b")]
        assert reasons == ["stale-by-budget", "stale"]


async def test_page_is_not_served_stale_at_the_age_of_10_hours(origin: ScriptedOrigin) -> None:
    async with run_edge(origin.url, outdated_one_in=ONE_IN) as edge:
        trust_origin(edge)
        for age_s in (PAGE_AGE_S_MAX - 600, PAGE_AGE_S_MAX + 1):
            lines = b"Cache-Control: max-age=10, stale-if-error=99999", b"Age: %d" % age_s
            origin.gives(path := b"/%d" % age_s, b"a", b"Content-Type: text/html", *lines)
            await edge.get(path)
            assert await is_served_stale(edge, path) == (age_s < PAGE_AGE_S_MAX)


async def test_requests_for_files_do_not_pay_for_outdated_pages(origin: ScriptedOrigin) -> None:
    origin.gives(b"/a.png", b"a", b"Cache-Control: max-age=999", b"Content-Type: image/png")
    async with run_edge(origin.url, outdated_one_in=ONE_IN) as edge:
        for _ in range(100):
            await edge.get(b"/a.png")
        await wait_for(lambda: count(edge)["requests"] >= 50)
        assert count(edge)["page_views"] == 0


@pytest.mark.parametrize(
    ("is_trusted", "p", "is_fetched"), [(False, 0.5, True), (False, 0.1, False), (True, 0.9, False)]
)
async def test_expired_link_is_refreshed_only_if_that_pays(
    origin: ScriptedOrigin, is_trusted: bool, p: float, is_fetched: bool
) -> None:
    """The page of a trusted origin would be served stale, with hardly any risk."""
    Page(origin, b"/a")
    async with run_edge(
        origin.url, outdated_one_in=ONE_IN, prediction=PredictionSettings()
    ) as edge:
        await edge.get(b"/a")
        await settle(edge)
        if is_trusted:
            trust_origin(edge)
        scheduler = edge.prediction.scheduler
        with mock.patch.object(scheduler.sender, "prefetch") as prefetch:
            scheduler.consider(Offer(b"http://site.test/a", p, 5, 1, "links", BROWSER_HEADERS))
        assert prefetch.called == is_fetched


async def test_declined_hover_starts_the_revalidation(origin: ScriptedOrigin) -> None:
    page = Page(origin, b"/a")
    async with run_edge(origin.url, outdated_one_in=ONE_IN) as edge:
        await edge.get(b"/a")
        page.text = b"other"
        assert (await edge.get(b"/a", *HOVER, b"Cookie: session=1")).status == 300
        await settle(edge)
        assert origin.counts[b"/a"] == 1
        assert (await edge.get(b"/a", *HOVER)).status == 300
        await wait_for(lambda: origin.counts[b"/a"] == 2)
        assert origin.requests[-1].get(b"sec-purpose") is None


@pytest.mark.parametrize("node_count", [1, 3])
@pytest.mark.slow
@pytest.mark.usefixtures("patient_peers")
async def test_limit_holds_by_the_origins_truth_when_change_rates_jump_tenfold(
    origin: ScriptedOrigin, node_count: int
) -> None:
    random = Random(node_count)
    pages = {b"/%d" % number: Page(origin, b"/%d" % number) for number in range(30)}
    async with run_cluster(run_edge, origin.url, count=node_count, outdated_one_in=50) as group:
        edges = [group[number + 1].edge for number in range(node_count)]
        outdated_count = 0
        for view_count, risk in enumerate([0.02] * 500 + [0.2] * 1_000, 1):
            path, page = random.choice([*pages.items()])
            if random.random() < risk:
                page.text = b"%d" % view_count
            outdated_count += (await random.choice(edges).get(path)).body != page.text
            for edge in edges:
                await settle(edge)
            assert outdated_count <= view_count / 50 + BUDGET_CAPACITY_MIN * node_count
        assert 0 < outdated_count == sum(count(edge)["outdated_page_views"] for edge in edges)


@pytest.mark.slow
async def test_origin_or_client_can_forbid_serving_stale(origin: ScriptedOrigin) -> None:
    forced = TtlRule(path=("/forced*",), ttl_ms=10_000, mode="force")
    ttl = (forced, TtlRule(path=("/graced",), ttl_ms=10_000, stale_if_error_ms=10_000))
    stale = (StaleRule(path=("/cart/*",), outdated_max=0),)
    kept_out = {
        b"/must": b"max-age=10, must-revalidate",
        b"/proxy": b"max-age=10, proxy-revalidate",
        b"/no-cache": b"max-age=10, no-cache",
        b"/shared": b"s-maxage=10",
        b"/no-time": b"max-age=0",
        b"/forced-private": b"private",
        b"/forced-no-cache": b"no-cache",
        b"/cart/1": b"max-age=10",
        b"/x/..%2fcart/1": b"max-age=10",
        b"/CART/1": b"max-age=10",
    }
    async with trusting(origin, rules=site(ttl=ttl, stale=stale)) as edge:
        for path, control in {**kept_out, b"/graced": b"s-maxage=10"}.items():
            Page(origin, path, control)
            await edge.get(path)
            assert await is_served_stale(edge, path) == (path not in kept_out), path
        for line in (b"Cookie: session=1", b"Cache-Control: max-age=0", b"Pragma: no-cache"):
            assert not await is_served_stale(edge, b"/steady", line), line
        Page(origin, b"/public", b"public, max-age=10")
        await edge.get(b"/public")
        assert not await is_served_stale(edge, b"/public", b"Authorization: Basic YTpi")
        assert await is_served_stale(edge, b"/steady", b"Cookie: _ga=1")


async def test_a_rule_gives_a_budget_to_its_paths_alone(origin: ScriptedOrigin) -> None:
    rules = site(stale=(StaleRule(path=("/steady", "/fresh"), outdated_max=ONE_IN),))
    Page(origin, b"/other")
    async with trusting(origin, rules=rules, outdated_one_in=0) as edge:
        assert [await is_served_stale(edge, b"/other") for _ in range(3)] == [False] * 3


@pytest.mark.parametrize("status", [b"404 Not Found", b"503 Service Unavailable"])
@pytest.mark.slow
async def test_next_client_waits_after_a_failed_revalidation(
    origin: ScriptedOrigin, status: bytes
) -> None:
    page = Page(origin, b"/a")
    async with trusting(origin) as edge:
        await edge.get(b"/a")
        page.status = status
        confirmed = count(edge)["confirmed"]
        assert [await is_served_stale(edge, b"/a") for _ in range(2)] == [True, False]
        assert count(edge)["confirmed"] == confirmed
        assert count(edge)["outdated"] == status.startswith(b"404")


@pytest.mark.slow
async def test_object_known_to_be_gone_is_not_served_stale(origin: ScriptedOrigin) -> None:
    page = Page(origin, b"/a")
    async with trusting(origin) as edge:
        for _ in range(REVALIDATIONS):
            await is_served_stale(edge, b"/a")
        page.status = b"410 Gone"
        prefetch = edge.service.freshness.fetcher.fetch(b"http://site.test/a")
        assert prefetch is not None
        await prefetch
        for _ in range(REVALIDATIONS):
            await is_served_stale(edge, b"/steady")
        assert (await edge.get(b"/a")).status == 410


def test_a_rule_without_paths_is_rejected() -> None:
    errors = StaleRule(path=(), outdated_max=ONE_IN).find_condition_errors()
    assert [key for key, _ in errors] == ["path"]


async def test_copy_that_is_gone_is_not_served_again(origin: ScriptedOrigin) -> None:
    page = Page(origin, b"/gone")
    async with trusting(origin) as edge:
        await is_served_stale(edge, b"/gone")
        await wait_for(lambda: covers(edge.service.engine, b"http://site.test/gone", time.time()))
        page.status = b"404 Not Found"
        await is_served_stale(edge, b"/gone")
        await wait_for(
            lambda: not covers(edge.service.engine, b"http://site.test/gone", time.time())
        )
        assert (await edge.get(b"/gone")).status == 404


@pytest.mark.slow
@pytest.mark.parametrize("has_tag", [True, False])
async def test_without_a_budget_clients_wait_and_the_benefit_is_projected(
    origin: ScriptedOrigin, has_tag: bool
) -> None:
    Page(origin, b"/a", b"max-age=1", has_tag=has_tag, is_old=False)
    prediction = PredictionSettings(
        PrefetchParameters(disabled=("refresh",)), PredictionConfig(next_pages=False)
    )
    async with run_edge(origin.url, prediction=prediction) as edge:
        await fill_budget(edge, origin, 3_000, "projected")
        async with asyncio.timeout(DEADLINE_S):
            while count(edge, "projected")["served_stale"] < 50:
                await wait_for(lambda: explain(edge, b"/a?99")["decision"]["reason"] != "fresh")
                for number in range(100):
                    assert STALE_DETAIL not in (await edge.get(b"/a?%d" % number)).cache_status
        assert count(edge, "projected")["outdated"] == count(edge)["served_stale"] == 0
        state = POLICY | {"stale": edge.service.learning.stale_budget.describe()}
    text = "\n".join(describe(state))
    assert "site default: with a budget of 1/1000, " in text
    assert '\n    [policy]\n    outdated_max = "1/1000"' in text


@pytest.mark.slow
@pytest.mark.usefixtures("patient_peers")
async def test_revalidation_by_a_peer_counts_as_unchanged(origin: ScriptedOrigin) -> None:
    Page(origin, b"/a", b"max-age=2", is_old=False)
    async with run_cluster(run_edge, origin.url, count=2, outdated_one_in=ONE_IN) as group:
        edge = group[1].edge
        await fill_budget(edge, origin, 10 * ONE_IN)
        async with asyncio.timeout(DEADLINE_S):
            while count(edge)["served_stale"] < 30:
                await wait_for(lambda: explain(edge, b"/a?29")["decision"]["reason"] != "fresh")
                for number in 2 * [*range(30)]:
                    await is_served_stale(edge, b"/a?%d" % number)
        await wait_for(lambda: count(edge)["confirmed"] == count(edge)["served_stale"])


@pytest.mark.usefixtures("patient_peers")
@pytest.mark.slow
async def test_stale_response_from_a_peer_is_not_served_stale_again(origin: ScriptedOrigin) -> None:
    """It may have been purged softly, of which a copy has no mark."""
    Page(origin, b"/steady")
    page = Page(origin, b"/a", b"max-age=10, stale-while-revalidate=999")
    async with run_cluster(run_edge, origin.url, count=2, outdated_one_in=ONE_IN) as group:
        owner, edge = group[1].edge, group[2].edge
        steady, path = find_own(group, edge, b"/steady"), find_own(group, owner, b"/a")
        await fill_budget(edge, origin, 10 * ONE_IN)
        for _ in range(REVALIDATIONS):
            await is_served_stale(edge, steady)
        assert await is_served_stale(edge, steady)
        await owner.get(path)
        page.gate.clear()
        for _ in range(REVALIDATIONS):
            await is_served_stale(edge, path)
        copy = edge.slab.acquire(b"http://site.test" + path)
        assert copy is not None
        copy.refresh(copy.born, copy.expires, 0, copy.stale_if_error_s)
        copy.release()
        was_served_stale = await is_served_stale(edge, path)
        page.gate.set()
        assert not was_served_stale


@pytest.mark.slow
@pytest.mark.usefixtures("patient_peers")
async def test_budget_of_the_owner_covers_clients_of_a_peer(origin: ScriptedOrigin) -> None:
    page = Page(origin, b"/a")
    async with run_cluster(run_edge, origin.url, count=2, outdated_one_in=ONE_IN) as group:
        owner, edge = group[1].edge, group[2].edge
        path = find_own(group, owner, b"/a")
        await fill_budget(owner, origin, 10 * ONE_IN)
        for _ in range(REVALIDATIONS):
            await is_served_stale(owner, path)
        page.text = b"other"
        assert (await edge.get(path)).body == b"first"
        await settle(owner)
        assert count(owner)["outdated"] == 1
        page.text = b"third"
        assert (await edge.get(path, b"Cookie: session=1")).body == b"third"


@pytest.mark.usefixtures("patient_peers")
async def test_owner_without_clients_gets_the_tokens_for_those_of_a_peer(
    origin: ScriptedOrigin,
) -> None:
    page = Page(origin, b"/a")
    async with run_cluster(run_edge, origin.url, count=2, outdated_one_in=ONE_IN) as group:
        owner, edge = group[1].edge, group[2].edge
        path = find_own(group, owner, b"/a")
        async with asyncio.timeout(DEADLINE_S):
            while count(owner)["served_stale"] < REVALIDATIONS:
                await edge.get(path)
                await settle(owner)
        assert count(owner)["page_views"] >= REVALIDATIONS
        assert count(owner)["page_views"] + count(edge)["page_views"] <= len(origin.requests)
        page.text = b"other"
        assert (await edge.get(path)).body == b"first"
        await wait_for(lambda: count(owner)["outdated"] == 1)


@pytest.mark.parametrize("control", [b"max-age=10", b"max-age=10, stale-while-revalidate=999"])
@pytest.mark.slow
async def test_browser_prefetch_is_served_stale_and_revalidates_the_normal_response(
    origin: ScriptedOrigin, control: bytes
) -> None:
    page = Page(origin, b"/a", control)
    async with trusting(origin) as edge:
        await edge.get(b"/a")
        page.text = b"other"
        assert (await edge.get(b"/a", b"Sec-Purpose: prefetch")).body == b"first"
        await wait_for(lambda: origin.counts[b"/a"] == 2)
        await settle(edge)
        assert origin.requests[-1].get(b"sec-purpose") is None
        assert origin.requests[-1].get(b"if-none-match") == b'"first"'
        assert edge.slab.acquire(b"http://site.test/a#") is None
        assert (await edge.get(b"/a")).body == b"other"


def find_own(group: Any, edge: Edge, path: bytes) -> bytes:
    targets = (path + b"?%d" % number for number in range(99))
    return next(target for target in targets if group.ranked(target)[0].edge is edge)
