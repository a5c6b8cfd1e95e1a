from __future__ import annotations

from collections.abc import AsyncIterator
from pathlib import Path

import pytest_asyncio

from tests.engine.overload.overloaded_edge import OverloadedSite, open_overloaded_site
from tests.support.scripted_origin import ScriptedOrigin


@pytest_asyncio.fixture
async def site(origin: ScriptedOrigin, tmp_path: Path) -> AsyncIterator[OverloadedSite]:
    async with open_overloaded_site(origin, tmp_path) as crowded:
        yield crowded
