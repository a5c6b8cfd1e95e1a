"""A running edge learns navigation patterns and prefetches the next URL within its budget."""

from __future__ import annotations

import asyncio
import itertools
import json
from functools import partial
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

import pytest

from neuro.config.sections.prediction import PatternsConfig
from neuro.config.sites.schema import KeyConfig, SiteConfig
from neuro.config.sites.site_value_types import OriginEntry
from neuro.engine.cache.key import to_reference
from neuro.engine.settings import PredictionSettings
from neuro.features.freshness.sending import budget, prefetch_budget
from tests.support.edge import StartEdge, poll_until
from tests.support.explain import explain
from tests.support.prefetch import AGENT, GENEROUS, OWN, TTL_S, request_many
from tests.support.scripted_origin import OriginRequest, ScriptedOrigin
from tests.support.waiting import DEADLINE_S, Until

if TYPE_CHECKING:
    from collections.abc import Iterator

TRAPS = [b"/trap/%d" % number for number in range(200)]
CAPACITY_S = 0.1
"""A small budget, so that thousands of requests behave like a million."""
VISITORS = 60
REQUESTS = 40


async def test_next_page_is_prefetched_before_it_is_requested(
    origin: ScriptedOrigin, start_edge: StartEdge
) -> None:
    control = b"Cache-Control: max-age=%d" % TTL_S
    origin.gives(b"/start", b"start", b"Cache-Control: max-age=600", b"Content-Type: text/html")
    origin.gives(b"/next", b"next", control, b"Content-Type: text/html")
    async with start_edge(origin.url, prediction=GENEROUS) as edge:
        for visitor in range(10, 20):
            await request_many(edge, f"127.0.1.{visitor}", [b"/start", b"/next"], 1)
        async with asyncio.timeout(30):
            while not edge.prediction.describe()["next"]["fetched"]:
                # The next page has now expired and is not being requested.
                await asyncio.sleep(TTL_S + 0.2)
                await request_many(edge, "127.0.1.3", [b"/start"], 1)
                await asyncio.sleep(0.3)
    own, *_ = [request for request in origin.requests if request.get(OWN[0]) == OWN[1]]
    assert own.target == b"/next"
    assert b"gzip" in own.require(b"accept-encoding")
    assert own.require(b"accept").startswith(b"text/html,")  # The same as a browser navigation.
    assert own.get(b"sec-purpose") is None


async def test_prediction_horizon_matches_object_ttls(
    origin: ScriptedOrigin, start_edge: StartEdge
) -> None:
    origin.gives(b"/short", b"short", b"Cache-Control: max-age=9")
    origin.gives(b"/long", b"long", b"Cache-Control: max-age=86400")
    async with start_edge(origin.url, prediction=GENEROUS) as edge:
        forecast = edge.prediction.predictor.navigation
        assert forecast.horizon_s == GENEROUS.horizon_s
        for visitor in range(1, 120):
            await request_many(edge, f"127.0.1.{visitor}", [b"/short", b"/long"], 1)
        await poll_until(lambda: forecast.horizon_s < 10)


async def test_urls_of_a_single_client_are_not_prefetched(
    origin: ScriptedOrigin, start_edge: StartEdge
) -> None:
    invented = [b"/invented/%d" % number for number in range(5)]
    for target in invented:
        origin.gives(target, b"x", b"Cache-Control: max-age=%d" % TTL_S)
    async with start_edge(origin.url, prediction=GENEROUS) as edge:
        await request_many(edge, "127.0.6.6", invented, 20_000)
        await request_many(edge, "127.0.6.7", invented[:1], 1)
        await asyncio.sleep(0.6)
        state = edge.prediction.describe()
    assert state["next"]["fetched"] == 0
    assert sum(origin.counts.values()) < 200


@pytest.mark.slow
async def test_what_a_page_names_is_fetched(origin: ScriptedOrigin, start_edge: StartEdge) -> None:
    html = b"<html><link rel=stylesheet href=/a.css><script src='/b.js'></script><img src=/c.png>"
    lines = (b"Cache-Control: max-age=600", b"Content-Type: text/html")
    origin.gives(b"/page", html, *lines)
    for part in (b"/a.css", b"/b.js", b"/c.png"):
        origin.gives(part, b"part", b"Cache-Control: max-age=600")
    async with start_edge(origin.url, prediction=GENEROUS) as edge:
        await edge.get(b"/page", AGENT)
        await poll_until(lambda: edge.prediction.describe()["subresources"]["fetched"] == 3)
        reply = await edge.get(b"/a.css", AGENT)
    assert b"; hit" in reply.cache_status
    assert all(origin.counts[part] == 1 for part in (b"/a.css", b"/b.js", b"/c.png"))


async def test_speculation_rules_list_pages_of_several_clients(
    origin: ScriptedOrigin, start_edge: StartEdge
) -> None:
    lines = (b"Cache-Control: max-age=600", b"Content-Type: text/html")
    for path in (b"/a", b"/b", b"/alone", b"/own"):
        origin.gives(path, b"<a href=/b>", *lines)
    site = SiteConfig(hosts=("*",), origins=(OriginEntry(origin.url),), predictive_delivery=True)
    async with start_edge(origin.url, prediction=GENEROUS, rules=site) as edge:
        for visitor in (1, 2, 3):
            targets = [b"/a", b"/b", b"/a"] if visitor < 3 else [b"/a", b"/alone", b"/a"]
            await request_many(edge, f"127.0.1.{visitor}", targets, 1)
        page = await edge.get(b"/a", AGENT)
        assert page.get(b"speculation-rules") == b'"/.well-known/neurocache/next/%2Fa"'
        assert (await edge.get(b"/own?token=1", AGENT)).get(b"speculation-rules") is None
        async with asyncio.timeout(DEADLINE_S):
            while (
                b"urls"
                not in (rules := await edge.get(b"/.well-known/neurocache/next/%2Fa", AGENT)).body
            ):
                await asyncio.sleep(0.05)
    assert rules.get(b"content-type") == b"application/speculationrules+json"
    for rule in json.loads(rules.body)["prefetch"]:
        assert rule["urls"] == ["/b"], "the URL of a single client must not be hinted"


async def test_subresource_is_prefetched_under_the_shared_key(
    origin: ScriptedOrigin, start_edge: StartEdge
) -> None:
    origin.gives(
        *(b"/page", b"<script src='/app.js?v=1'></script>"),
        *(b"Cache-Control: max-age=600", b"Content-Type: text/html"),
    )
    origin.gives(b"/app.js", b"part", b"Cache-Control: max-age=600")
    site = SiteConfig(hosts=("*",), origins=(OriginEntry(origin.url),), key=KeyConfig(query="none"))
    async with start_edge(origin.url, prediction=GENEROUS, rules=site) as edge:
        await edge.get(b"/page", AGENT)
        async with asyncio.timeout(DEADLINE_S):
            while not edge.prediction.describe()["subresources"]["fetched"]:
                await asyncio.sleep(0.05)
        part = await edge.get(b"/app.js?v=2", AGENT)
    assert b"; hit" in part.cache_status
    assert origin.counts[b"/app.js"] == 1


async def test_https_site_is_prefetched_over_https(
    origin: ScriptedOrigin, start_edge: StartEdge
) -> None:
    """Keys start with http if both schemes share them, but an HTTP prefetch would only be
    redirected.
    """
    site = SiteConfig(hosts=("*",), origins=(OriginEntry(origin.url),), key=KeyConfig(scheme=False))
    async with start_edge(
        origin.url, prediction=GENEROUS, rules=site, redirects_to_https=True
    ) as edge:
        found = edge.prediction.fetcher.find_public_site(b"http://site.test/")
    assert found is not None


async def test_private_response_is_neither_refreshed_nor_prefetched(
    origin: ScriptedOrigin, start_edge: StartEdge
) -> None:
    settings = PredictionSettings(patterns=PatternsConfig(exclude=("site.test/mine/*",)))
    targets = (b"/open?page=2", b"/open?token=1", b"/open?customer_id=7", b"/mine/1")
    for path in (b"/open", b"/mine/1"):
        origin.gives(path, b"x", b"Cache-Control: max-age=600")
    async with start_edge(origin.url, prediction=settings) as edge:
        fetcher = edge.prediction.fetcher
        for target in targets:
            await edge.get(target, AGENT)
        keys = [b"http://site.test" + target for target in targets]
        revalidated = [fetcher.revalidate(key) is not None for key in keys]
        fetched = [fetcher.find_public_site(key) is not None for key in keys]
    assert revalidated == fetched == [True, False, False, False]


async def test_clients_still_collapse_after_a_rejected_prefetch(
    origin: ScriptedOrigin, start_edge: StartEdge, until: Until
) -> None:
    rejection = asyncio.Event()

    @origin.on(b"/page")
    async def respond(request: OriginRequest) -> None:
        if request.get(OWN[0]) is None:
            await request.respond(b"page", b"Cache-Control: max-age=600")
        else:
            await rejection.wait()
            await request.respond(b"", status=b"403 Forbidden")

    async with start_edge(origin.url, prediction=GENEROUS) as edge:
        assert edge.prediction.fetcher.fetch(b"http://site.test/page")
        await until(lambda: origin.counts[b"/page"] == 1)
        pending = [asyncio.create_task(edge.get(b"/page", AGENT)) for _ in range(20)]
        await until(lambda: explain(edge, b"/page")["fetch"]["waiting"] == len(pending))
        rejection.set()
        replies = await asyncio.gather(*pending)
    assert {reply.body for reply in replies} == {b"page"}
    assert origin.counts[b"/page"] == 2


async def test_what_is_forgotten_is_forgotten_for_both_schemes(
    origin: ScriptedOrigin, start_edge: StartEdge
) -> None:
    origin.gives(b"/private/a", b"a", b"Cache-Control: max-age=600")
    async with start_edge(origin.url, prediction=GENEROUS) as edge:
        prediction = edge.prediction
        async with asyncio.timeout(30):
            while not any(
                url.is_shared for url in prediction.predictor.navigation.urls.list_urls()
            ):
                await request_many(edge, "127.0.1.1", [b"/private/a"], 1)
                await edge.get(b"/private/a", AGENT)
                await asyncio.sleep(0.1)
        clients = [await prediction.forget_client(a) for a in ("127.0.0.9", "127.0.0.1")]
        found = await prediction.forget_urls("https://site.test/private/")
        assert not prediction.predictor.navigation.urls
    assert found == {"forgotten": 1}
    assert clients == [{"forgotten": 0}, {"forgotten": 1}], "only the client with this address"


# -- Origin load stays within the budget for any clients and any predictor error.


def predict_traps(predictor: Any, traps: Iterator[bytes]) -> list[Any]:
    """Act as a poisoned predictor, which is confident and always wrong."""
    count = 10 * len(predictor.navigation.pop_page_views())
    urls = (
        predictor.objects.add(b"http://site.test" + next(traps), is_document=True)
        for _ in range(count)
    )
    return [
        SimpleNamespace(url=url, p=0.95, client=0, variant=0, is_from_model=False) for url in urls
    ]


@pytest.mark.slow
async def test_poisoned_predictor_stays_within_the_budget(
    origin: ScriptedOrigin, start_edge: StartEdge, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(prefetch_budget, "CAPACITY_S_MIN", CAPACITY_S)
    origin.gives(b"/gate", b"gate", b"Cache-Control: max-age=600")
    for trap in TRAPS:
        origin.gives(trap, b"trap", b"Cache-Control: max-age=1")
    async with start_edge(origin.url, prediction=PredictionSettings()) as edge:
        predictor = edge.prediction.predictor
        monkeypatch.setattr(predictor, "predict_page_views", tuple)
        pop_traps = partial(predict_traps, predictor, itertools.cycle(TRAPS))
        monkeypatch.setattr(predictor, "pop_candidates", pop_traps)
        own = 0
        async with asyncio.timeout(120):
            while not own:
                for visitor in range(VISITORS):
                    await request_many(edge, f"127.0.2.{visitor + 1}", [b"/gate"], REQUESTS)
                    await asyncio.sleep(0.1)
                own = sum(request.get(OWN[0]) == OWN[1] for request in origin.requests)
        state = edge.prediction.describe()
    own = sum(request.get(OWN[0]) == OWN[1] for request in origin.requests)
    assert 0 < own <= CAPACITY_S / budget.COST_S_MIN + 5  # Hits add no income.
    assert state["next"]["used"] == 0


# -- Hints point only to the site itself, however its URLs are written.


def test_a_path_that_begins_with_two_slashes_names_no_other_host() -> None:
    """Any client can request `//evil.test/a`, and many sites respond with their home page."""
    parts = ("http://site.test//evil.test/a.js", "http://site.test/\\evil.test/a.css")
    assert list(map(to_reference, parts)) == ["/.//evil.test/a.js", "/./\\evil.test/a.css"]
