"""Which differences of a page count as a change."""

from __future__ import annotations

from asyncio import sleep

from tests.features.freshness.sim.origin import (
    spell,
)
from tests.features.freshness.sim.scenario import HOUR_S
from tests.features.freshness.sim.scripts.run import (
    FETCHED,
    HIT,
    LARGE,
    SITEMAP,
    STYLESHEET,
    TAG_PAGE,
    Run,
    script,
)


async def _expect_only_the_edit(run: Run) -> None:
    await run.start_and_settle()
    await sleep(120)
    await run.view(STYLESHEET)
    change_count = run.status["change_count"]
    run.reset_log()
    await sleep(400)
    assert not run.list_checked_posts()
    assert run.count_checks("/") <= run.count_checks(SITEMAP) + 2
    assert await run.view(STYLESHEET) == HIT
    assert not run.status["delay_exception"]
    run.edit("/", run.posts[-1])
    await sleep(25)
    assert not run.list_old(run.pages)
    await sleep(120)
    assert run.status["change_count"] == change_count + 1
    assert run.status["changes"][0]["pages"] == 2


@script(noise="nonce")
async def nonce_is_no_change(run: Run) -> None:
    await _expect_only_the_edit(run)


@script(noise="clock")
async def relative_time_is_no_change(run: Run) -> None:
    await _expect_only_the_edit(run)


@script(noise="teasers")
async def short_random_text_is_no_change(run: Run) -> None:
    await _expect_only_the_edit(run)


@script(noise="time version")
async def time_in_the_url_of_a_stylesheet_is_no_change(run: Run) -> None:
    await _expect_only_the_edit(run)


@script(**LARGE, noise="time version")
async def new_stylesheet_is_found_although_its_version_is_the_time(run: Run) -> None:
    await run.start_and_settle()
    await run.wait_for_probe()
    await sleep(10)
    run.edit(*run.pages, stylesheet="second")
    await run.wait_for_probe()
    assert await run.view(run.posts[-1]) == FETCHED


@script(noise="time version", ttl_s=60)
async def page_with_a_url_that_varies_is_not_served_after_its_ttl(run: Run) -> None:
    await run.start_and_settle()
    assert await run.view(run.posts[0]) == FETCHED
    await sleep(70)
    assert await run.view(run.posts[0]) == FETCHED


@script()
async def edit_is_found_in_a_region_with_random_text(run: Run) -> None:
    random = run.world.random
    items = ["one", "two", "three", "four", "five"]

    def render_list(_path: str) -> str:
        return "".join(f"<li>{each}</li>" for each in [spell(random.getrandbits(30)), *items])

    run.origin.render_footer = render_list
    await run.start_and_settle()
    await sleep(120)
    items[2] = "edited"
    run.edit(run.posts[-1])
    await sleep(25)
    assert not run.list_old(run.posts)


@script()
async def edit_between_two_renderings_does_not_hide_the_next_one(run: Run) -> None:
    await run.start_and_settle()
    run.edit("/")
    await run.wait_for_probe()
    run.edit("/")
    await sleep(200)
    run.edit("/", run.posts[-1])
    await sleep(25)
    assert not run.list_old(run.pages)


@script(render_s=0.5)
async def region_that_stops_varying_counts_again_after_a_day(run: Run) -> None:
    random = run.world.random
    run.origin.render_footer = lambda _: f"<aside>{spell(random.getrandbits(30))}</aside>"
    await run.start_and_settle()
    run.origin.render_footer = lambda _: "<aside>first</aside>"
    await sleep(25 * HOUR_S)
    run.origin.render_footer = lambda _: "<aside>second</aside>"
    await sleep(200)
    run.origin.render_footer = lambda _: "<aside>third</aside>"
    run.edit(run.posts[-1])
    await sleep(60)
    assert not run.list_old(run.pages)


@script(page_count=40, noise="counter", is_noise_only_on_front=True)
async def counter_causes_sweeps_of_only_4_pages(run: Run) -> None:
    await run.start_and_settle()
    await sleep(60)
    await run.view_all([STYLESHEET, TAG_PAGE])
    run.reset_log()
    await sleep(120)
    assert 4 <= len(run.list_checked_posts()) <= 4 * 5
    assert await run.view_all([STYLESHEET, TAG_PAGE]) == {HIT}
    assert "price" in run.status["delay_exception"]
    run.origin.render_footer = lambda _: "<small>0 readers</small>"
    await sleep(HOUR_S + 60)
    assert not run.status["delay_exception"]


@script(page_count=40, noise="counter", is_noise_only_on_front=True, has_prices=True)
async def first_new_price_is_found_on_a_page_with_a_counter(run: Run) -> None:
    await run.start_and_settle()
    await sleep(60)
    await run.wait_for_probe()
    run.edit("/", run.posts[20], price=11)
    run.origin.render_footer = lambda path: "<small>0 readers</small>" if path == "/" else ""
    await sleep(30)
    assert not run.list_old(run.pages)


@script(page_count=20, has_prices=True)
async def second_new_number_on_all_pages_is_found(run: Run) -> None:
    await run.start_and_settle()
    for price in (11, 12):
        await run.view(TAG_PAGE)
        await sleep(2)
        run.edit(*run.pages, TAG_PAGE, price=price)
        await sleep(25)
        assert not run.list_old(run.pages)
        assert await run.view(TAG_PAGE) == FETCHED
        await sleep(150)


@script(page_count=40, render_s=0.3, noise="counter", origin_percent=1)
async def counter_on_all_pages_spends_only_its_own_account(run: Run) -> None:
    await run.start_and_settle()
    await sleep(60)
    run.reset_log()
    await sleep(HOUR_S)
    assert 0.3 * len(run.list_checked_posts()) < 0.08 * 864 + 0.01 * HOUR_S
    run.edit(run.posts[-1])
    run.save()
    await sleep(20)
    assert not run.list_old(run.posts)
