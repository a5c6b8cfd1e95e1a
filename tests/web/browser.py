"""Drives Debian's Chromium with Playwright for the dashboard tests.

`python -m tests.web.browser URL DIRECTORY [PAGE...]` takes screenshots in both color schemes and
widths, and reports accessibility violations.
"""

from __future__ import annotations

import asyncio
import base64
import contextlib
import hashlib
import io
import shutil
import socket
import ssl
import sys
import tempfile
from pathlib import Path
from typing import TYPE_CHECKING, Final, Literal

from cryptography import x509
from cryptography.hazmat.primitives import serialization
from playwright.async_api import async_playwright, expect

from neuro.cli.main import main
from neuro.util.units import Address
from tests.support.node_process import DEADLINE_S
from tests.support.preload import make_browser_environment
from tests.support.repository import ROOT

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Sequence

    from playwright.async_api import Browser, ConsoleMessage, Page

    from tests.support.node_process import ServedNode

View = tuple[int, Literal["light", "dark"]]
VIEWS: Final[tuple[View, ...]] = ((1_440, "light"), (390, "dark"), (390, "light"), (1_440, "dark"))
"""Widths and color schemes."""
PAGES: Final = ("overview", "traffic", "cache", "cluster", "learning", "configuration")
SETTLE_S: Final = 2.0
AXE: Final = ROOT / "web/node_modules/axe-core/axe.min.js"
_TIMEOUT_MS: Final = 60_000


@contextlib.asynccontextmanager
async def open_browser(*flags: str, program: str = "chromium") -> AsyncIterator[Browser]:
    """Launch headless Chromium."""
    with tempfile.TemporaryDirectory() as directory:
        async with async_playwright() as playwright:
            browser = await playwright.chromium.launch(
                executable_path=shutil.which(program),
                args=["--no-sandbox", "--disable-gpu", *flags],
                env={**make_browser_environment(Path(directory))},
            )
            yield browser
            await browser.close()


def make_login_link(node: ServedNode, *options: str) -> str:
    """Return a link from `neurocache ctl dashboard`."""
    with contextlib.redirect_stdout(io.StringIO()) as output:
        assert main(["ctl", "dashboard", *options, f"--admin={node.admin}", "--timeout=60s"]) == 0
    return output.getvalue().strip()


async def open_page(
    browser: Browser,
    url: str,
    *,
    width: int = 1_440,
    scheme: str = "light",
    shows: str = ".badge.live",
) -> Page:
    """Open a page, and wait for the selector `shows`: by default, for the node's metrics."""
    page = await browser.new_page(
        viewport={"width": width, "height": 900},
        color_scheme=scheme,  # type: ignore[arg-type]
    )
    page.set_default_timeout(_TIMEOUT_MS)
    expect.set_options(timeout=_TIMEOUT_MS)
    # pytest shows these lines if a test fails.
    page.on("requestfailed", lambda request: print(request.url, request.failure))
    page.on("response", lambda reply: None if reply.ok else print(reply.url, reply.status))
    await page.goto(url)
    await page.wait_for_selector(shows)
    return page


def collect_errors(page: Page) -> list[str]:
    """Return a list that receives the page's script errors and CSP violations."""
    errors: list[str] = []

    def add_message(message: ConsoleMessage) -> None:
        if message.type == "error" and not message.text.startswith("Failed to load resource"):
            errors.append(message.text)

    page.on("pageerror", lambda error: errors.append(str(error)))
    page.on("console", add_message)
    return errors


async def press(page: Page, name: str) -> None:
    """Click the button with exactly this name."""
    await page.get_by_role("button", name=name, exact=True).click()


async def navigate(page: Page, title: str) -> None:
    """Open a page of the dashboard through its navigation, and wait for it."""
    await page.get_by_role("navigation", name="Pages").get_by_role("link", name=title).click()
    await page.get_by_role("heading", level=1, name=title).wait_for()


async def find_accessibility_violations(page: Page) -> list[str]:
    """Return axe's WCAG 2.2 AA violations, each with its rule and first location."""
    # The page's CSP forbids adding scripts, but the developer tools are exempt.
    if not await page.evaluate("'axe' in window"):
        await page.evaluate(AXE.read_text(encoding="utf-8"))
    tags = ["wcag2a", "wcag2aa", "wcag21aa", "wcag22aa", "best-practice"]
    # Describing and transferring the checks that passed would take much of the time.
    violations = await page.evaluate(
        "runOnly => axe.run({runOnly, resultTypes: ['violations']}).then(all => all.violations)",
        tags,
    )
    barriers = [
        f"{row['id']}: {row['nodes'][0]['html'][:160]} {row['nodes'][0]['failureSummary'][:300]}"
        for row in violations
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
        await page.get_by_role("heading", level=1, name=name.partition("?")[0]).wait_for()
        for width, scheme in views:
            await page.set_viewport_size({"width": width, "height": 900})
            await page.emulate_media(color_scheme=scheme)
            yield f"{name.partition('?')[0]}-{width}-{scheme}"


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
        min(
            1, asyncio.run(_take_screenshots(sys.argv[1], Path(sys.argv[2]), sys.argv[3:] or PAGES))
        )
    )


# Over UDP the browser cannot detect that nothing listens on ::1.
NEAR = "--host-resolver-rules=MAP localhost 127.0.0.1"


def find_key_digest(edge: Address, name: str = "localhost") -> str:
    """Return the digest that makes the browser trust only the node's certificate."""
    context = ssl.create_default_context()
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    with (
        socket.create_connection(edge, DEADLINE_S) as plain,
        context.wrap_socket(plain, server_hostname=name) as tls,
    ):
        certificate = x509.load_der_x509_certificate(tls.getpeercert(binary_form=True) or b"")
    key = certificate.public_key().public_bytes(
        serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo
    )
    return base64.b64encode(hashlib.sha256(key).digest()).decode()
