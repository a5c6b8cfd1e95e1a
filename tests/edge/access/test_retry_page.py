"""The page that repeats another site's link after a challenge, in Chromium."""

from __future__ import annotations

from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from playwright.async_api import Page

from tests.edge.access.configured_edge import open_edge
from tests.support.scripted_origin import ScriptedOrigin
from tests.web.browser import NEAR, open_browser

pytestmark = pytest.mark.needs("chromium-headless-shell")

RULES = 'challenge = [{ path = ["/target"], difficulty = 8 }]'
HTML = b"Content-Type: text/html"
REMOVES_HEADERS = """async (request) => {
  const headers = {"Content-Type": "text/html"};
  return new Response(await (await fetch(request)).text(), {headers});
}"""
AWAITS_STORING = """async (request) => {
  const response = await fetch(request);
  if (response.ok) await (await caches.open("pages")).put(request, response.clone());
  return response;
}"""
_INSTALL = (
    "navigator.serviceWorker.register('/worker.js').then(() => navigator.serviceWorker.ready)"
)


@pytest.fixture
async def page(origin: ScriptedOrigin, tmp_path: Path) -> AsyncIterator[Page]:
    """A tab that shows the site, with a Strict cookie. `/other` at the origin is another site."""
    async with (
        open_browser(NEAR, program="chromium-headless-shell") as browser,
        open_edge(tmp_path, origin.url, RULES) as edge,
    ):
        root = f"http://localhost:{edge.service.port}"
        origin.gives(b"/", b"home", HTML, b"Set-Cookie: session=1; SameSite=Strict")
        origin.gives(b"/other", f"<a href={root}/target>link</a>".encode(), HTML)
        tab = await browser.new_page()
        tab.set_default_timeout(120_000)
        await tab.goto(root)
        yield tab


async def install_worker(page: Page, origin: ScriptedOrigin, respond: str) -> None:
    script = f"onfetch = (event) => event.respondWith(({respond})(event.request))"
    origin.gives(b"/worker.js", script.encode(), b"Content-Type: text/javascript")
    await page.evaluate(_INSTALL)


async def follow_link(page: Page, origin: ScriptedOrigin) -> None:
    await page.goto(f"{origin.url}/other")
    await page.evaluate("document.links[0].click()")


def list_cookies(origin: ScriptedOrigin) -> list[bytes | None]:
    return [each.get(b"cookie") for each in origin.requests if each.target == b"/target"]


async def test_link_to_a_file_starts_its_download(page: Page, origin: ScriptedOrigin) -> None:
    origin.gives(b"/target", b"content", b"Content-Disposition: attachment")
    async with page.expect_download() as download:
        await follow_link(page, origin)
    assert (await (await download.value).path()).read_bytes() == b"content"
    assert list_cookies(origin) == [None]


async def test_link_loads_through_a_worker_that_stores_successful_responses(
    page: Page, origin: ScriptedOrigin
) -> None:
    origin.gives(b"/target", b"<h2>target</h2>", HTML)
    await install_worker(page, origin, AWAITS_STORING)
    await follow_link(page, origin)
    await page.wait_for_selector("h2")
    assert list_cookies(origin) == [None]


async def test_page_without_its_sandbox_loads_nothing(page: Page, origin: ScriptedOrigin) -> None:
    origin.gives(b"/target", b"<h2>target</h2>", HTML)
    await install_worker(page, origin, REMOVES_HEADERS)
    await follow_link(page, origin)
    await page.wait_for_url("**/target?neurocache_retry")  # This waits for the script too.
    assert "open the link again" in await page.inner_text("body")
    await follow_link(page, origin)
    await page.wait_for_selector("h2")
    assert list_cookies(origin) == [None]
