"""Browser test of the dashboard on one node with two sites: the selectors, explain and purge."""

from __future__ import annotations

import asyncio
import contextlib
import re
import signal
from typing import TYPE_CHECKING

import pytest
from playwright.async_api import expect

from neuro.cli.main import main
from neuro.server.admin.cache_inspection_routes import TOP_COUNT
from tests.support.node_process import DEADLINE_S, ServedNode, request, served
from tests.support.recording_origin import RecordingOrigin
from tests.support.revisions import running_origin, site_table
from tests.web import browser as web

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from playwright.async_api import Locator, Page

pytestmark = pytest.mark.slow

SHOP = """[[site]]
name = "shop"
hosts = ["b.test", "www.b.test", "*.img.test"]
origins = ["http://127.0.0.1:{port}"]
"""
SHOP_HOSTS = ("b.test", "www.b.test", "x.img.test")
OTHER = "ab.test"  # contains the shop's first host as a substring
HAS_LOADED_EDITORS = """() => ["toml_editor", "schema_form"].every(
    (part) => performance.getEntriesByType("resource").some(({ name }) => name.includes(part)))"""


@contextlib.contextmanager
def two_sites(directory: Path) -> Iterator[tuple[ServedNode, RecordingOrigin]]:
    """Yield the node and the shop's origin. The other site's URLs overflow the top list."""
    with running_origin() as origin, running_origin() as shop:
        text = site_table(origin, host=OTHER) + SHOP.format(port=shop.port)
        (directory / "neurocache.toml").write_text(text)
        with served(directory, "--no-cluster", "--set", "prediction.enabled=false") as node:
            for host in SHOP_HOSTS * 2:
                request(node.edge, "GET", "/page", headers={"Host": host})
            for turn in range(3 * (TOP_COUNT + 1)):
                request(node.edge, "GET", f"/b.test/{turn // 3}", headers={"Host": OTHER})
            yield node, shop


async def wait_for_shop(table: Locator) -> None:
    """Wait until the table lists every host of the shop, and check that it omits the other site."""
    for host in SHOP_HOSTS:
        await table.get_by_role("link", name=f"{host}/page", exact=True).first.wait_for()
    assert OTHER not in await table.inner_text()


async def select_shop(page: Page) -> None:
    requests, hits = (page.locator(".tiles > div > dd:not(.note)").nth(n) for n in (0, 1))
    await web.navigate(page, "Traffic")
    await expect(requests).to_have_text("69")
    await page.get_by_label("Time range").select_option("Last 5 minutes")
    await expect(page.get_by_label("Site", exact=True)).to_be_enabled()
    await page.get_by_label("Time range").select_option("Last 12 months")
    await page.get_by_role("link", name="shop", exact=True).click()
    await expect(requests).to_have_text("6")
    await expect(hits).to_have_text("50.0%")


async def check_pages_of_shop(page: Page, shop: RecordingOrigin) -> None:
    origins = page.get_by_role("table", name="Origin health").get_by_role("rowheader")
    await expect(origins).to_have_text([f"http://127.0.0.1:{shop.port}shop"])
    await expect(page.get_by_label("Time range")).to_have_value("year")
    await web.navigate(page, "Overview")
    await page.get_by_role("link", name="All sites").click()
    sites = page.locator(".site-summary").get_by_role("heading", level=2)
    await expect(sites).to_have_text([OTHER, "shop"])
    await page.get_by_label("Search").fill("IMG.test")
    await expect(sites).to_have_text(["shop"])
    await page.get_by_text("no recipe and no background checks").wait_for()
    await page.get_by_role("link", name="shop").click()
    await page.get_by_text("This node has no revisions").wait_for()
    await web.navigate(page, "Learning")
    await page.get_by_text("Prediction is disabled").wait_for()
    await web.navigate(page, "Configuration")
    await page.get_by_role("table", name="settings are set").get_by_text("b.test").first.wait_for()
    await expect(page.get_by_role("group", name="Scope")).to_have_text("All sites · Current state")
    await web.navigate(page, "Cache")
    await wait_for_shop(page.get_by_role("table", name="Recent misses"))
    await page.get_by_role("link", name="Objects").click()
    await wait_for_shop(page.get_by_role("table", name="3 objects"))
    assert not await web.find_accessibility_violations(page)
    await page.get_by_role("link", name="Purge").click()
    await page.get_by_text("ctl purge --host 'b.test' --host 'www.b.test'").wait_for()
    await page.get_by_text("Everything (all sites)").wait_for()


async def explain_live_request(page: Page, node: ServedNode) -> None:
    await web.navigate(page, "Traffic")
    await wait_for_shop(page.get_by_role("table", name="Top URLs", exact=True))
    await page.get_by_text("Live requests").click()
    await page.get_by_label("Cache status").select_option("HIT")
    await page.get_by_text("ctl log --site 'shop' --cache-status 'HIT'").wait_for()
    log = page.get_by_role("table", name="Live requests")
    async with asyncio.timeout(DEADLINE_S):
        while await log.get_by_role("link", name="/page").count() < 2 * len(SHOP_HOSTS):
            for host in (OTHER, *SHOP_HOSTS):  # the page may not be subscribed yet
                request(node.edge, "GET", "/page", headers={"Host": host})
            await asyncio.sleep(0.2)
    await wait_for_shop(log)
    await log.get_by_role("link", name="www.b.test/page").last.click()
    await page.get_by_text("The cached response is fresh").wait_for()
    await page.get_by_text("accept-encoding: identity", exact=True).wait_for()  # as sent


async def purge_after_login(page: Page, node: ServedNode, shop: RecordingOrigin) -> None:
    await page.get_by_role("link", name="Purge this URL").click()
    await expect(page.get_by_role("button", name="Dry run")).to_be_disabled()
    url = page.url
    await page.goto(web.make_login_link(node))
    await page.get_by_role("heading", level=1, name="Overview").wait_for()
    await page.wait_for_url("**/#/")
    await page.goto(url)
    await page.get_by_role("button", name="Dry run").click()
    await page.get_by_role("button", name="Purge 1 object").click()
    await page.get_by_text(re.compile("applied.*: 1 object")).wait_for()
    count = shop.request_counts["/page"]
    request(node.edge, "GET", "/page", headers={"Host": "www.b.test"})
    assert shop.request_counts["/page"] == count + 1
    await page.goto(f"http://{node.admin}/#/cache?tab=purge")  # Under "All sites".
    await page.get_by_label("One per line").fill("/page")
    await page.get_by_role("button", name="Dry run").click()
    await page.get_by_role("button", name=f"Purge {len(SHOP_HOSTS) + 1} objects").wait_for()


@pytest.mark.needs("chromium")
@pytest.mark.real_deadlines
async def test_the_selected_site_applies_to_every_page(tmp_path: Path) -> None:
    with two_sites(tmp_path) as (node, shop):
        async with web.open_browser() as browser:
            page = await web.open_page(browser, web.make_login_link(node, "--read-only"))
            errors = web.collect_errors(page)
            await select_shop(page)
            await check_pages_of_shop(page, shop)
            await explain_live_request(page, node)
            await purge_after_login(page, node, shop)

            await web.navigate(page, "Cache")
            await page.get_by_label("Site", exact=True).select_option(OTHER)
            await page.get_by_role("link", name=f"{OTHER}/b.test/{TOP_COUNT}").first.wait_for()
            await page.get_by_label("URL", exact=True).fill("/new")
            await page.get_by_role("button", name="Explain").click()
            await page.get_by_text(f"ctl explain 'http://{OTHER}/new'").wait_for()
            assert not errors

            command = [
                "ctl",
                "site",
                "objects",
                "--admin",
                str(node.admin),
                "--timeout",
                "60s",
                "--site",
            ]
            assert main([*command, "shop"]) == 0
            assert main([*command, "b.test"]) != 0  # a host is not a site name

            node.signal(signal.SIGKILL)
            await page.get_by_text("disconnected").wait_for()


@pytest.mark.needs("chromium")
@pytest.mark.real_deadlines
async def test_policy_without_an_update_is_not_shown_as_learned(tmp_path: Path) -> None:
    with running_origin() as origin:
        (tmp_path / "neurocache.toml").write_text(site_table(origin, host=OTHER))
        with served(tmp_path, "--no-cluster") as node:
            async with web.open_browser() as browser:
                page = await web.open_page(browser, web.make_login_link(node, "--read-only"))
                await web.navigate(page, "Learning")
                savings = page.get_by_role("table", name="PPO decisions")
                row = savings.get_by_role("row", name="Refresh-ahead")
                await expect(row).to_contain_text(re.compile("Not trained yet.*fixed rule"))
                await page.get_by_text("Policy details").click()
                rewards = page.get_by_role("table", name="Rewards of the policies")
                await expect(rewards.get_by_role("row", name="Refresh")).to_contain_text(
                    "untrained"
                )


@pytest.mark.needs("chromium")
async def test_open_dashboard_recovers_from_an_outage_without_a_reload(tmp_path: Path) -> None:
    """A reload would discard unsaved input, and an upgrade renames the dashboard's files."""
    with running_origin() as origin:
        (tmp_path / "neurocache.toml").write_text(site_table(origin, host=OTHER))
        with served(tmp_path) as node:
            async with web.open_browser() as browser:
                page = await web.open_page(browser, web.make_login_link(node))
                errors = web.collect_errors(page)
                await page.wait_for_function(HAS_LOADED_EDITORS)
                await page.route("**/assets/*.js", lambda route: route.abort())
                await page.route("**/api/v1/config/schema", lambda route: route.abort())
                await page.get_by_role("link", name=OTHER, exact=True).first.click()
                await page.get_by_role("alert").first.wait_for()

                await page.unroute("**/api/v1/config/schema")
                await page.get_by_role("link", name="TTLs").click()
                await page.locator(".site-form").get_by_role("textbox").first.wait_for()
                await web.navigate(page, "Configuration")
                await page.locator(".cm-content").wait_for()
                assert not errors


@pytest.mark.needs("chromium")
async def test_editor_that_fails_to_load_offers_a_reload(tmp_path: Path) -> None:
    with running_origin() as origin:
        (tmp_path / "neurocache.toml").write_text(site_table(origin, host=OTHER))
        with served(tmp_path) as node:
            async with web.open_browser() as browser:
                page = await web.open_page(browser, web.make_login_link(node))
                await web.navigate(page, "Configuration")
                await page.route("**/assets/toml_editor-*.js", lambda route: route.abort())
                await page.reload()
                await page.get_by_text("could not be loaded").wait_for()
                await page.locator(".badge.live").wait_for()

                await page.unroute("**/assets/toml_editor-*.js")
                await web.press(page, "Reload")
                await page.locator(".cm-content").wait_for()
