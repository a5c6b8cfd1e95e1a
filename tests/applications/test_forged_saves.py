"""Requests that only look like saves neither make visitors wait nor delay a real edit.

These tests run in real time and mostly wait. `pytest -rP` shows the measured times.
"""

from __future__ import annotations

import contextlib
import itertools
import threading
import time
from concurrent.futures import Future, ThreadPoolExecutor
from typing import TYPE_CHECKING

import pytest

from neuro.features.freshness.sending.budget import SAVED_S
from neuro.features.freshness.sending.prefetch_budget import CAPACITY_S_MIN, CLIENT_SHARE
from neuro.features.freshness.watching.saved_sites import SavedSite, save_sites
from tests.applications import editors
from tests.applications.deployment import HOST, Deployment, open_deployment
from tests.applications.editors import WORDPRESS, WORDPRESS_API, Change, log_in_to_wordpress
from tests.applications.scenario import Scenario

if TYPE_CHECKING:
    from collections.abc import Iterator

    import httpx

pytestmark = [pytest.mark.slow, pytest.mark.real_deadlines, pytest.mark.needs("nginx")]

ORIGIN_SHARE = 0.05
"""The budget of the recipes."""
FORGED_PER_S = 10
FORGED_PATHS = (
    "/?wc-ajax=add_to_cart",
    "/?vote=1",
    "/wp-admin/admin-ajax.php?action=heartbeat",
    "/wp-admin/post.php",
    f"{WORDPRESS_API}/posts/101",
)
LIVELY_PLUGIN = """<?php
// The front page and each tenth post show the votes, and all pages have random teasers.
if (isset($_GET['vote'])) { update_option('votes', get_option('votes') + 1); exit('counted'); }
if (isset($_GET['wc-ajax'])) exit('added');
add_action('wp_footer', function () {
    echo '<aside id="lively"><ul>';
    foreach (array_rand(range(0, 84), 3) as $n) echo "<li><a href='/story-$n/'>Story $n</a></li>";
    echo '</ul>';
    if (is_home() || get_the_ID() % 10 == 0) echo '<p>', (int) get_option('votes'), ' votes</p>';
    echo '</aside>';
});
// WordPress does this itself since version 6.5.
add_filter('wp_sitemaps_posts_entry',
    fn($entry, $post) => $entry + ['lastmod' => get_post_modified_time('c', true, $post)], 10, 2);
"""


def install_lively_wordpress(site: Deployment) -> None:
    editors.install_wordpress(site)
    site.write("www/wp-content/mu-plugins/lively.php", LIVELY_PLUGIN)


LIVELY_WORDPRESS = WORDPRESS._replace(
    install=install_lively_wordpress, volatile=f'{WORDPRESS.volatile}|<aside id="lively">.*</aside>'
)


@pytest.mark.parametrize("fill", [1.0, 0.5], ids=["first minutes", "after hours"])
def test_forged_requests_cause_no_waits_and_hide_no_edit(fill: float) -> None:
    """After hours, forged requests have spent half of the budget."""
    with open_deployment() as site:
        scenario = Scenario(site, LIVELY_WORDPRESS)
        data = site.cluster.make_directory(1) / "data"
        data.mkdir(mode=0o700)
        save_sites(data, {HOST: SavedSite(fill)})
        started_s = time.time()
        scenario.start()
        editor = log_in_to_wordpress(site.open_client())
        quiet_count = scenario.count_waits(lambda: browse(scenario))
        with send_forged_requests(site):
            wait_count = scenario.count_waits(lambda: browse(scenario))
            print(f"{wait_count} views waited with forged requests, and {quiet_count} without")
            scenario.expect(wait_count <= quiet_count, "forged requests have made views wait")
            editor.post(f"{WORDPRESS_API}/posts/121", json={"content": "New"})
            scenario.follow_page(Change("edit with a new lastmod", "/story-21/"))
            editor.post(f"{WORDPRESS_API}/posts/110", json={"content": "New"})
            scenario.follow_page(Change("edit of a page with votes, opened", "/story-10/", editor))
            editor.delete(f"{WORDPRESS_API}/posts/140")
            scenario.follow_page(Change("withdrawal", "/story-40/"))
            (tag,) = editor.get(f"{WORDPRESS_API}/tags?slug=tag1").json()
            editor.post(f"{WORDPRESS_API}/tags/{tag['id']}", json={"description": "New"})
            scenario.follow_page(Change("edit without a lastmod, opened", "/tag/tag1/", editor))
        check_budget(site, fill, started_s)
        assert not scenario.problems


def browse(scenario: Scenario) -> None:
    """View each listed page within about 30 seconds."""
    for path in scenario.listed:
        scenario.site.view(path)
        time.sleep(0.3)


def check_budget(site: Deployment, fill: float, started_s: float) -> None:
    """Compare the origin's log with the budget, which had the share `fill` at the start."""
    requests = site.list_origin_requests()
    checks = [each for each in requests if each.is_background]
    views = [each for each in requests if each.method == "GET" and not each.is_background]
    spent_s = sum(each.ended_s - each.started_s for each in checks)
    elapsed_s = time.time() - started_s
    income_s = ORIGIN_SHARE * elapsed_s
    prefetch_s = CAPACITY_S_MIN + CLIENT_SHARE * sum(v.ended_s - v.started_s for v in views)
    saved_s = fill * ORIGIN_SHARE * SAVED_S
    print(f"{len(checks)} checks took {spent_s:.0f} s of {elapsed_s:.0f} s")
    # Prefetches of other URLs may run in parallel.
    page_checks = [each for each in checks if each.path.startswith(("/story-", "/wp-sitemap"))]
    for earlier, later in itertools.pairwise(page_checks):
        assert later.started_s > earlier.ended_s - 0.01, "two checks at a time"
    assert spent_s <= saved_s + income_s + prefetch_s
    # All checks were charged, so the limit also holds when the savings are spent.
    checked_s = sum(each.ended_s - each.started_s for each in page_checks)
    assert site.read_checks()["budget_s"] <= saved_s + income_s - checked_s + 1


@contextlib.contextmanager
def send_forged_requests(site: Deployment) -> Iterator[None]:
    """Send write requests with an invented session and a cart."""
    client, stopped = site.open_client(), threading.Event()
    client.headers["cookie"] = "wordpress_logged_in_1=alice; woocommerce_cart_hash=1"

    def send() -> None:
        for path in itertools.cycle(FORGED_PATHS):
            if stopped.wait(max(0.0, started_s + len(sent) / FORGED_PER_S - time.monotonic())):
                return
            sent.append(pool.submit(client.post, path, data={"action": "heartbeat"}))

    sent: list[Future[httpx.Response]] = []
    started_s = time.monotonic()
    with ThreadPoolExecutor(8) as pool:
        sender = pool.submit(send)
        try:
            yield
        finally:
            stopped.set()
            sender.result()
            pool.shutdown(cancel_futures=True)
    statuses = [each.result().status_code for each in sent if not each.cancelled()]
    print(f"the origin has kept up with {len(statuses)} of {len(sent)} forged requests")
    assert {*statuses} == {200, 302, 401}
