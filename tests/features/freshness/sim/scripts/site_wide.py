"""What counts as a change of all pages, and what visitors get after one."""

from __future__ import annotations

import asyncio
from asyncio import sleep

from tests.features.freshness.sim.origin import Url
from tests.features.freshness.sim.scripts.run import (
    FETCHED,
    HIT,
    LARGE,
    OLD,
    STYLESHEET,
    TAG_PAGE,
    Run,
    script,
)


@script(**LARGE)
async def new_menu_makes_all_pages_outdated(run: Run) -> None:
    await run.start_and_settle()
    for _ in range(2):
        await run.wait_for_probe()
        run.edit_menu(*run.pages)
        await sleep(59)
        assert await run.view_all(run.list_old(run.posts)[-3:]) == {FETCHED}
        await sleep(300)


@script(**LARGE)
async def one_page_without_the_menu_does_not_hide_a_change_of_all_pages(run: Run) -> None:
    await run.start_and_settle()
    run.edit_menu(*(path for path in run.pages if path != run.posts[5]))
    await run.wait_for_probe()
    await sleep(10)
    assert await run.view(run.posts[-1]) == FETCHED


@script(**LARGE, neighbor_count=1, are_neighbors_related=True)
async def evicted_pages_do_not_hide_a_change_of_all_pages(run: Run) -> None:
    await run.start_and_settle()
    slab = run.nodes[1].slab
    slab.is_full = True
    for key in [key for key in slab.objects if key.startswith(Url("/post-").key)][:300]:
        slab.delete(key)  # These were stored first.
    run.edit_menu(*run.pages)
    run.save()
    await sleep(20)
    assert await run.view_all(run.list_old(run.posts)[-3:]) == {FETCHED}


@script(**LARGE)
async def pages_that_are_only_on_disk_show_a_change_of_all_pages(run: Run) -> None:
    await run.start_and_settle()
    await run.wait_for_probe()
    for stored in run.nodes[1].slab.objects.values():
        stored.is_in_memory = False
    run.edit_menu(*run.pages)
    await sleep(59)
    assert await run.view(run.posts[-1]) == FETCHED


@script(**LARGE, validators="date", ttl_s=60)
async def revalidation_during_the_sample_does_not_keep_the_old_menu(run: Run) -> None:
    await run.start_and_settle()
    run.edit_menu(*run.pages)
    await run.wait_for_probe()
    await sleep(2)
    assert await run.view(run.posts[-1], is_crawler=True) == OLD
    await sleep(10)
    assert await run.view(run.posts[-1]) == FETCHED


@script(**LARGE)
async def new_stylesheet_makes_all_pages_outdated_at_once(run: Run) -> None:
    await run.start_and_settle()
    await run.view_all([TAG_PAGE, STYLESHEET])
    await run.wait_for_probe()
    run.edit(*run.pages, TAG_PAGE, stylesheet="second")
    run.edit(STYLESHEET)
    await run.wait_for_probe()
    assert await run.view_all([run.posts[-1], TAG_PAGE, STYLESHEET]) == {FETCHED}
    assert run.status["changes"][0]["evidence"] == "assets"
    await sleep(2)
    assert await run.view(run.posts[-1]) == HIT


@script(**LARGE)
async def concurrent_visitors_all_wait_for_outdated_pages(run: Run) -> None:
    await run.start_and_settle()
    run.edit(*run.pages, stylesheet="second")
    await run.wait_for_probe()
    await sleep(5)
    views = await asyncio.gather(*map(run.view, run.posts[-3:]))
    assert views == [FETCHED] * 3
    await sleep(3)
    assert await run.view(run.posts[-1]) == HIT


@script(**LARGE)
async def new_stylesheet_on_one_page_is_no_change_of_all_pages(run: Run) -> None:
    await run.start_and_settle()
    run.edit(run.posts[20], stylesheet="second")
    run.save()
    await sleep(60)
    assert await run.view(run.posts[-1]) == HIT


@script(**LARGE)
async def article_that_changes_the_popular_pages_is_no_change_of_all_pages(run: Run) -> None:
    await run.start_and_settle()
    sections = run.posts[100:115]
    for path in sections:
        await run.make_popular(path)
    run.edit("/", *sections)
    await sleep(150)
    assert not run.list_old(run.pages)
    assert await run.view(run.posts[-1]) == HIT


@script(**LARGE)
async def change_of_every_second_page_is_no_change_of_all_pages(run: Run) -> None:
    await run.start_and_settle()
    run.edit(*run.pages[:100:2])
    await sleep(150)
    assert await run.view(run.posts[-1]) == HIT


@script(**LARGE)
async def new_number_on_all_pages_is_no_change_of_all_pages(run: Run) -> None:
    await run.start_and_settle()
    run.edit(*run.pages, menu="Menu 1")
    await sleep(65)
    assert await run.view(run.posts[-1]) == OLD


@script(**LARGE, noise="large teasers")
async def random_text_is_no_change_of_all_pages(run: Run) -> None:
    await run.start_and_settle()
    await sleep(150)  # Sweeps delay the first fetches.
    run.save()
    await sleep(30)
    assert await run.view(run.posts[-1]) == HIT


@script(**LARGE)
async def new_dates_of_all_pages_cause_a_long_sweep_but_no_waits(run: Run) -> None:
    await run.start_and_settle()
    run.edit(run.posts[100])
    run.date(*run.pages)
    await run.wait_for_probe()
    await sleep(2)
    assert await run.view(run.posts[-1]) == HIT
    await sleep(60)
    assert not run.list_old(run.posts)


@script(**LARGE)
async def change_of_all_pages_is_found_when_the_accounts_are_spent(run: Run) -> None:
    await run.start_and_settle()
    for path in run.posts[:3]:
        run.origin.durations_s[path] = 25
    for _ in range(20):
        if run.status["state"] != "out_of_budget":
            run.edit("/")
            await sleep(130)
    assert run.status["state"] == "out_of_budget"
    run.origin.durations_s.clear()
    run.edit_menu(*run.pages)
    await sleep(90)
    assert await run.view(run.list_old(run.posts)[-1]) == FETCHED


@script(**LARGE)
async def pages_stay_outdated_after_a_restart(run: Run) -> None:
    await run.start_and_settle()
    run.edit(*run.pages, stylesheet="second")
    await run.wait_for_probe()
    await sleep(3)
    await run.restart(is_crash=True)
    await sleep(20)
    assert await run.view(run.posts[-1]) == FETCHED


@script(**LARGE)
async def new_menu_during_a_restart_makes_all_pages_outdated(run: Run) -> None:
    await run.start_and_settle()
    run.edit_menu(*run.pages)
    await run.restart()
    await sleep(20)
    assert await run.view(run.list_old(run.posts)[-1]) == FETCHED
