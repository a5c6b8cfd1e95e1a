"""The live benchmark detects waits and outdated responses without help from the cache."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from bench.live.caches import run_nginx
from bench.live.run import measure
from bench.live.site import PAGE_TTL_S, Replay, Resource, Site, Visit
from tests.support.program import SOURCES

pytestmark = [pytest.mark.release, pytest.mark.needs("nginx")]
AGENT = "Mozilla/5.0"


async def test_stale_response_of_a_changed_page_is_outdated_but_no_wait(tmp_path: Path) -> None:
    changes_s: list[float] = []
    visit = Visit(0, 0, AGENT, Resource(b"/", True, 100, changes_s))
    replay = Replay(Site([visit] * 2, PAGE_TTL_S // 2), is_nginx=True, stale_s=86_400)
    await replay.origin.start()
    with run_nginx(tmp_path, replay.origin.url) as replay.ports:
        await replay.visit(visit, is_scored=True)
        changes_s.append(0)
        await asyncio.sleep(2.1)  # The TTL.
        await replay.visit(visit, is_scored=True)
    await replay.origin.stop()
    await replay.origin.wait_until_idle()
    assert replay.summarize()[:3] == (2, 50, 50)


async def test_cluster_with_the_recipe_serves_a_replay() -> None:
    visits = [Visit(n, n, AGENT, Resource(b"/%c" % (97 + n), True, 5_000, ())) for n in range(6)]
    results = await measure(Site(visits, PAGE_TTL_S), ["recipe-3"], SOURCES)
    assert results == {"recipe-3": (4, 0, 0, 6, 0)}
