"""Browser test of the Configuration page: edit, preview, push, compare and roll back."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from tests.rollout.cluster_fixture import revision_cluster
from tests.web.browser import find_accessibility_violations, open_browser, open_page
from tests.web.test_dashboard import make_link

if TYPE_CHECKING:
    from pathlib import Path

pytestmark = pytest.mark.slow


@pytest.mark.needs("chromium")
async def test_an_operator_changes_the_configuration_and_goes_back(tmp_path: Path) -> None:
    with revision_cluster(tmp_path, 1) as cluster:
        cluster.start(cluster.origin.site())
        assert [cluster.get(1, "/a") for _ in "12"] == [(200, "/a")] * 2
        async with open_browser() as browser:
            page = await open_page(browser, make_link(cluster.nodes[1]))
            await page.get_by_role("link", name="Configuration").click()
            text = page.get_by_label("Configuration, based on revision 1")
            await text.fill(cluster.origin.site("wrong = 1\n"))
            await page.get_by_role("button", name="Preview changes").click()
            await page.get_by_text("line:4: unknown key").wait_for()

            await text.fill(cluster.origin.site('[[site.rewrite]]\npath = "/*"\nto = "/b"\n'))
            await page.get_by_role("button", name="Preview changes").click()
            await page.get_by_text(
                "1 of 1 hits would request a different path from the origin"
            ).wait_for()
            assert not await find_accessibility_violations(page)
            await page.get_by_role("button", name="Push to all nodes").click()
            await page.get_by_text("Revision 2 is active on 1 of 1 nodes").wait_for()
            assert cluster.get(1, "/c") == (200, "/b")

            await page.get_by_role("button", name="Compare 1").click()
            await page.get_by_text('-to = "/b"').wait_for()
            await page.get_by_role("button", name="Roll back to 1").click()
            await page.get_by_role("button", name="Roll back now").click()
            await page.get_by_text("Revision 3 is active on 1 of 1 nodes").wait_for()
            await page.get_by_label("Configuration, based on revision 3").wait_for()
            assert cluster.get(1, "/c") == (200, "/c")
