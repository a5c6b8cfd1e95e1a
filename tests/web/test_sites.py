"""Browser test of the Sites page and of the site selector, which filters every page."""

from __future__ import annotations

import asyncio
import contextlib
from typing import TYPE_CHECKING

import pytest
from playwright.async_api import expect

from neuro.admin.cache_inspection_routes import TOP_COUNT
from neuro.cli.main import main
from tests.nodes.node_process import DEADLINE_S, ServedNode, request, served
from tests.rollout.cluster_fixture import running_origin
from tests.web.browser import find_accessibility_violations, open_browser, open_page

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from playwright.async_api import Locator

pytestmark = pytest.mark.slow

SHOP = """[[site]]
name = "shop"
hosts = ["b.test", "www.b.test", "*.img.test"]
origins = ["http://127.0.0.1:{port}"]
"""
SHOP_HOSTS = ("b.test", "www.b.test", "x.img.test")
OTHER = "ab.test"  # contains the shop's first host as a substring


@contextlib.contextmanager
def two_sites(directory: Path) -> Iterator[tuple[ServedNode, int]]:
    """Yield the node and the shop's origin port. The other site's URLs overflow the top list."""
    with running_origin() as origin, running_origin() as shop:
        port = shop.server_address[1]
        (directory / "neurocache.toml").write_text(origin.site(host=OTHER) + SHOP.format(port=port))
        with served(directory, "--no-cluster", "--no-prediction") as node:
            for host in SHOP_HOSTS * 2:
                request(node.edge, "GET", "/page", headers={"Host": host})
            for turn in range(3 * (TOP_COUNT + 1)):
                request(node.edge, "GET", f"/b.test/{turn // 3}", headers={"Host": OTHER})
            yield node, port


async def wait_for_shop(table: Locator) -> None:
    """Wait until the table lists every host of the shop, and check that it omits the other site."""
    for host in SHOP_HOSTS:
        await table.get_by_role("link", name=f"{host}/page", exact=True).first.wait_for()
    assert OTHER not in await table.inner_text()


@pytest.mark.needs("chromium")
async def test_a_site_that_is_chosen_goes_along_from_page_to_page(tmp_path: Path) -> None:
    with two_sites(tmp_path) as (node, port):
        async with open_browser() as browser:
            page = await open_page(browser, f"http://{node.admin}/")

            async def go(title: str) -> None:
                await page.get_by_role("navigation").get_by_role("link", name=title).click()

            requests = page.locator(".tiles > div").first
            await page.get_by_role("heading", name="All sites on all nodes").wait_for()
            await requests.get_by_text("69", exact=True).wait_for()
            await page.get_by_role("button", name="year").click()
            await page.get_by_role("heading", name="Requests per month").wait_for()
            assert await find_accessibility_violations(page) == []

            await page.get_by_role("link", name="shop").click()
            await requests.get_by_text("6", exact=True).wait_for()
            await go("Overview")
            await page.get_by_role("heading", name="shop on node 1").wait_for()
            await requests.get_by_text("6", exact=True).wait_for()
            await wait_for_shop(page.get_by_role("table", name="Top cached URLs"))
            origins = page.get_by_role("table", name="Origins, health").get_by_role("rowheader")
            await expect(origins).to_have_text([f"127.0.0.1:{port}"], timeout=1_000 * DEADLINE_S)

            await go("Objects")
            await wait_for_shop(page.get_by_role("table", name="3 objects"))
            await page.get_by_role("link", name="x.img.test/page").click()  # links keep the site
            await page.get_by_role("region", name="Cache decision", exact=True).wait_for()
            await go("Purge")
            await page.get_by_text("ctl purge --host 'b.test' --host 'www.b.test'").wait_for()
            await page.get_by_text("Everything (all sites)").wait_for()
            await go("Settings")
            await page.get_by_text("Not limited to shop").wait_for()

            await go("Requests")
            await page.get_by_text("neurocache ctl log --site 'shop'").wait_for()
            log = page.get_by_role("table", name="Newest first")
            async with asyncio.timeout(DEADLINE_S):
                while await log.get_by_role("link", name="/page").count() < 2 * len(SHOP_HOSTS):
                    for host in (OTHER, *SHOP_HOSTS):  # the page may not be subscribed yet
                        request(node.edge, "GET", "/page", headers={"Host": host})
                    await asyncio.sleep(0.3)
            await wait_for_shop(log)

            await go("Explain")
            await wait_for_shop(page.get_by_role("table", name="Recent misses"))
            await page.get_by_role("combobox", name="Site").select_option(OTHER)
            await page.get_by_role("link", name=f"{OTHER}/b.test/{TOP_COUNT}").first.wait_for()
            await page.get_by_label("URL", exact=True).fill("/new")
            await page.get_by_role("button", name="Explain").click()
            await page.get_by_text(f"ctl explain 'http://{OTHER}/new'").wait_for()

        command = ["ctl", "objects", "--admin", str(node.admin), "--timeout", "60s", "--site"]
        assert main([*command, "shop"]) == 0
        assert main([*command, "b.test"]) != 0  # a host is not a site name
