"""When the sitemap and the front page are fetched, and what they show."""

from __future__ import annotations

from asyncio import sleep
from collections import Counter
from itertools import pairwise

from tests.features.freshness.sim.origin import (
    Response,
)
from tests.features.freshness.sim.scenario import HOUR_S
from tests.features.freshness.sim.scripts.run import (
    FETCHED,
    SITEMAP,
    Run,
    script,
)


@script(render_s=0.002)
async def fast_site_is_probed_every_10_s(run: Run) -> None:
    run.edit(run.posts[0], status=404)
    await run.start_and_settle()
    await sleep(120)
    for path in (SITEMAP, "/"):
        times_s = run.list_times_s(path)
        assert len(times_s) >= 11
        assert all(9.5 < later - earlier < 11 for earlier, later in pairwise(times_s))
    assert not run.list_checked_posts()
    assert run.status["probe_interval_s"] == 10
    assert 0 <= run.world.wall_s() + 1 - (run.status["probed_at"] or 0) < 12


@script(render_s=0.2)
async def probes_take_a_quarter_of_the_income(run: Run) -> None:
    await run.start_and_settle()
    await sleep(1_200)
    assert 0.2 < run.sum_origin_s() / (0.05 * 1_200) < 0.3


@script(page_count=60, render_s=0.3, lastmod="missing")
async def change_just_after_a_probe_reaches_the_last_page_in_a_minute(run: Run) -> None:
    await run.start_and_settle()
    delay_s = run.status["delay_s"] or 0
    assert 45 < delay_s <= 60
    assert not run.status["delay_reason"]
    await run.wait_for_probe()
    run.edit("/", run.posts[-1])
    await sleep(delay_s)
    assert not run.list_old(run.pages)


@script(render_s=1.0, origin_percent=1)
async def slow_probes_become_rarer_once_their_savings_are_spent(run: Run) -> None:
    await run.start_and_settle()
    await sleep(1_200)
    assert run.count_checks(SITEMAP) >= 1_200 / 50
    await sleep(1_800)
    run.reset_log()
    await sleep(2 * HOUR_S)
    assert 0.3 < run.sum_origin_s() / (0.01 * 2 * HOUR_S) < 0.8
    assert (run.status["delay_s"] or 0) > 300
    assert "too slow" in run.status["delay_reason"]


@script(render_s=0.002, page_count=5)
async def one_slow_probe_does_not_delay_the_next(run: Run) -> None:
    await run.start_and_settle()
    run.origin.durations_s["/"] = 3.0
    await run.wait_for_probe()
    run.origin.durations_s.clear()
    await run.wait_for_check("/", timeout_s=12)


@script(render_s=0.25, page_count=5)
async def save_causes_probes_at_once_and_after_5_15_and_60_s(run: Run) -> None:
    await run.start_and_settle()
    await run.wait_for_probe()
    await sleep(6)
    run.reset_log()
    run.save()
    await sleep(64)
    times_s = run.list_times_s(SITEMAP)
    for delay_s in (0, 5, 15, 60):
        assert any(0 <= each - delay_s < 1.5 for each in times_s), times_s
    assert len(times_s) <= 5


@script(noise="large teasers", is_noise_only_on_front=True, lastmod="missing", validators="missing")
async def popular_page_is_probed_if_the_front_page_changes_by_itself(run: Run) -> None:
    await run.start()
    await sleep(5)
    popular = run.posts[-1]
    await run.make_popular(popular)
    await sleep(400)
    run.reset_log()
    await sleep(100)
    assert run.count_checks("/") >= 4
    assert Counter(run.list_checked_posts()).most_common(1)[0][0] == popular
    run.edit(popular, run.posts[0])
    await sleep(30)
    assert not run.list_old(run.posts)


@script(lastmod="missing", validators="missing")
async def other_page_is_probed_while_the_front_page_fails(run: Run) -> None:
    await run.start_and_settle()
    run.origin.failing["/"] = 500
    await sleep(120)
    assert run.status["delay_s"]
    run.edit(*run.posts)
    await sleep(30)
    assert not run.list_old(run.posts)


@script(ttl_s=60)
async def failed_probes_do_not_count_as_recent(run: Run) -> None:
    await run.start_and_settle()
    await run.wait_for_probe()
    probed_at = run.status["probed_at"]
    assert probed_at is not None
    run.origin.refuses_checks = True
    for _ in range(40):
        await sleep(10)
        assert abs((run.status["probed_at"] or 0) - probed_at) < 2
    assert await run.view(run.posts[0]) == FETCHED


@script(lastmod="missing", validators="missing")
async def target_of_a_redirected_front_page_is_probed(run: Run) -> None:
    run.responses["/"] = Response(302, location="/en/")
    run.edit("/en/")
    await run.start_and_settle()
    assert (run.status["pages"], run.status["skipped_count"]) == (len(run.pages), 0)
    run.edit("/en/", run.posts[-1])
    await sleep(30)
    assert not run.list_old(["/en/", *run.posts])


@script(lastmod="missing")
async def each_rebuild_is_found_by_the_next_probe(run: Run) -> None:
    await run.start_and_settle()
    for build in range(1, 9):
        await run.wait_for_probe()
        if build <= 4:
            run.server.build = build
        else:
            run.server.contents["/"] = run.server.contents["/"]._replace(build=build)
        run.edit(run.posts[-1])
        await run.wait_for_probe()
        await sleep(3)
        assert not run.list_old(run.posts), build
        await sleep(70)


@script(lastmod="missing")
async def validators_that_contain_the_time_cause_no_sweeps(run: Run) -> None:
    await run.start_and_settle()
    for build in range(1, 60):
        if build == 30:
            run.reset_log()
        run.server.build = build
        await sleep(5)
    assert not run.list_checked_posts()
    run.edit(run.posts[-1])
    await sleep(45)
    assert not run.list_old(run.posts), "the end of the series is a rebuild"


@script()
async def site_without_cacheable_pages_is_probed_every_10_minutes(run: Run) -> None:
    run.edit(*run.pages, is_private=True)
    await run.start_and_settle()
    await sleep(1_200)
    assert run.count_checks(SITEMAP) == 2
    assert run.status["skipped_count"] == len(run.pages)
    assert all("private" in each["reason"] for each in run.status["skipped"])
    run.edit(*run.pages, is_private=False)
    await sleep(85)
    assert all(map(run.has_copy, run.pages))
    await run.wait_for_check(SITEMAP, timeout_s=20)


@script(page_count=20)
async def one_private_page_is_tried_every_80_s_and_after_a_save(run: Run) -> None:
    run.edit(*run.posts, is_private=True)
    await run.start_and_settle()
    await sleep(320)
    assert len(set(run.list_checked_posts())) == len(run.list_checked_posts()) == 4
    await sleep(run.list_times_s(run.list_checked_posts()[0])[0] + 1)  # Until just after a try.
    run.edit(*run.posts, is_private=False)
    run.save()
    await sleep(10)
    assert all(map(run.has_copy, run.pages))
