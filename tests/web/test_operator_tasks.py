"""Browser test of an operator's tasks on a cluster of three nodes, one of which has died.

The steps share one cluster and one browser because both take seconds to start. The first steps run
while the dead node's lease expires.
"""

from __future__ import annotations

import asyncio
import re
from typing import TYPE_CHECKING

import pytest
from playwright.async_api import expect

from tests.support.cluster import Cluster
from tests.support.node_process import DEADLINE_S, request, wait_until
from tests.support.revisions import (
    HOST,
    get_page,
    revision_cluster,
    site_table,
    start_with_revision,
)
from tests.web import browser as web

if TYPE_CHECKING:
    from pathlib import Path

    from playwright.async_api import Page

    from tests.support.node_process import ServedNode

pytestmark = pytest.mark.slow

ABUSIVE, INNOCENT = "127.0.0.66", "127.0.0.7"


def get_status(node: ServedNode, client: str) -> int:
    return request(node.edge, "GET", "/a", headers={"Host": HOST}, client=client)[0]


def wait_for_status(cluster: Cluster, client: str, status: int) -> None:
    nodes = cluster.nodes.values()
    wait_until(lambda: all(get_status(node, client) == status for node in nodes), str(status))


async def explain_uncached_page(page: Page) -> None:
    await web.navigate(page, "Cache")
    await page.get_by_label("URL", exact=True).fill(f"{HOST}/private")
    await page.get_by_role("button", name="Explain").click()
    decision = page.get_by_role("region", name="Cache decision", exact=True)
    await expect(decision).to_contain_text(
        re.compile("earlier request was not cacheable: .*private")
    )
    await expect(decision).to_contain_text("response-header:cache-control")
    assert not await web.find_accessibility_violations(page)


async def check_every_page(page: Page, root: str) -> None:
    """Check every page on a phone in dark mode. Other steps check the wide, light layout."""
    async for view in web.walk(page, root, web.PAGES, [(390, "dark")]):
        assert not await web.find_accessibility_violations(page), view
    link = page.get_by_role("link", name="Learning")
    await expect(link).to_be_hidden()
    await page.get_by_role("button", name="Menu").click()
    await link.click()
    await page.set_viewport_size({"width": 1_440, "height": 900})
    await page.emulate_media(color_scheme="light")
    await page.get_by_role("table", name="Recent GPT-2 predictions").wait_for()
    await page.get_by_text("Policy details").click()
    await page.get_by_role("table", name="learned online").get_by_text("projected").wait_for()
    savings = page.get_by_role("table", name="PPO decisions")
    await savings.get_by_text("no site has a staleness budget").wait_for()
    await page.get_by_text("Prediction details").click()
    await page.get_by_role("table", name="Automatic training").get_by_text("GPT-2").first.wait_for()
    await page.get_by_text("not set; projected for 1 in 1,000").wait_for()


async def find_dead_node(page: Page, leader: int, dead: int) -> None:
    await web.navigate(page, "Overview")
    alerts = page.get_by_role("region", name="Alerts").get_by_role("listitem")
    await alerts.filter(has_text=f"node {dead} is down").get_by_role("link").click()
    await page.get_by_role("heading", level=1, name="Cluster").wait_for()
    rows = page.get_by_role("table", name="Nodes").locator("tbody tr")
    await expect(rows.nth(dead - 1)).to_contain_text(re.compile("down.*no reply"))
    await expect(rows.nth(leader - 1)).to_contain_text(re.compile(r"up.*\d\s[µm]s"))
    await expect(page.get_by_role("button", name=f"Make leader: node {dead}")).to_have_count(0)
    await page.get_by_role("img", name=f"node {dead} is down").wait_for()
    assert not await web.find_accessibility_violations(page)


async def block_abusive_client(page: Page, cluster: Cluster, other: ServedNode) -> None:
    """The client sends its requests to a node other than the one that serves the dashboard."""
    await web.navigate(page, "Traffic")
    await page.get_by_role("table", name="Misses avoided").get_by_text("Refresh-ahead").wait_for()
    await page.get_by_text("Live requests").click()
    await page.get_by_text("is not included").wait_for()
    live = page.get_by_role("table", name="Live requests").get_by_role("cell", name=ABUSIVE)
    clients = page.get_by_role("table", name="Top clients").get_by_role("rowheader")
    async with asyncio.timeout(DEADLINE_S):
        while (await clients.all_inner_texts())[:1] != [ABUSIVE] or not await live.count():
            for client in (ABUSIVE, ABUSIVE, ABUSIVE, INNOCENT):
                assert get_status(other, client) == 200
            await asyncio.sleep(0.2)
    await page.get_by_role("button", name=f"Block {ABUSIVE}").click()
    await page.get_by_label("Block its whole network").check()
    await page.get_by_text('+networks = ["127.0.0.0/24"]').wait_for()
    await page.get_by_label("Block its whole network").uncheck()
    await page.get_by_text(f'+networks = ["{ABUSIVE}"]').wait_for()
    assert not await web.find_accessibility_violations(page)
    await page.get_by_role("button", name="Block on all nodes").click()
    await page.get_by_text(f"Pushed a revision that blocks {ABUSIVE}").wait_for()
    wait_for_status(cluster, ABUSIVE, 403)
    assert get_status(other, INNOCENT) == 200


async def roll_back(page: Page, cluster: Cluster) -> None:
    await web.navigate(page, "Configuration")
    await page.get_by_role("button", name="Roll back to 1").click()
    await page.get_by_text(f'-networks = ["{ABUSIVE}"]').wait_for()
    await page.get_by_role("button", name="Roll back now").click()
    await page.get_by_text("Revision 3 is active on 2 of 3 nodes").wait_for()
    wait_for_status(cluster, ABUSIVE, 200)


async def see_inline_error(page: Page) -> None:
    await web.navigate(page, "Configuration")
    await page.get_by_role("textbox", name="Cluster configuration").press("Control+End")
    await page.keyboard.insert_text("wrong = 1")
    await expect(page.get_by_role("alert")).to_contain_text("Line 4: unknown key")
    await expect(page.locator(".cm-lintRange-error")).to_contain_text(["wrong"])
    await page.get_by_role("button", name="Discard").click()
    await expect(page.get_by_role("alert")).to_have_count(0)


async def add_site_with_canary(page: Page, cluster: Cluster) -> None:
    await page.get_by_text("Based on revision 3").wait_for()
    await page.get_by_role("textbox", name="Cluster configuration").press("Control+End")
    await page.keyboard.insert_text(site_table(cluster.origin, host="new.test"))
    await page.get_by_text('+hosts = ["new.test"]').wait_for()
    await page.get_by_label("Canary phase").select_option("10 minutes")
    await page.get_by_role("button", name="Push to all nodes").click()
    await page.get_by_role("progressbar", name="of 600 s").wait_for()
    await page.get_by_role("button", name="Abort").click()
    await page.get_by_role("button", name="Abort rollout").click()
    await page.get_by_text("Revision 4 was aborted").wait_for()


@pytest.mark.needs("chromium")
@pytest.mark.real_deadlines
async def test_an_operator_handles_an_incident_with_the_dashboard_alone(tmp_path: Path) -> None:
    with revision_cluster(tmp_path, 3) as cluster:
        start_with_revision(cluster, site_table(cluster.origin))
        leader = cluster.nodes[1].get_json("/api/v1/status")[1]["store"]["leader"]
        follower, dead = sorted(cluster.nodes.keys() - {leader})
        for _ in range(2):  # The first request may go through the key's owner.
            assert get_page(cluster, follower, "/private")[0] == 200
        link = web.make_login_link(cluster.nodes[follower])
        cluster.kill(dead)
        async with web.open_browser() as browser:
            page = await web.open_page(browser, link)
            errors = web.collect_errors(page)
            await explain_uncached_page(page)
            await see_inline_error(page)
            await check_every_page(page, link.partition("#")[0])
            await find_dead_node(page, leader, dead)
            await block_abusive_client(page, cluster, cluster.nodes[leader])
            await roll_back(page, cluster)
            await add_site_with_canary(page, cluster)
            assert not errors
