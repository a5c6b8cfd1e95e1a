"""Records the README's animation from a running demo. `tests.web.pictures` calls its scenes.

Each frame is a screenshot under a caption, and has a fixed duration. The animation therefore has
the same length on any host, and omits the time between two screenshots. Only the captions, the
labels of windows and the mouse pointer are drawn here.
"""

from __future__ import annotations

import asyncio
import io
import math
import re
import time
from typing import TYPE_CHECKING, Final

from PIL import Image, ImageDraw, ImageFont

from neuro.testbed.demo.race import PERIOD_S
from tests.support.node_process import DEADLINE_S
from tests.web import browser as web

if TYPE_CHECKING:
    from pathlib import Path

    from playwright.async_api import Browser, FloatRect, Locator, Page

    from tests.support.demo import RunningDemo

WIDTH, HEIGHT = 900, 560
"""The size of the screenshots in CSS pixels. GitHub shows a README at about this width."""
SCALE: Final = 2
"""Image pixels per CSS pixel, which keeps the text sharp on high-resolution screens."""
FILE_BYTES_MAX: Final = 3_000_000
RACE_FRAME_COUNT: Final = 12
HEADLINE: Final = "The pass is open"
NOTICE: Final = "Recorded from the demo. Traffic is simulated, and time is cut."
_CAPTION_HEIGHT, _NOTICE_HEIGHT, _LABEL_HEIGHT, _MARGIN = 56, 28, 26, 12
_DARK, _LIGHT = "#1b1a3a", "#c7c9f0"
_POINTER: Final = ((0, 0), (0, 24), (6, 19), (10, 28), (14, 26), (10, 17), (18, 17))
_POINTER_STEPS: Final = 6

type Point = tuple[float, float]


class Recording:
    """The frames of the animation, to which each scene appends its own."""

    def __init__(self, browser: Browser, demo: RunningDemo) -> None:
        self._browser, self._demo = browser, demo
        self._frames: list[Image.Image] = []
        self._durations_ms: list[int] = []

    async def record_race(self) -> None:
        """Show the chart of both caches' waits while it grows, with a frame for each point."""
        caption = "1. The same clicks, through NeuroCache and through a plain cache"
        page = await self._open_dashboard("overview")
        await page.locator(".race .result").wait_for()
        for number in range(1, RACE_FRAME_COUNT + 1):
            screen, _ = await asyncio.gather(_capture_from(page, ".race"), asyncio.sleep(PERIOD_S))
            self._add(caption, screen, 2_200 if number == RACE_FRAME_COUNT else 300)
        await page.close()

    async def record_click(self) -> None:
        """Click the front page's most popular link, whose page the browser must already have."""
        caption = "2. The browser loads the likely next page before the click"
        page = await self._open(f"http://localhost:{self._demo.site}/", zoom=0.8)
        await asyncio.sleep(web.SETTLE_S)
        link = page.locator("nav a").first
        screen = await _capture(page)
        self._add(caption, screen, 900)
        self._move_pointer(caption, screen, await _locate(page, link))
        await link.click()
        await page.locator("#delivery.predicted").wait_for()
        await page.wait_for_load_state()
        self._add("2. The click needs no request for the page", await _capture(page), 2_600)
        await page.close()

    async def record_edit(self) -> None:
        """Save a new headline in one window, and reload the front page of each node beside it."""
        caption = "3. Edit a page that is cached for an hour"
        half = WIDTH // 2
        editor = await self._open(self._demo.editor, half)
        await self._demo.type_headline(editor, "")
        readers = [await self._open(f"http://localhost:{port}/", half) for port in self._demo.edges]
        screen = Image.new("RGB", (WIDTH * SCALE, HEIGHT * SCALE), _DARK)
        await _paste_headlines(screen, readers)
        for length in range(0, len(HEADLINE) + 1, 4):
            await editor.get_by_label("Headline").fill(HEADLINE[:length])
            screen.paste(await _capture(editor))
            self._add(caption, screen, 200 if length else 900)
        button = editor.get_by_role("button", name="Save")
        self._move_pointer(caption, screen, await _locate(editor, button))
        saved_s = time.monotonic()
        await button.click()
        await asyncio.gather(*map(_reload_until_edited, readers))
        delay_s = math.ceil(time.monotonic() - saved_s)
        screen.paste(await _capture(editor))
        await _paste_headlines(screen, readers)
        self._add(f"3. All nodes serve the edit within {delay_s} s, without a purge", screen, 2_600)
        for page in (editor, *readers):
            await page.close()

    async def record_failover(self) -> None:
        """Stop the leader, and show the dashboard's Cluster page before and after the election."""
        page = await self._open_dashboard("cluster")
        await page.get_by_text("3 of 3 nodes up").wait_for()
        await asyncio.sleep(web.SETTLE_S)
        self._add("4. Stop the cluster's Raft leader", await _capture_from(page, ".card"), 2_000)
        leader = self._demo.read("status")["store"]["leader"]
        self._demo.paste(self._demo.stop_leader)
        await page.get_by_role("img", name="is down").wait_for()
        await page.get_by_text(re.compile(rf"node (?!{leader})\d elected leader")).wait_for()
        await asyncio.sleep(web.SETTLE_S)
        self._add("4. Another node takes over", await _capture_from(page, ".card"), 3_000)
        await page.close()

    def save(self, file: Path) -> None:
        """Write the frames as an animated WebP image that repeats."""
        first, *others = self._frames
        first.save(file, append_images=others, duration=self._durations_ms, loop=0, quality=80)
        size_bytes = file.stat().st_size
        print(f"{file.name}: {sum(self._durations_ms) / 1_000:.1f} s, {size_bytes:,} bytes")
        assert size_bytes <= FILE_BYTES_MAX

    async def _open(self, url: str, width: int = WIDTH, zoom: float = 1) -> Page:
        """Open a window with its own cookies and cache. Below 1, `zoom` shows more of the page."""
        page = await self._browser.new_page(
            viewport={"width": round(width / zoom), "height": round(HEIGHT / zoom)},
            device_scale_factor=SCALE * zoom,
        )
        await page.goto(url)
        return page

    async def _open_dashboard(self, name: str) -> Page:
        """Open a page of the dashboard in a window that is tall enough for `_capture_from`."""
        page = await self._open(f"http://localhost:{self._demo.dashboard}/#/{name}")
        await page.set_viewport_size({"width": WIDTH, "height": 2 * HEIGHT})
        return page

    def _add(self, caption: str, screen: Image.Image, duration_ms: int) -> None:
        bottom = _CAPTION_HEIGHT + HEIGHT
        frame = Image.new("RGB", (WIDTH * SCALE, (bottom + _NOTICE_HEIGHT) * SCALE), _DARK)
        frame.paste(screen, (0, _CAPTION_HEIGHT * SCALE))
        _write(frame, caption, (16, _CAPTION_HEIGHT / 2), 26, "white")
        _write(frame, NOTICE, (16, bottom + _NOTICE_HEIGHT / 2), 16, _LIGHT)
        self._frames.append(frame)
        self._durations_ms.append(duration_ms)

    def _move_pointer(self, caption: str, screen: Image.Image, target: Point) -> None:
        """Add frames in which a pointer approaches `target` and then rests there."""
        for remaining in reversed(range(_POINTER_STEPS)):
            x, y = target[0] + 5 * remaining**2, target[1] - 3 * remaining**2
            frame = screen.copy()
            corners = [((x + right) * SCALE, (y + down) * SCALE) for right, down in _POINTER]
            ImageDraw.Draw(frame).polygon(corners, "white", "black", SCALE)
            self._add(caption, frame, 60 if remaining else 500)


def _write(image: Image.Image, text: str, left_middle: Point, size: int, color: str) -> None:
    x, y = left_middle
    font = ImageFont.load_default(size * SCALE)
    ImageDraw.Draw(image).text((x * SCALE, y * SCALE), text, color, font, anchor="lm")


async def _capture(page: Page) -> Image.Image:
    return Image.open(io.BytesIO(await page.screenshot()))


async def _capture_from(page: Page, first: str) -> Image.Image:
    """Take a screenshot that starts just above the first element that matches `first`."""
    top = (await _read_box(page.locator(first).first))["y"] - _MARGIN
    png = await page.screenshot(clip={"x": 0, "y": top, "width": WIDTH, "height": HEIGHT})
    return Image.open(io.BytesIO(png))


async def _read_box(element: Locator) -> FloatRect:
    box = await element.bounding_box()
    assert box is not None
    return box


async def _locate(page: Page, element: Locator) -> Point:
    """Return the center of an element in a screenshot of its page, in units of `SCALE` pixels."""
    box = await _read_box(element)
    zoom = await page.evaluate("devicePixelRatio") / SCALE
    return (box["x"] + box["width"] / 2) * zoom, (box["y"] + box["height"] / 2) * zoom


async def _paste_headlines(screen: Image.Image, readers: list[Page]) -> None:
    """Fill the right half of `screen` with the part of each page that ends with its headline."""
    left, height = WIDTH // 2, HEIGHT // len(readers)
    for index, page in enumerate(readers):
        headline = await _read_box(page.locator("h1"))
        bottom = round(headline["y"] + headline["height"]) + _MARGIN
        area = (0, bottom - height + _LABEL_HEIGHT, left, bottom)
        x0, y0, x1, y1 = (each * SCALE for each in area)
        window = Image.new("RGB", (left * SCALE, height * SCALE), _DARK)
        window.paste((await _capture(page)).crop((x0, y0, x1, y1)), (0, _LABEL_HEIGHT * SCALE))
        _write(window, f"Node {index + 1}: {page.url}", (20, _LABEL_HEIGHT / 2), 16, _LIGHT)
        screen.paste(window, ((left + 2) * SCALE, index * height * SCALE))


async def _reload_until_edited(page: Page) -> None:
    async with asyncio.timeout(DEADLINE_S):
        while await page.locator("h1").inner_text() != HEADLINE:
            await page.goto(page.url)
