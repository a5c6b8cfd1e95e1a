"""Retakes the screenshots and the README's animation in docs/pictures, from one run of the demo.

Run it with `python -m tests.web.pictures`, after `make setup torch`. It takes about 6 minutes.
"""

from __future__ import annotations

import asyncio
import re
import tempfile
import time
from pathlib import Path
from typing import TYPE_CHECKING

from tests.support.demo import RunningDemo, running_demo
from tests.support.program import SOURCES
from tests.support.repository import ROOT
from tests.web import browser as web
from tests.web.recording import Recording

if TYPE_CHECKING:
    from playwright.async_api import Page

PICTURES = ROOT / "docs" / "pictures"
TRAFFIC_S = 270
"""By then, an idle host has fine-tuned GPT-2."""
SHOW_DEFAULT_DIRECTORY = """(temporary) => {
  const texts = document.createTreeWalker(document.body, NodeFilter.SHOW_TEXT);
  for (let text; (text = texts.nextNode()); ) {
    if (text.data.includes(temporary)) text.data = text.data.replace(temporary, "~/.local/state");
  }
}"""


async def save(page: Page, name: str, last: str = "main > :last-child") -> None:
    """Save the page down to the first element that matches `last`, or to the end of the window."""
    await asyncio.sleep(web.SETTLE_S)
    box = await page.locator(last).first.bounding_box()
    assert box is not None
    await page.set_viewport_size(
        {"width": 1_440, "height": min(1_100, int(box["y"] + box["height"]) + 15)}
    )
    await page.screenshot(path=PICTURES / f"{name}.png")
    await page.set_viewport_size({"width": 1_440, "height": 1_000})


async def take_pictures(demo: RunningDemo) -> None:
    async with web.open_browser() as browser:
        started_s, recording = time.monotonic(), Recording(browser, demo)
        page = await web.open_page(browser, demo.login_link)  # The link expires after 5 minutes.
        await recording.record_race()  # This takes a minute, after which all pages are cached.
        await recording.record_click()
        await demo.deploy(await browser.new_page())
        await asyncio.sleep(started_s + TRAFFIC_S - time.monotonic())
        status = demo.read("status")
        await page.get_by_text("Waiting time saved").wait_for()
        await save(page, "overview")
        await page.locator(".site-summary h2 a").click()
        await recording.record_edit()
        await page.get_by_text("1 page: the front page").wait_for()
        await save(page, "site", ".columns")
        await page.get_by_role("link", name="All sites").click()
        await web.navigate(page, "Learning")
        await save(page, "learning", ".columns")
        await web.navigate(page, "Traffic")
        await save(page, "traffic", ".columns")

        await page.goto(f"http://localhost:{demo.dashboard}/#/overview?add=1")
        await page.get_by_role("textbox").nth(0).fill("www.example.org")
        await page.get_by_role("textbox").nth(1).fill(status["origins"][0]["url"])
        await page.get_by_label("Site test").wait_for()
        await save(page, "sites")

        await web.navigate(page, "Configuration")
        await page.get_by_role("textbox", name="Cluster configuration").press("Control+End")
        await page.keyboard.insert_text('\n[[site.ttl]]\npath = ["/*.png"]\nttl = "30d"\n')
        await page.get_by_label("Canary phase").select_option("10 minutes")
        await page.get_by_role("button", name="Push to all nodes").click()
        await page.get_by_role("progressbar").wait_for()
        await page.evaluate("scrollTo(0, 0)")
        await page.evaluate(SHOW_DEFAULT_DIRECTORY, demo.environment["XDG_STATE_HOME"])
        await save(page, "configuration")

        await page.goto(f"http://localhost:{demo.dashboard}/#/cluster")
        await recording.record_failover()
        await page.get_by_role("img", name=re.compile("is down")).wait_for()
        await save(page, "cluster", ".terms")
        recording.save(PICTURES / "demo.webp")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as state, running_demo(SOURCES, Path(state)) as started:
        asyncio.run(take_pictures(started))
