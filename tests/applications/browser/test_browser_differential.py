"""A short run of the differential test in Chromium, with the single binary."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from tests.applications.browser.permitted import PERMITTED
from tests.applications.browser.runner import CHROMIUM, open_comparison
from tests.applications.browser.visits import SCENARIOS, Site, Visit, generate_visit
from tests.support.program import find_single_binary
from tests.support.repository import ROOT

FEATURES = {"challenge", "navigational-prefetch", "dcz", "early-hints"}
TOUR = Visit("tour", Site("predictive"), ("open /account", "click /", "hover /cart", "click /cart"))
TOURS_MAX = 40


@pytest.mark.needs(CHROMIUM)
async def test_visits_show_only_permitted_differences(tmp_path: Path) -> None:
    async with open_comparison(tmp_path, [str(find_single_binary())], 1) as comparison:
        await comparison.run([*SCENARIOS, *map(generate_visit, range(24))])
        for _ in range(TOURS_MAX):  # On a busy host, a prefetch or a hint may come too late.
            if FEATURES - comparison.counts.keys():
                await comparison.run([TOUR])
    assert not comparison.failures, "\n".join(comparison.failures)
    assert not FEATURES - comparison.counts.keys()


def test_reference_page_has_a_section_for_each_permitted_difference() -> None:
    page = (ROOT / "docs/reference/browser-differences.md").read_text().lower()
    titles = [rule.__name__.replace("_", " ") for rule in PERMITTED]
    assert re.findall(r"^### (.*)", page, re.MULTILINE) == titles
