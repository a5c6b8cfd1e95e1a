"""Browser test of the Traffic page, on a cluster that has restarted since the requests."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING

import pytest
from playwright.async_api import expect

from tests.support.cluster import Cluster
from tests.support.node_process import request, wait_until
from tests.support.revisions import (
    HOST,
    revision_cluster,
    site_table,
    start_with_revision,
)
from tests.web import browser as web

if TYPE_CHECKING:
    from pathlib import Path

    from playwright.async_api import Page

    from tests.support.node_process import ServedNode


CRAWLER, VISITOR = "127.0.0.66", "127.0.0.7"
RULES = '[[site.client]]\nuser_agents = ["Scanner"]\naction = "deny"\n'


def send_traffic(cluster: Cluster) -> None:
    responses = cluster.origin.responses
    responses[b"/search"] = lambda each: each.respond(b"", status=b"500 Error")
    cookie = b"Cache-Control: max-age=60", b"Set-Cookie: theme=dark"
    responses[b"/news"] = lambda each: each.respond(b"news", *cookie)
    for node in cluster.nodes.values():
        for path, client, agent, status in (
            *[("/news", VISITOR, "Firefox", 200)] * 3,
            ("/private", VISITOR, "Firefox", 200),
            ("/", CRAWLER, "Scanner", 403),
            *[("/search", CRAWLER, "<b>GreedyBot</b>", 500)] * 3,
            ("/search", VISITOR, "Firefox", 500),
        ):
            headers = {"Host": HOST, "User-Agent": agent}
            assert request(node.edge, "GET", path, headers=headers, client=client)[0] == status


async def expect_rows(page: Page, table: str, *patterns: str) -> None:
    rows = page.get_by_role("table", name=table, exact=True).locator("tbody tr")
    await expect(rows).to_have_text([re.compile(each, re.DOTALL) for each in patterns])


async def compare_totals(page: Page, cluster: Cluster) -> None:
    """The page reports the requests that the origin has received from all three nodes."""
    received = sum(cluster.origin.request_counts.values())
    totals = re.compile(rf"Background requests0of {received} origin requests")
    await expect(page.get_by_role("main")).to_contain_text(totals)


def has_common_point(node: ServedNode) -> bool:
    """Whether the histories of all three nodes have a point for the same 5 s."""
    nodes = node.get_private_json("/api/v1/history")["nodes"]
    times = [{point[0] for point in each["points"]} for each in nodes]
    return len(times) == 3 and bool(set.intersection(*times))


@pytest.mark.slow
@pytest.mark.needs("chromium")
@pytest.mark.real_deadlines
async def test_history_explains_errors_and_misses_after_a_restart(tmp_path: Path) -> None:
    with revision_cluster(tmp_path, 3) as cluster:
        start_with_revision(cluster, site_table(cluster.origin, RULES))
        send_traffic(cluster)
        for node in cluster.nodes.values():
            node.replace_worker()
        first = cluster.nodes[1]
        wait_until(
            lambda: first.get_private_json("/api/v1/requests")["requests"] == 12, "all nodes"
        )
        assert first.get_private_json(f"/api/v1/requests?site={HOST}&node=2")["requests"] == 4
        assert first.get_private_json("/api/v1/requests?site=other")["requests"] == 0
        assert first.get_private_json(f"/api/v1/latency?site={HOST}")["p50_s"] > 0
        wait_until(lambda: has_common_point(first), "the charts have a point of all nodes")
        async with web.open_browser() as browser:
            page = await web.open_page(browser, web.make_login_link(first, "--read-only"))
            await page.goto(f"http://{first.admin}/#/traffic?range=day")
            errors = web.collect_errors(page)
            await page.get_by_text(re.compile(r"^p99 \d")).wait_for()
            await compare_totals(page, cluster)
            await page.get_by_text("27 requests, estimated").wait_for()
            await page.get_by_role("link", name="Server errors").click()
            await page.get_by_label("Site", exact=True).select_option(HOST)
            await expect_rows(page, "Top clients", f"^{CRAWLER}975", f"^{VISITOR}325")
            assert not await web.find_accessibility_violations(page)
            await page.get_by_role("link", name=CRAWLER).click()
            await page.get_by_role("table", name="Busiest hours").get_by_role("link").first.click()
            await page.get_by_text("in the hour after").wait_for()
            await expect_rows(page, "Top User-Agents", "<b>GreedyBot</b>")
            await expect_rows(page, "Top URLs", "/search")
            await page.get_by_role("link", name="Clear filters").click()
            await page.get_by_role("link", name=VISITOR).wait_for()

            await page.get_by_role("link", name="Misses", exact=True).click()
            fix = r'set-cookie:theme.*/news9.*path = \["/news"\].*remove = \["Set-Cookie"\]'
            await expect_rows(page, "Misses by reason", fix, "/private3.*Cache-Control")
            assert not await web.find_accessibility_violations(page)
            await page.get_by_role("link", name="/news").first.click()
            await page.get_by_role("region", name="Cache decision", exact=True).wait_for()
            await page.go_back()

            cluster.kill(3)
            await page.get_by_role("link", name="Client errors").click()
            await page.get_by_text("The history of node 3 is incomplete").wait_for()
            await expect_rows(page, "Status codes", "^403 client-denied2")
            assert not errors
