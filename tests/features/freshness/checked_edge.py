"""An in-process edge with a site that has checks, which only the test starts."""

from __future__ import annotations

import asyncio
import contextlib
import copy
from typing import TYPE_CHECKING, Any
from unittest.mock import patch

from neuro.config.sites.checks import ChecksConfig
from neuro.edge.background_fetcher import BackgroundFetcher
from neuro.engine.settings import PredictionSettings
from neuro.features.freshness.sitemap import SitemapReader
from tests.support.edge import Edge, run_edge, site_rules
from tests.support.waiting import DEADLINE_S

if TYPE_CHECKING:
    from collections.abc import AsyncIterator
    from pathlib import Path

    from neuro.engine.background_fetches import FetchResult
    from neuro.engine.http.headers import Headers
    from neuro.features.freshness.fetch_results import FetchedObject

BASE = b"http://site.test"
PAGE = (b"Content-Type: text/html", b"Cache-Control: max-age=600")
BROWSER = b"Accept-Encoding: gzip, deflate, br, zstd"


class CheckedEdge(Edge):
    """An edge that collects what its fetch listeners get."""

    def __init__(self, edge: Edge) -> None:
        super().__init__(edge.service, edge.slab)
        freshness = edge.service.freshness
        self.comparer = freshness.comparer
        self.fetcher = copy.copy(freshness.fetcher)
        self.fetcher.__class__ = _EnabledFetcher
        self._fetched: asyncio.Queue[FetchedObject] = asyncio.Queue()
        freshness.results.listeners.append(self._fetched.put_nowait)

    async def check(self, path: bytes, *, is_confirming: bool = False) -> FetchResult:
        """Check a page, once no other fetch of it is in progress."""
        async with asyncio.timeout(DEADLINE_S):
            while True:
                started = self.fetcher.check(BASE + path, is_confirming=is_confirming)
                assert started is not None
                if (result := await started).outcome:
                    return result

    async def next_fetched(self) -> FetchedObject:
        return await asyncio.wait_for(self._fetched.get(), DEADLINE_S)

    async def compare(self, path: bytes) -> FetchedObject:
        await self.check(path)
        return await self.next_fetched()

    def make_sitemap_reader(self) -> SitemapReader:
        async def download(url: bytes, headers: Headers) -> FetchResult | None:
            started = self.fetcher.download(url, headers)
            return None if started is None else await started

        site = self.service.sites.find(b"site.test")
        assert site is not None
        return SitemapReader(site, BASE, self.service.freshness.parser, download)

    def has(self, path: bytes) -> bool:
        return self.slab.acquire(BASE + path, touch=False) is not None


class _EnabledFetcher(BackgroundFetcher):
    check, download = BackgroundFetcher.check, BackgroundFetcher.download


@contextlib.asynccontextmanager
async def run_checked_edge(
    origin_url: str, *, arena_bytes: int = 64 << 20, data_dir: Path | None = None, **rules: Any
) -> AsyncIterator[CheckedEdge]:
    """Run an edge whose own background requests are disabled."""
    rules.setdefault("checks", ChecksConfig(origin_percent=5))
    disabled = dict.fromkeys(("check", "download", "fetch", "revalidate"), lambda *_: None)
    with patch.multiple(BackgroundFetcher, **disabled):  # type: ignore[call-overload]
        async with run_edge(
            origin_url,
            rules=site_rules("site.test", "www.site.test", **rules),
            prediction=PredictionSettings(),
            arena_bytes=arena_bytes,
            object_bytes_max=2 << 20,
            data_dir=data_dir,
        ) as edge:
            yield CheckedEdge(edge)
