"""A real browser loads a page with many assets over each protocol on one port.

The browser reports the protocol through `nextHopProtocol` (Resource Timing).
"""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from tests.support.node_process import request, served
from tests.web.browser import NEAR, find_key_digest, open_browser

if TYPE_CHECKING:
    from pathlib import Path


pytestmark = pytest.mark.slow

ASSET_COUNT = 50
PAGE = "<!doctype html><title>assets</title>" + "".join(
    f'<script src="/cache/asset-{number}.js"></script>' for number in range(ASSET_COUNT)
)
SPOKEN = """performance.getEntriesByType('resource')
    .filter(each => each.initiatorType === 'script').map(each => each.nextHopProtocol)"""
# Scheme, browser flags and the expected protocol.
WAYS = (
    ("http", (), "http/1.1"),
    ("https", ("--disable-http2",), "http/1.1"),
    ("https", ("--disable-quic",), "h2"),
    ("https", ("--origin-to-force-quic-on=localhost:{port}",), "h3"),
)


@pytest.mark.needs("chromium")
async def test_a_page_with_fifty_assets_comes_over_each_protocol(tmp_path: Path) -> None:
    with served(tmp_path, "--no-cluster") as node:
        kinds = {"Content-Type": "text/javascript"}
        for number in range(ASSET_COUNT):
            body = b"window.sum = (window.sum || 0) + %d" % number
            path = f"/cache/asset-{number}.js"
            assert request(node.edge, "PUT", path, body, kinds)[0] in (200, 201, 204)
        kinds = {"Content-Type": "text/html"}
        request(node.edge, "PUT", "/cache/page.html", PAGE.encode(), kinds)
        trust = f"--ignore-certificate-errors-spki-list={find_key_digest(node.edge)}"
        for scheme, flags, protocol in WAYS:
            given = [flag.format(port=node.edge.port) for flag in (*flags, NEAR)]
            async with open_browser(trust, *given) as browser:
                page = await browser.new_page()
                await page.goto(f"{scheme}://localhost:{node.edge.port}/cache/page.html")
                assert await page.evaluate("window.sum") == sum(range(ASSET_COUNT))
                spoken = await page.evaluate(SPOKEN)
                assert spoken == [protocol] * ASSET_COUNT, (scheme, flags)
