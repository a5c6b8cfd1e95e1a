"""Browser test that compares the dashboard with what the clients and the origin have counted."""

from __future__ import annotations

import asyncio
import contextlib
import re
import time
from typing import TYPE_CHECKING

import pytest
from playwright.async_api import expect

from tests.support.node_process import request, served
from tests.support.recording_origin import RecordingOrigin
from tests.web import browser as web

if TYPE_CHECKING:
    from pathlib import Path

    from playwright.async_api import Locator, Page

    from tests.support.node_process import ServedNode
    from tests.support.recording_origin import RecordedRequest

pytestmark = [pytest.mark.slow, pytest.mark.needs("chromium")]

CONFIG = """
[[site]]
hosts = ["blog.test"]
origins = ["{url}"]
recipe = "website"

[[site]]
hosts = ["plain.test"]
origins = ["{url}"]
"""
PUBLIC = ["/", *(f"/post-{letter}/" for letter in "abcde")]
WITH_FORM = [f"/form-{letter}/" for letter in "abcd"]
BROWSER = {"User-Agent": "Mozilla/5.0", "Accept": "text/html", "Accept-Encoding": "gzip"}
RENDER_S = 0.02


class Blog(RecordingOrigin):
    """A site with a sitemap. The pages with a form set a cookie."""

    def __init__(self) -> None:
        super().__init__()
        self.texts = dict.fromkeys(PUBLIC + WITH_FORM, "old")
        self.client_request_count = 0
        self.default = self._respond

    def _respond(self, sent: RecordedRequest) -> None:
        path = sent.target.decode()
        if sent.method == b"POST":
            sent.respond(b"", b"Location: /admin/", status=b"302 Found")
        elif path == "/sitemap.xml":
            urls = "".join(f"<url><loc>http://blog.test{each}</loc></url>" for each in self.texts)
            sent.respond(f"<urlset>{urls}</urlset>".encode(), b"Content-Type: text/xml")
        elif path in self.texts:
            if not sent.get(b"neurocache-purpose"):
                self.client_request_count += 1
            time.sleep(RENDER_S)
            cookies = [b"Set-Cookie: form_token=1"] if path in WITH_FORM else []
            sent.respond(f"<p>{self.texts[path]}".encode(), b"Content-Type: text/html", *cookies)
        else:
            sent.respond(b"", status=b"404 Not Found")


def is_hit(node: ServedNode, path: str, host: str = "blog.test") -> bool:
    headers = request(node.edge, "GET", path, headers=BROWSER | {"Host": host})[1]
    return "; hit" in headers["cache-status"]


def find_measure(page: Page, site: str, name: str) -> Locator:
    """Return the value and the note of one of a site's measures."""
    return page.get_by_label(f"Site {site}").locator("dl > div", has_text=name).locator("dd")


async def see_missing_data(page: Page) -> None:
    """While the page views have not arrived, the page shows no number and no result."""
    await page.route("**/page-views?*", lambda _: None)
    await page.reload()
    card = page.get_by_label("Site blog.test")
    await expect(card.locator("dd:not(.note)")).to_have_text(["\N{EN DASH}"] * 3)
    await expect(card.locator(".state")).to_have_text("Loading…")
    await page.unroute_all(behavior="ignoreErrors")
    await page.reload()


async def compare_views(page: Page, node: ServedNode, blog: Blog) -> None:
    cached = find_measure(page, "blog.test", "Pages cached")
    await expect(cached.first).to_have_text(f"{len(PUBLIC)} of {len(blog.texts)}")
    await page.get_by_text(
        f"could not cache {len(WITH_FORM)} of {len(blog.texts)} pages"
    ).wait_for()
    hits = [is_hit(node, path) for path in [*blog.texts] * 2 + PUBLIC[:1]]
    assert sum(hits[: len(blog.texts)]) == len(PUBLIC)
    assert len(hits) - sum(hits) == blog.client_request_count
    await expect(find_measure(page, "blog.test", "Views without a wait")).to_have_text(
        [f"{sum(hits) / len(hits):.1%}", f"{sum(hits)} of {len(hits)} anonymous page views"]
    )
    assert not is_hit(node, "/", "plain.test")
    await expect(find_measure(page, "plain.test", "Views without").first).to_have_text("0.0%")
    await expect(page.get_by_label("Site plain.test")).to_contain_text("has no recipe")
    assert not await web.find_accessibility_violations(page)


async def compare_avoided_misses(page: Page) -> None:
    """Only the sitemap has avoided misses: one for the first view of each public page."""
    await web.navigate(page, "Traffic")
    rows = page.get_by_role("table", name="Misses avoided").locator("tbody tr")
    await expect(rows.locator("td:nth-child(2)")).to_have_text([str(len(PUBLIC)), *"0000"])
    value, unit = (await rows.locator("td:nth-child(3)").first.inner_text()).split()
    assert float(value) * {"ms": 0.001, "s": 1}[unit] >= len(PUBLIC) * RENDER_S
    await web.navigate(page, "Overview")


async def see_change(page: Page, node: ServedNode, blog: Blog) -> None:
    change = find_measure(page, "blog.test", "Last change found")
    await expect(change.first).to_have_text("none")
    blog.texts |= dict.fromkeys(PUBLIC[1:3], "new")
    editor = BROWSER | {"Host": "blog.test", "Cookie": "session=1"}
    await asyncio.to_thread(request, node.edge, "POST", "/admin/", b"", editor)
    await expect(change).to_have_text([re.compile(r"^\d+\ss ago"), re.compile("^2 pages: /")])


async def see_uncached_pages(page: Page) -> None:
    await page.get_by_label("Site blog.test").get_by_role("link", name="Details").click()
    rows = page.get_by_role("table", name="Pages that are not cached").locator("tbody tr")
    await expect(rows).to_have_text(
        [f"blog.test{path}It sets the cookie form_token" for path in WITH_FORM]
    )
    await page.set_viewport_size({"width": 390, "height": 900})
    assert not await web.find_accessibility_violations(page)


async def test_overview_agrees_with_the_clients_and_the_origin(tmp_path: Path) -> None:
    with contextlib.closing(Blog()) as blog:
        (tmp_path / "neurocache.toml").write_text(CONFIG.format(url=blog.url))
        with served(tmp_path, "--no-cluster") as node:
            async with web.open_browser() as browser:
                page = await web.open_page(browser, f"http://{node.admin}/")
                errors = web.collect_errors(page)
                await see_missing_data(page)
                await compare_views(page, node, blog)
                await compare_avoided_misses(page)
                await see_change(page, node, blog)
                await see_uncached_pages(page)
                assert not errors
