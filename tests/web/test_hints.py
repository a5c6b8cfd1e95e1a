"""A real browser uses the node's speculation rules to prefetch the next page."""

from __future__ import annotations

from collections.abc import Iterator
from http import HTTPStatus
from typing import TYPE_CHECKING

import pytest
from playwright.async_api import expect

from tests.support.edge import poll_until
from tests.support.node_process import request, served, wait_until
from tests.support.prefetch import CHROMIUM
from tests.support.recording_origin import RecordingOrigin, build_response
from tests.web.browser import NEAR, find_key_digest, make_login_link, open_browser, open_page

if TYPE_CHECKING:
    from pathlib import Path

    from tests.support.node_process import ServedNode

pytestmark = pytest.mark.slow

PAGE = b"<!doctype html><link rel=stylesheet href=/a.css><a id=next href=/next>next</a>"
NEXT = b"<!doctype html><p>next"
CONFIGURATION = """
[[site]]
hosts = ["*"]
origins = ["http://127.0.0.1:{port}"]
predictive_delivery = true

[site.key]
scheme = false
"""
DELIVERY = "performance.getEntriesByType('navigation')[0].deliveryType"


@pytest.fixture
def origin() -> Iterator[RecordingOrigin]:
    with RecordingOrigin() as running:
        # The page must not expire before its rules are requested, because they need its links.
        running.responses[b"/page"] = build_response(
            PAGE, b"Content-Type: text/html", b"Cache-Control: s-maxage=600"
        )
        lines = (b"Content-Type: text/css", b"Cache-Control: max-age=600")
        running.responses[b"/a.css"] = build_response(b"a {}", *lines)
        running.responses[b"/next"] = build_response(
            NEXT, b"Content-Type: text/html", b"Cache-Control: s-maxage=600"
        )
        running.responses[b"/login"] = build_response(b"", b"Set-Cookie: session=1")
        yield running


def read_counts(node: ServedNode) -> dict[str, int]:
    return dict(node.get_json("/api/v1/prediction")[1]["hints"])


@pytest.mark.needs("chromium")
async def test_a_browser_uses_what_the_node_hints_at(
    origin: RecordingOrigin, tmp_path: Path
) -> None:
    file = tmp_path / "neurocache.toml"
    file.write_text(CONFIGURATION.format(port=origin.port))
    with served(tmp_path, "--no-cluster", "--config", str(file)) as node:
        headers = {"User-Agent": CHROMIUM, "Host": f"localhost:{node.edge.port}"}
        headers["Accept-Encoding"] = "gzip, deflate, br, zstd"

        def knows_the_way() -> bool:
            for visitor in (1, 2):
                for path in ("/page", "/next"):
                    client = f"127.0.1.{visitor}"
                    status, *_ = request(node.edge, "GET", path, headers=headers, client=client)
                    assert status == HTTPStatus.OK
            target = "/.well-known/neurocache/next/%2Fpage"
            rules = request(node.edge, "GET", target, headers=headers, client="127.0.1.3")
            return b"immediate" in rules[2]

        wait_until(knows_the_way, "the node knows where visitors go")
        trust = f"--ignore-certificate-errors-spki-list={find_key_digest(node.edge)}"
        async with open_browser(trust, NEAR, "--disable-quic") as browser:
            url = f"https://localhost:{node.edge.port}"
            page = await browser.new_page()
            await page.goto(f"{url}/page")
            await poll_until(lambda: read_counts(node)["prefetched"] >= 1)
            await page.evaluate("setTimeout(() => next.click())")  # Without a hover.
            await page.wait_for_url(f"{url}/next")
            assert await page.evaluate(DELIVERY) == "navigational-prefetch"
            await poll_until(lambda: read_counts(node)["used"] == 1)
            dashboard = await open_page(browser, make_login_link(node, "--read-only"))
            clicks = dashboard.locator(".tiles > div", has_text="Clicks already in the browser")
            await expect(clicks.locator("dd").first).to_have_text("1")
            await dashboard.close()

            before = read_counts(node)["prefetched"]
            await page.goto(f"{url}/page")
            await poll_until(lambda: read_counts(node)["prefetched"] > before)
            await page.evaluate("void fetch('/login', {method: 'POST'}).then(() => next.click())")
            await page.wait_for_url(f"{url}/next")
            assert await page.evaluate(DELIVERY) != "navigational-prefetch"
