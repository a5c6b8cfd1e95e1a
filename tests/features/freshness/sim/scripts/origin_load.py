"""The pace, the pauses and the budget that protect the origin."""

from __future__ import annotations

from asyncio import sleep
from itertools import pairwise
from types import SimpleNamespace
from typing import Any

from neuro.engine.http.headers import Headers
from tests.features.freshness.sim.origin import (
    HOST,
    Response,
    Url,
)
from tests.features.freshness.sim.scenario import HOUR_S, REQUESTS_PER_S
from tests.features.freshness.sim.scripts.run import (
    HIT,
    LARGE,
    SITEMAP,
    Run,
    script,
)


def _fail_all(run: Run, status: int, retry_after_s: int = 0) -> None:
    run.origin.intercept = lambda _: Response(status, retry_after_s=retry_after_s)


def _recover(run: Run) -> None:
    run.origin.intercept = lambda _: None


def _list_pauses_s(run: Run) -> list[float]:
    gaps_s = (later - earlier for earlier, later in pairwise(run.list_times_s()))
    return [each for each in gaps_s if each > 5]


def _make_job(run: Run, key: bytes) -> Any:
    return SimpleNamespace(
        begin=lambda: run.world.spawn(run.nodes[1].engine.download(key, Headers(()))),
        end=lambda *_: None,
    )


def _warm(run: Run, paths: list[str]) -> None:
    """Queue the requests of `ctl warm`."""
    for key in (Url(path).key for path in paths):
        run.nodes[1].sender.warm(key, _make_job(run, key), wait_s=60)


@script(render_s=0.002)
async def prefetches_of_a_checked_site_keep_the_pace(run: Run) -> None:
    await run.start_and_settle()
    for key in (Url(f"/{number}.png").key for number in range(16)):
        run.nodes[1].sender.prefetch(key, _make_job(run, key), p=0.5, wait_s=60)
    await sleep(6)
    assert sum(url.path.endswith(".png") for url in run.list_checks()) == 16
    assert min(b - a for a, b in pairwise(run.list_times_s())) > 0.99 / REQUESTS_PER_S


@script(page_count=40, render_s=0.002, neighbor_count=1, are_neighbors_related=True)
async def checks_and_warming_of_all_sites_share_one_even_pace(run: Run) -> None:
    await run.start_and_settle()
    run.save()
    _warm(run, [f"/{number}.png" for number in range(40)])
    await sleep(17)
    assert sum(url.path.endswith(".png") for url in run.list_checks()) == 40
    assert len(run.list_checked_posts()) > 15
    await sleep(6)
    assert set(run.list_checked_posts()) == set(run.posts)
    gaps_s = [b.started_s - a.started_s for a, b in pairwise(run.origin.checks)]
    assert min(gaps_s) > 0.99 / REQUESTS_PER_S


@script(render_s=0.002)
async def page_gets_at_most_two_checks_in_a_second(run: Run) -> None:
    await run.start_and_settle()
    run.save()
    for _ in range(60):
        run.world.open_page(run.nodes[1], run.posts[0], 1)
        await sleep(0.1)
    times_s = run.list_times_s(run.posts[0])
    assert len(times_s) > 4
    assert all(third - first >= 1 for first, third in zip(times_s, times_s[2:], strict=False))


@script()
async def pause_doubles_up_to_5_minutes_and_ends_with_the_outage(run: Run) -> None:
    await run.start_and_settle()
    _fail_all(run, 500)
    await sleep(1_500)
    pauses_s = _list_pauses_s(run)
    assert pauses_s[0] < 20 and len(pauses_s) < 12
    assert 295 < max(pauses_s) < 320
    assert (run.status["state"], run.status["delay_s"]) == ("paused", None)
    assert await run.view_all(run.pages) == {HIT}
    _recover(run)
    await sleep(320)
    assert (run.status["state"], run.status["delay_reason"]) == ("running", "")
    run.reset_log()
    _fail_all(run, 500)
    await sleep(60)
    assert len(_list_pauses_s(run)) >= 2, "the next outage starts with a short pause"


@script()
async def checks_obey_retry_after_of_a_429_for_up_to_an_hour(run: Run) -> None:
    await run.start_and_settle()
    for retry_after_s, pause_s in ((120, 120), (86_400, HOUR_S)):
        await run.wait_for_probe()
        _fail_all(run, 429, retry_after_s)
        await run.wait_for_check(SITEMAP)
        _recover(run)
        run.reset_log()
        _warm(run, ["/image.png"])
        await sleep(pause_s + 5)
        assert pause_s - 1 < min(run.list_times_s(), default=0) < pause_s + 2


@script()
async def checks_obey_retry_after_of_a_503_from_the_second_pause(run: Run) -> None:
    await run.start_and_settle()
    await run.wait_for_probe()
    run.reset_log()
    _fail_all(run, 503, 600)
    await sleep(700)
    first_s, second_s = _list_pauses_s(run)[:2]
    assert first_s < 20 and 600 <= second_s < 605


@script()
async def save_ends_a_pause_early(run: Run) -> None:
    await run.start_and_settle()
    _fail_all(run, 503, 3_000)
    await sleep(200)
    _recover(run)
    run.edit(run.posts[0])
    run.save()
    await sleep(15)
    assert not run.list_old(run.posts)


@script()
async def saves_during_an_outage_cause_at_most_one_retry_in_10_s(run: Run) -> None:
    await run.start_and_settle()
    _fail_all(run, 500)
    await run.keep_saving(1, 100)
    assert len(run.list_checks()) <= 13


@script(page_count=20)
async def failing_pages_delay_only_themselves(run: Run) -> None:
    await run.start_and_settle()
    first, second = run.posts[2], run.posts[8]
    run.origin.failing |= {first: 500, second: 503}
    run.edit(first, second)
    run.save()
    await sleep(8)
    assert set(run.list_checked_posts()) == set(run.posts)
    for _ in range(12):
        assert run.status["state"] == "running"
        await sleep(10)
    assert 6 <= run.count_checks(first) <= 9, "the delay of its retries doubles"
    run.origin.failing.clear()
    await sleep(135)
    assert not run.list_old(run.posts)


@script(page_count=20)
async def page_that_hangs_delays_the_others_by_5_s(run: Run) -> None:
    await run.start_and_settle()
    run.origin.failing[run.posts[0]] = 0
    run.edit(run.posts[-1])
    run.save()
    await sleep(4.5)
    assert len(run.list_checked_posts()) == 1
    await sleep(6)
    assert not run.list_old(run.posts)


@script()
async def failures_of_unlisted_pages_cause_no_pause(run: Run) -> None:
    await run.start_and_settle()
    for status in (500, 503):
        paths = [f"/?page={status + number}" for number in range(3)]
        for path in paths:
            await run.make_popular(path)
        run.origin.failing = dict.fromkeys(paths, status)
        await sleep(2)
        run.save()
        for _ in range(40):
            await sleep(1)
            assert run.status["state"] == "running"
        assert all(map(run.count_checks, paths))


@script()
async def page_that_becomes_private_is_removed(run: Run) -> None:
    await run.start_and_settle()
    run.origin.failing |= dict.fromkeys(run.posts[:2], 403)
    run.save()
    await sleep(8)
    assert [*filter(run.has_copy, run.posts)] == run.posts[2:]
    assert run.status["state"] == "running"


@script()
async def ban_pauses_the_checks_and_keeps_the_pages(run: Run) -> None:
    await run.start_and_settle()
    run.origin.refuses_checks = True
    run.save()
    await sleep(700)
    assert all(map(run.has_copy, run.pages))
    assert run.status["state"] == "paused"
    assert len(run.list_checks()) < 40
    run.origin.refuses_checks = False
    run.edit(run.posts[0])
    run.date(run.posts[0])
    await sleep(330)
    assert (run.status["state"], run.status["sitemap"]) == ("running", "found")
    assert not run.list_old(run.posts)


@script(neighbor_count=1)
async def site_with_a_password_does_not_delay_its_neighbor(run: Run) -> None:
    await run.start_and_settle()
    run.origin.intercept = lambda url: None if url.host == HOST else Response(401)
    await sleep(200)
    run.edit(run.posts[0])
    run.save()
    await sleep(5)
    assert not run.list_old(run.posts)


@script(page_count=1_000, render_s=1.0, origin_percent=1)
async def first_fetches_leave_60_percent_of_a_budget_that_survives_restarts(run: Run) -> None:
    await run.start()
    await sleep(1_000)
    assert 0.38 * 864 < run.sum_origin_s() < 0.4 * 864 + 50, "only the probes go further"
    status = run.status
    assert (status["state"], status["delay_s"]) == ("out_of_budget", None)
    assert status["checks"] == len(run.list_checks())
    for event in ("reload", "restart", "crash"):
        await sleep(310)
        budget_s = run.status["budget_s"]
        if event == "reload":
            run.nodes[1].reload()
        else:
            await run.restart(is_crash=event == "crash")
        await sleep(1)
        assert abs(run.status["budget_s"] - budget_s) < 20, event
    await run.wait_for_check(SITEMAP)


@script(**LARGE)
async def checks_for_visitors_leave_80_percent_of_the_budget(run: Run) -> None:
    await run.start_and_settle()
    run.save()
    await sleep(60)
    await run.view_all(run.posts)
    await sleep(200)
    assert 0.75 * 864 < run.status["budget_s"] < 0.81 * 864
    assert run.status["state"] == "running"
