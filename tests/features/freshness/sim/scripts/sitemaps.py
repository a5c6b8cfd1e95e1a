"""How the sitemap is found and read, and what its entries cause."""

from __future__ import annotations

from asyncio import sleep

from tests.features.freshness.sim.origin import (
    BASE,
    HOST,
    Response,
    Url,
)
from tests.features.freshness.sim.scripts.run import (
    FETCHED,
    HIT,
    LARGE,
    SITEMAP,
    STYLESHEET,
    Run,
    make_sitemap,
    script,
)


def _serve_robots(run: Run, text: str) -> None:
    run.responses["/robots.txt"] = Response(200, 0, text.encode(), "text/plain")


@script(**LARGE)
async def page_with_a_new_date_is_checked_first(run: Run) -> None:
    await run.start_and_settle()
    await run.wait_for_probe()
    run.edit(run.posts[-1])
    run.date(run.posts[-1])
    await run.wait_for_check(SITEMAP)
    await sleep(1.5)
    assert not run.list_old(run.posts)
    assert await run.view(run.posts[-2]) == HIT


@script(**LARGE)
async def many_pages_with_new_dates_are_outdated_until_their_checks(run: Run) -> None:
    await run.start_and_settle()
    await run.wait_for_probe()
    edited = run.posts[-80:]
    run.edit(*edited)
    run.date(*edited)
    await run.wait_for_check(SITEMAP)
    await sleep(1)
    assert await run.view_all([edited[20], edited[-1]]) == {FETCHED}
    await sleep(60)
    assert not run.list_old(edited)


@script(**LARGE)
async def sitemap_may_show_an_edit_before_its_page(run: Run) -> None:
    await run.start_and_settle()
    await run.wait_for_probe()
    run.date(run.posts[-1])
    await run.wait_for_check(run.posts[-1])
    await sleep(20)
    run.edit(run.posts[-1])
    await sleep(13)
    assert not run.list_old(run.posts)


@script(**LARGE)
async def added_page_is_fetched_and_removed_page_is_dropped(run: Run) -> None:
    await run.start_and_settle()
    await run.wait_for_probe()
    removed = run.posts[-1]
    run.edit("/new/")
    run.date("/new/")
    run.edit(removed, status=404)
    run.unlist(removed)
    await run.wait_for_check(SITEMAP)
    await sleep(3)
    assert run.has_copy("/new/") and not run.has_copy(removed)
    await sleep(40)
    status = run.status
    assert status["sitemap_pages"] == status["pages"] == status["cached"] == len(run.pages)


@script(**LARGE)
async def new_date_of_a_redirect_applies_to_its_target(run: Run) -> None:
    run.responses[run.posts[-1]] = Response(302, location="/target-of-a-redirect/")
    run.edit("/target-of-a-redirect/")
    await run.start_and_settle()
    assert run.has_copy("/target-of-a-redirect/")
    run.edit("/target-of-a-redirect/")
    run.date(run.posts[-1])
    await sleep(55)
    assert not run.list_old(["/target-of-a-redirect/"])


@script(page_count=60, lastmod="regenerated", validators="missing")
async def dates_that_follow_the_clock_cause_no_sweeps(run: Run) -> None:
    await run.start_and_settle()
    await sleep(60)
    run.reset_log()
    await sleep(200)
    assert not run.list_checked_posts()


@script(page_count=60, validators="missing")
async def dates_that_a_timer_renews_cause_only_one_complete_sweep(run: Run) -> None:
    await run.start_and_settle()
    run.date(*run.pages)
    await sleep(200)
    assert set(run.list_checked_posts()) == set(run.posts)
    await run.view(STYLESHEET)
    run.reset_log()
    for _ in range(4):
        run.date(*run.pages)
        await sleep(200)
    assert len(run.list_checked_posts()) <= 4 * 2 * 4
    assert await run.view(STYLESHEET) == HIT


@script(page_count=60, validators="missing")
async def each_build_that_changes_a_page_causes_a_complete_sweep(run: Run) -> None:
    await run.start_and_settle()
    for path in run.posts[-3:]:
        run.edit(path)
        run.date(*run.pages)
        await sleep(30)
        assert not run.list_old(run.posts)
        await sleep(120)


@script(page_count=24, sitemap="index", file_count=6, index_lastmod="constant", render_s=0.5)
async def all_files_of_a_small_index_are_read_at_each_probe(run: Run) -> None:
    await run.start_and_settle()
    for path in run.posts[:6]:
        await run.wait_for_probe()
        run.edit(path)
        run.date(path)
        await run.wait_for_probe()
        await sleep(2)
        assert not run.list_old(run.posts)
        await sleep(60)


@script(page_count=60, sitemap="index", file_count=20, validators="missing")
async def large_index_is_trusted_to_date_its_files(run: Run) -> None:
    await run.start_and_settle()
    await sleep(200)
    file_count = sum(url.path.startswith("/part-") for url in run.list_checks())
    assert file_count <= run.count_checks(SITEMAP) + 1
    for path in run.posts[3:20:8]:
        await run.wait_for_probe()
        run.edit(path)
        run.date(path)
        await run.wait_for_probe()
        await sleep(2)
        assert not run.list_old(run.posts)
        await sleep(60)
    run.unlist(run.posts[30])
    await sleep(22 * run.status["probe_interval_s"])
    assert run.status["sitemap_pages"] == 59, "the rotation finds a removal"


@script(**LARGE, sitemap="index", file_count=2)
async def edited_page_that_moves_to_another_file_is_checked(run: Run) -> None:
    await run.start_and_settle()
    await run.wait_for_probe()
    path = run.posts[-1]
    run.origin.file_numbers[path] = 1 - run.origin.file_numbers[path]
    run.edit(path)
    run.date(path)
    await sleep(55)
    assert not run.list_old(run.posts)


@script(page_count=30, sitemap="index", file_count=15, index_lastmod="missing", render_s=1.0)
async def status_names_an_index_that_is_too_slow_to_read(run: Run) -> None:
    await run.start_and_settle()
    assert run.status["delay_s"] is None
    assert "files of the sitemap" in run.status["delay_reason"]
    run.edit(run.posts[13])
    run.date(run.posts[13])
    await sleep(200)
    assert not run.list_old(run.posts)


@script(page_count=12, sitemap="index", file_count=3, validators="missing")
async def file_that_fails_keeps_its_entries_and_delays_no_other(run: Run) -> None:
    await run.start_and_settle()
    run.origin.failing["/part-0.xml"] = 500
    await sleep(120)
    assert not run.list_checked_posts()
    assert (run.status["sitemap"], run.status["sitemap_pages"]) == ("truncated", 12)
    run.edit(*run.pages[1:4:2])
    run.date(run.pages[1])
    await sleep(45)
    assert not run.list_old(run.posts)
    run.origin.failing.clear()
    await sleep(50)
    assert run.status["sitemap"] == "found"


@script(validators="constant")
async def constant_etag_does_not_hide_a_new_date(run: Run) -> None:
    await run.start_and_settle()
    run.edit(run.posts[0])
    run.date(run.posts[0])
    await sleep(25)
    assert not run.list_old(run.posts)


@script(page_count=1_000, render_s=0.002)
async def etag_of_a_large_sitemap_does_not_hide_a_new_date(run: Run) -> None:
    await run.start_and_settle()
    await sleep(60)
    assert not run.list_checked_posts()
    run.edit(run.posts[-1])
    run.date(run.posts[-1])
    await sleep(13)
    assert not run.list_old(run.posts)


@script()
async def pages_follow_the_rules_of_robots_txt(run: Run) -> None:
    first, second = run.posts[:2]
    _serve_robots(run, f"User-agent: *\nDisallow: {first}\n")
    await run.start_and_settle()
    assert not run.has_copy(first)
    assert [(each["url"], each["is_requested"]) for each in run.status["skipped"]] == [
        (BASE + first, False)
    ]
    assert (run.status["pages"], run.status["skipped_count"]) == (len(run.pages), 1)
    run.responses["/robots.txt"] = Response(500)
    await sleep(650)
    assert not run.has_copy(first), "the known rules apply after a server error"
    assert run.count_checks("/robots.txt") == 1
    _serve_robots(run, f"User-agent: *\nDisallow: {second}\n")
    await sleep(650)
    assert run.has_copy(first)
    assert [each["url"] for each in run.status["skipped"]] == [BASE + second]


@script(sitemap="none")
async def sitemap_is_found_through_robots_txt_and_a_redirect(run: Run) -> None:
    _serve_robots(run, f"Sitemap: {BASE}/old.xml\nSitemap: http://other.invalid/map.xml\n")
    run.responses["/old.xml"] = Response(302, location="/new.xml")
    run.responses["/new.xml"] = make_sitemap(run.pages)
    await run.start_and_settle()
    assert all(map(run.has_copy, run.pages))
    await sleep(100)
    assert not run.count_checks("/old.xml")
    assert {each.url.host for each in run.origin.checks} == {HOST}


@script(configured_sitemap="/chosen.xml")
async def configured_sitemap_replaces_the_usual_one(run: Run) -> None:
    run.responses["/chosen.xml"] = make_sitemap(run.pages[:4])
    await run.start_and_settle()
    assert [*filter(run.has_copy, run.pages)] == run.pages[:4]


@script(sitemap="none")
async def sitemap_that_appears_is_found_after_a_save_or_10_minutes(run: Run) -> None:
    await run.start_and_settle()
    assert run.status["sitemap"] == "missing"
    run.responses[SITEMAP] = make_sitemap(run.pages[:4])
    run.save()
    await sleep(20)
    assert (run.status["sitemap"], run.status["sitemap_pages"]) == ("found", 4)
    del run.responses[SITEMAP]
    await sleep(700)
    run.responses[SITEMAP] = make_sitemap(run.pages)
    await sleep(620)
    assert all(map(run.has_copy, run.pages))


@script(sitemap="none", validators="missing")
async def sitemap_is_found_where_the_front_page_redirects(run: Run) -> None:
    pages = ["/blog/", "/blog/first/"]
    run.edit(*pages)
    run.responses["/"] = Response(302, location="/blog/")
    run.responses["/blog/sitemap.xml"] = make_sitemap(pages)
    await run.start_and_settle()
    assert all(map(run.has_copy, pages))


@script(sitemap="none", validators="missing")
async def sitemap_is_found_in_the_directory_of_the_visitors(run: Run) -> None:
    pages = ["/blog/", "/blog/first/", "/blog/second/"]
    run.edit(*pages)
    run.responses["/blog/sitemap.xml"] = make_sitemap(pages)
    await run.start_and_settle()
    await run.make_popular(pages[1])
    await sleep(60)
    assert all(map(run.has_copy, pages))
    run.edit(pages[0], pages[2])
    await sleep(25)
    assert not run.list_old(pages), "the directory is the front page"


@script(page_count=12, sitemap="feed", validators="missing")
async def feed_replaces_a_missing_sitemap(run: Run) -> None:
    await run.start_and_settle()
    assert [*filter(run.has_copy, run.pages)] == run.pages[:10]
    assert "feed" in run.status["sitemap_detail"]
    run.edit(run.posts[3])
    run.date(run.posts[3])
    await sleep(25)
    assert not run.list_old(run.posts)


@script(sitemap="none")
async def entries_of_another_site_are_not_requested(run: Run) -> None:
    run.responses[SITEMAP] = make_sitemap(run.pages, "http://other.invalid")
    await run.start_and_settle()
    assert run.status["sitemap"] == "foreign"
    assert {each.url.host for each in run.origin.checks} == {HOST}


@script(has_wildcard_host=True)
async def wildcard_site_keeps_the_host_that_its_sitemap_names(run: Run) -> None:
    await run.start_and_settle()
    await run.view(Url("/", "localhost"))
    await sleep(30)
    assert all(map(run.has_copy, run.pages))
    run.reset_log()
    await run.make_popular(Url("/", "other.invalid"), 20)
    await sleep(30)
    await run.restart()
    run.reset_log()
    await sleep(30)
    assert run.count_checks(SITEMAP) and {url.host for url in run.list_checks()} >= {HOST}
    assert all(url.path == "/" for url in run.list_checks() if url.host != HOST)
