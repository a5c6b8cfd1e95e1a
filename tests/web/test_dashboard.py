"""The dashboard in a real browser, in front of a real node: what an operator does in a first minute.

One node and one browser for all of it, because both take seconds to start.
"""

from __future__ import annotations

import asyncio
import re
import signal
import subprocess
import sys
from typing import TYPE_CHECKING

import pytest

from tests.nodes.serving import DEADLINE_S, running_origin, served
from tests.web.browser import open_browser, open_page

if TYPE_CHECKING:
    from pathlib import Path

    from tests.nodes.serving import ServedNode

pytestmark = pytest.mark.slow


def make_link(node: ServedNode) -> str:
    """What `neurocache ctl dashboard` prints."""
    words = ("ctl", "dashboard", "--admin", str(node.admin))
    command = [sys.executable, "-m", "neuro.cli.main", *words]
    return subprocess.run(command, capture_output=True, text=True, check=True).stdout.strip()


@pytest.mark.needs("chromium")
async def test_an_operator_finds_what_is_needed(tmp_path: Path) -> None:
    with running_origin() as origin, served(tmp_path, "--origin", origin.url) as node:
        root, site = f"http://{node.admin}/", f"http://{node.edge}"
        for _ in range(5):
            assert node.get("/fresh")[0] == 200
        async with open_browser() as browser:
            page = await open_page(browser, root)
            faults: list[str] = []
            page.on("pageerror", lambda error: faults.append(str(error)))
            page.on(
                "console", lambda line: faults.append(line.text) if line.type == "error" else None
            )

            # Is it healthy, and what is it worth?
            await page.get_by_text("Nothing needs attention").wait_for()
            await page.get_by_role("cell", name="80.0 %").first.wait_for()

            await page.get_by_text("now 0/s").wait_for()
            tiles = page.locator(".tiles > div")
            await tiles.first.get_by_text(re.compile("^[1-5]$")).wait_for()  # from rounded rates
            assert "\N{EN DASH}" not in await tiles.filter(has_text="Half answered").inner_text()

            # Why was it (not) a miss?
            await page.get_by_role("link", name="Explain").click()
            await page.get_by_role("table", name="The last misses").get_by_text("/fresh").wait_for()
            await page.get_by_role("link", name="Requests").click()
            await page.get_by_text("Waiting for a request").wait_for()
            await page.get_by_role("link", name="ask by its URL").wait_for()
            line = page.get_by_role("link", name="/fresh").first
            async with asyncio.timeout(DEADLINE_S):
                while not await line.is_visible():  # the page may be about to listen
                    node.get("/fresh")
                    await asyncio.sleep(0.5)
            await line.click()
            await page.get_by_text("The cached response is fresh").wait_for()
            await page.get_by_text("accept-encoding: identity", exact=True).wait_for()  # as it came

            # Who decides what is fetched ahead, and how does a second node join?
            await page.get_by_role("link", name="Prediction").click()
            await page.get_by_text("Who decides how much is fetched ahead: the rule").wait_for()
            await page.get_by_role("link", name="Learning", exact=True).click()
            await page.get_by_text("Nobody was spared a wait yet").wait_for()
            budgets = page.get_by_role("table", name="Expired copies")
            assert not await budgets.is_visible()
            await page.get_by_text("How it decides").click()
            await budgets.get_by_text("none; with 1 in 1,000").wait_for()
            await page.get_by_role("link", name="Cluster").click()
            await page.get_by_text("neurocache ctl members add 2").wait_for()
            await page.goto(f"{root}#/explain?url={site}/fresh")

            # How do I purge it? Only with a link from somebody who has the node's token.
            await page.get_by_role("link", name="Purge it").click()
            assert await page.get_by_role("button", name="Show what would go").is_disabled()
            await page.goto(make_link(node))
            await page.goto(f"{root}#/purge?kind=urls&value={site}/fresh")
            await page.get_by_role("button", name="Show what would go").click()
            await page.get_by_role("button", name="Purge 1 object").click()
            await page.get_by_text("is in force").wait_for()
            count = origin.request_count
            node.get("/fresh")
            assert origin.request_count == count + 1

            assert not faults

            # And when the node is gone, nothing old is taken for new.
            node.signal(signal.SIGTERM)
            await page.get_by_text("old").first.wait_for()
