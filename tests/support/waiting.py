"""Helpers that wait for a condition with a deadline instead of sleeping."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import TypeVar

DEADLINE_S = 60.0
"""Long enough to expire only on a real failure, even on a busy host."""
FoundT = TypeVar("FoundT")


async def wait_for(find: Callable[[], FoundT | None], deadline_s: float = DEADLINE_S) -> FoundT:
    """Poll `find` until its result is truthy, and return that result."""
    async with asyncio.timeout(deadline_s):
        while not (found := find()):
            await asyncio.sleep(0.005)
    return found
