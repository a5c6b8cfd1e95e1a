"""The pages of overload protection repeat another site's link without the site's authority."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.engine.overload.overloaded_edge import open_overloaded_site
from tests.operations.web.browser import NEAR, open_browser
from tests.support.edge import poll_until
from tests.support.scripted_origin import ScriptedOrigin


@pytest.mark.needs("chromium-headless-shell")
@pytest.mark.parametrize("has_javascript", [True, False])
@pytest.mark.parametrize("has_challenge", [True, False])
async def test_repeated_link_stays_cross_site(
    origin: ScriptedOrigin, tmp_path: Path, *, has_challenge: bool, has_javascript: bool
) -> None:
    async with (
        open_browser(NEAR, program="chromium-headless-shell") as browser,
        open_overloaded_site(origin, tmp_path, overload={"challenge": has_challenge}) as site,
    ):
        root, counts = f"http://localhost:{site.edge.service.port}", site.controller.counts
        origin.gives(
            b"/other", f"<a href={root}/page>link</a>".encode(), b"Content-Type: text/html"
        )
        page = await browser.new_page(java_script_enabled=has_javascript)
        await page.context.add_cookies(
            [{"url": root, "name": "session", "value": "1", "sameSite": "Strict"}]
        )
        await page.goto(f"{origin.url}/other")
        await site.fill()
        await page.evaluate("document.links[0].click()")
        await poll_until(lambda: counts.challenged + site.controller.limiter.waiting_count > 0)
        site.clock.pass_s(1)
        await poll_until(lambda: counts.challenged + counts.waiting_page > 0)
        site.clock.pass_s(3)
        site.held[0].set()
        await poll_until(lambda: origin.counts[b"/page"] > 0)
    (sent,) = [each for each in origin.requests if each.target == b"/page"]
    headers = [sent.get(name) for name in (b"sec-fetch-site", b"cookie", b"referer")]
    assert headers == [b"cross-site", None, None]
