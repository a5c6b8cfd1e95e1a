"""Which pages are checked apart from sweeps, and which are served after their TTL."""

from __future__ import annotations

from asyncio import sleep
from itertools import pairwise

from neuro.engine.cache.purge_rule import INVALIDATION_ACTOR, Selector, SelectorKind
from tests.features.freshness.sim.origin import (
    BASE,
    HOST,
    TRANSLATION,
    Response,
    Url,
)
from tests.features.freshness.sim.scenario import HOUR_S
from tests.features.freshness.sim.scripts.run import (
    FETCHED,
    HIT,
    LARGE,
    SLOW,
    TAG_PAGE,
    Run,
    script,
)


@script()
async def unlisted_page_is_checked_only_after_a_second_client(run: Run) -> None:
    await run.start_and_settle()
    private, crawled, shared = run.origin.unlisted
    secret = "/?token=8f14e45fceea167a5a36dedd4bea2543"
    await run.view_all([private] * 3)
    for client in (2, 3, 4):
        await run.view(crawled, client=client, is_crawler=True)
    await run.make_popular(shared, 2)
    await run.make_popular(secret)
    await sleep(2)
    run.save()
    await sleep(60)
    assert [bool(run.count_checks(each)) for each in (private, crawled, secret)] == [False] * 3
    assert run.count_checks(shared)
    assert run.status["pages"] == len(run.pages) + 1


@script()
async def change_of_an_unlisted_page_starts_no_sweep(run: Run) -> None:
    await run.start_and_settle()
    await run.make_popular(TAG_PAGE)
    run.edit(TAG_PAGE)
    await sleep(HOUR_S + 10)
    await run.view(TAG_PAGE)
    await sleep(60)
    assert not run.list_old([TAG_PAGE])
    assert not run.list_checked_posts()


@script(sitemap="none")
async def pages_without_a_query_are_swept_on_a_site_without_a_sitemap(run: Run) -> None:
    await run.start_and_settle()
    for path in run.posts[:3]:
        await run.make_popular(path)
    await sleep(20)
    run.edit(*run.posts[:3])
    run.save()
    await sleep(5)
    assert await run.view_all(run.posts[:3]) == {HIT}
    assert run.status["change_count"] == 1


@script()
async def unlisted_page_that_is_gone_is_no_longer_checked(run: Run) -> None:
    await run.start_and_settle()
    await run.make_popular(TAG_PAGE)
    await sleep(2)
    run.edit(TAG_PAGE, status=404)
    await run.keep_saving(150, 450)
    assert run.count_checks(TAG_PAGE) == 1


@script()
async def forgotten_page_is_not_checked_after_a_restart(run: Run) -> None:
    await run.start_and_settle()
    kept, forgotten = run.origin.unlisted[:2]
    await run.make_popular(kept)
    await run.make_popular(forgotten)
    run.edit(run.posts[0])
    run.save()
    await sleep(320)
    await run.nodes[1].watchers.forget((Url(forgotten).key, Url(run.posts[0]).key))
    await run.restart(is_crash=True)
    run.reset_log()
    await sleep(60)
    assert run.count_checks(kept) and not run.count_checks(forgotten)
    assert not run.status["changes"]


@script(page_count=12)
async def demand_survives_a_restart(run: Run) -> None:
    await run.start_and_settle()
    await run.make_popular(run.posts[-1])
    await run.restart()
    await sleep(60)
    run.reset_log()
    run.save()
    await sleep(5)
    assert run.list_checked_posts()[0] == run.posts[-1]


@script(ttl_s=60)
async def checked_page_is_served_after_its_ttl_while_the_probes_succeed(run: Run) -> None:
    await run.start_and_settle()
    await run.view(TAG_PAGE)
    await sleep(70)
    assert await run.view(run.posts[0]) == HIT
    assert await run.view(TAG_PAGE) == FETCHED
    await sleep(70)
    assert await run.view(TAG_PAGE, is_crawler=True) == FETCHED
    run.origin.refuses_checks = True
    await sleep(20)
    assert await run.view(run.posts[1]) == FETCHED
    await sleep(200)
    assert await run.view(run.posts[1]) == FETCHED


@script(ttl_s=60, cache_control="max-age", has_staleness_budget=True)
async def checks_do_not_extend_the_ttl_of_the_origin(run: Run) -> None:
    await run.start_and_settle()
    run.edit(run.posts[0])
    await sleep(61)
    assert await run.view(run.posts[0]) == FETCHED


@script(ttl_s=60, page_count=40, has_staleness_budget=True)
async def page_whose_price_has_changed_keeps_its_ttl(run: Run) -> None:
    prices = dict.fromkeys(["/", run.posts[-1]], 10)
    run.origin.render_footer = lambda path: f"<b>{prices.get(path, 0)} EUR</b>"
    await run.start_and_settle()
    prices = dict.fromkeys(prices, 12)
    await sleep(200)
    assert await run.view(run.posts[-1]) == FETCHED
    assert await run.view(run.posts[-2]) == HIT


@script(ttl_s=60, allows_stale=False)
async def rule_of_the_site_makes_the_ttl_final(run: Run) -> None:
    await run.start_and_settle()
    await run.view(TAG_PAGE)
    await sleep(70)
    assert await run.view(run.posts[0]) == FETCHED
    assert await run.view(TAG_PAGE, is_crawler=True) == FETCHED


@script(page_count=5, render_s=0.5, ttl_s=60)
async def routine_checks_follow_demand_and_come_within_10_hours(run: Run) -> None:
    await run.start_and_settle()
    popular, unvisited = run.posts[:2]
    await run.make_popular(popular, 3_000)
    await sleep(9.6 * HOUR_S)
    assert run.count_checks(unvisited) == 1
    assert await run.view(unvisited) == HIT
    times_s = run.list_times_s(popular)
    assert len(times_s) > 5
    assert all(later - earlier >= 599 for earlier, later in pairwise(times_s))


@script()
async def purged_pages_are_fetched_again_unless_a_client_has_caused_it(run: Run) -> None:
    await run.start_and_settle()
    node, (first, second) = run.nodes[1], run.posts[:2]
    node.purge(Selector(SelectorKind.URL, Url(first).key), "operator")
    node.purge(Selector(SelectorKind.URL, Url(second).key), INVALIDATION_ACTOR)
    await sleep(5)
    assert run.list_checked_posts() == [first]
    node.purge(Selector(SelectorKind.PREFIX, Url("/post-").key), "operator")
    await sleep(5)
    assert all(map(run.has_copy, run.pages))


@script(**LARGE)
async def page_that_is_missing_during_a_deployment_is_fetched_again(run: Run) -> None:
    await run.start_and_settle()
    path = run.posts[20]
    run.edit(path, status=404)
    run.save()
    await run.wait_for_check(path)
    assert not run.has_copy(path)
    assert [each["url"] for each in run.status["skipped"]] == [BASE + path]
    assert run.status["cached"] == len(run.pages) - 1
    run.edit(path, status=200)
    await sleep(33)
    assert run.has_copy(path)
    assert not run.status["skipped"]


@script()
async def listed_page_that_never_existed_is_retried_ever_more_rarely(run: Run) -> None:
    run.edit(run.posts[0], status=404)
    await run.start_and_settle()
    await sleep(4_500)
    assert run.count_checks(run.posts[0]) == 3


@script()
async def empty_response_replaces_a_page_only_if_it_is_confirmed(run: Run) -> None:
    await run.start_and_settle()
    path, node = run.posts[0], run.nodes[1]
    empty: list[Response] = []
    run.origin.intercept = lambda url: empty.pop() if url.path == path and empty else None
    for empty_count in (1, 10):
        empty[:] = [Response(200)] * empty_count
        run.save()
        await sleep(10)
        copy = node.engine.find_copy(Url(path))
        assert copy is not None and bool(copy.response.body) == (empty_count == 1)
        await sleep(200)


@script(page_count=30)
async def full_cache_gets_no_further_pages_but_stays_current(run: Run) -> None:
    await run.start()
    await sleep(2)
    run.nodes[1].slab.is_full = True
    await sleep(300)
    full_status = run.status
    assert full_status["state"] == "cache_full"
    cached = [*filter(run.has_copy, run.posts)]
    assert len(run.list_checked_posts()) <= len(cached) + 1 < 25
    run.edit(cached[0])
    run.save()
    await sleep(40)
    assert not run.list_old(cached)
    run.nodes[1].slab.is_full = False
    await sleep(620)
    assert all(map(run.has_copy, run.pages))
    assert run.status["state"] == "running"


@script(has_translations=True)
async def checks_follow_the_language_of_most_visitors(run: Run) -> None:
    await run.start_and_settle()
    translated = [Url(path, language=TRANSLATION) for path in run.pages]
    await run.make_popular("/", 3)
    await sleep(20)
    await run.view_all([translated[0]] * 10)
    await run.make_popular(Url("/"), 3)
    for client in range(20, 24):
        await run.view(translated[0], client=client)
    await sleep(60)
    assert run.origin.checked_languages == {""}
    for client in range(24, 30):
        await run.view(translated[0], client=client)
    await sleep(60)
    assert await run.view_all(translated) == {HIT}
    await run.restart()
    run.reset_log()
    await sleep(60)
    assert {url.language for url in run.list_checks() if url.path in run.posts} == {TRANSLATION}


@script()
async def clients_cannot_choose_another_port(run: Run) -> None:
    await run.start_and_settle()
    await run.view("/")
    await sleep(20)
    await run.make_popular(Url("/", f"{HOST}:81"), 20)
    await sleep(60)
    assert {url.host for url in run.list_checks() if url.path != "/"} == {HOST}


@script(page_count=20_500, render_s=0.02, ttl_s=60, has_staleness_budget=True)
async def site_beyond_the_table_has_only_viewed_and_changed_pages_checked(run: Run) -> None:
    await run.start_and_settle()
    assert not any(map(run.has_copy, run.posts))
    assert "too large" in run.status["sitemap_detail"]
    assert run.status["delay_s"] is None
    viewed, other, dated = run.posts[-3:]
    await run.view_all([viewed, other])
    await sleep(70)
    assert await run.view(viewed) == HIT
    await run.view(TAG_PAGE)
    await sleep(2)
    run.save()
    await sleep(2)
    assert await run.view(TAG_PAGE) == HIT, "the cutoff for pages would cover the listed ones"
    run.date(dated)
    await sleep(15)
    assert run.has_copy(dated)


@script(**SLOW, node_count=2)
async def explain_gives_the_times_of_the_last_and_the_next_check(run: Run) -> None:
    await run.start_and_settle()
    relay, path = run.find_follower().watchers.relay, run.posts[60]
    run.save()
    await sleep(2)
    planned = await relay.describe_check(HOST, Url(path).key)
    await run.wait_for_check(path)
    done = await relay.describe_check(HOST, Url(path).key)
    unknown = await relay.describe_check(HOST, Url(TAG_PAGE).key)
    assert planned and done and unknown and done["is_checked"] and not unknown["is_checked"]
    assert abs((done["checked_at"] or 0) - run.world.wall_s()) < 2
    assert abs((planned["due_at"] or 0) - run.world.wall_s()) < 12
