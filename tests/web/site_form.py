"""Steps in the dashboard's form for a new site."""

from __future__ import annotations

from typing import TYPE_CHECKING

from tests.web import browser as web

if TYPE_CHECKING:
    from playwright.async_api import Browser, Locator, Page

    from tests.support.node_process import ServedNode


async def open_form(browser: Browser, node: ServedNode, width: int = 1_440) -> Page:
    """Log in to a node without sites, and open the form."""
    page = await web.open_page(browser, web.make_login_link(node), width=width)
    await page.get_by_role("link", name="Add a site").click()
    return page


async def enter_site(page: Page, host: str, origin: str) -> Locator:
    """Fill in the two fields, and return the result of the test that this starts."""
    await page.get_by_label("Hosts").fill(host)
    await page.get_by_label("Origin", exact=True).fill(origin)
    result = page.get_by_label("Site test")
    await result.wait_for()
    return result


async def add_site(page: Page, host: str) -> None:
    """Submit the form as it is, on a single node."""
    await web.press(page, "Review and add")
    dialog = page.get_by_role("dialog")
    await dialog.get_by_role("button", name="Apply").wait_for()
    assert "canary" not in await dialog.inner_text()
    await web.press(page, "Apply")
    await page.get_by_role("heading", name=host, exact=True).wait_for()
