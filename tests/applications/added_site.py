"""Adds a running application to a new node in Chromium, with everything that the form offers."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

from tests.web import site_form
from tests.web.browser import open_browser

if TYPE_CHECKING:
    from tests.applications.deployment import Deployment


def add_in_browser(site: Deployment) -> str:
    """Start a node, add the site, and return the text of the site test."""
    site.start_empty_node()
    return asyncio.run(_add(site))


async def _add(site: Deployment) -> str:
    async with open_browser() as browser:
        page = await site_form.open_form(browser, site.nodes[0])
        result = await site_form.enter_site(page, site.host, f"http://127.0.0.1:{site.port}")
        text = await result.inner_text()
        print(text)
        assert "No page could be tested" not in text
        for rule in await result.get_by_role("checkbox").all():
            await rule.check()
        await site_form.add_site(page, site.host)
        return text
