"""Watches the demo in Chromium, and checks that it shows what its guide promises.

The functions return how long each step took. The limits on those times depend on the host's speed,
so bench/demo.py checks them, and the tests do not.
"""

from __future__ import annotations

import asyncio
import itertools
import json
import re
import signal
import time
from typing import TYPE_CHECKING, Any, NamedTuple

from playwright.async_api import Browser, Page, expect

from neuro.testbed.demo.race import PERIOD_S
from neuro.testbed.http_client import fetch
from tests.support.demo import RunningDemo, read_race, running_demo
from tests.support.node_process import DEADLINE_S, SLOW_POLL_S, wait_until
from tests.web import browser as web

if TYPE_CHECKING:
    from collections.abc import Sequence
    from pathlib import Path

POSITIVE = re.compile(r"^[1-9]")
DEPLOYMENT_DEADLINE_S = 5 * DEADLINE_S
FINE_TUNING_DEADLINE_S = 20 * DEADLINE_S
SHIFT_WINDOW_S = 30
RECOVERY_S = 120


class RaceFigures(NamedTuple):
    """Each wait is NeuroCache's mean divided by the plain cache's, around a shift of the traffic."""

    fine_tuning_s: float
    cores: float
    wait_before: float
    wait_shifted: float
    wait_recovered: float


class NewcomerFigures(NamedTuple):
    """The times until learning is visible and until all nodes serve a change, and the CPU use."""

    learning_s: float
    cores: float
    deployment_s: float
    edit_s: float


def wait_until_all_cache(demo: RunningDemo, text: bytes) -> None:
    """The front page's TTL is an hour, so a new text cannot appear through expiry."""

    def is_cached() -> bool:
        headers = {"Host": f"localhost:{demo.site}", "User-Agent": "Mozilla/5.0"}
        responses = [fetch(port, "/", headers=headers, timeout_s=DEADLINE_S) for port in demo.edges]
        return sum(each.is_hit and text in each.body for each in responses) == 3

    wait_until(is_cached, f"all nodes have cached {text!r}", poll_s=SLOW_POLL_S)


def compare_waits(periods: Sequence[dict[str, Any]]) -> float:
    """Return the mean wait with NeuroCache, divided by that with the plain cache."""
    own_s, plain_s = (
        sum(each[cache]["wait_s"] for each in periods)
        / sum(each[cache]["clicks"] for each in periods)
        for cache in ("neurocache", "plain")
    )
    print(f"mean waits: {1_000 * own_s:.1f} ms and {1_000 * plain_s:.1f} ms")
    return own_s / plain_s


def compare_latest_waits(demo: RunningDemo) -> float:
    return compare_waits(read_race(demo.dashboard)[-SHIFT_WINDOW_S // PERIOD_S :])


async def watch_the_race(program: Path, directory: Path) -> RaceFigures:
    """Wait until the fine-tuned model has won, and then shift the traffic to other pages."""
    async with web.open_browser() as browser:
        started_s = time.monotonic()
        with running_demo([str(program)], directory, "--auto-ports") as demo:
            page = await web.open_page(browser, demo.login_link)
            errors = web.collect_errors(page)
            await page.get_by_role("button", name="Log out").wait_for()
            race = page.get_by_role("region", name="Comparison with a plain cache")
            await race.get_by_text("simulated link of 9 Mbit/s").wait_for()
            await page.locator(".site-summary").wait_for()
            await expect(page.get_by_role("link", name="Add a site")).to_have_count(0)
            result = race.get_by_text("has beaten the pretrained model")
            await result.wait_for(timeout=1_000 * FINE_TUNING_DEADLINE_S)
            elapsed_s = time.monotonic() - started_s
            cores = demo.read_cpu_s() / elapsed_s
            await race.get_by_text(re.compile(r"\d+% less waiting")).wait_for()
            before = compare_latest_waits(demo)
            await web.press(page, "Shift the traffic")
            await asyncio.sleep(SHIFT_WINDOW_S + PERIOD_S)
            shifted = compare_latest_waits(demo)
            await asyncio.sleep(RECOVERY_S - SHIFT_WINDOW_S)
            recovered = compare_latest_waits(demo)
            await race.get_by_text("Table").click()
            await race.get_by_text("The traffic was shifted").wait_for()
            assert not await web.find_accessibility_violations(page)
            assert not errors
    return RaceFigures(elapsed_s, cores, before, shifted, recovered)


async def see_learning(page: Page) -> None:
    await page.get_by_text("Demo with simulated visitors").wait_for()
    await page.get_by_text(re.compile(r"\b[1-9][\d,]* objects from other nodes")).wait_for()
    await page.get_by_role("table", name="GPT-2").get_by_text("correct").first.wait_for()
    await page.get_by_role("group", name="Graph").get_by_text("/alps/", exact=True).wait_for()
    counts = page.get_by_role("table", name="PPO decisions").locator("tbody td:nth-child(3)")
    await expect(counts).to_have_text([POSITIVE] * 3)
    await expect(page.get_by_text("until the cache is full")).to_have_count(0)
    await web.navigate(page, "Traffic")
    avoided = page.get_by_role("table", name="Misses avoided").locator("tbody td:nth-child(2)")
    await avoided.filter(has_text=POSITIVE).first.wait_for()
    await web.navigate(page, "Overview")


async def feel_a_predicted_click(browser: Browser, demo: RunningDemo) -> None:
    """The browser has another application's cookie, and does not hover."""
    page = await browser.new_page()
    await page.context.add_cookies([{"name": "sid", "value": "1", "url": "http://localhost/"}])
    await page.goto(f"http://localhost:{demo.site}/")
    async with asyncio.timeout(DEADLINE_S):
        while "before you clicked" not in await page.inner_text("#delivery"):
            await asyncio.sleep(1)
            async with page.expect_navigation():
                await page.locator("nav a").first.dispatch_event("click")
    await page.close()


async def see_chart_lines(page: Page) -> None:
    await web.navigate(page, "Traffic")
    await expect(page.locator(".chart tbody tr:nth-child(2)")).to_have_count(5)
    await web.navigate(page, "Learning")


async def see_a_deployment(browser: Browser, demo: RunningDemo) -> float:
    """Return the time from a deployment until all nodes show it, also on a rarely visited page."""
    page = await browser.new_page()
    await demo.deploy(page)
    deployed_s = time.monotonic()
    async with asyncio.timeout(DEPLOYMENT_DEADLINE_S):
        for port, path in itertools.product(demo.edges, ["/", "/moors/"]):
            while True:
                await page.goto(f"http://localhost:{port}{path}")
                if await page.inner_text(".release") == "Release 2":
                    break
                await asyncio.sleep(1)
    delay_s = time.monotonic() - deployed_s
    await page.close()
    return delay_s


async def see_an_edit(browser: Browser, demo: RunningDemo) -> float:
    """Return the time from a save until all nodes serve the new front page from their caches."""
    page = await browser.new_page()
    for port in demo.edges:
        await page.goto(f"http://localhost:{port}/")
    await demo.type_headline(page, "The pass is open")
    wait_until_all_cache(demo, b"Where will you")
    saved_s = time.monotonic()
    await web.press(page, "Save")
    wait_until_all_cache(demo, b"The pass is open")
    for port in demo.edges:
        await page.goto(f"http://localhost:{port}/")
        assert await page.inner_text("h1") == "The pass is open"
    delay_s = time.monotonic() - saved_s
    await page.close()
    return delay_s


async def see_an_election(page: Page, demo: RunningDemo) -> None:
    """The leader is first moved to node 1, which serves the open dashboard and the site."""
    status, program = demo.read("status"), demo.stop_leader.partition(" test ")[0]
    if status["store"]["leader"] != 1:
        nodes = json.loads(demo.paste(f"{program} test status -o json"))
        demo.paste(f"{program} ctl members transfer 1 --endpoints {nodes[0]['client']}")
    await page.get_by_text("node 1 elected leader").wait_for()
    demo.paste(demo.stop_leader)
    await page.get_by_text(re.compile("2 of 3 nodes up.*node [23] elected leader")).wait_for()
    assert fetch(demo.site, "/").status == 200
    hits = demo.read("analytics")["total"]["hits"]
    wait_until(lambda: demo.read("analytics")["total"]["hits"] > hits + 100, "hits", poll_s=1)
    assert demo.read("analytics")["total"]["status_5xx"] == 0
    demo.paste(demo.restart)
    await page.get_by_text("3 of 3 nodes up").wait_for()


async def watch_as_a_newcomer(program: Path, directory: Path) -> NewcomerFigures:
    """See learning, a predicted click, a deployment, an edit and an election."""
    async with web.open_browser() as browser:
        started_s = time.monotonic()
        with running_demo([str(program)], directory, "--auto-ports") as demo:
            page = await web.open_page(browser, f"http://localhost:{demo.dashboard}/")
            errors = web.collect_errors(page)
            await see_chart_lines(page)
            await see_learning(page)
            learned_s, cpu_s = time.monotonic(), demo.read_cpu_s()
            assert not await web.find_accessibility_violations(page)
            await feel_a_predicted_click(browser, demo)
            await asyncio.sleep(20)
            cores = (demo.read_cpu_s() - cpu_s) / (time.monotonic() - learned_s)
            await page.locator(".site-summary h2 a").click()
            await page.get_by_text("Nothing to fix").wait_for()
            changes = page.get_by_role("table", name="Last changes").locator("tbody tr")
            # The deployment comes first, because a save would cause checks that find it.
            deployment_s = await see_a_deployment(browser, demo)
            await expect(changes).to_contain_text(["Scripts or stylesheets"])
            edit_s = await see_an_edit(browser, demo)
            # A visitor's request may show the edit before the sitemap does.
            # Its count of pages includes those that the deployment's sweep had not yet reached.
            edit = re.compile(rf"(or feed|of a page)http://localhost:{demo.site}/[1-9]\d*$")
            await expect(changes).to_contain_text([edit, "Scripts or stylesheets"])
            await see_an_election(page, demo)
            assert not errors
            demo.process.send_signal(signal.SIGINT)
            assert demo.process.wait(DEADLINE_S) == 0
            assert not demo.list_processes()
    return NewcomerFigures(learned_s - started_s, cores, deployment_s, edit_s)
