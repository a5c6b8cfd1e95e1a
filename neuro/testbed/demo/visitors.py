"""Simulated visitors, which make the same visits through several caches and measure their waits.

A visitor opens the front page, pauses, may open a photo, and picks a random link. It prefers the
first links of a page, until the traffic is shifted. A visit depends only on its seed and on the
links in the pages, never on what a node has predicted. Each cache therefore gets the same clicks
from the same address, in a `Browser` of its own.
"""

from __future__ import annotations

import asyncio
import contextlib
import re
import time
from dataclasses import dataclass, field
from random import Random
from typing import TYPE_CHECKING, Final

from neuro.testbed.demo.browser import TIMEOUT_S, Browser, LoadFailed

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

VISITOR_COUNT: Final = 40
"""They make the 2,000 page views that fine-tuning needs in about 3 minutes."""
_PAUSE_S: Final = (1.0, 3.0)
_VIEWS: Final = (3, 14)
"""Ranges of the time on a page, and of the pages in a visit."""
_POSITION_EXPONENT: Final = 1.7
"""The n-th favorite link is chosen with a weight of 1/n to this power."""
_PHOTO_SHARE: Final = 0.3
"""The share of the page views that open a photo. The photos then fill the caches in about 40 s.
Background checks add no page to a full cache, so with more photos they could not fetch all pages.
"""
_LINK: Final = re.compile(r'<a href="(/[^"]*)"')
_PHOTO: Final = re.compile(r'<a class="photo" href="(/[^"]*)"')


@dataclass(slots=True)
class Totals:
    """The sums of what the visitors have measured with one cache."""

    clicks: int = 0
    """Clicks on a link or on a photo."""
    failures: int = 0
    """The clicks whose page, subresource or photo has not arrived."""
    wait_s: float = 0.0
    """The time until a page with its subresources, or a photo, had arrived. A click that has failed
    counts as `TIMEOUT_S` at least, so that a quick error is not a gain.
    """
    received_bytes: int = 0
    """All that the browsers have received, including unused prefetches."""


@dataclass(slots=True)
class Cache:
    """A cache that the visitors browse through."""

    ports: Sequence[int]
    """The edges of its nodes."""
    totals: Totals = field(default_factory=Totals)

    def pop_totals(self) -> Totals:
        """Return the measurements so far, and start new totals."""
        totals = self.totals
        self.totals = Totals()
        return totals


async def simulate_visitors(
    caches: Sequence[Cache],
    host: str,
    count: int = VISITOR_COUNT,
    count_shifts: Callable[[], int] = lambda: 0,
) -> None:
    """Keep `count` visitors on the site `host` until cancelled.

    Args:
        count_shifts: Returns how often the traffic has been shifted. Each shift makes a page's
            favorite link the least popular one, and shuffles the others.
    """

    async def visit_repeatedly(rng: Random) -> None:
        while True:
            await asyncio.sleep(rng.uniform(0, _PAUSE_S[1]))
            visitor = _Visitor(rng.getrandbits(64), count_shifts)
            async with asyncio.TaskGroup() as visits:
                # The browsers share an event loop, so neither may always be the first.
                for cache in rng.sample(caches, len(caches)):
                    visits.create_task(_Visit(visitor, cache, host).run())

    async with asyncio.TaskGroup() as group:
        for _ in range(count):
            group.create_task(visit_repeatedly(Random()))


class _Visitor:
    """What the visits of one visitor through several caches have in common."""

    def __init__(self, seed: int, count_shifts: Callable[[], int]) -> None:
        self.seed = seed
        self._count_shifts = count_shifts
        self._shifts_by_view: dict[int, int] = {}

    def rank_links(self, view: int, path: str, links: list[str]) -> list[str]:
        """Return the links of the visit's page number `view`, the favorite first.

        The faster cache reaches a page earlier. A shift in between must not make the two visits
        differ, so the first call for a page decides.
        """
        shift_count = self._shifts_by_view.setdefault(view, self._count_shifts())
        rng = Random(path)
        for _ in range(shift_count):
            favorite, *others = links
            rng.shuffle(others)
            links = [*others, favorite]
        return links


class _Visit:
    """One visit through one cache."""

    def __init__(self, visitor: _Visitor, cache: Cache, host: str) -> None:
        self._cache = cache
        self._visitor = visitor
        self._rng = rng = Random(visitor.seed)
        address = f"127.{rng.randint(1, 254)}.{rng.randint(0, 255)}.{rng.randint(1, 254)}"
        self._browser = Browser(rng.sample(cache.ports, len(cache.ports)), host, address)
        self._recorded_bytes = 0

    async def run(self) -> None:
        with contextlib.closing(self._browser), contextlib.suppress(LoadFailed):
            await self._browse()
        self._record_bytes()  # What was prefetched on the last page.

    async def _browse(self) -> None:
        path = "/"
        for view in range(self._rng.randint(*_VIEWS)):
            with self._measuring_click():
                html = await self._browser.open_page(path)
            await self._stay_on_page(_PHOTO.findall(html))
            if not (links := _LINK.findall(html)):
                return
            weights = [rank**-_POSITION_EXPONENT for rank in range(1, len(links) + 1)]
            (path,) = self._rng.choices(self._visitor.rank_links(view, path, links), weights)

    async def _stay_on_page(self, photos: list[str]) -> None:
        pause_s = self._rng.uniform(*_PAUSE_S)
        await asyncio.sleep(pause_s / 2)
        if photos and self._rng.random() < _PHOTO_SHARE:
            with self._measuring_click():
                await self._browser.open_image(self._rng.choice(photos))
        await asyncio.sleep(pause_s / 2)

    @contextlib.contextmanager
    def _measuring_click(self) -> Iterator[None]:
        started_s = time.monotonic()
        try:
            yield
        except LoadFailed:
            self._cache.totals.failures += 1
            self._record_click(max(TIMEOUT_S, time.monotonic() - started_s))
            raise
        self._record_click(time.monotonic() - started_s)

    def _record_click(self, wait_s: float) -> None:
        self._cache.totals.clicks += 1
        self._cache.totals.wait_s += wait_s
        self._record_bytes()

    def _record_bytes(self) -> None:
        received_bytes = self._browser.received_bytes
        self._cache.totals.received_bytes += received_bytes - self._recorded_bytes
        self._recorded_bytes = received_bytes
