"""Sites with htmx, Turbo and Unpoly behave in Chromium as without a node, and are still cached.

The site is added as the README says. Chromium sends `Sec-Fetch-*` headers to `localhost`, but not
over plain HTTP to any other host, so each library is tested with both.
"""

from __future__ import annotations

import contextlib
from typing import TYPE_CHECKING, NamedTuple

import pytest

from tests.applications.fragment_site import LIBRARIES, PAGES, Catalog
from tests.applications.harness import Installation, make_folder
from tests.support.node_process import DEADLINE_S, served
from tests.support.program import PROGRAM
from tests.web.browser import collect_errors, open_browser

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Iterator

    from playwright.async_api import Browser, Page, Response

    from tests.support.node_process import ServedNode
    from tests.support.recording_origin import RecordingOrigin

pytestmark = [pytest.mark.slow, pytest.mark.needs("chromium")]

PLAIN_HOST = "site.test"
VIEWS_MAX = 10
"""Views after which a page must be cached. It normally takes two."""
# Turbo changes the URL and the frame before it has finished a visit, which would undo a step back.
_WATCH_TURBO = 'addEventListener("turbo:load", () => (window.turboUrl = location.href))'
_IS_COMPLETE = """([url, text]) =>
    location.pathname + location.search === url
    && document.readyState === "complete"
    && (!window.Turbo || window.turboUrl === location.href)
    && document.body.innerText.includes(text)
    && !document.querySelector(`.htmx-request, .htmx-swapping, .htmx-settling, [aria-busy=true],
        .up-loading, .up-destroying, up-progress-bar`)"""
# Other attributes contain the port, or the state of the library.
_READ_DOM = """() => {
    const describe = (node, indent) => node instanceof Element
        ? [`${indent}<${node.localName} id="${node.id}">`,
           ...[...node.childNodes].flatMap((child) => describe(child, indent + " "))]
        : node.textContent.trim() ? [indent + node.textContent.trim()] : [];
    return describe(document.body, "");
}"""


class Step(NamedTuple):
    """An action of the visitor. It is complete when the browser is at `url` and shows `text`."""

    action: str
    url: str
    text: str


STEPS = (
    Step("open", "/", "Welcome"),
    Step("click Catalog", "/items/", "Page 1"),  # hx-boost, Turbo Drive, or Unpoly's `body`.
    Step("back", "/", "Welcome"),
    Step("open", "/items/", "Page 1"),
    Step("click Next", "/items/?page=2", "Page 2"),
    Step("back", "/items/", "Page 1"),
    Step("open", "/items/?page=2", "Page 2"),
    Step("click Next", "/items/?page=3", "Page 3"),
    Step("search pea", "/items/?page=3", "peach, pear"),
    Step("open", "/items/?page=3", "Page 3"),
    Step("open", "/items/?q=pea", "peach, pear"),
    Step("click Company", "/about/", "About us"),
    Step("click Order", "/about/", "Thank you"),  # A POST, with a redirect to a cached page.
)


@contextlib.contextmanager
def add_site(origin: RecordingOrigin) -> Iterator[ServedNode]:
    """Run `config init`, and start a node with the file that it has written."""
    with contextlib.ExitStack() as stack:
        site = Installation(make_folder("fragments", stack), origin.port, origin.url, stack)
        site.run(*PROGRAM, "config", "init", "--origin", origin.url, "--memory=16MiB")
        file = site.folder / "neurocache.toml"
        assert 'recipe = "website"' in file.read_text()
        with served(site.folder.parent, f"--config={file}", program=PROGRAM) as node:
            yield node
            assert not [line for line in node.log() if line["level"] == "error"]


def is_hit(response: Response | None) -> bool:
    assert response is not None
    return "; hit" in response.headers.get("cache-status", "")


async def cache_pages(browser: Browser, url: str) -> None:
    """Open all pages as new visitors, until each is a hit."""
    misses = list(PAGES)
    for _ in range(VIEWS_MAX):
        async with await browser.new_context(base_url=url) as context:
            page = await context.new_page()
            misses = [path for path in PAGES if not is_hit(await page.goto(path))]
        if not misses:
            return
    pytest.fail(f"not cached after {VIEWS_MAX} views: {misses}")


async def take_step(page: Page, step: Step, *, expects_hits: bool) -> None:
    print(page.url, step)
    match step.action.split():
        case ["open"]:
            response = await page.goto(step.url)
            assert is_hit(response) == expects_hits, step
            await page.evaluate("window.isOpened = true")
        case ["click", text]:
            await page.get_by_text(text, exact=True).click()
        case ["search", text]:
            await page.fill("#search", text)
        case _:
            await page.evaluate("history.back()")
    await page.wait_for_function(_IS_COMPLETE, arg=[step.url, step.text])
    assert await page.evaluate("window.isOpened"), f"the library has not handled {step}"


async def visit(browser: Browser, url: str, *, expects_hits: bool) -> AsyncGenerator[list[str]]:
    """Take all steps as a new visitor, and yield the DOM after each."""
    async with await browser.new_context(base_url=url) as context:
        context.set_default_timeout(DEADLINE_S * 1_000)
        await context.add_init_script(_WATCH_TURBO)
        page = await context.new_page()
        errors = collect_errors(page)
        for step in STEPS:
            await take_step(page, step, expects_hits=expects_hits)
            yield await page.evaluate(_READ_DOM)
        assert not errors


@pytest.mark.parametrize("host", ["localhost", PLAIN_HOST])
@pytest.mark.parametrize("library", LIBRARIES)
async def test_visit_shows_the_same_dom_as_without_a_node(library: str, host: str) -> None:
    with Catalog(LIBRARIES[library]) as catalog, add_site(catalog) as node:
        direct_url, node_url = (f"http://{host}:{port}" for port in (catalog.port, node.edge.port))
        async with open_browser(f"--host-resolver-rules=MAP {host} 127.0.0.1") as browser:
            catalog.take()
            expected = [dom async for dom in visit(browser, direct_url, expects_hits=False)]
            has_metadata = any(request.get(b"Sec-Fetch-Dest") for request in catalog.take())
            assert has_metadata == (host != PLAIN_HOST)
            updated = {line.strip() for dom in expected for line in dom}
            assert updated >= {"Updated list", "Updated results", "Updated order"}

            # The second visitor would get any fragment that the first has left in the cache.
            for _ in range(2):
                await cache_pages(browser, node_url)
                remaining = zip(STEPS, expected, strict=True)
                async with contextlib.aclosing(visit(browser, node_url, expects_hits=True)) as doms:
                    async for dom in doms:
                        step, expected_dom = next(remaining)
                        assert dom == expected_dom, step
                posts = [each.body for each in catalog.take() if each.method == b"POST"]
                assert posts == [b"item=pear"]
