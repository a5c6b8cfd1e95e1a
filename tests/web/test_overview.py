"""Browser test that compares the dashboard with what the clients and the origin have counted."""

from __future__ import annotations

import asyncio
import contextlib
import re
import time
from typing import TYPE_CHECKING
from urllib.parse import quote

import pytest
from playwright.async_api import expect

from tests.support.node_process import DEADLINE_S, request, served, wait_until
from tests.support.prefetch import CHROMIUM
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
BROWSER = {"User-Agent": CHROMIUM, "Accept": "text/html", "Accept-Encoding": "gzip"}
PREFETCH = {"Sec-Purpose": "prefetch", "Sec-Speculation-Tags": '"neurocache"'}
PHOTO = "/photo.jpg"
IMAGE = {"Accept": "*/*", "Sec-Fetch-Dest": "image"}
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
        elif path == PHOTO:
            sent.respond(b"photo", b"Content-Type: image/jpeg", b"Cache-Control: max-age=600")
        elif path in self.texts:
            if not sent.get(b"neurocache-purpose"):
                self.client_request_count += 1
            time.sleep(RENDER_S)
            cookies = [b"Set-Cookie: form_token=1"] if path in WITH_FORM else []
            sent.respond(f"<p>{self.texts[path]}".encode(), b"Content-Type: text/html", *cookies)
        else:
            sent.respond(b"", status=b"404 Not Found")


class Visitor:
    """A client that counts the site's responses."""

    def __init__(self, node: ServedNode) -> None:
        self._node = node
        self.request_count = 0
        self.hit_count = 0

    def send(self, path: str, headers: dict[str, str] | None = None) -> tuple[int, str]:
        """Return the status and the `Cache-Status` of a response, without counting it."""
        sent = BROWSER | {"Host": "blog.test"} | (headers or {})
        status, received, _ = request(self._node.edge, "GET", path, headers=sent)
        return status, received.get("cache-status", "")

    def is_hit(self, path: str, headers: dict[str, str] | None = None) -> bool:
        is_hit = "; hit" in self.send(path, headers)[1]
        self.request_count += 1
        if is_hit:
            self.hit_count += 1
        return is_hit

    def request_rules(self, page: str) -> None:
        """Request a page's speculation rules, as a browser does when it displays the page."""
        assert self.send(f"/.well-known/neurocache/next/{quote(page, '')}")[0] == 200

    def prefetch(self, path: str, headers: dict[str, str]) -> None:
        """Load a cached response before a click, which does not count yet."""
        assert "; hit" in self.send(path, headers)[1]

    def preload(self, image: str) -> None:
        """Follow the node's `Link` header to an image, which never counts."""
        assert self.send(f"/.well-known/neurocache/image{image}", IMAGE)[0] == 307
        self.prefetch(image, IMAGE)

    def display_prefetched(self, page: str) -> None:
        self.request_rules(page)
        self.request_count += 1
        self.hit_count += 1

    def wait_for_count(self, name: str, count: int) -> None:
        """Wait for earlier requests, whose records another engine thread's could overtake."""

        def is_reached() -> bool:
            return bool(self._node.get_json("/api/v1/prediction")[1]["hints"][name] >= count)

        wait_until(is_reached, f"the count of `{name}`")


def find_statistic(page: Page, name: str) -> Locator:
    """Return the value and the note of one of the page's statistics."""
    return page.locator(".tiles > div", has=page.get_by_text(name, exact=True)).locator("dd")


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


async def compare_views(page: Page, visitor: Visitor, blog: Blog) -> None:
    cached = find_measure(page, "blog.test", "Pages cached")
    await expect(cached.first).to_have_text(f"{len(PUBLIC)} of {len(blog.texts)}")
    await page.get_by_text(
        f"could not cache {len(WITH_FORM)} of {len(blog.texts)} pages"
    ).wait_for()
    hits = [visitor.is_hit(path) for path in [*blog.texts] * 2 + PUBLIC[:1]]
    assert sum(hits[: len(blog.texts)]) == len(PUBLIC)
    assert len(hits) - sum(hits) == blog.client_request_count
    await expect(find_measure(page, "blog.test", "Views without a wait")).to_have_text(
        [f"{sum(hits) / len(hits):.1%}", f"{sum(hits)} of {len(hits)} anonymous page views"]
    )
    assert not visitor.is_hit("/", {"Host": "plain.test"})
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


async def compare_gains(page: Page, visitor: Visitor) -> None:
    """The browser prefetches three pages, gets two of them, and displays one."""
    visitor.request_rules("/")
    visitor.wait_for_count("rules", 1)
    visitor.prefetch(PUBLIC[1], PREFETCH)
    visitor.prefetch(PUBLIC[2], PREFETCH)
    assert visitor.send(WITH_FORM[0], PREFETCH)[0] == 300
    visitor.wait_for_count("prefetched", 2)
    visitor.display_prefetched(PUBLIC[1])
    for title in ("Learning", "Overview"):
        await web.navigate(page, title)
        clicks = find_statistic(page, "Clicks already in the browser")
        await expect(clicks).to_have_text(["1", "of 2 pages sent before a click"])
        saved = find_statistic(page, "Waiting time saved")
        await expect(saved.last).to_contain_text(f"{len(PUBLIC)} misses avoided")
        value, unit = (await saved.first.inner_text()).split()
        assert float(value) * {"ms": 0.001, "s": 1}[unit] >= len(PUBLIC) * RENDER_S


async def compare_totals(page: Page, node: ServedNode, visitor: Visitor, blog: Blog) -> None:
    """Rule files, preloads and prefetches that were never displayed are in no statistic."""
    assert not visitor.is_hit(PHOTO, IMAGE)
    await asyncio.to_thread(visitor.preload, PHOTO)
    for path in PUBLIC:  # The site's own markup can ask for prefetches too.
        visitor.prefetch(path, {"Sec-Purpose": "prefetch"})
    assert visitor.is_hit(PHOTO, IMAGE)
    requests = visitor.request_count
    await expect(find_statistic(page, "Requests").first).to_have_text(str(requests))
    ratio = find_statistic(page, "Hit ratio")
    await expect(ratio.last).to_contain_text(f"{visitor.hit_count} of {requests} cache lookups")
    await expect(ratio.first).to_have_text(f"{visitor.hit_count / requests:.1%}")
    cache = node.get_json("/api/v1/status")[1]["cache"]
    assert cache["hit_ratio"] == visitor.hit_count / requests
    metrics = request(node.admin, "GET", "/metrics")[2].decode()
    for name in ("neurocache_requests_total", "neurocache_site_requests_total"):
        values = re.findall(rf"^{name}{{.*}} (.*)$", metrics, re.MULTILINE)
        assert sum(map(float, values)) == requests
    nodes = page.get_by_role("table", name="Nodes").locator("tbody tr")
    await expect(nodes).to_have_text([f"node 1 up{requests}"])

    # The checks go on, so the origin's count is read again for each comparison.
    async with asyncio.timeout(DEADLINE_S):
        while True:
            received = sum(blog.request_counts.values())
            own, note = await find_statistic(page, "Background requests").all_inner_texts()
            if note.startswith(f"of {received} origin requests"):
                break
            await asyncio.sleep(0.2)
    assert int(own) == received - (requests - visitor.hit_count)


async def see_change(page: Page, node: ServedNode, blog: Blog) -> None:
    change = find_measure(page, "blog.test", "Last change found")
    await expect(change.first).to_have_text("none")
    blog.texts |= dict.fromkeys(PUBLIC[1:3], "new")
    editor = BROWSER | {"Host": "blog.test", "Cookie": "session=1"}
    await asyncio.to_thread(request, node.edge, "POST", "/admin/", b"", editor)
    await expect(change).to_have_text(
        [re.compile(r"^\d+\ss ago"), re.compile("^2 pages, including /")]
    )
    marks = page.get_by_label("Requests/s, events", exact=True)
    await expect(marks).to_contain_text("A change of blog.test was found")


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
                page = await web.open_page(browser, web.make_login_link(node, "--read-only"))
                errors = web.collect_errors(page)
                await see_missing_data(page)
                visitor = Visitor(node)
                await compare_views(page, visitor, blog)
                await compare_avoided_misses(page)
                await compare_gains(page, visitor)
                await compare_totals(page, node, visitor, blog)
                await see_change(page, node, blog)
                await see_uncached_pages(page)
                assert not errors
