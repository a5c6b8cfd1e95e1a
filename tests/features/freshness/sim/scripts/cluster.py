"""The messages between nodes and regions, and what happens when some are lost."""

from __future__ import annotations

from asyncio import sleep

from neuro.features.freshness.status import add_checks
from tests.features.freshness.sim.origin import (
    Url,
)
from tests.features.freshness.sim.scripts.run import (
    FETCHED,
    HIT,
    SITEMAP,
    STYLESHEET,
    TAG_PAGE,
    Run,
    script,
)


async def _copy_everywhere(run: Run, urls: list[str] | list[Url]) -> None:
    for node in run.nodes.values():
        await run.view_all(urls, node)
    await sleep(2)


@script(node_count=3, ttl_s=60)
async def one_node_checks_and_all_serve_its_pages_after_their_ttl(run: Run) -> None:
    await run.start_and_settle()
    await _copy_everywhere(run, run.posts)
    await sleep(70)
    run.reset_log()
    for node, path in zip(run.nodes.values(), run.posts, strict=False):
        assert await run.view(path, node) == HIT
    await sleep(200)
    assert run.count_checks(SITEMAP) <= 200 / run.status["probe_interval_s"] + 1
    assert not run.list_checked_posts()


@script(node_count=3, has_translations=True)
async def changed_page_is_replaced_on_all_nodes_without_a_quorum(run: Run) -> None:
    await run.start_and_settle()
    await _copy_everywhere(run, run.posts)
    await sleep(60)
    run.world.is_log_stalled = True
    run.edit(*run.posts[:4])
    run.save(run.find_follower())
    await sleep(5)
    assert not run.list_old(run.posts)
    for path in run.posts[4:]:
        assert all(node.engine.find_copy(Url(path)) for node in run.nodes.values())


@script(node_count=3, noise="nonce")
async def ignored_difference_removes_the_copies_of_other_nodes(run: Run) -> None:
    await run.start_and_settle()
    await _copy_everywhere(run, run.posts)
    run.save()
    await sleep(5)
    for path in run.posts:
        assert sum(bool(node.engine.find_copy(Url(path))) for node in run.nodes.values()) == 1


@script(node_count=3)
async def evicted_page_is_replaced_on_the_other_nodes(run: Run) -> None:
    await run.start_and_settle()
    await _copy_everywhere(run, run.posts)
    for path in run.posts:
        owner = run.nodes[run.nodes[1].find_owner(Url(path).key) or 1]
        owner.engine.purge(Url(path).key)
        owner.slab.is_full = True
    run.edit(*run.posts)
    run.save()
    await sleep(5)
    assert not run.list_old(run.posts)


@script(node_count=3)
async def hint_is_repeated_until_it_reaches_the_watcher(run: Run) -> None:
    await run.start_and_settle()
    follower = run.find_follower()
    follower.is_isolated = True
    run.edit(run.posts[0])
    run.save(follower)
    await sleep(6)
    follower.is_isolated = False
    await sleep(10)
    assert not run.list_old(run.posts)


@script(node_count=3)
async def orders_and_cutoffs_are_repeated_until_they_arrive(run: Run) -> None:
    await run.start_and_settle()
    await _copy_everywhere(run, [*run.posts, STYLESHEET])
    run.world.is_log_stalled = True
    follower = run.find_follower()
    follower.is_isolated = True
    run.edit(*run.posts, STYLESHEET)
    run.save(run.find_watcher())
    await sleep(150)
    await run.wait_for_probe()
    follower.is_isolated = False
    await sleep(6)
    assert not run.list_old(run.posts)
    assert await run.view(STYLESHEET, follower) == FETCHED


@script(node_count=3, ttl_s=60, lastmod="missing")
async def change_that_a_visitor_finds_is_repeated_until_it_arrives(run: Run) -> None:
    await run.start_and_settle()
    await _copy_everywhere(run, run.posts)
    await sleep(70)
    await run.wait_for_probe()
    follower = run.find_follower()
    follower.is_isolated = True
    run.edit(*run.posts[:2])
    await run.view(run.posts[0], follower)
    await sleep(6)
    follower.is_isolated = False
    await sleep(10)
    assert not run.list_old(run.posts)


@script(node_count=3)
async def watcher_learns_of_views_and_editors_on_other_nodes(run: Run) -> None:
    await run.start_and_settle()
    follower = run.find_follower()
    for client in (2, 3):
        await run.view(TAG_PAGE, follower, client=client)
    await sleep(2)
    run.save(follower)
    await sleep(50)
    assert run.count_checks(TAG_PAGE)
    run.edit(run.posts[0])
    run.world.open_page(follower, run.posts[0], 1)
    await sleep(3)
    assert not run.list_old(run.posts)


@script(node_count=3, lastmod="missing")
async def next_watcher_sweeps_and_keeps_the_cutoffs_and_the_changes(run: Run) -> None:
    await run.start_and_settle()
    await _copy_everywhere(run, [*run.posts, STYLESHEET])
    run.edit(run.posts[0], STYLESHEET)
    run.save()
    await sleep(100)
    watcher, changes = run.find_watcher(), run.status["changes"]
    await watcher.stop(is_crash=True)
    watcher.slab.objects.clear()
    run.world.update_members()
    await sleep(100)
    assert changes and run.status["changes"] == changes
    assert await run.view(STYLESHEET, run.find_watcher()) == FETCHED
    assert all(map(run.has_copy, run.pages))
    watcher.disk.files.clear()
    await watcher.start()
    run.world.update_members()
    await sleep(10)
    assert run.find_watcher() is watcher
    assert run.status["changes"] == changes


@script(node_count=3, lastmod="missing")
async def save_that_a_failed_watcher_has_lost_is_found_by_a_sweep(run: Run) -> None:
    await run.start_and_settle()
    await _copy_everywhere(run, run.posts)
    watcher = run.find_watcher()
    run.edit(run.posts[0])
    await watcher.stop(is_crash=True)
    watcher.slab.objects.clear()
    run.world.update_members()
    await sleep(10)
    assert not run.list_old(run.posts)


@script(node_count=3, lastmod="missing")
async def save_that_another_failed_node_has_lost_is_found_by_a_sweep(run: Run) -> None:
    await run.start_and_settle()
    await _copy_everywhere(run, run.posts)
    follower = run.find_follower()
    run.edit(run.posts[0])
    await follower.stop(is_crash=True)
    follower.slab.objects.clear()
    run.world.update_members()
    await sleep(10)
    assert not run.list_old(run.posts)


@script(node_count=3)
async def end_of_a_partition_starts_a_sweep_of_all_nodes(run: Run) -> None:
    await run.start_and_settle()
    await _copy_everywhere(run, run.posts)
    run.world.is_log_stalled = True
    watcher, follower = run.find_watcher(), run.find_follower()
    follower.is_isolated = True
    run.world.update_members()
    await sleep(100)
    run.edit(*run.posts)
    run.save(watcher)
    await sleep(200)
    assert run.list_old(run.posts) == run.posts
    follower.is_isolated = False
    run.world.update_members()
    await sleep(10)
    assert not run.list_old(run.posts)


@script(node_count=3)
async def node_that_was_down_gets_the_cutoffs_and_the_purges(run: Run) -> None:
    await run.start_and_settle()
    await _copy_everywhere(run, [*run.posts, STYLESHEET, TAG_PAGE])
    follower = run.find_follower()
    await follower.stop()
    run.world.update_members()
    await sleep(100)
    run.edit(*run.posts, STYLESHEET, TAG_PAGE)
    run.save(run.find_watcher())
    await sleep(100)
    await follower.start()
    assert not run.list_old(run.posts)
    run.world.update_members()
    await sleep(3)
    assert await run.view_all([STYLESHEET, TAG_PAGE], follower) == {FETCHED}


@script(node_count=3)
async def page_is_checked_by_the_watcher_if_its_owner_does_not_respond(run: Run) -> None:
    await run.start_and_settle()
    watcher = run.find_watcher()
    await _copy_everywhere(run, run.posts)
    run.find_follower().is_isolated = True
    run.edit(*run.posts)
    run.save(watcher)
    await sleep(60)
    assert await run.view_all(run.posts, watcher) == {HIT}


@script(node_count=2, region_count=2)
async def hint_is_repeated_until_it_reaches_the_other_region(run: Run) -> None:
    await run.start_and_settle()
    await _copy_everywhere(run, [STYLESHEET])
    for outage_s in (0, 6):
        run.nodes[2].is_isolated = bool(outage_s)
        run.edit(STYLESHEET)
        run.save(run.nodes[1])
        await sleep(outage_s)
        run.nodes[2].is_isolated = False
        await sleep(50)
        assert await run.view(STYLESHEET, run.nodes[2]) == FETCHED
        await sleep(2)


@script(node_count=2, region_count=2, ttl_s=60, lastmod="missing")
async def change_that_one_region_finds_starts_a_sweep_in_the_other(run: Run) -> None:
    await run.start_and_settle()
    await run.view(STYLESHEET, run.nodes[2])
    run.edit(run.posts[0], STYLESHEET)
    await run.view(run.posts[0], run.nodes[1])
    await sleep(8)
    assert await run.view(run.posts[0], run.nodes[2]) == HIT
    assert await run.view(STYLESHEET, run.nodes[2]) == FETCHED
    await sleep(100)
    run.reset_log()
    await sleep(100)
    assert not run.list_checked_posts(), "the regions do not keep each other sweeping"


@script(node_count=2, region_count=2)
async def status_of_two_regions_adds_the_costs_and_shows_the_worse_state(run: Run) -> None:
    await run.start_and_settle()
    run.nodes[2].slab.is_full = True
    for path in ("/", run.posts[0]):
        run.nodes[2].engine.purge(Url(path).key)
    run.save()
    await sleep(10)
    good, bad = (node.read_status() for node in run.nodes.values())
    assert good and bad and good["state"] == "running"
    for total in (add_checks(good, bad), add_checks(bad, good)):
        assert (total["state"], total["delay_s"]) == ("cache_full", None)
        assert total["delay_reason"] == bad["delay_reason"]
        assert total["cached"] == len(run.pages) - 2
        assert abs(total["checks"] - len(run.origin.checks)) <= 2
        assert sorted(total["watchers"]) == [1, 2]
