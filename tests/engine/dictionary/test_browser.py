"""Chromium accepts the node's dictionaries and deltas."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.engine.dictionary.dictionary_site import FRESH, HTML, SCRIPT, make_body, run_site
from tests.support.recording_origin import build_response
from tests.web.browser import open_browser

pytestmark = [pytest.mark.slow, pytest.mark.integration, pytest.mark.needs("chromium")]
SIZES = """() => performance.getEntries()
    .filter((entry) => entry.name.endsWith("/blog/") || entry.name.endsWith(`${version}.js`))
    .map((entry) => entry.encodedBodySize)"""


async def test_each_deployment_is_displayed_and_soon_arrives_as_deltas(tmp_path: Path) -> None:
    """The page is a dictionary without a lifetime of its own, so the browser must not reuse it."""
    with run_site(tmp_path, 1) as site:
        async with open_browser() as browser:
            page = await browser.new_page()
            # The browser and the node store their dictionaries in the background.
            for version in range(50):
                path, filler = b"/app.%d.js" % version, make_body(str(version))
                html = b'<script src="%b"></script>%b' % (path, filler)
                script = b"var version = %d; // %b" % (version, filler)
                site.origin.responses[b"/blog/"] = build_response(html, HTML)
                site.origin.responses[path] = build_response(script, FRESH, SCRIPT)
                site.cluster.purge(is_soft=False)
                await page.goto("about:blank")  # Otherwise, the next navigation is a reload.
                await page.goto(f"http://localhost:{site.node.edge.port}/blog/")
                assert await page.evaluate("version") == version
                if max(await page.evaluate(SIZES)) < len(filler) // 100:
                    return
    pytest.fail("the browser did not get both deltas")
