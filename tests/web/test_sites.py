"""Several sites in a real browser: all of them first, and one of them on every page."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from tests.nodes.serving import request, served
from tests.revisions.revision_group import running_origin
from tests.web.browser import find_barriers, open_browser, open_page

if TYPE_CHECKING:
    from pathlib import Path


@pytest.mark.needs("chromium")
async def test_a_site_that_is_chosen_goes_along_from_page_to_page(tmp_path: Path) -> None:
    with running_origin() as origin:
        (tmp_path / "neurocache.toml").write_text(
            origin.site(host="a.test") + origin.site(host="b.test")
        )
        with served(tmp_path, "--no-cluster") as node:
            for host in ("a.test",) * 5 + ("b.test",) * 2:
                request(node.edge, "GET", "/page", headers={"Host": host})
            async with open_browser() as browser:
                page = await open_page(browser, f"http://{node.admin}/")
                requests = page.locator(".tiles > div").first
                await page.get_by_role("heading", name="All sites on all nodes").wait_for()
                await requests.get_by_text("7", exact=True).wait_for()
                await page.get_by_role("button", name="year").click()
                await page.get_by_role("heading", name="Requests a month").wait_for()
                assert await find_barriers(page) == []

                await page.get_by_role("link", name="b.test").click()
                await requests.get_by_text("2", exact=True).wait_for()
                await page.get_by_role("link", name="Objects").click()
                await page.get_by_text("neurocache ctl objects 'b.test'").wait_for()
                await page.get_by_role("combobox", name="Site").select_option("a.test")
                await page.get_by_role("link", name="Requests").click()
                await page.get_by_text("neurocache ctl log --host 'a.test'").wait_for()
