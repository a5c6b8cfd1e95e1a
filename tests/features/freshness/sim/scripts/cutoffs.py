"""What a sweep makes outdated, and what a restart keeps."""

from __future__ import annotations

import asyncio
from asyncio import sleep
from typing import Final

from tests.features.freshness.sim.origin import (
    SECOND_HOST,
    TRANSLATION,
    Response,
    Url,
)
from tests.features.freshness.sim.scripts.run import (
    FETCHED,
    HIT,
    STYLESHEET,
    TAG_PAGE,
    Run,
    script,
)

_OTHERS: Final = (Url(TAG_PAGE), Url(STYLESHEET))


@script(has_second_host=True, has_translations=True)
async def save_makes_everything_outdated_but_the_checked_pages(run: Run) -> None:
    await run.start_and_settle()
    post = run.posts[0]
    for path in run.posts:
        await run.make_popular(path)
    await sleep(20)
    others = [*_OTHERS, Url(post, SECOND_HOST), Url(post, language=TRANSLATION)]
    await run.view_all(others)
    await sleep(2)
    assert await run.view_all(others) == {HIT}
    run.save()
    await sleep(0.01)
    assert await run.view(run.posts[-1]) == HIT
    await sleep(2)
    assert await run.view_all(others) == {FETCHED}
    await sleep(40)
    await run.view_all(others)
    await sleep(300)
    assert await run.view_all(others) == {HIT}


@script(lastmod="missing", validators="missing")
async def difference_of_a_page_makes_files_outdated(run: Run) -> None:
    await run.start_and_settle()
    await run.view_all(_OTHERS)
    run.edit("/", TAG_PAGE, STYLESHEET)
    await sleep(20)
    assert await run.view_all(_OTHERS) == {FETCHED}


@script()
async def unlisted_page_of_several_clients_is_fetched_again_after_a_sweep(run: Run) -> None:
    await run.start_and_settle()
    await run.make_popular(TAG_PAGE)
    await sleep(5)
    run.edit(TAG_PAGE)
    run.save()
    await sleep(10)
    assert await run.view(TAG_PAGE) == HIT
    assert run.status["change_count"] == 0


@script(page_count=100, render_s=0.3)
async def unlisted_page_is_outdated_until_its_check(run: Run) -> None:
    await run.start_and_settle()
    await run.make_popular(TAG_PAGE)
    await sleep(5)
    run.edit(TAG_PAGE)
    run.save()
    await sleep(2)
    assert await run.view(TAG_PAGE) == FETCHED


@script()
async def restart_keeps_the_hits_of_files_and_listed_pages(run: Run) -> None:
    await run.start_and_settle()
    run.save()
    await sleep(40)
    await run.view(STYLESHEET)
    await run.view(TAG_PAGE)
    for is_crash in (False, True):
        await sleep(10)
        await run.restart(down_s=200, is_crash=is_crash)
        await sleep(3)
        assert await run.view_all(run.pages) == {HIT}
        # A crash may have lost a save.
        assert await run.view_all([STYLESHEET, TAG_PAGE]) == {FETCHED if is_crash else HIT}
        await sleep(60)
        assert await run.view(STYLESHEET) == HIT


@script()
async def cutoffs_and_changes_survive_a_restart(run: Run) -> None:
    await run.start_and_settle()
    for count, is_crash in enumerate((False, True), 1):
        await run.view_all(_OTHERS)
        await sleep(2)
        run.edit(run.posts[0], TAG_PAGE, STYLESHEET)
        run.save()
        await sleep(100)
        await run.restart(down_s=300, is_crash=is_crash)
        assert await run.view_all(_OTHERS) == {FETCHED}
        await sleep(60)
        assert len(run.status["changes"]) == count


@script()
async def save_just_before_a_restart_may_take_effect_after_it(run: Run) -> None:
    await run.start_and_settle()
    run.save()
    await sleep(5)
    await run.view(STYLESHEET)
    await sleep(2)
    await run.restart()
    await sleep(10)
    await run.view(STYLESHEET)
    await sleep(2)
    run.edit(STYLESHEET)
    await sleep(30)
    assert await run.view(STYLESHEET) == FETCHED


@script(lastmod="missing", validators="missing")
async def change_during_a_restart_is_found_by_a_sweep(run: Run) -> None:
    await run.start_and_settle()
    await run.view_all(_OTHERS)
    run.edit(run.posts[-1], TAG_PAGE, STYLESHEET)
    await run.restart()
    await sleep(25)
    assert not run.list_old(run.posts)
    assert await run.view_all(_OTHERS) == {FETCHED}


@script()
async def change_during_a_reload_is_found_by_a_sweep(run: Run) -> None:
    await run.start_and_settle()
    await run.view(STYLESHEET)
    run.edit(run.posts[0], STYLESHEET)
    run.save()
    await sleep(100)
    run.edit(run.posts[-1])
    run.nodes[1].reload()
    await sleep(10)
    assert not run.list_old(run.posts)
    assert await run.view(STYLESHEET) == FETCHED
    assert len(run.status["changes"]) == 2


@script(page_count=5, render_s=0.02, ttl_s=86_400)
async def cutoff_for_files_waits_after_many_revalidations(run: Run) -> None:
    images = [f"/{number}.png" for number in range(2_800)]
    run.responses.update(dict.fromkeys(images, Response(200, 0, b"image", "image/png")))
    await run.start_and_settle()
    await asyncio.gather(*map(run.view, images))
    await sleep(2)
    run.save()
    await sleep(40)
    assert set(await asyncio.gather(*map(run.view, images[:1_500]))) == {FETCHED}
    assert 0 < (run.status["delay_s"] or 0) <= 60
    await asyncio.gather(*map(run.view, images[1_500:]))
    await run.view(TAG_PAGE)
    await sleep(2)
    run.save()
    await sleep(40)
    assert await run.view_all(images[:2]) == {HIT}
    assert await run.view(TAG_PAGE) == FETCHED
    delay_s = run.status["delay_s"] or 0
    assert 150 < delay_s < 200
    assert "files" in run.status["delay_reason"]
    await sleep(delay_s)
    assert await run.view(images[0]) == FETCHED
