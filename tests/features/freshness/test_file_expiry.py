"""Sweeps end the TTL of a site's files, within a rate limit."""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING

from neuro.features.freshness.messages import Action, Order
from neuro.features.freshness.watching import watchers
from tests.features.freshness.checked_edge import BASE, run_checked_edge

if TYPE_CHECKING:
    import pytest

    from tests.support.scripted_origin import ScriptedOrigin

PATHS = [b"/%d.css" % number for number in range(3)]


async def test_last_served_files_expire_until_the_limit_is_reached(
    origin: ScriptedOrigin, monkeypatch: pytest.MonkeyPatch
) -> None:
    now_s = 0.0
    monkeypatch.setattr(watchers, "monotonic", lambda: now_s)
    monkeypatch.setattr(watchers, "FILES_MAX", 2)
    async with run_checked_edge(origin.url) as edge:
        [title] = edge.service.sites.titles
        for path in PATHS:
            origin.gives(path, b"a{}", b"Content-Type: text/css", b"Cache-Control: max-age=600")
            await edge.compare(path)

        def sweep() -> list[bool]:
            """Return whether each file has no TTL afterward."""
            deque(edge.service.freshness.watchers.execute(title, Order(Action.EXPIRE_FILES)), 0)
            stored = [edge.slab.acquire(BASE + path, touch=False) for path in PATHS]
            return [each is not None and each.expires == each.born for each in stored]

        assert sweep() == sweep() == [False, True, True]
        now_s += 1 / watchers.EXPIRED_FILES_PER_S
        assert sweep() == [True, True, True]
