"""A short run of the differential test in Chromium, with the single binary."""

from __future__ import annotations

import re
from dataclasses import replace
from pathlib import Path

import pytest

from tests.applications.browser.permitted import PERMITTED
from tests.applications.browser.proxies import PROXIES
from tests.applications.browser.runner import CHROMIUM, REDIRECTING_NODE_COUNT, open_comparison
from tests.applications.browser.visits import (
    DOWNLOADS,
    PROXY_SCENARIOS,
    SCENARIOS,
    Site,
    Visit,
    generate_visit,
)
from tests.support.program import find_single_binary
from tests.support.repository import ROOT

FEATURES = {"challenge", "navigational-prefetch"}
TOUR = Visit("tour", Site("predictive"), ("open /account", "click /", "hover /cart", "click /cart"))
TOURS_MAX = 40


@pytest.mark.needs(CHROMIUM, "nginx", "caddy")
async def test_visits_show_only_permitted_differences(tmp_path: Path) -> None:
    async with open_comparison(tmp_path, [str(find_single_binary())], 1) as comparison:
        await comparison.run([*SCENARIOS, *map(generate_visit, range(24))])
        for _ in range(TOURS_MAX):  # On a busy host, a prefetch may come too late.
            if FEATURES - comparison.counts.keys():
                await comparison.run([TOUR])
        for proxy in PROXIES:
            await comparison.run([TOUR, *PROXY_SCENARIOS], proxy)
    assert not comparison.failures, "\n".join(comparison.failures)
    assert not FEATURES - comparison.counts.keys()


@pytest.mark.needs(CHROMIUM)
async def test_media_plays_on_nodes_that_redirect_to_each_other(tmp_path: Path) -> None:
    program = [str(find_single_binary())]
    async with open_comparison(tmp_path, program, REDIRECTING_NODE_COUNT) as comparison:
        await comparison.run(DOWNLOADS)
        for number in range(TOURS_MAX):  # On a busy host, a request to the peer may time out.
            if not comparison.counts["peer-redirect"]:
                steps = ("open /", f"play /audio/{number}")
                await comparison.run(2 * [replace(DOWNLOADS[0], steps=steps)])
    assert not comparison.failures, "\n".join(comparison.failures)
    assert comparison.counts["peer-redirect"]


def test_reference_page_has_a_section_for_each_permitted_difference() -> None:
    page = (ROOT / "docs/reference/browser-differences.md").read_text().lower()
    titles = [rule.__name__.replace("_", " ") for rule in PERMITTED]
    assert re.findall(r"^### (.*)", page, re.MULTILINE) == titles
