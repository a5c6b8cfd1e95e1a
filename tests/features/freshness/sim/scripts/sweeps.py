"""Which pages are checked after a sign of a change, in which order, and at what cost."""

from __future__ import annotations

from asyncio import sleep

from tests.features.freshness.sim.origin import (
    BASE,
)
from tests.features.freshness.sim.scenario import HOUR_S
from tests.features.freshness.sim.scripts.run import (
    FETCHED,
    HIT,
    LARGE,
    OLD,
    SITEMAP,
    SLOW,
    STYLESHEET,
    TAG_PAGE,
    Run,
    script,
)


@script(page_count=12)
async def save_causes_two_sweeps_in_order_of_demand(run: Run) -> None:
    await run.start_and_settle()
    await run.make_popular(run.posts[8], 4)
    await run.make_popular(run.posts[5], 2)
    for client in range(5):
        await run.view(run.posts[3], client=client, is_crawler=True)
    run.save()
    await sleep(300)
    assert run.list_checked_posts()[:3] == [run.posts[8], run.posts[5], run.posts[3]]
    for path in run.posts:
        assert run.count_checks(path) == 2
        first_s, second_s = run.list_times_s(path)
        assert first_s < 4 and 30 <= second_s < 34
    assert (run.status["change_count"], run.status["due"]) == (0, 0)


@script()
async def save_may_take_effect_late(run: Run) -> None:
    await run.start_and_settle()
    paths = run.posts[-1], TAG_PAGE, STYLESHEET
    run.save()
    await sleep(10)
    await run.view_all(paths)
    await sleep(18)
    run.edit(*paths)
    await sleep(8)
    assert await run.view(paths[0]) == HIT
    assert await run.view_all(paths[1:]) == {FETCHED}


@script(page_count=16, lastmod="missing", validators="missing")
async def sweeps_follow_an_upload_with_pauses(run: Run) -> None:
    await run.start_and_settle()
    for path in run.pages:
        run.edit(path)
        await sleep(9)
    await sleep(30)
    assert not run.list_old(run.pages)
    await sleep(60)
    run.reset_log()
    await sleep(120)
    assert not run.list_checked_posts()


@script()
async def constant_writes_cause_ever_fewer_sweeps(run: Run) -> None:
    await run.start_and_settle()
    await run.keep_saving(2, 120)
    assert 8 <= run.count_checks(run.posts[0]) <= 9
    assert run.count_checks(SITEMAP) <= 120 / 5 + 1
    await run.keep_saving(20, 1_500)
    run.reset_log()
    await run.keep_saving(20, 1_200)
    assert run.count_checks(run.posts[0]) == 2
    assert (run.status["delay_s"] or 0) >= 600
    assert "constant writes" in run.status["delay_reason"]
    await sleep(125)
    run.edit(run.posts[0])
    run.save()
    await sleep(5)
    assert not run.list_old(run.posts), "a pause ends the series"


@script(lastmod="missing")
async def change_amid_constant_writes_restores_the_sweeps(run: Run) -> None:
    await run.start_and_settle()
    await run.keep_saving(20, 1_500)
    run.edit("/", run.posts[0])
    await run.keep_saving(20, 40)
    assert not run.list_old(run.pages)


@script(**LARGE)
async def constant_writes_on_a_large_site_cause_a_sweep_when_they_pause(run: Run) -> None:
    await run.start_and_settle()
    await run.keep_saving(60, 420)
    run.reset_log()
    await run.keep_saving(60, 900)
    assert not run.list_checked_posts()
    run.edit(run.posts[0])
    await sleep(70)
    assert not run.list_old(run.posts)


@script(page_count=20, render_s=0.5, origin_percent=1, lastmod="missing")
async def forged_saves_spend_only_their_own_account(run: Run) -> None:
    await run.start_and_settle()
    await run.keep_saving(150, 1.5 * HOUR_S)
    assert run.status["state"] == "out_of_budget"
    assert run.status["delay_s"] is None
    sweeps_s = 0.5 * len(run.list_checked_posts())
    assert 0.55 * 864 < sweeps_s < 0.65 * 864 + 0.01 * 1.5 * HOUR_S
    run.edit("/", run.posts[-1])
    await sleep(run.status["probe_interval_s"] + 20)
    assert not run.list_old(run.pages)


@script(page_count=60, render_s=0.3, lastmod="missing", validators="missing")
async def status_names_the_budget_once_an_hour_of_saves_has_spent_it(run: Run) -> None:
    await run.start_and_settle()
    for minute in range(90):
        is_promised = run.status["delay_s"] is not None
        assert is_promised or (minute > 60 and "budget" in run.status["delay_reason"])
        run.edit(run.posts[7 * minute % 59])
        run.save()
        await sleep(60)
        assert not (is_promised and run.list_old(run.posts)), minute
    assert run.status["state"] == "out_of_budget" or run.status["delay_s"] is None


@script(page_count=30, render_s=0.1, origin_percent=1)
async def account_of_saves_is_repaid_only_from_the_income(run: Run) -> None:
    await run.start_and_settle()
    for path in run.posts:
        run.origin.durations_s[path] = 0.6
    await run.keep_saving(150, HOUR_S)
    run.reset_log()
    await run.keep_saving(150, HOUR_S)
    assert 0.2 * 36 < 0.6 * len(run.list_checked_posts()) < 36
    await sleep(3 * HOUR_S)
    assert run.status["state"] == "running"


@script(**SLOW)
async def sweep_that_the_budget_pays_for_is_complete(run: Run) -> None:
    await run.start_and_settle()
    assert 140 <= (run.status["delay_s"] or 0) <= 180, "each second beyond 20 counts three times"
    assert "a sweep of all pages takes" in run.status["delay_reason"]
    run.edit(run.posts[-1])
    run.save()
    await sleep(5)
    assert run.status["due"] > 80
    await sleep(80)
    assert not run.list_old(run.posts)


@script(**SLOW)
async def series_of_saves_does_not_keep_the_last_page_from_its_check(run: Run) -> None:
    await run.start_and_settle()
    run.edit(run.posts[-1])
    await run.keep_saving(15, 120)
    assert not run.list_old(run.posts)


@script(**SLOW)
async def second_save_reaches_popular_pages_amid_a_sweep(run: Run) -> None:
    await run.start_and_settle()
    run.save()
    await sleep(16)
    run.edit(run.posts[0])
    run.save()
    await sleep(8)
    assert not run.list_old(run.posts)


@script(**LARGE)
async def sweep_of_a_large_site_stops_after_30_unchanged_pages(run: Run) -> None:
    await run.start_and_settle()
    assert run.status["delay_s"] is None
    assert "most visited" in run.status["delay_reason"]
    run.save()
    await sleep(25)
    assert 28 <= len(run.list_checked_posts()) <= 31
    run.reset_log()
    await sleep(120)
    assert 2 <= len(run.list_checked_posts()) <= 5, "its repeat stops after 4"


@script(**LARGE)
async def sweep_of_a_large_site_continues_while_it_finds_changes(run: Run) -> None:
    await run.start_and_settle()
    run.edit(*run.posts[20:130:25])
    run.save()
    await sleep(100)
    assert not run.list_old(run.posts)


@script(**LARGE)
async def sweep_of_a_large_site_spends_at_most_15_percent_of_its_account(run: Run) -> None:
    await run.start_and_settle()
    run.edit(*run.posts[::20])
    run.save()
    await sleep(400)
    assert 200 < len(set(run.list_checked_posts())) < 0.15 * 0.65 * 864 / 0.3 + 15


@script(**LARGE)
async def page_that_an_editor_opens_is_checked_for_2_minutes(run: Run) -> None:
    await run.start_and_settle()
    node, (first, second, third) = run.nodes[1], run.posts[-3:]
    run.edit(first)
    run.save()
    run.world.open_page(node, first, 1)
    run.world.open_page(node, "/unsubscribe/", 1)
    await sleep(3)
    assert not run.list_old([first])
    await sleep(110)
    run.world.open_page(node, second, 1)
    await sleep(15)
    run.world.open_page(node, third, 1)
    await sleep(15)
    assert [*map(run.count_checks, (second, third, "/unsubscribe/"))] == [1, 0, 0]


@script(**SLOW)
async def client_that_opens_many_pages_delays_neither_editors_nor_the_sweep(run: Run) -> None:
    await run.start_and_settle()
    run.save()
    for path in run.posts[40:-1]:
        run.world.open_page(run.nodes[1], path, 2)
    run.world.open_page(run.nodes[1], run.posts[-1], 1)
    await sleep(14)
    checked = run.list_checked_posts()
    assert run.posts[-1] in checked
    assert set(run.posts[:12]) <= set(checked)


@script(**LARGE)
async def view_after_a_save_causes_a_check_on_a_large_site(run: Run) -> None:
    await run.start_and_settle()
    edited, other, earlier = run.posts[-3:]
    await run.view(earlier)
    await sleep(5)
    assert not run.list_checked_posts()
    run.edit(edited)
    run.save()
    await sleep(60)
    await run.view(other, is_crawler=True)
    assert await run.view(edited) == OLD
    await sleep(3)
    assert await run.view(edited) == HIT
    assert not run.count_checks(other)


@script(ttl_s=60, lastmod="missing")
async def change_that_a_visitor_finds_starts_a_sweep(run: Run) -> None:
    await run.start_and_settle()
    run.edit(*run.posts[:2])
    assert await run.view(run.posts[0]) == OLD
    await sleep(5)
    assert not run.list_old(run.posts)
    [change] = run.status["changes"]
    assert (change["evidence"], change["url"]) == ("page", BASE + run.posts[0])
    assert change["pages"] == 2
    assert 0 < run.world.wall_s() - change["found_at"] < 6


@script(ttl_s=60, lastmod="missing")
async def withdrawal_that_a_visitor_finds_starts_a_sweep(run: Run) -> None:
    await run.start_and_settle()
    run.edit(run.posts[0], status=404)
    run.edit(run.posts[1])
    await run.view(run.posts[0])
    await sleep(5)
    assert not run.list_old(run.posts)


@script(lastmod="missing", validators="missing")
async def other_bytes_after_an_eviction_start_a_sweep(run: Run) -> None:
    await run.start_and_settle()
    for has_visitor in (False, True):
        await run.wait_for_probe()
        run.evict("/")
        run.edit("/", run.posts[0])
        if has_visitor:
            await run.view("/")
        await sleep(22)
        assert not run.list_old(run.pages), has_visitor
        await sleep(150)


@script()
async def status_lists_the_last_10_changes(run: Run) -> None:
    await run.start_and_settle()
    edited = [run.posts[number % 7] for number in range(12)]
    for path in edited:
        run.edit(path)
        run.date(path)
        await sleep(80)
    changes = run.status["changes"]
    assert run.status["change_count"] == 12
    assert [each["url"] for each in changes] == [BASE + path for path in edited[:1:-1]]
    assert {(each["evidence"], each["pages"]) for each in changes} == {("sitemap", 1)}


@script(page_count=40, render_s=0.3, neighbor_count=2, are_neighbors_related=True)
async def save_reaches_the_other_sites_of_a_domain(run: Run) -> None:
    await run.start_and_settle()
    assert (run.status["delay_s"] or 0) > 80
    assert "related sites" in run.status["delay_reason"]
    run.save()
    await sleep(50)
    assert all(len(set(run.list_checks(each))) > 40 for each in run.origin.neighbors)


@script(page_count=40, render_s=0.3, neighbor_count=2)
async def save_does_not_reach_other_domains(run: Run) -> None:
    await run.start_and_settle()
    assert 0 < (run.status["delay_s"] or 0) <= 60
    run.save()
    await sleep(50)
    assert all(len(set(run.list_checks(each))) <= 3 for each in run.origin.neighbors)
