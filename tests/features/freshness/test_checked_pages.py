"""The engine applies the watcher's list to expired and outdated copies, without a query."""

from __future__ import annotations

import asyncio
import contextlib
import gzip
import time
from email.utils import formatdate
from random import Random
from typing import TYPE_CHECKING

import pytest

from neuro.abi import topics
from neuro.abi.constants import BUDGET_CAPACITY_MIN
from neuro.cluster.metadata.control_plane_interfaces import hash_key
from neuro.config.sites.checks import ChecksConfig
from neuro.config.sites.rules import StaleRule, TtlRule
from neuro.edge.sites.stale_rules import StaleRules
from neuro.engine.cache.change_rates import PAGE_AGE_S_MAX
from neuro.engine.cache.purge_rule import parse_selector
from neuro.engine.checked_pages import (
    CheckedList,
    CheckedPages,
    encode_page,
    hash_variant,
    to_ms,
)
from neuro.engine.dry_run import is_served_stale
from neuro.engine.explain_query import parse_explain_query
from neuro.features.freshness.messages import History
from neuro.features.freshness.watching.serving import Lists
from tests.features.freshness.checked_edge import BASE, PAGE, run_checked_edge
from tests.features.freshness.engine_model import CheckedDecision, Copy, decide, is_outdated
from tests.support.edge import run_edge, site_rules
from tests.support.peer_cluster import run_cluster
from tests.support.waiting import wait_for

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

    from tests.features.freshness.checked_edge import CheckedEdge
    from tests.support.edge import Edge
from tests.support.scripted_origin import OriginRequest, ScriptedOrigin

EXPIRED = (PAGE[0], b"Age: 700", b"Last-Modified: Thu, 01 Jan 2015 00:00:00 GMT")
PERSON, CRAWLER = b"User-Agent: Mozilla/5.0", b"User-Agent: Googlebot"
NOW_S = 10**6
"""The watcher's clock, which differs from the node's."""
NOW_MS = to_ms(NOW_S)
FILE = (b"Content-Type: text/css", b"Cache-Control: max-age=600", b'ETag: "1"')
VARY = b"Vary: Accept-Encoding"
HOUR_MS = 3_600_000


@contextlib.asynccontextmanager
async def run_site(origin: ScriptedOrigin) -> AsyncIterator[CheckedEdge]:
    """Run a site whose lists only the test sets. Its budget is like that of the recipes.

    A rule supplies a TTL of 600 s if the origin states none. Two others set it by path.
    """
    ttl = (
        TtlRule(path=("/rule*",), ttl_ms=600_000, mode="override"),
        TtlRule(path=("/capped",), ttl_ms=600_000, mode="cap"),
        TtlRule(ttl_ms=600_000),
    )
    stale = (StaleRule(outdated_max=200, extends_origin_ttl=False),)
    async with run_checked_edge(origin.url, ttl=ttl, stale=stale) as edge:
        edge.service.freshness.watchers.relay.publish = lambda *_: None  # type: ignore[method-assign]
        yield edge


def publish(edge: Edge, checked: CheckedList, **own_ms: int) -> None:
    [title] = edge.service.sites.titles
    site_id = edge.service.sites.find_id(title)
    CheckedPages(edge.service.engine).set_list(site_id, checked, NOW_MS, **own_ms)


async def wait_for_next_second() -> None:
    """Let all stored copies become older than a cutoff that is set now, and new ones newer."""
    second = int(time.time())
    await wait_for(lambda: time.time() > second + 1)


async def change_site(edge: Edge, checked: CheckedList) -> None:
    """Make everything outdated that is cached now, except the checked pages."""
    await wait_for_next_second()
    publish(edge, checked._replace(pages_cutoff_ms=NOW_MS, files_cutoff_ms=NOW_MS))
    await wait_for_next_second()


def list_pages(*paths: bytes, is_outdated: bool = False, variant: int | None = None) -> CheckedList:
    pages = (
        encode_page(
            hash_key(BASE + path),
            cutoff_ms=NOW_MS if is_outdated else 0,
            variant=variant,
            is_ttl_final=False,
            is_stable=True,
        )
        for path in paths
    )
    return CheckedList(NOW_MS + HOUR_MS, 0, 0, PAGE_AGE_S_MAX, False, False, b"".join(pages))


@pytest.mark.parametrize(
    "lines",
    [
        (PERSON,),
        (CRAWLER, b"If-Modified-Since: Wed, 01 Jan 2014 00:00:00 GMT"),
        (b"User-Agent: bingbot", b"Cache-Control: no-cache", b"Pragma: no-cache"),
    ],
)
async def test_checked_page_is_served_and_revalidated_without_a_query(
    origin: ScriptedOrigin, lines: tuple[bytes, ...]
) -> None:
    origin.gives(b"/a", b"old", *EXPIRED)
    async with run_site(origin) as edge:
        await edge.compare(b"/a")
        publish(edge, list_pages(b"/a"))
        origin.gives(b"/a", b"new", *PAGE)
        query_count = edge.count("slow_path")
        reply = await edge.get(b"/a", *lines)
        assert reply.body == b"old" and b"detail=stale-checked" in reply.cache_status
        await edge.next_fetched()
        assert (await edge.get(b"/a")).body == b"new"
        assert edge.count("slow_path") == query_count
        assert edge.service.freshness.count_savings()["checks_avoided"] == 1


async def test_outdated_views_of_checked_pages_count_toward_the_limit(
    origin: ScriptedOrigin,
) -> None:
    origin.gives(b"/a", b"first", *EXPIRED)
    async with run_site(origin) as edge:
        await edge.compare(b"/a")
        publish(edge, list_pages(b"/a"))
        outdated_count = 0
        for number in range(3 * BUDGET_CAPACITY_MIN):
            origin.gives(b"/a", text := b"%d" % number, *EXPIRED)
            outdated_count += (await edge.get(b"/a", PERSON)).body != text
            await edge.next_fetched()
        tally = edge.service.learning.stale_budget.describe()["active"]
        assert outdated_count == tally["outdated_page_views"] == BUDGET_CAPACITY_MIN


@pytest.mark.parametrize(
    ("path", "lines"),
    [
        (b"/a", [b"Cache-Control: max-age=600"]),
        (b"/a", [b"CDN-Cache-Control: max-age=600"]),
        (b"/a", [b"Expires: " + formatdate(time.time() + 600, usegmt=True).encode()]),
        (b"/capped", [b"Cache-Control: max-age=650"]),
    ],
)
@pytest.mark.parametrize("client", [PERSON, CRAWLER])
async def test_checks_do_not_extend_the_origins_ttl(
    origin: ScriptedOrigin, path: bytes, lines: list[bytes], client: bytes
) -> None:
    origin.gives(path, b"old", *EXPIRED, *lines)
    async with run_site(origin) as edge:
        await edge.compare(path)
        publish(edge, list_pages(path))
        origin.gives(path, b"new", *PAGE)
        assert (await edge.get(path, client)).body == b"new"


@pytest.mark.parametrize("is_listed", [False, True])
async def test_all_clients_wait_for_outdated_pages(origin: ScriptedOrigin, is_listed: bool) -> None:
    clients = {b"/%d" % number: (PERSON, CRAWLER)[number % 2] for number in range(8)}
    is_released = asyncio.Event()
    async with run_site(origin) as edge:
        for path in clients:
            origin.gives(path, b"old", *EXPIRED)
            await edge.compare(path)

            @origin.on(path)
            async def respond(request: OriginRequest) -> None:
                await is_released.wait()
                await request.respond(b"new", *PAGE)

        await change_site(edge, list_pages(*(clients if is_listed else ()), is_outdated=True))
        waiting = asyncio.gather(*(edge.get(*each) for each in clients.items()))
        await wait_for(lambda: waiting.done() or {origin.counts[each] for each in clients} == {2})
        is_released.set()
        assert {each.body for each in await waiting} == {b"new"}


async def test_list_that_has_applied_other_rules_is_ignored(origin: ScriptedOrigin) -> None:
    origin.gives(b"/a", b"old", *EXPIRED)
    async with run_site(origin) as edge:
        await edge.compare(b"/a")
        freshness = edge.service.freshness
        await wait_for(lambda: freshness.watchers.sites)
        [(title, site)] = freshness.watchers.sites.items()
        for digest, is_served in (
            (StaleRules((), default_one_in=0).digest, False),
            (site.stale_rules.digest, True),
        ):
            checked = list_pages(b"/a")._replace(rules_digest=digest)
            freshness.watchers.apply_list(title, checked, History(), NOW_MS)
            assert is_served_stale(edge.service.engine, BASE + b"/a", time.time()) == is_served


async def test_soft_purged_page_is_not_served_stale(origin: ScriptedOrigin) -> None:
    origin.gives(b"/a", b"old", *PAGE, b"Age: 100")
    async with run_site(origin) as edge:
        await edge.get(b"/a")
        publish(edge, list_pages(b"/a"))
        await edge.service.purger.purge([parse_selector("all", "")], is_soft=True, actor="test")
        origin.gives(b"/a", b"new", *PAGE)
        assert (await edge.get(b"/a")).body == b"new"


async def test_ttl_is_final_with_must_revalidate(origin: ScriptedOrigin) -> None:
    lines = PAGE[0], b"Cache-Control: max-age=600, must-revalidate", b"Age: 700", b'ETag: "1"'
    origin.gives(b"/a", b"old", *lines)
    async with run_site(origin) as edge:
        await edge.compare(b"/a")
        publish(edge, list_pages(b"/a"))
        assert not is_served_stale(edge.service.engine, BASE + b"/a", time.time())
        origin.gives(b"/a", b"new", *PAGE)
        assert (await edge.get(b"/a")).body == b"new"


async def test_page_that_is_gone_is_not_served_again(origin: ScriptedOrigin) -> None:
    origin.gives(b"/a", b"old", *EXPIRED)
    async with run_site(origin) as edge:
        await edge.compare(b"/a")
        publish(edge, list_pages(b"/a"))
        origin.gives(b"/a", b"", b"Cache-Control: no-store", status=b"404 Not Found")
        assert (await edge.get(b"/a")).body == b"old"
        await edge.next_fetched()
        assert (await edge.get(b"/a")).status == 404


async def test_cutoff_makes_each_kind_of_response_revalidate_once(origin: ScriptedOrigin) -> None:
    late_date = b"Date: " + formatdate(time.time() - 100, usegmt=True).encode()
    responses = {
        b"/tag/": PAGE,
        b"/feed": (b"Content-Type: application/rss+xml", PAGE[1]),
        b"/a.css": FILE,
        b"/linking.css": (*FILE, b"Link: </_app/immutable/a.woff2>; rel=preload"),
        b"/upstream-cache.css": (*FILE, b"Age: 100"),
        b"/slow-clock.css": (*FILE, late_date),
        b"/regenerated/": (PAGE[0], b"Cache-Control: max-age=0, stale-while-revalidate=600"),
    }
    async with run_site(origin) as edge:
        for path, lines in responses.items():
            origin.gives(path, b"old", *lines)
            await edge.get(path)
            origin.gives(path, b"new", *lines)
        await change_site(edge, list_pages())
        for path in responses:
            reply = await edge.get(path, PERSON)
            assert reply.body == b"new" and b"fwd=stale" in reply.cache_status, path
        await wait_for_next_second()
        for path in responses:
            assert b"hit" in (await edge.get(path, PERSON)).cache_status, path


@pytest.mark.parametrize("age", [b"Age: 0", b"Age: 100"])
async def test_304_makes_an_outdated_file_current(origin: ScriptedOrigin, age: bytes) -> None:
    origin.gives(b"/a.css", b"old", *FILE, age)
    async with run_site(origin) as edge:
        await edge.get(b"/a.css")
        await change_site(edge, list_pages())
        origin.gives(b"/a.css", b"", *FILE, age, status=b"304 Not Modified")
        for _ in range(3):
            assert (await edge.get(b"/a.css")).body == b"old"
        assert origin.counts[b"/a.css"] == 2


async def test_outdated_page_is_fetched_without_validators(origin: ScriptedOrigin) -> None:
    lines = *PAGE, b'ETag: "1"', b"Last-Modified: Thu, 01 Jan 2015 00:00:00 GMT"
    origin.gives(b"/tag/", b"old", *lines)
    async with run_site(origin) as edge:
        await edge.get(b"/tag/")
        await change_site(edge, list_pages())

        @origin.on(b"/tag/")
        async def respond(request: OriginRequest) -> None:
            assert not any(name.lower().startswith(b"if-") for name, _ in request.lines)
            await request.respond(b"new", *lines)

        assert (await edge.get(b"/tag/")).body == b"new"


async def test_cutoff_spares_only_the_checked_variant_and_immutable_files(
    origin: ScriptedOrigin,
) -> None:
    english, german = b"Accept-Language: en", b"Accept-Language: de"
    immutable = FILE[0], b"Cache-Control: max-age=600, immutable"
    async with run_site(origin) as edge:
        origin.gives(b"/a", b"old", *PAGE, b"Vary: Accept-Language")
        origin.gives(b"/a.css", b"old", *immutable)
        await edge.get(b"/a", english)
        checked = edge.slab.pin((await edge.next_fetched()).report.handle)
        assert checked is not None
        variant = hash_variant(checked.key)
        checked.release()
        await edge.get(b"/a", german)
        await edge.get(b"/a.css")
        await change_site(edge, list_pages(b"/a", variant=variant))
        origin.gives(b"/a", b"new", *PAGE, b"Vary: Accept-Language")
        origin.gives(b"/a.css", b"new", *immutable)
        assert (await edge.get(b"/a", english)).body == b"old"
        assert (await edge.get(b"/a.css")).body == b"old"
        assert (await edge.get(b"/a", german)).body == b"new"


@pytest.mark.slow
async def test_node_rejects_the_outdated_copy_of_a_peer_that_lacks_the_cutoff(
    origin: ScriptedOrigin, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Lists, "update", lambda *_: None)  # Only the test sets the cutoffs.
    rules = site_rules("site.test", checks=ChecksConfig(origin_percent=5))
    own_options = {node: {"rules": rules} for node in (1, 2)}
    async with run_cluster(run_edge, origin.url, count=2, own_options=own_options) as cluster:
        owner, other = cluster.ranked(b"/a.css")
        origin.gives(b"/a.css", b"old", *FILE)
        await owner.edge.get(b"/a.css")
        origin.gives(b"/a.css", b"new", *FILE[:-1], b'ETag: "2"')
        await change_site(other.edge, CheckedList())
        assert (await owner.edge.get(b"/a.css")).body == b"old"
        assert (await other.edge.get(b"/a.css")).body == b"new"


@pytest.mark.parametrize(
    ("status", "is_served"), [(None, True), (502, True), (504, True), (500, False), (503, False)]
)
async def test_outdated_copy_is_served_only_if_the_origin_is_unreachable(
    origin: ScriptedOrigin, status: int | None, is_served: bool
) -> None:
    origin.gives(b"/a", b"old", PAGE[0], b"Cache-Control: max-age=600, stale-if-error=600")
    async with run_site(origin) as edge:
        await edge.get(b"/a")
        await change_site(edge, list_pages())

        @origin.on(b"/a")
        async def respond(request: OriginRequest) -> None:
            if status is None:
                request.cut()
            else:
                await request.respond(b"error", status=b"%d Error" % status)

        assert (await edge.get(b"/a")).body == (b"old" if is_served else b"error")
        assert origin.counts[b"/a"] > 1


REMOVALS = [(b"404 Not Found", PAGE), (b"410 Gone", ()), (b"200 OK", PAGE)]
"""The last one is the page of a single-page application."""


async def remove_file(
    edge: CheckedEdge,
    origin: ScriptedOrigin,
    *lines: bytes,
    page: tuple[bytes, ...] = PAGE[:1],
    removal: tuple[bytes, tuple[bytes, ...]] = REMOVALS[0],
) -> list[object]:
    """Cache a page and `/file`, and remove the file. Returns the reports of removed files."""
    reports: list[object] = []
    edge.service.queries.register(topics.FILE_REMOVED, reports.append)
    publish(edge, list_pages(b"/a"))
    origin.gives(b"/a", b"page", *page)
    await edge.compare(b"/a")
    origin.gives(b"/file", b"old", b'ETag: "1"', *lines)
    await edge.get(b"/file")
    origin.gives(b"/file", b"gone", *removal[1], status=removal[0])
    return reports


@pytest.mark.parametrize("removal", REMOVALS)
@pytest.mark.parametrize("media_type", [b"text/css", b"font/woff2", b"image/png"])
async def test_removed_file_is_served_and_reported_once(
    origin: ScriptedOrigin, removal: tuple[bytes, tuple[bytes, ...]], media_type: bytes
) -> None:
    async with run_site(origin) as edge:
        lines = b"Content-Type: " + media_type, b"Cache-Control: max-age=10", b"Age: 20"
        reports = await remove_file(edge, origin, *lines, removal=removal)
        for _ in range(2):
            reply = await edge.get(b"/file")
            assert reply.body == b"old" and b"detail=file-removed" in reply.cache_status
        await wait_for(lambda: reports)
        assert len(reports) == 1


@pytest.mark.parametrize("removal", [(b"403 Forbidden", ()), (b"302 Found", (b"Location: /",))])
async def test_refused_file_is_served_within_its_ttl(origin: ScriptedOrigin, removal) -> None:
    async with run_site(origin) as edge:
        await remove_file(edge, origin, *FILE[:2], removal=removal)
        await change_site(edge, list_pages(b"/a"))
        assert b"detail=file-removed" in (await edge.get(b"/file")).cache_status


async def test_purge_removes_a_file_that_pages_may_need(origin: ScriptedOrigin) -> None:
    async with run_site(origin) as edge:
        await remove_file(edge, origin, *FILE[:2])
        await change_site(edge, list_pages(b"/a"))
        assert (await edge.get(b"/file")).body == b"old"
        await edge.service.purger.purge([parse_selector("all", "")], is_soft=True, actor="test")
        assert (await edge.get(b"/file")).status == 404


@pytest.mark.parametrize("case", ["short pages", "must-revalidate", "applied", "private", "json"])
async def test_removed_file_is_gone_at_once(origin: ScriptedOrigin, case: str) -> None:
    media_type = b"application/json" if case == "json" else b"image/png"
    directives = b"max-age=10, must-revalidate" if case == "must-revalidate" else b"max-age=10"
    async with run_site(origin) as edge:
        await remove_file(
            edge,
            origin,
            *(b"Content-Type: " + media_type, b"Cache-Control: " + directives, b"Age: 20"),
            page=(PAGE[0], b"Cache-Control: max-age=10") if case == "short pages" else PAGE,
            removal=(b"403 Forbidden", ()) if case == "private" else REMOVALS[0],
        )
        if case == "applied":
            await change_site(edge, list_pages(b"/a")._replace(is_change_applied=True))
        assert (await edge.get(b"/file")).body == b"gone"


async def test_cutoff_for_the_settings_applies_to_checked_pages_and_immutable_files(
    origin: ScriptedOrigin,
) -> None:
    responses = {b"/a": PAGE, b"/a.css": (FILE[0], b"Cache-Control: max-age=600, immutable")}
    async with run_site(origin) as edge:
        for path, lines in responses.items():
            origin.gives(path, b"old", *lines)
            await edge.get(path)
            origin.gives(path, b"new", *lines)
        await wait_for_next_second()
        publish(edge, list_pages(b"/a"))
        await edge.service.cutoffs.advance(lambda table: table.titles)
        assert [(await edge.get(path)).body for path in responses] == [b"new", b"new"]


def draw_list(random: Random, key: bytes) -> CheckedList:
    """Return a list whose cutoffs are now, or long before any copy was fetched."""

    def draw_flag() -> bool:
        return random.random() < 0.7

    def draw_cutoff_ms() -> int:
        return random.choice((NOW_MS, NOW_MS - 100 * HOUR_MS))

    keys = [b"%b/other/%d" % (BASE, number) for number in range(random.randrange(20))]
    if draw_flag():
        keys.insert(random.randint(0, len(keys)), key)
    pages = (
        encode_page(
            hash_key(each),
            cutoff_ms=draw_cutoff_ms(),
            variant=random.choice((None, 0, 0, 7)),
            is_ttl_final=random.choice((None, False, False, True)),
            is_stable=draw_flag(),
        )
        for each in keys
    )
    return CheckedList(
        checked_until_ms=NOW_MS + (HOUR_MS if draw_flag() else -HOUR_MS),
        pages_cutoff_ms=draw_cutoff_ms(),
        files_cutoff_ms=draw_cutoff_ms(),
        age_s_max=PAGE_AGE_S_MAX,
        is_ttl_mostly_final=not draw_flag(),
        is_change_applied=draw_flag(),
        pages=b"".join(pages),
    )


async def store_copy(edge: CheckedEdge, origin: ScriptedOrigin, random: Random) -> Copy:
    """Cache a response whose TTL of 600 s may have ended."""
    path = b"/%b%d" % (random.choice((b"rule", b"origin")), len(origin.counts))
    media_type = random.choice((b"text/html", b"application/rss+xml", b"text/css"))
    age_s = random.choice((100, 100, 700, 700, PAGE_AGE_S_MAX + 700))
    origin.gives(path, b"old", b"Content-Type: " + media_type, PAGE[1])
    await edge.compare(path)
    stored = edge.slab.acquire(BASE + path, touch=False)
    assert stored is not None
    stored.refresh(stored.born - age_s, stored.expires - age_s, 0, 0)
    stored.release()
    return Copy(
        BASE + path,
        fetched_s=NOW_S - age_s,
        has_origin_ttl=path.startswith(b"/origin"),
        is_document=media_type != b"text/css",
    )


async def test_engine_decides_like_the_model_of_the_simulations(origin: ScriptedOrigin) -> None:
    random = Random(0)
    decisions = set()
    async with run_site(origin) as edge:
        copies = [await store_copy(edge, origin, random) for _ in range(250)]
        await wait_for_next_second()
        for copy in copies:
            checked = draw_list(random, copy.key)
            publish(edge, checked)
            expected = decide(checked, copy, NOW_S)
            is_predicted = is_served_stale(edge.service.engine, copy.key, time.time())
            path = copy.key.removeprefix(BASE)
            status = (await edge.get(path, random.choice((CRAWLER, PERSON)))).cache_status
            if NOW_S - copy.fetched_s < 600 and not is_outdated(checked, copy, NOW_S):
                assert b"hit" in status and b"detail" not in status.replace(
                    b"detail=prefetched", b""
                )
                continue
            assert (b"stale-checked" in status) == (expected == CheckedDecision.SERVE), copy
            assert (b"; hit" in status) == is_predicted, copy
            assert not (is_predicted and expected == CheckedDecision.WAIT), copy
            await edge.next_fetched()
            decisions.add(expected)
    assert decisions == set(CheckedDecision)


TEXT = b"text " * 1_000
PLAIN = b"User-Agent: curl/8"


async def store_compressed(
    edge: CheckedEdge, origin: ScriptedOrigin, body: bytes, *lines: bytes
) -> None:
    """Store `/a` as gzip for browsers. Later requests get `plain` from the origin."""
    origin.gives(b"/a", body, *lines, b"Content-Encoding: gzip", VARY, b'ETag: "1"')
    await edge.check(b"/a")
    origin.gives(b"/a", b"plain", *PAGE, VARY)


@pytest.mark.parametrize(("lines", "detail"), [(PAGE, b"hit"), (EXPIRED, b"stale-checked")])
async def test_checked_page_is_decoded_until_its_uncompressed_variant_is_stored(
    origin: ScriptedOrigin, lines: tuple[bytes, ...], detail: bytes
) -> None:
    async with run_site(origin) as edge:
        await store_compressed(edge, origin, gzip.compress(TEXT), *lines)
        publish(edge, list_pages(b"/a"))
        query = parse_explain_query(f"{BASE.decode()}/a", headers=[("Accept-Encoding", "")])
        assert edge.service.explainer.explain(query)["decision"]["cache_status"] != "MISS"
        reply = await edge.get(b"/a", PLAIN)
        assert reply.body == TEXT and detail in reply.cache_status
        assert (reply.get(b"content-encoding"), reply.get(b"etag")) == (None, b'W/"1+nc"')
        await wait_for(lambda: origin.counts[b"/a"] == 2)
        assert (await edge.get(b"/a", PLAIN)).body == b"plain"
        assert origin.counts[b"/a"] == 2


@pytest.mark.parametrize("is_page_outdated", [False, True])
async def test_outdated_uncompressed_variant_is_treated_as_missing(
    origin: ScriptedOrigin, is_page_outdated: bool
) -> None:
    async with run_site(origin) as edge:
        origin.gives(b"/a", gzip.compress(TEXT), *PAGE, b"Content-Encoding: gzip", VARY)
        await edge.get(b"/a", b"Accept-Encoding: gzip")
        checked = edge.slab.pin((await edge.next_fetched()).report.handle)
        assert checked is not None
        variant = hash_variant(checked.key)
        checked.release()
        origin.gives(b"/a", b"old", *PAGE, VARY)
        assert (await edge.get(b"/a", PLAIN)).body == b"old"
        await change_site(edge, list_pages(b"/a", variant=variant, is_outdated=is_page_outdated))
        origin.gives(b"/a", b"new", *PAGE, VARY)
        assert (await edge.get(b"/a", PLAIN)).body == (b"new" if is_page_outdated else TEXT)
        await wait_for(lambda: origin.counts[b"/a"] == 3)
        assert (await edge.get(b"/a", PLAIN)).body in (b"new", TEXT)
        assert origin.counts[b"/a"] == 3


@pytest.mark.parametrize(
    ("method", "lines", "status"),
    [(b"HEAD", (), 200), (b"GET", (b'If-None-Match: W/"1+nc"',), 304)],
)
async def test_decoded_page_may_have_no_body(
    origin: ScriptedOrigin, method: bytes, lines: tuple[bytes, ...], status: int
) -> None:
    async with run_site(origin) as edge:
        await store_compressed(edge, origin, gzip.compress(TEXT), *PAGE)
        publish(edge, list_pages(b"/a"))
        reply = await edge.request(method, b"/a", PLAIN, *lines)
        assert (reply.status, reply.body) == (status, b"") and b"; hit" in reply.cache_status


@pytest.mark.parametrize(
    "case", ["unlisted", "outdated", "too large", "corrupt", "no-transform", "session", "range"]
)
async def test_page_that_cannot_be_decoded_safely_is_fetched(
    origin: ScriptedOrigin, case: str
) -> None:
    bodies = {"too large": gzip.compress(bytes(32 << 20)), "corrupt": gzip.compress(TEXT)[:-1]}
    response = {"no-transform": [b"Cache-Control: no-transform"]}.get(case, [])
    request = {"session": [b"Cookie: session=1"], "range": [b"Range: bytes=0-"]}.get(case, [])
    async with run_site(origin) as edge:
        body = bodies.get(case, gzip.compress(TEXT))
        await store_compressed(edge, origin, body, *PAGE, *response)
        if case == "outdated":
            await change_site(edge, list_pages(b"/a", is_outdated=True))
        else:
            publish(edge, list_pages(b"/b" if case == "unlisted" else b"/a"))
        reply = await edge.get(b"/a", PLAIN, *request)
        assert reply.body == b"plain" and b"fwd=" in reply.cache_status


async def test_copy_is_decoded_at_most_once_a_second(origin: ScriptedOrigin) -> None:
    async with run_site(origin) as edge:
        await store_compressed(edge, origin, gzip.compress(TEXT), *PAGE)
        origin.gives(b"/a", b"denied", status=b"403 Forbidden")
        publish(edge, list_pages(b"/a"))
        started_s = time.monotonic()
        bodies = [(await edge.get(b"/a", PLAIN)).body for _ in range(20)]
        assert 1 <= bodies.count(TEXT) <= 2 + time.monotonic() - started_s


async def test_variant_that_a_background_request_cannot_select_is_not_decoded(
    origin: ScriptedOrigin,
) -> None:
    vary, other_site = b"Vary: Accept-Encoding, Origin", b"Origin: https://other.test"
    async with run_site(origin) as edge:
        origin.gives(b"/a", gzip.compress(TEXT), *PAGE, b"Content-Encoding: gzip", vary)
        stored = await edge.get(b"/a", other_site, b"Accept-Encoding: gzip")
        assert stored.cache_status.endswith(b"; stored")
        origin.gives(b"/a", b"plain", *PAGE, vary)
        publish(edge, list_pages(b"/a"))
        assert (await edge.get(b"/a", PLAIN, other_site)).body == b"plain"
