"""The engine serves checked pages after their TTL by the watcher's list, without a query."""

from __future__ import annotations

import asyncio
import contextlib
from random import Random
from typing import TYPE_CHECKING

import pytest

from neuro.cluster.metadata.control_plane_interfaces import hash_key
from neuro.config.sites.rules import TtlRule
from neuro.edge.sites.stale_rules import StaleRules
from neuro.engine.cache.change_rates import PAGE_AGE_S_MAX
from neuro.engine.cache.purge_rule import parse_selector
from neuro.engine.checked_pages import CheckedList, CheckedPages, Decision, encode_page
from tests.features.freshness.checked_edge import BASE, PAGE, run_checked_edge
from tests.features.freshness.engine_model import WAITING_MAX, ExpiredCopy, decide
from tests.support.waiting import wait_for

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

    from tests.features.freshness.checked_edge import CheckedEdge
    from tests.support.scripted_origin import OriginRequest, ScriptedOrigin

EXPIRED = (*PAGE, b"Age: 700", b"Last-Modified: Thu, 01 Jan 2015 00:00:00 GMT")
PERSON, CRAWLER = b"User-Agent: Mozilla/5.0", b"User-Agent: Googlebot"
NOW_MS = 10**9
"""The watcher's clock, which differs from the node's."""
HOUR_MS = 3_600_000


@contextlib.asynccontextmanager
async def run_site(origin: ScriptedOrigin) -> AsyncIterator[CheckedEdge]:
    """Run a site without a budget, whose lists only the test sets. `/rule*` has a rule's TTL."""
    ttl = (TtlRule(path=("/rule*",), ttl_ms=600_000, mode="force"),)
    async with run_checked_edge(origin.url, ttl=ttl) as edge:
        edge.service.freshness.watchers.relay.publish = lambda *_: None  # type: ignore[method-assign]
        yield edge


def publish(edge: CheckedEdge, checked: CheckedList) -> None:
    [title] = edge.service.sites.titles
    CheckedPages(edge.service.engine).set_list(edge.service.sites.find_id(title), checked, NOW_MS)


def list_pages(*paths: bytes, is_outdated: bool = False) -> CheckedList:
    pages = (
        encode_page(
            hash_key(BASE + path),
            outdated_ms=NOW_MS if is_outdated else 0,
            is_ttl_final=False,
            is_stable=True,
            is_swept=True,
            is_queued=is_outdated,
        )
        for path in paths
    )
    return CheckedList(NOW_MS + HOUR_MS, 0, PAGE_AGE_S_MAX, False, True, b"".join(pages))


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


async def test_only_two_clients_wait_for_outdated_pages(origin: ScriptedOrigin) -> None:
    paths = [b"/%d" % number for number in range(WAITING_MAX + 1)]
    *awaited, last = paths
    is_released = asyncio.Event()
    async with run_site(origin) as edge:
        for path in paths:
            origin.gives(path, b"old", *EXPIRED)
            await edge.compare(path)

            @origin.on(path)
            async def respond(request: OriginRequest) -> None:
                await is_released.wait()
                await request.respond(b"new", *PAGE)

        publish(edge, list_pages(*paths, is_outdated=True))
        waiting = asyncio.gather(*(edge.get(path) for path in awaited))
        await wait_for(lambda: all(origin.counts[path] == 2 for path in awaited))
        reply = await edge.get(last)
        assert reply.body == b"old" and b"detail=stale-outdated" in reply.cache_status
        is_released.set()
        assert [each.body for each in await waiting] == [b"new"] * WAITING_MAX
        for _ in awaited:
            await edge.next_fetched()
        assert origin.counts[last] == 1
        assert (await edge.get(last)).body == b"new"


async def test_list_that_has_applied_other_rules_is_ignored(origin: ScriptedOrigin) -> None:
    origin.gives(b"/a", b"old", *EXPIRED)
    async with run_site(origin) as edge:
        await edge.compare(b"/a")
        freshness = edge.service.freshness
        await wait_for(lambda: freshness.watchers.sites)
        [(title, site)] = freshness.watchers.sites.items()
        for digest, is_served in (
            (StaleRules((), default_one_in=10).digest, False),
            (site.stale_rules.digest, True),
        ):
            checked = list_pages(b"/a")._replace(rules_digest=digest)
            freshness.watchers.apply_list(title, checked, NOW_MS)
            assert freshness.covers_now(BASE + b"/a") == is_served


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
        assert not edge.service.freshness.covers_now(BASE + b"/a")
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


def draw_list(random: Random, key: bytes, age_s: int) -> CheckedList:
    """Return a list whose times are an hour from the present and from a copy's birth."""

    def draw_flag() -> bool:
        return random.random() < 0.7

    def draw_time_ms() -> int:
        return NOW_MS - 1_000 * age_s + random.choice((-HOUR_MS, HOUR_MS))

    keys = [b"%b/other/%d" % (BASE, number) for number in range(random.randrange(20))]
    if draw_flag():
        keys.insert(random.randint(0, len(keys)), key)
    pages = (
        encode_page(
            hash_key(each),
            outdated_ms=draw_time_ms(),
            is_ttl_final=random.choice((None, False, False, True)),
            is_stable=draw_flag(),
            is_swept=draw_flag(),
            is_queued=draw_flag(),
        )
        for each in keys
    )
    until_ms = NOW_MS + (HOUR_MS if draw_flag() else -HOUR_MS)
    return CheckedList(
        until_ms, draw_time_ms(), PAGE_AGE_S_MAX, not draw_flag(), draw_flag(), b"".join(pages)
    )


async def test_engine_decides_like_the_model_of_the_simulations(origin: ScriptedOrigin) -> None:
    random = Random(0)
    decisions = set()
    async with run_site(origin) as edge:
        for number in range(150):
            path = b"/%b%d" % (random.choice((b"rule", b"origin")), number)
            media_type = random.choice((b"text/html", b"application/rss+xml", b"text/css"))
            copy = ExpiredCopy(
                BASE + path,
                age_s=random.choice((700, 700, 700, PAGE_AGE_S_MAX + 700)),
                has_origin_ttl=path.startswith(b"/origin"),
                is_for_crawler=random.random() < 0.5,
                is_document=media_type != b"text/css",
            )
            origin.gives(path, b"old", b"Content-Type: " + media_type, PAGE[1])
            await edge.compare(path)
            stored = edge.slab.acquire(copy.key, touch=False)
            assert stored is not None
            stored.refresh(stored.born - int(copy.age_s), stored.expires - int(copy.age_s), 0, 0)
            stored.release()
            checked = draw_list(random, copy.key, int(copy.age_s))
            publish(edge, checked)

            expected = decide(checked, copy._replace(is_for_crawler=False), NOW_MS / 1_000)
            now_s = edge.service.clock.wall_s()
            assert CheckedPages(edge.service.engine).decide(copy.key, now_s) == expected, copy
            expected = decide(checked, copy, NOW_MS / 1_000)
            reply = await edge.get(path, CRAWLER if copy.is_for_crawler else PERSON)
            assert (b"stale-checked" in reply.cache_status) == (expected == Decision.SERVE), copy
            await edge.next_fetched()
            decisions.add(expected)
    assert decisions == set(Decision)
