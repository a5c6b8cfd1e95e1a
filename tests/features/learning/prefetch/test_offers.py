"""The sources of prefetch offers apart from the predictors: listed links and purged pages."""

from __future__ import annotations

import asyncio
from itertools import count

import pytest

from neuro.engine.cache.purge_rule import INVALIDATION_ACTOR, Purge, Selector, SelectorKind
from neuro.engine.cpu_budget import VIEWS_SAMPLED_BELOW, Level, Load
from neuro.engine.settings import PredictionSettings, PrefetchParameters
from neuro.features.freshness.feature import FreshnessFeature
from neuro.features.learning.actions.purge_matching import CLIENTS_MIN
from tests.support.checked_lists import publish_list
from tests.support.edge import StartEdge
from tests.support.prefetch import AGENT, GENEROUS, expire, request_many, set_load
from tests.support.scripted_origin import ScriptedOrigin
from tests.support.waiting import DEADLINE_S, wait_for

BASE = b"http://site.test"
PAGE = (b"Content-Type: text/html", b"Cache-Control: max-age=600")
LISTED = b"/d41d8cd98f00b204e9800998ecf8427e/"
"""It looks like a secret, but the sitemap has published it."""


@pytest.fixture
def _large_site(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(FreshnessFeature, "may_lack_listed_pages", lambda *_: True)


@pytest.mark.slow
@pytest.mark.usefixtures("_large_site")
@pytest.mark.parametrize("load", [*map(Load, Level), Load(Level.OVERLOAD, VIEWS_SAMPLED_BELOW)])
async def test_only_a_listed_link_is_prefetched_at_the_first_view_of_a_page(
    origin: ScriptedOrigin, start_edge: StartEdge, monkeypatch: pytest.MonkeyPatch, load: Load
) -> None:
    origin.gives(b"/start", b'<a href="%b">a</a> <a href="/logout">b</a>' % LISTED, *PAGE)
    origin.gives(LISTED, b"listed", *PAGE)
    async with start_edge(origin.url, prediction=GENEROUS) as edge:
        publish_list(edge, LISTED)
        set_load(edge, monkeypatch, load)
        await edge.get(b"/start", AGENT)
        await wait_for(lambda: edge.prediction.scheduler.outcomes["links"].fetched)
    assert [request.target for request in origin.requests] == [b"/start", LISTED]


@pytest.mark.slow
@pytest.mark.usefixtures("_large_site")
async def test_links_are_offered_at_a_later_view_once_the_sitemap_is_known(
    origin: ScriptedOrigin, start_edge: StartEdge
) -> None:
    origin.gives(b"/start", b'<a href="%b">a</a>' % LISTED, *PAGE)
    origin.gives(LISTED, b"listed", *PAGE)
    async with start_edge(origin.url, prediction=GENEROUS) as edge:
        pipeline = edge.prediction
        await edge.get(b"/start", AGENT)
        await wait_for(lambda: pipeline.predictor.documents._links)
        publish_list(edge, LISTED)
        await edge.get(b"/start", AGENT)
        await wait_for(lambda: pipeline.scheduler.outcomes["links"].fetched)


@pytest.mark.slow
@pytest.mark.usefixtures("_large_site")
async def test_expired_link_is_refreshed_before_the_click(
    origin: ScriptedOrigin, start_edge: StartEdge
) -> None:
    origin.gives(b"/start", b'<a href="/next">a</a>', *PAGE)
    origin.gives(b"/next", b"old", *PAGE)
    settings = PredictionSettings(parameters=PrefetchParameters(origin_cost=0.01))
    async with start_edge(origin.url, prediction=settings) as edge:
        publish_list(edge, b"/next")
        await edge.get(b"/next")
        expire(edge, b"/next")
        origin.gives(b"/next", b"new", *PAGE)
        await edge.get(b"/start", AGENT)
        await wait_for(lambda: edge.prediction.scheduler.outcomes["links"].fetched)
        assert (await edge.get(b"/next", AGENT)).body == b"new"
    assert origin.counts[b"/next"] == 2


@pytest.mark.slow
async def test_popular_page_is_prefetched_after_a_purge_that_no_client_has_caused(
    origin: ScriptedOrigin, start_edge: StartEdge
) -> None:
    origin.gives(b"/popular", b"page", *PAGE)
    selectors = (Selector(SelectorKind.URL, BASE + b"/popular"),)
    async with start_edge(origin.url, prediction=GENEROUS) as edge:
        pipeline, clients = edge.prediction, count(1)
        async with asyncio.timeout(DEADLINE_S):
            while pipeline.describe()["requests"]["learned"] < 4 * CLIENTS_MIN:
                await request_many(edge, f"127.0.1.{next(clients) % 250 + 1}", [b"/popular"], 1)
                await asyncio.sleep(0.02)
        edge.slab.delete(BASE + b"/popular")
        pipeline.record_purge(Purge(0, 0, False, INVALIDATION_ACTOR, selectors))
        assert not pipeline._purged
        pipeline.record_purge(Purge(0, 0, False, "", selectors))
        await wait_for(lambda: pipeline.scheduler.outcomes["purged"].fetched)
