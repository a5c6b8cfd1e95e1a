"""In Chromium, a predicted click needs no request for the page or for its main image."""

from __future__ import annotations

import asyncio
import contextlib
from http import HTTPStatus
from typing import TYPE_CHECKING, Any

import pytest
import pyvips

from tests.support.edge import poll_until
from tests.support.node_process import request, served, wait_until
from tests.support.prefetch import CHROMIUM
from tests.support.recording_origin import RecordingOrigin, build_response
from tests.web.browser import NEAR, find_key_digest
from tests.web.devtools import open_chromium

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Iterator
    from pathlib import Path

    from tests.support.node_process import ServedNode
    from tests.web.devtools import Tab

pytestmark = [pytest.mark.slow, pytest.mark.needs("chromium")]

CONFIGURATION = """
[[site]]
hosts = ["*"]
origins = ["http://127.0.0.1:{port}"]
predictive_delivery = {value}
key.scheme = false
"""
HTML = (b"Content-Type: text/html", b"Cache-Control: s-maxage=600")
PAGES = ("/first", "/second", "/third")
MARKUP = """<!doctype html><img width=720 height=400 src={path}-small.jpg sizes=720px
srcset="{path}-small.jpg 100w, {path}.jpg 720w"><a href={following}>next</a>
<script>localStorage.setItem("{path}", "ran")</script>"""
NAVIGATION = "performance.getEntriesByType('navigation')[0]"


@pytest.fixture
def origin() -> Iterator[RecordingOrigin]:
    image = pyvips.Image.gaussnoise(720, 400).cast("uchar").jpegsave_buffer()
    lines = (b"Content-Type: image/jpeg", b"Cache-Control: max-age=600", b"Vary: Accept")
    with RecordingOrigin() as running:
        for path, following in zip(PAGES, (*PAGES[1:], "/end"), strict=True):
            markup = MARKUP.format(path=path, following=following)
            running.responses[path.encode()] = build_response(markup.encode(), *HTML)
            running.responses[f"{path}.jpg".encode()] = build_response(image, *lines)
        gallery = "".join(f"<img src={path}.jpg>" for path in PAGES)
        running.responses[b"/end"] = build_response(gallery.encode(), *HTML)
        running.responses[b"/login"] = build_response(b"", b"Set-Cookie: session=1")
        yield running


@contextlib.asynccontextmanager
async def open_first_page(
    origin: RecordingOrigin, directory: Path, value: str
) -> AsyncIterator[tuple[ServedNode, Tab]]:
    """Let a node learn that visitors read `PAGES` in order, and open the first one."""
    file = directory / "neurocache.toml"
    file.write_text(CONFIGURATION.format(port=origin.port, value=value))
    with served(directory, "--no-cluster", "--config", str(file)) as node:
        host = f"localhost:{node.edge.port}"
        common = {"User-Agent": CHROMIUM, "Host": host}
        common["Accept-Encoding"] = "gzip, deflate, br, zstd"
        addresses = iter(range(1, 250))

        def names_images() -> bool:
            client = f"127.0.1.{next(addresses, 1)}"
            links = []
            for path in PAGES:
                headers = common | {"Sec-Fetch-Dest": "document"}
                status, lines, _ = request(node.edge, "GET", path, headers=headers, client=client)
                assert status == HTTPStatus.OK
                links.append(lines.get("link", ""))
            return "/second.jpg" in links[0] and "/third.jpg" in links[1]

        trust = f"--ignore-certificate-errors-spki-list={find_key_digest(node.edge)}"
        async with open_chromium(trust, NEAR) as browser:
            async with browser.open_tab() as tab:  # This caches Chromium's variants of the images.
                await tab.navigate(f"https://{host}/end")
                await wait_for_page(tab, "/end")
            await asyncio.to_thread(wait_until, names_images, "the pages name the next images")
            async with browser.open_tab() as tab:
                await tab.navigate(f"https://{host}/first")
                await wait_for_page(tab, "/first")
                yield node, tab


async def wait_for_page(tab: Tab, path: str) -> None:
    await tab.wait_for(f"location.pathname === '{path}' && document.readyState === 'complete'")


def read_counts(node: ServedNode) -> Any:
    return node.get_json("/api/v1/prediction")[1]["hints"]


def count_hits(node: ServedNode) -> int:
    return int(node.get_json("/api/v1/status")[1]["cache"]["hits"])


async def test_next_pages_and_their_images_are_loaded_without_running_a_script(
    origin: RecordingOrigin, tmp_path: Path
) -> None:
    async with open_first_page(origin, tmp_path, "true") as (node, tab):
        hits_before = count_hits(node)
        for count, path in enumerate(PAGES[1:], 1):
            preload = f"location.origin + '/.well-known/neurocache/image{path}.jpg'"
            await tab.wait_for(f"performance.getEntriesByName({preload})[0]?.encodedBodySize")
            await poll_until(lambda: read_counts(node)["prefetched"] >= count)  # noqa: B023
            assert await tab.evaluate(f"localStorage.getItem('{path}')") is None
            await tab.follow_link(path)
            await wait_for_page(tab, path)
            assert await tab.evaluate(f"{NAVIGATION}.deliveryType") == "navigational-prefetch"
            image = "performance.getEntriesByName(document.images[0].currentSrc)[0]"
            assert await tab.wait_for(f"{image} && [{image}.transferSize]") == [0]
            await poll_until(lambda: read_counts(node)["used_images"] == count)  # noqa: B023
            # The click counts, unlike the prefetches and the preloads.
            assert count_hits(node) == hits_before + count


async def test_prerendered_pages_count_only_when_they_are_displayed(
    origin: RecordingOrigin, tmp_path: Path
) -> None:
    async with open_first_page(origin, tmp_path, '"prerender"') as (node, tab):
        for count, path in enumerate(PAGES[1:], 1):
            await tab.wait_for(f"localStorage.getItem('{path}')")
            await poll_until(lambda: read_counts(node)["prefetched"] >= count)  # noqa: B023
            assert read_counts(node)["used"] == count - 1
            await tab.follow_link(path)
            await wait_for_page(tab, path)
            assert await tab.evaluate(f"{NAVIGATION}.activationStart") > 0
            await poll_until(lambda: read_counts(node)["used"] == count)  # noqa: B023


async def test_login_discards_a_prerendered_page(origin: RecordingOrigin, tmp_path: Path) -> None:
    async with open_first_page(origin, tmp_path, '"prerender"') as (_, tab):
        await tab.wait_for("localStorage.getItem('/second')")
        await tab.evaluate("fetch('/login', {method: 'POST'}).then(() => true)")
        await tab.follow_link("/second")
        await wait_for_page(tab, "/second")
        navigation = await tab.evaluate(f"{NAVIGATION}.toJSON()")
        assert (navigation["activationStart"], navigation["deliveryType"]) == (0, "")
