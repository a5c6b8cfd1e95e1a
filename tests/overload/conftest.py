from __future__ import annotations

from collections.abc import AsyncIterator
from pathlib import Path

import pytest_asyncio

from tests.nodes.edge import Origin
from tests.overload.overloaded_edge import Crowded, open_crowded


@pytest_asyncio.fixture
async def site(origin: Origin, tmp_path: Path) -> AsyncIterator[Crowded]:
    async with open_crowded(origin, tmp_path) as crowded:
        yield crowded
