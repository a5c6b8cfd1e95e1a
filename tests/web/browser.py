"""Drives Debian's Chromium with Playwright for the dashboard tests.

`python -m tests.web.browser URL DIRECTORY [PAGE...]` takes screenshots in both color schemes and
widths, and reports accessibility violations.
"""

from __future__ import annotations

import asyncio
import contextlib
import shutil
import sys
from pathlib import Path
from typing import TYPE_CHECKING, Final, Literal

from playwright.async_api import async_playwright

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Sequence

    from playwright.async_api import Browser, Page

View = tuple[int, Literal["light", "dark"]]
VIEWS: Final[tuple[View, ...]] = ((1_400, "light"), (390, "dark"), (390, "light"), (1_400, "dark"))
"""Widths and color schemes. The first two entries cover each value once."""
SETTLE_S: Final = 0.8
AXE: Final = Path(__file__).parents[2] / "web/node_modules/axe-core/axe.min.js"
_TIMEOUT_MS: Final = 60_000


@contextlib.asynccontextmanager
async def open_browser(*flags: str) -> AsyncIterator[Browser]:
    """Launch headless Chromium."""
    async with async_playwright() as playwright:
        browser = await playwright.chromium.launch(
            executable_path=shutil.which("chromium"), args=["--no-sandbox", "--disable-gpu", *flags]
        )
        yield browser
        await browser.close()


async def open_page(
    browser: Browser, url: str, *, width: int = 1_400, scheme: str = "light"
) -> Page:
    """Open a page and wait for the node's metrics. Script errors are collected in `page.faults`."""
    page = await browser.new_page(
        viewport={"width": width, "height": 900},
        color_scheme=scheme,  # type: ignore[arg-type]
    )
    page.set_default_timeout(_TIMEOUT_MS)
    await page.goto(url)
    await page.wait_for_selector(".badge.live")
    return page


async def find_accessibility_violations(page: Page) -> list[str]:
    """Return axe's WCAG 2.2 AA violations, each with its rule and first location."""
    # The page's CSP forbids adding scripts, but the developer tools are exempt.
    if not await page.evaluate("'axe' in window"):
        await page.evaluate(AXE.read_text(encoding="utf-8"))
    found = await page.evaluate(
        "axe.run({runOnly: ['wcag2a', 'wcag2aa', 'wcag21aa', 'wcag22aa', 'best-practice']})"
    )
    barriers = [
        f"{row['id']}: {row['nodes'][0]['html'][:160]} {row['nodes'][0]['failureSummary'][:300]}"
        for row in found["violations"]
    ]
    if await page.evaluate("document.documentElement.scrollWidth > innerWidth"):
        barriers.append("the page is wider than its window")
    return barriers


async def walk(
    page: Page, root: str, names: Sequence[str], views: Sequence[View] = VIEWS
) -> AsyncIterator[str]:
    """Show each page in each width and color scheme, and yield a name for it."""
    for name in names:
        await page.goto(f"{root}#/{name}")
        await page.get_by_role("heading", level=1).wait_for()
        for width, scheme in views:
            await page.set_viewport_size({"width": width, "height": 900})
            await page.emulate_media(color_scheme=scheme)
            yield f"{name.partition('?')[0] or 'overview'}-{width}-{scheme}"


async def _take_screenshots(url: str, directory: Path, names: Sequence[str]) -> int:
    """Take screenshots. If `url` is a `neurocache ctl dashboard` link, its permissions apply."""
    count = 0
    async with open_browser() as browser:
        page = await open_page(browser, url)
        async for view in walk(page, url.partition("#")[0], names):
            await asyncio.sleep(SETTLE_S)
            barriers = await find_accessibility_violations(page)
            count += len(barriers)
            print(view, *barriers, sep="\n  ", flush=True)
            await page.screenshot(path=directory / f"{view}.png", full_page=True)
    return count


if __name__ == "__main__":
    sys.exit(
        min(1, asyncio.run(_take_screenshots(sys.argv[1], Path(sys.argv[2]), sys.argv[3:] or [""])))
    )
