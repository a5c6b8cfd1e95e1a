"""Speculative requests stay within the cache and their budget."""

from __future__ import annotations

import asyncio
import itertools
import json
import re
import time
from dataclasses import replace
from typing import TYPE_CHECKING, Any
from urllib.parse import quote

import pytest
from hypothesis import given
from hypothesis import strategies as st

from neuro.edge.peers.settings import LEARNED_BYTES_MAX
from tests.edge.access.configured_edge import open_edge
from tests.features.learning.stale.edge_budget import count, record_revalidation
from tests.support.edge import Edge, StartEdge, poll_until
from tests.support.parsing import parse_page
from tests.support.peer_cluster import PATIENT, run_cluster
from tests.support.prefetch import AGENT, GENEROUS
from tests.support.site_toml import read_site, reload_site

if TYPE_CHECKING:
    from collections.abc import AsyncIterator
    from pathlib import Path

    from tests.support.scripted_origin import ScriptedOrigin

HTML = b"Content-Type: text/html"
CACHED = b"Cache-Control: max-age=600"
SPECULATIVE = (b"Sec-Purpose: prefetch", b'Sec-Speculation-Tags: "neurocache"')
DOCUMENT, SCRIPT = b"Sec-Fetch-Dest: document", b"Sec-Fetch-Dest: empty"
DISCARD = b'"prefetchCache"'
SITE = """
predictive_delivery = true
compression.encodings = ["zstd", "gzip"]
bypass = [{ path = ["/bypassed"] }]
redirect = [{ path = "/sso", to = "https://sso.site.test/logout" }]
access = [{ path = ["/internal"], allow = ["127.0.0.0/8"] }]
"""


@pytest.fixture
async def edge(origin: ScriptedOrigin, start_edge: StartEdge) -> AsyncIterator[Edge]:
    async with start_edge(origin.url, prediction=GENEROUS, rules=read_site(SITE)) as running:
        yield running
        assert running.service.queries.failures == 0


async def get(edge: Edge, visitor: int, target: bytes, *lines: bytes) -> Any:
    client = await edge.connect(local_addr=(f"127.{visitor}.0.1", 0))
    client.send(b"GET", target, (AGENT, b"Accept-Encoding: gzip, deflate, br, zstd", *lines), b"")
    reply = await client.read(b"GET")
    client.close()
    return reply


async def get_rules(edge: Edge, visitor: int, page: bytes, *lines: bytes) -> dict[str, list[str]]:
    """Return the URLs in the rules of a page, by eagerness."""
    reply = await get(
        edge, visitor, b"/.well-known/neurocache/next/" + quote(page, "").encode(), *lines
    )
    rules = json.loads(reply.body).get("prefetch", [])
    assert all(rule["tag"] == "neurocache" for rule in rules)
    assert reply.get(b"vary") == b"*"
    return {rule["eagerness"]: rule["urls"] for rule in rules}


async def wait_for_prediction(edge: Edge, page: bytes) -> list[str]:
    async with asyncio.timeout(30):
        while "immediate" not in (rules := await get_rules(edge, 99, page)):
            await asyncio.sleep(0.05)
    return rules["immediate"]


async def cache_linked_pages(origin: ScriptedOrigin, edge: Edge) -> None:
    """Cache `/` and `/b`, so that the rules of `/` are not empty."""
    for page in (b"/", b"/b"):
        origin.gives(page, b"<a href=/b>", HTML, CACHED)
        await get(edge, 90 + len(page), page)


async def test_another_site_does_not_name_the_links_of_its_predecessor(
    origin: ScriptedOrigin, edge: Edge
) -> None:
    await cache_linked_pages(origin, edge)
    assert await get_rules(edge, 1, b"/")
    await reload_site(edge, f'name = "other"\n{SITE}')
    assert await get_rules(edge, 1, b"/") == {}


async def test_speculative_request_gets_a_cached_page_or_is_declined(
    origin: ScriptedOrigin, edge: Edge
) -> None:
    origin.gives(b"/page", b"page", HTML, CACHED)
    origin.gives(b"/bypassed", b"page", HTML, CACHED)
    origin.gives(b"/logout", b"", HTML, b"Cache-Control: no-store")
    origin.gives(b"/checked", b"page", HTML, b"Cache-Control: no-cache", b'ETag: "1"')
    origin.gives(b"/moved", b"", HTML, CACHED, b"Location: //sso.site.test/", status=b"302 Found")
    origin.gives(b"/file", b"zip", b"Content-Type: application/zip", CACHED)
    origin.gives(b"/large", b" " * 140_000, HTML, CACHED + b", no-transform")
    declined = (b"/bypassed", b"/logout", b"/checked", b"/moved", b"/file", b"/large", b"/sso")
    for target in (b"/page", *declined):
        await get(edge, 1, target)
    origin.requests.clear()
    assert (await get(edge, 1, b"/page", *SPECULATIVE)).status == 200
    assert (await get(edge, 1, b"/page", *SPECULATIVE, b"Cookie: sid=1")).status == 300
    for target in (*declined, b"/new"):
        reply = await get(edge, 1, target, *SPECULATIVE)
        assert (reply.status, reply.get(b"location")) == (300, None), target
        assert (reply.get(b"cache-control"), reply.get(b"vary")) == (b"no-store", b"*")
    assert not origin.requests
    also_by_the_site = (SPECULATIVE[0], b'Sec-Speculation-Tags: null, "neurocache"')
    assert (await get(edge, 1, b"/logout", *also_by_the_site)).status == 200


async def test_speculation_causes_no_errors_and_uses_no_miss_limit(
    origin: ScriptedOrigin, start_edge: StartEdge
) -> None:
    site = read_site("""
        predictive_delivery = true
        rate_limit = [{ rate = "1/h", burst = 1, applies_to = "misses" }]
        access = [{ path = ["/.*denied"], allow = ["192.0.2.1"] }]
    """)
    origin.gives(b"/new", b"", b"Cache-Control: no-store")
    async with start_edge(origin.url, prediction=GENEROUS, rules=site) as edge:
        await cache_linked_pages(origin, edge)
        assert await get_rules(edge, 1, b"/")
        assert await get_rules(edge, 1, b"/denied") == {}
        replies = [await get(edge, 1, b"/new", *lines) for lines in (SPECULATIVE, (), ())]
    assert [reply.status for reply in replies] == [300, 200, 429]


@pytest.mark.slow
async def test_each_node_of_a_cluster_declines_an_uncached_prefetch(
    origin: ScriptedOrigin, start_edge: StartEdge
) -> None:
    async with run_cluster(
        start_edge,
        origin.url,
        prediction=GENEROUS,
        rules=PATIENT._replace(learned_bytes_max=LEARNED_BYTES_MAX),
        own_options={node: {"rules": read_site(SITE)} for node in (1, 2, 3)},
    ) as cluster:
        for node in (1, 2, 3):
            edge = cluster[node].edge
            assert (await get(edge, 1, b"/logout", *SPECULATIVE)).status == 300
    assert not origin.counts[b"/logout"]


async def test_prerender_rules_have_the_same_conditions(origin: ScriptedOrigin, edge: Edge) -> None:
    await reload_site(edge, SITE.replace("true", '"prerender"'))
    await cache_linked_pages(origin, edge)
    target = b"/.well-known/neurocache/next/%2F"
    rules = json.loads((await get(edge, 1, target)).body)
    assert ([rule["urls"] for rule in rules["prerender"]][-1], rules["prefetch"]) == (["/b"], [])
    prerendering = (b"Sec-Purpose: prefetch;prerender", b"Sec-Fetch-Dest: speculationrules")
    for line in (b"Save-Data: on", b"Cookie: sid=1", b"Authorization: Bearer 1"):
        for lines in ((line,), (line, *prerendering)):
            assert json.loads((await get(edge, 1, target, *lines)).body) == {}
    reply = await get(edge, 1, b"/", DOCUMENT, b"Cookie: sid=1")
    assert reply.get(b"clear-site-data") == DISCARD + b', "prerenderCache"'


async def test_no_rules_for_signed_in_visitors_or_with_save_data(
    origin: ScriptedOrigin, edge: Edge
) -> None:
    await cache_linked_pages(origin, edge)
    assert await get_rules(edge, 1, b"/", b"Cookie: _ga=1")
    for line in (b"Save-Data: on", b"Cookie: sid=1", b"Authorization: Bearer 1"):
        assert await get_rules(edge, 1, b"/", line) == {}


async def test_only_displayed_prefetches_are_learned(origin: ScriptedOrigin, edge: Edge) -> None:
    shown = b"/caf%C3%A9"
    for page in (b"/a", shown, b"/unused"):
        html = b"<a href=%b></a><a href=/unused>" % shown if page == b"/a" else b"page"
        origin.gives(page, html, HTML, CACHED)
        await edge.get(page, b"Accept-Encoding: gzip, deflate, br, zstd")
    for visitor in (1, 2):
        await get(edge, visitor, b"/a")
        await get_rules(edge, visitor, b"/a")
        for page in (b"/unused", shown):
            await get(edge, visitor, page, *SPECULATIVE)
        await get_rules(edge, visitor, shown)
    assert (await wait_for_prediction(edge, b"/a"))[0] == shown.decode()
    predictor = edge.prediction.predictor
    source = predictor.objects.find(b"http://site.test/a")
    assert source is not None
    clicks = predictor.navigation.urls.list_next_pages(source)
    assert [url.key for url, _, _ in clicks] == [b"http://site.test" + shown]
    counts = edge.prediction.describe()["hints"]
    assert (counts["used"], counts["used_bytes"], counts["prefetched_bytes"]) == (2, 8, 16)


async def test_rules_do_not_reveal_restricted_pages(origin: ScriptedOrigin, edge: Edge) -> None:
    for visitor, page in enumerate((b"/internal", b"/internal", b"/b", b"/b"), 1):
        for target in (b"/a", page, b"/b"):
            origin.gives(target, b"<a href=/internal></a><a href=/b>", HTML, CACHED)
            assert (await get(edge, visitor, target)).status == 200
    assert await wait_for_prediction(edge, b"/a") == ["/b"]
    assert await get_rules(edge, 9, b"/internal") == {}


@pytest.mark.parametrize(
    ("rule", "is_hidden"),
    [
        ('access = [{ path = ["/members"], deny = ["127.9.0.0/16"] }]', True),
        ('client = [{ path = ["/mem*"], networks = ["127.9.0.0/16"] }]', True),
        ('client = [{ query = ["part"], networks = ["127.9.0.0/16"] }]', True),
        ('client = [{ path = ["/.*"], action = "allow" }, { networks = ["127.9.0.0/16"] }]', True),
        ('challenge = [{ path = ["/members"] }]', True),
        ('access = [{ deny = ["127.9.0.0/16"], unless = { path = ["/.*"] } }]', True),
        ('access = [{ deny = ["127.8.0.0/16"], unless = { path = ["/feed"] } }]', False),
        ('client = [{ query = ["other"], networks = ["127.9.0.0/16"] }]', False),
        ('challenge = [{ path = ["/members"], applies_to = "misses" }]', False),
    ],
)
async def test_rules_do_not_reveal_the_links_of_a_page_that_is_denied_to_the_client(
    origin: ScriptedOrigin, start_edge: StartEdge, rule: str, *, is_hidden: bool
) -> None:
    site, page = "predictive_delivery = true\n", b"/members?part=1"
    origin.gives(b"/members", b"<a href=/b>", HTML, CACHED)
    async with start_edge(origin.url, prediction=GENEROUS, rules=read_site(site)) as edge:
        await cache_linked_pages(origin, edge)
        await get(edge, 1, page)
        assert "/b" in str(await get_rules(edge, 9, page))
        await reload_site(edge, site + rule)
        assert (await get(edge, 9, page)).status == (403 if is_hidden else 200)
        assert ("/b" in str(await get_rules(edge, 9, page))) != is_hidden


async def test_links_of_a_denied_home_page_permit_no_prediction(
    origin: ScriptedOrigin, edge: Edge
) -> None:
    await cache_linked_pages(origin, edge)
    assert await get_rules(edge, 1, b"/")
    origin.gives(b"/a", b"no links", HTML, CACHED)
    for visitor, page in itertools.product((1, 2, 3), (b"/a", b"/b")):
        await get(edge, visitor, page)
    assert await wait_for_prediction(edge, b"/a") == ["/b"]
    await reload_site(edge, SITE + 'client = [{ path = ["/"], networks = ["127.9.0.0/16"] }]')
    assert await get_rules(edge, 9, b"/a") == {}


async def test_page_that_clears_the_browsers_data_is_not_prefetched(
    origin: ScriptedOrigin, edge: Edge
) -> None:
    """Chromium ignores Clear-Site-Data in a prefetched page, even after the click."""
    rule = """[{ path = ["/leave"], set = { Clear-Site-Data = '"storage"' } }]"""
    await reload_site(edge, f"{SITE}response_headers = {rule}")
    origin.gives(b"/logout", b"page", HTML, CACHED, b'Clear-Site-Data: "storage"')
    origin.gives(b"/leave", b"page", HTML, CACHED)
    origin.gives(b"/b", b"page", HTML, CACHED)
    origin.gives(b"/a", b"<a href=/logout></a><a href=/leave></a><a href=/b>", HTML, CACHED)
    for page in (b"/logout", b"/leave", b"/b", b"/a"):
        await get(edge, 1, page)
    rules = await get_rules(edge, 2, b"/a")
    assert {url for urls in rules.values() for url in urls} == {"/b"}


async def test_forward_authentication_hides_learned_rules(
    origin: ScriptedOrigin, edge: Edge
) -> None:
    origin.gives(b"/verify", b"", status=b"401 Unauthorized")
    for visitor, page in itertools.product((1, 2), (b"/a", b"/page", b"/b")):
        html = b"<a href=/page></a><a href=/b>"
        origin.gives(page, html, HTML, CACHED)
        await get(edge, visitor, page)
    assert "/page" in await wait_for_prediction(edge, b"/a")
    assert "/b" in await wait_for_prediction(edge, b"/page")
    public = edge.service.settings
    rule = f'forward_auth = [{{ path = ["/page"], url = "{origin.url}/verify", cache = true }}]'
    site = replace(
        public.sites[0], rules=read_site(SITE + rule), routes=public.sites[0].origin_sets
    )
    protected = replace(public, sites=(site,))
    await edge.service.reload(protected)
    assert "/page" not in str(await get_rules(edge, 9, b"/a"))
    assert await get_rules(edge, 9, b"/page") == {}


@pytest.mark.slow
async def test_flood_of_one_client_is_served_without_python(
    origin: ScriptedOrigin, edge: Edge
) -> None:
    await cache_linked_pages(origin, edge)
    started_s, before = time.monotonic(), edge.count("slow_path")
    for _ in range(300):
        await get_rules(edge, 1, b"/")
    assert edge.count("slow_path") - before <= 31 + 2 * (time.monotonic() - started_s)
    assert await get_rules(edge, 2, b"/")


async def test_hover_covers_only_links_to_public_cached_pages(
    origin: ScriptedOrigin, edge: Edge
) -> None:
    for page in (
        b"/d/b",
        b"/caf%C3%A9?a&b",
        b"/bypassed",
        b"/internal",
        b"/unlinked",
        b"/?token=1",
    ):
        origin.gives(page.partition(b"?")[0], b"page", HTML, CACHED)
        await get(edge, 1, page)
    origin.gives(b"/logout", b"", HTML, b"Cache-Control: no-store")
    origin.gives(b"/moved", b"", HTML, CACHED, b"Location: /logout", status=b"302 Found")
    origin.gives(b"/file", b"zip", b"Content-Type: application/zip", CACHED)
    others = "/bypassed /internal /?token=1 /logout /moved /file /new b?add=1 //other.test/d/b"
    links = (f'<A data-href=/ href="{link}">' for link in ("b#c", "/café?a&amp;b", *others.split()))
    origin.gives(b"/a", f"<base href=/d/>{' ' * 100_000}{''.join(links)}".encode(), HTML, CACHED)
    for page in (b"/logout", b"/moved", b"/file", b"/a"):
        await get(edge, 1, page)
    rules = await get_rules(edge, 2, b"/a")
    assert rules["moderate"] == ["/d/b", "/caf%C3%A9?a&b"]
    assert set(rules["immediate"]) <= set(rules["moderate"])
    await edge.request(b"POST", b"/d/b")
    assert all(urls == ["/caf%C3%A9?a&b"] for urls in (await get_rules(edge, 2, b"/a")).values())


def set_lifetime(edge: Edge, key: bytes, born_s: float, expires_s: float) -> None:
    stored = edge.slab.acquire(key)
    assert stored is not None
    stored.refresh(int(born_s), int(expires_s), 0, 0)
    stored.release()


@pytest.mark.slow
async def test_browser_prefetches_at_once_only_what_the_staleness_budget_pays_for(
    origin: ScriptedOrigin, start_edge: StartEdge
) -> None:
    site = read_site('predictive_delivery = true\nstale = [{ outdated_max = "1/200" }]')
    async with start_edge(origin.url, prediction=GENEROUS, rules=site) as edge:
        await cache_linked_pages(origin, edge)
        for _ in range(40):
            record_revalidation(edge, age_s=60, is_changed=True)
        for visitor in (2, 3):
            for page in (b"/", b"/b"):
                await get(edge, visitor, page)
                await get_rules(edge, visitor, page)
        assert await wait_for_prediction(edge, b"/") == ["/b"]
        assert 0 < count(edge)["outdated_page_views"] < 1
        for _ in range(200):
            record_revalidation(edge, age_s=60, is_changed=True)
        assert await get_rules(edge, 1, b"/") == {"moderate": ["/b"]}


@pytest.mark.slow
@pytest.mark.parametrize("budget", ["", 'stale = [{ outdated_max = "1/1000" }]'])
async def test_rules_follow_the_state_of_a_linked_page_with_one_dry_run(
    origin: ScriptedOrigin, start_edge: StartEdge, monkeypatch: pytest.MonkeyPatch, budget: str
) -> None:
    site, key = read_site(f"predictive_delivery = true\n{budget}"), b"http://site.test/b"
    async with start_edge(origin.url, prediction=GENEROUS, rules=site) as edge:
        fetcher = edge.prediction.fetcher
        monkeypatch.setattr(fetcher, "fetch", lambda *_: None)
        await cache_linked_pages(origin, edge)
        assert (await get_rules(edge, 1, b"/"))["moderate"] == ["/b"]
        monkeypatch.setattr(fetcher, "peek_public", lambda *_: None)
        set_lifetime(edge, key, time.time() - 700, time.time() - 100)
        assert await get_rules(edge, 2, b"/") == ({"moderate": ["/b"]} if budget else {})
        set_lifetime(edge, key, time.time(), time.time() + 600)
        assert (await get_rules(edge, 3, b"/"))["moderate"] == ["/b"]
        edge.slab.delete(key)
        assert await get_rules(edge, 4, b"/") == {}


@given(st.text(), st.binary())
def test_anchors_stay_on_the_host_of_their_page(target: str, rest: bytes) -> None:
    for url in parse_page("https://site.test/", f'<a href="{target}">'.encode() + rest).links:
        assert re.fullmatch(r"https://site\.test/[!-~]*", url)


async def test_service_worker_gets_neither_rules_nor_prefetches(
    origin: ScriptedOrigin, edge: Edge
) -> None:
    await cache_linked_pages(origin, edge)
    origin.gives(b"/own", b"", HTML, CACHED, b'Speculation-Rules: "/rules"')
    assert (await get(edge, 1, b"/", DOCUMENT)).get(b"speculation-rules")
    for lines in ((SCRIPT,), (DOCUMENT, b"Service-Worker-Navigation-Preload: true")):
        assert not (await get(edge, 1, b"/", *lines)).get(b"speculation-rules")
        assert (await get(edge, 1, b"/own", *lines)).get(b"speculation-rules")
    assert await get_rules(edge, 1, b"/", SCRIPT) == {}
    for line, expected in ((DOCUMENT, (200, b"*", None)), (SCRIPT, (300, b"*", DISCARD))):
        reply = await get(edge, 1, b"/b", line, *SPECULATIVE)
        assert (reply.status, reply.get(b"vary"), reply.get(b"clear-site-data")) == expected


BLINK = "AppleWebKit/537.36 (KHTML, like Gecko)"
IPHONE = "(iPhone; CPU iPhone OS 18_7 like Mac OS X) AppleWebKit/605.1.15 (KHTML, like Gecko)"
TESTED_BROWSERS = (
    f"(X11; Linux x86_64) {BLINK} Chrome/138.0.0.0 Safari/537.36",
    f"(X11; Linux x86_64) {BLINK} HeadlessChrome/1000.0.0.0 Safari/537.36",
    f"(Windows NT 10.0; Win64; x64) {BLINK} Chrome/156.0.0.0 Safari/537.36 Edg/156.0.0.0",
    f"(Linux; Android 10; K) {BLINK} Chrome/156.0.0.0 Mobile Safari/537.36",
)
OTHER_BROWSERS = (
    f"(X11; Linux x86_64) {BLINK} Chrome/137.0.0.0 Safari/537.36",
    f"(X11; Linux x86_64) {BLINK} Chrome/99.0.0.0 Safari/537.36",
    f"(X11; Linux x86_64) {BLINK} Chrome/",
    f"(Linux; Android 10; K; wv) {BLINK} Version/4.0 Chrome/156.0.0.0 Mobile Safari/537.36",
    f"{IPHONE} Version/27.3 Mobile/15E148 Safari/604.1",
    f"{IPHONE} CriOS/156.0.0.0 Mobile/15E148 Safari/604.1",
    f"{IPHONE} EdgiOS/156.0.0.0 Mobile/15E148 Safari/604.1",
    f"{IPHONE} Chrome/156.0.0.0 Mobile/15E148 Safari/604.1",
    "(X11; Linux x86_64; rv:156.0) Gecko/20100101 Firefox/156.0",
)


async def test_only_tested_browsers_get_rules(origin: ScriptedOrigin, edge: Edge) -> None:
    await cache_linked_pages(origin, edge)
    origin.gives(b"/own", b"", HTML, CACHED, b'Speculation-Rules: "/rules"')
    origin.gives(b"/login", b"", b"Set-Cookie: sid=1")
    for number, browser in enumerate((*TESTED_BROWSERS, *OTHER_BROWSERS)):
        agent = f"User-Agent: Mozilla/5.0 {browser}".encode()
        is_tested = browser in TESTED_BROWSERS
        page = b"/page-%d" % number
        origin.gives(page, b"", HTML, CACHED)
        for lines in ((DOCUMENT,), (DOCUMENT,), ()):  # A miss, a hit, and a hit without HTTPS.
            reply = await edge.get(page, agent, *lines)
            assert bool(reply.get(b"speculation-rules")) == is_tested, browser
        assert (await get(edge, 1, page, DOCUMENT)).get(b"speculation-rules")
        rules = await edge.get(b"/.well-known/neurocache/next/%2F", agent)
        assert (b'"/b"' in rules.body) == is_tested, browser
        reply = await edge.get(b"/login", agent, DOCUMENT)
        assert bool(reply.get(b"clear-site-data")) == is_tested, browser
        assert (await edge.get(b"/own", agent, DOCUMENT)).get(b"speculation-rules") == b'"/rules"'


async def test_exception_for_well_known_paths_reveals_no_links(
    origin: ScriptedOrigin, edge: Edge
) -> None:
    rule = 'deny = ["127.2.0.1"], unless.path = ["/.well-known/*"]'
    await reload_site(edge, f"predictive_delivery = true\naccess = [{{ {rule} }}]")
    await cache_linked_pages(origin, edge)
    assert (await get(edge, 2, b"/")).status == 403
    assert await get_rules(edge, 2, b"/") == {}


async def test_every_change_of_state_discards_prefetched_pages(
    origin: ScriptedOrigin, start_edge: StartEdge
) -> None:
    site = read_site("""
        predictive_delivery = true
        key.cookies = ["theme"]
        respond = [{ path = ["/fixed"], status = 204 }]
    """)
    image = b"Sec-Fetch-Dest: image"
    origin.gives(b"/data", b"", CACHED + b", public")
    origin.gives(b"/login", b"", b"Set-Cookie: sid=1")
    async with start_edge(origin.url, prediction=GENEROUS, rules=site) as edge:
        for *sent, expected in (
            (b"GET", b"/data", SCRIPT, b"Cookie: _ga=1", None),
            (b"GET", b"/data", SCRIPT, b"Cookie: cart=1", DISCARD),
            (b"GET", b"/data", SCRIPT, b"Cookie: theme=1", DISCARD),
            (b"GET", b"/data", image, b"Cookie: theme=1", DISCARD),
            (b"GET", b"/data", DOCUMENT, *SPECULATIVE, b"Cookie: theme=1", DISCARD),
            (b"GET", b"/data", SCRIPT, b"Authorization: Bearer 1", DISCARD),
            (b"GET", b"/data", DOCUMENT, SPECULATIVE[0], b"Cookie: cart=1", None),
            (b"GET", b"/login", image, DISCARD),
            (b"GET", b"/login", image, b"Cookie: banner=1", DISCARD),
            (b"GET", b"/login", None),
            (b"POST", b"/data", SCRIPT, DISCARD),
            (b"DELETE", b"/fixed", SCRIPT, DISCARD),
        ):
            assert (await edge.request(*sent, AGENT)).get(b"clear-site-data") == expected, sent
        await cache_linked_pages(origin, edge)
        assert await get_rules(edge, 1, b"/")
        assert await get_rules(edge, 1, b"/", b"Cookie: theme=1") == {}


async def test_clear_site_data_of_a_shield_is_not_stored(
    origin: ScriptedOrigin, tmp_path: Path
) -> None:
    lines = (b"Content-Type: text/css", CACHED + b", public", b"Clear-Site-Data: " + DISCARD)
    origin.gives(b"/a.css", b"", *lines)
    rules = f'predictive_delivery = true\nshield = ["{origin.url}"]'
    style = b"Sec-Fetch-Dest: style"
    async with open_edge(tmp_path, "http://unused.test", rules) as edge:
        first = await edge.get(b"/a.css", AGENT, style, b"Cookie: sid=1")
        hit = await edge.get(b"/a.css", AGENT, style)
    assert b"; hit" in hit.cache_status
    assert (first.get(b"clear-site-data"), hit.get(b"clear-site-data")) == (DISCARD, None)


async def test_response_counts_and_times_omit_speculation_rules(
    origin: ScriptedOrigin, edge: Edge
) -> None:
    await cache_linked_pages(origin, edge)
    await get_rules(edge, 1, b"/")
    await poll_until(lambda: edge.service.stats()["access_recorded"] == 3)
    stats = edge.service.stats()
    assert stats["status_class"][2] == sum(stats["outcomes"].values()) == 2
    assert sum(stats["hit_duration"]) + sum(stats["other_duration"]) == 2
