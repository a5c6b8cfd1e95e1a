"""Periodic return of freed heap memory to the system.

glibc shrinks a heap only from its end. Free pages between the allocations that remain, such as the
buffers of closed connections, would therefore stay in memory.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Final

from neuro.util.linux_process import trim_heap
from neuro.util.service import Service, run_tasks

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

INTERVAL_S: Final = 60.0
"""A shorter interval would cause more page faults, because most free pages are used again."""


class HeapTrimmer(Service):
    """Returns the free pages within all threads' heaps to the system, every `INTERVAL_S`."""

    async def _lifespan(self) -> AsyncIterator[None]:
        async with run_tasks(self._run):
            yield

    async def _run(self) -> None:
        while True:
            await asyncio.sleep(INTERVAL_S)
            await asyncio.to_thread(trim_heap)
