"""Under load, the engine serves a page's rules itself, and they name only pages that it may."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, Any

import pytest

from neuro.engine.cache.purge_rule import parse_selector
from neuro.engine.cpu_budget import Level, Load
from neuro.features.learning import pipeline
from neuro.features.learning.actions.visitors import BUDGET_BYTES
from tests.features.learning.prefetch.browsers import PAGE, SITE, open_browser, view
from tests.support import abi
from tests.support.edge import Edge, StartEdge, poll_until
from tests.support.prefetch import GENEROUS, set_load
from tests.support.site_toml import read_site
from tests.support.waiting import wait_for

if TYPE_CHECKING:
    from collections.abc import AsyncIterator
    from pathlib import Path

    from tests.support.scripted_origin import ScriptedOrigin

RULES_OF_A = "/.well-known/neurocache/next/%2Fa"
SPECULATIVE = {"Sec-Purpose": "prefetch", "Sec-Speculation-Tags": '"neurocache"'}
VISITOR_COUNT = 8
PAGE_BYTES = 120_000
ONLY_C = ({"moderate": ["/c"]}, {"immediate": ["/c"], "moderate": ["/c"]})
"""The probability of /c is close to the threshold."""


@pytest.fixture
async def edge(
    origin: ScriptedOrigin, start_edge: StartEdge, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> AsyncIterator[Edge]:
    """An overloaded node on which visitors go from /a to /b. The engine has the rules of /a."""
    monkeypatch.setattr(pipeline, "COMBINED_TICKS", 1)
    links = b"<a href=/b></a><a href=/c>".ljust(PAGE_BYTES)
    for path in (b"/a", b"/b", b"/c"):
        lines = (PAGE[1] + b", no-transform", b"Vary: Accept-Language", b"Surrogate-Key: " + path)
        origin.gives(path, links, PAGE[0], *lines)
    rules = read_site(SITE)
    async with start_edge(origin.url, prediction=GENEROUS, rules=rules, data_dir=tmp_path) as edge:
        await view(edge, 100, "/c")
        for address in range(1, 1 + VISITOR_COUNT):
            await view(edge, address, "/a", "/b")
        set_load(edge, monkeypatch, Load(Level.OVERLOAD))
        assert await list_named(edge, 50) == {"immediate": ["/b"], "moderate": ["/b", "/c"]}
        yield edge
        assert edge.service.queries.failures == 0


async def list_named(edge: Edge, address: int, **headers: str) -> dict[str, list[str]]:
    """Return the URLs in the rules of /a, by eagerness."""
    async with open_browser(edge, address, has_http2=True, **headers) as browser:
        rules = json.loads((await browser.client.get(RULES_OF_A)).text).get("prefetch", [])
    return {rule["eagerness"]: rule["urls"] for rule in rules}


async def count_queries(edge: Edge, addresses: range) -> int:
    """Request the rules of /a from each address, and count the requests that reach Python."""
    before: int = edge.count("slow_path")
    for address in addresses:
        await list_named(edge, address)
    after: int = edge.count("slow_path")
    return after - before


@pytest.mark.slow
async def test_saturated_engine_offers_no_rules_until_it_has_time(edge: Edge) -> None:
    async def has_header() -> bool:
        async with open_browser(edge, 60) as browser:
            reply = await browser.client.get("/a", headers={"Sec-Fetch-Dest": "document"})
        return "speculation-rules" in reply.headers

    cpu = edge.service.access.cpu
    assert await has_header()
    abi.set_saturated(edge.service.engine, 3_600_000)
    assert not await has_header() and await list_named(edge, 61) == {}
    await wait_for(lambda: cpu.is_saturated)
    abi.set_saturated(edge.service.engine, 0)
    assert await has_header() and await list_named(edge, 62)
    await wait_for(lambda: not cpu.is_saturated)


@pytest.mark.slow
async def test_rules_are_computed_again_when_the_views_have_doubled(edge: Edge) -> None:
    assert await count_queries(edge, range(60, 60 + VISITOR_COUNT)) == 0
    assert await count_queries(edge, range(70, 72)) == 1


@pytest.mark.slow
async def test_visitor_with_a_history_gets_the_rules_of_the_page(edge: Edge) -> None:
    async with open_browser(edge, 60) as browser:
        await browser.view("/b")
        before = edge.count("slow_path")
        assert await browser.view("/a") == ["/b"]
    assert edge.count("slow_path") == before


@pytest.mark.parametrize(
    ("kind", "value", "is_soft"),
    [
        ("url", "http://site.test/b", False),
        ("url", "http://site.test/b", True),
        ("tag", "/b", False),
        ("prefix", "http://site.test/b", True),
    ],
)
@pytest.mark.slow
async def test_purged_page_leaves_the_rules_without_a_query(
    edge: Edge, kind: Any, value: str, is_soft: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    # The page must stay purged.
    monkeypatch.setattr(edge.prediction.fetcher, "fetch", lambda *_, **__: None)
    await edge.service.purger.purge([parse_selector(kind, value)], is_soft=is_soft, actor="")
    before = edge.count("slow_path")
    assert await list_named(edge, 60) in ONLY_C
    assert edge.count("slow_path") == before


async def test_page_that_the_origin_makes_private_leaves_the_rules(
    origin: ScriptedOrigin, edge: Edge
) -> None:
    origin.gives(b"/b", b"account", PAGE[0], b"Cache-Control: private")
    await edge.service.purger.purge([parse_selector("tag", "/b")], is_soft=True, actor="")
    async with open_browser(edge, 61) as browser:
        assert (await browser.client.get("/b")).text == "account"
    assert await list_named(edge, 60) in ONLY_C


@pytest.mark.slow
async def test_rules_outlast_a_new_copy_of_the_same_page(edge: Edge) -> None:
    await edge.service.purger.purge([parse_selector("tag", "/a")], is_soft=True, actor="")
    async with open_browser(edge, 61) as browser:
        await browser.client.get("/a")
        assert "; hit" in (await browser.client.get("/a")).headers["cache-status"]
    before = edge.count("slow_path")
    assert (await list_named(edge, 60))["moderate"] == ["/b", "/c"]
    assert edge.count("slow_path") == before


@pytest.mark.slow
async def test_link_that_an_edit_removes_leaves_the_rules(
    origin: ScriptedOrigin, edge: Edge
) -> None:
    origin.gives(b"/a", b"<a href=/c>", *PAGE, b"Vary: Accept-Language")
    async with open_browser(edge, 61) as browser:
        await browser.client.post("/a")
        await browser.client.get("/a")
    assert "/b" not in str(await list_named(edge, 60))
    assert (await list_named(edge, 62))["moderate"] == ["/c"]


@pytest.mark.slow
async def test_new_variant_of_a_page_does_not_remove_it_from_the_rules(edge: Edge) -> None:
    async with open_browser(edge, 61, Accept_Language="fr") as browser:
        await browser.client.get("/b")
    assert (await list_named(edge, 60))["immediate"] == ["/b"]


async def test_another_variant_does_not_get_the_cached_rules(edge: Edge) -> None:
    assert await list_named(edge, 60, Accept_Language="fr") == {}
    assert await count_queries(edge, range(61, 62)) == 0


@pytest.mark.slow
@pytest.mark.parametrize(
    "header", [{"Cookie": "sid=1"}, {"Save_Data": "on"}, {"User_Agent": "bot"}]
)
async def test_clients_without_rules_do_not_get_the_cached_ones(
    edge: Edge, header: dict[str, str]
) -> None:
    assert await list_named(edge, 60, **header) == {}


async def test_erasure_discards_the_cached_rules(edge: Edge) -> None:
    await edge.prediction.forget_urls("http://site.test/b")
    assert await count_queries(edge, range(60, 61)) == 1


@pytest.mark.slow
async def test_cached_rules_show_a_used_prefetch_and_keep_to_the_budget(edge: Edge) -> None:
    counts = edge.prediction.visitors.counts
    async with open_browser(edge, 60) as browser:
        await browser.view("/a")
        await browser.client.get("/b", headers=SPECULATIVE)
        await browser.client.get("/.well-known/neurocache/next/%2Fb")
        await poll_until(lambda: counts["used"] == 1)
        assert await browser.view("/a") == ["/b"]
        unused_count = BUDGET_BYTES // PAGE_BYTES
        for _ in range(unused_count):
            await browser.client.get("/b", headers=SPECULATIVE)
        await poll_until(lambda: counts["prefetched"] == 1 + unused_count)
        assert await browser.view("/a") == []


@pytest.mark.slow
async def test_prefetch_of_the_rules_is_not_a_page_view(edge: Edge) -> None:
    counts = edge.prediction.visitors.counts
    async with open_browser(edge, 60) as browser:
        await browser.client.get(RULES_OF_A, headers=SPECULATIVE)
    await poll_until(lambda: counts["declined"] == 1)


@pytest.mark.slow
async def test_status_names_the_site_and_scores_the_cached_rules(edge: Edge) -> None:
    describe = edge.prediction.describe
    assert describe()["cpu"]["sites"] == [{"site": "site.test", "level": Level.OVERLOAD}]
    navigation = edge.prediction.predictor.navigation
    await poll_until(lambda: navigation.clicks == VISITOR_COUNT)
    hits = navigation.scores.chosen_used
    for address in range(60, 64):
        await view(edge, address, "/a", "/b")
    await poll_until(lambda: navigation.clicks == VISITOR_COUNT + 4)
    assert navigation.scores.chosen_used == hits + 4
