"""Logs overruns of the buffer budget, and returns freed buffers to the system.

zig/src/engine/buffer_budget_enforcement.zig enforces the budget.
"""

from __future__ import annotations

import asyncio
import logging
import math
from typing import TYPE_CHECKING, Final

from neuro.util.linux_process import trim_heap
from neuro.util.service import Service, run_tasks
from neuro.util.tasks import Changes, Watcher

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

    from neuro.native import Engine

CHECK_INTERVAL_S: Final = 1.0
WARNING_INTERVAL_S: Final = 60.0
TRIM_INTERVAL_S: Final = 10.0
"""malloc keeps the free pages between live blocks, so the heap would stay at its peak size."""

_log = logging.getLogger("neuro.edge")


class BufferMonitor(Service):
    """Periodic task that logs budget overruns and trims the heap."""

    def __init__(self, engine: Engine, budget_bytes: int, activity: Changes) -> None:
        self._activity = activity
        self._engine = engine
        self.budget_bytes = budget_bytes
        self._logged_drops = 0
        self._logged_s = self._trim_due_s = -math.inf
        self._bytes_at_trim = 0

    async def _lifespan(self) -> AsyncIterator[None]:
        async with run_tasks(self._run):
            yield

    async def _run(self) -> None:
        watcher = Watcher(self._activity, CHECK_INTERVAL_S)
        while True:
            await watcher.wait()
            self._check()
            await self._trim()

    async def _trim(self) -> None:
        """Trim the heap if that is due and the buffers have changed, so never on an idle node."""
        now_s = asyncio.get_running_loop().time()
        if now_s >= self._trim_due_s:
            self._trim_due_s = now_s + TRIM_INTERVAL_S
            if (used_bytes := self._engine.stats()["buffer_bytes"]) != self._bytes_at_trim:
                self._bytes_at_trim = used_bytes
                await asyncio.to_thread(trim_heap)

    def _check(self) -> None:
        loop = asyncio.get_running_loop()
        drops = self._engine.stats()["buffer_drops"]
        if drops > self._logged_drops and loop.time() - self._logged_s >= WARNING_INTERVAL_S:
            _log.warning(
                "buffer budget exceeded, slowest connections closed",
                extra={
                    "connections": drops - self._logged_drops,
                    "budget_bytes": self.budget_bytes,
                    "fix": "if these clients are legitimate, add memory or lower `node.memory`",
                },
            )
            self._logged_drops, self._logged_s = drops, loop.time()
