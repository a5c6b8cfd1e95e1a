"""Browser test of the dashboard against a running node, covering an operator's first tasks.

All steps share one node and one browser because both take seconds to start.
"""

from __future__ import annotations

import asyncio
import re
import signal
import subprocess
import sys
from typing import TYPE_CHECKING

import pytest

from tests.nodes.node_process import DEADLINE_S, running_origin, served
from tests.web.browser import open_browser, open_page

if TYPE_CHECKING:
    from pathlib import Path

    from playwright.async_api import Page

    from tests.nodes.node_process import ServedNode

pytestmark = pytest.mark.slow


def make_link(node: ServedNode) -> str:
    """Return a login link from `neurocache ctl dashboard`."""
    args = ("ctl", "dashboard", "--admin", str(node.admin))
    command = [sys.executable, "-m", "neuro.cli.main", *args]
    return subprocess.run(command, capture_output=True, text=True, check=True).stdout.strip()


async def check_learning_pages(page: Page) -> None:
    """Check what an idle node shows about its policies."""
    await page.get_by_role("link", name="Prediction").click()
    await page.get_by_text("Active prefetch policy: baseline").wait_for()
    await page.get_by_role("link", name="Learning", exact=True).click()
    await page.get_by_text("No misses avoided yet").wait_for()
    policies = page.get_by_role("table", name="Learned policies")
    await policies.get_by_text("Fetch a predicted URL now?").wait_for()
    budgets = page.get_by_role("table", name="Staleness budgets")
    assert not await budgets.is_visible()
    await page.get_by_text("Policy details").click()
    await budgets.get_by_text("not set; projected for 1 in 1,000").wait_for()


@pytest.mark.needs("chromium")
async def test_an_operator_finds_what_is_needed(tmp_path: Path) -> None:
    with running_origin() as origin, served(tmp_path, "--origin", origin.url) as node:
        root, site = f"http://{node.admin}/", f"http://{node.edge}"
        for _ in range(5):
            assert node.get("/fresh")[0] == 200
        async with open_browser() as browser:
            page = await open_page(browser, root)
            errors: list[str] = []
            page.on("pageerror", lambda error: errors.append(str(error)))
            page.on(
                "console", lambda line: errors.append(line.text) if line.type == "error" else None
            )

            # Check health and hit ratio.
            await page.get_by_text("No active alerts").wait_for()
            await page.get_by_role("cell", name="80.0%").first.wait_for()

            await page.get_by_text("now 0/s").wait_for()
            tiles = page.locator(".tiles > div")
            await tiles.first.get_by_text(re.compile("^[1-5]$")).wait_for()  # from rounded rates
            assert "\N{EN DASH}" not in await tiles.filter(has_text="Latency p50").inner_text()

            # Explain the cache status of a request.
            await page.get_by_role("link", name="Explain").click()
            await page.get_by_role("table", name="Recent misses").get_by_text("/fresh").wait_for()
            await page.get_by_role("link", name="Requests").click()
            await page.get_by_label("Cache status").select_option("HIT")
            await page.get_by_text("ctl log --cache-status 'HIT'").wait_for()
            await page.get_by_label("Cache status").select_option("")
            await page.get_by_text("Waiting for requests").wait_for()
            await page.get_by_role("link", name="look up its URL").wait_for()
            line = page.get_by_role("link", name="/fresh").first
            async with asyncio.timeout(DEADLINE_S):
                while not await line.is_visible():  # the page may not be subscribed yet
                    node.get("/fresh")
                    await asyncio.sleep(0.5)
            await line.click()
            await page.get_by_text("The cached response is fresh").wait_for()
            await page.get_by_text("accept-encoding: identity", exact=True).wait_for()  # as sent

            # Find the active prefetch policy and the commands that add a second node.
            await check_learning_pages(page)
            await page.get_by_role("link", name="Cluster").click()
            await page.get_by_text("neurocache ctl members add 2").wait_for()
            await page.goto(f"{root}#/explain?url={site}/fresh")

            # Purging requires a login link.
            await page.get_by_role("link", name="Purge this URL").click()
            assert await page.get_by_role("button", name="Dry run").is_disabled()
            await page.goto(make_link(node))
            await page.goto(f"{root}#/purge?kind=urls&value={site}/fresh")
            await page.get_by_role("button", name="Dry run").click()
            await page.get_by_role("button", name="Purge 1 object").click()
            await page.get_by_text(re.compile("applied.*: 1 object")).wait_for()
            count = origin.request_count
            node.get("/fresh")
            assert origin.request_count == count + 1

            assert not errors

            # After the node stops, the page marks its data as old.
            node.signal(signal.SIGTERM)
            await page.get_by_text("old").first.wait_for()
