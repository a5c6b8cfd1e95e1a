"""Logs a warning when the engine closes connections to stay within the buffer budget.

zig/src/engine/buffer_budget_enforcement.zig enforces the budget.
"""

from __future__ import annotations

import asyncio
import logging
import math
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from neuro.native import Engine

CHECK_INTERVAL_S: Final = 1.0
WARNING_INTERVAL_S: Final = 60.0

_log = logging.getLogger("neuro.edge")


class BufferMonitor:
    """Periodic task that logs budget overruns."""

    def __init__(self, engine: Engine, budget_bytes: int) -> None:
        self._engine = engine
        self.budget_bytes = budget_bytes
        self._timer: asyncio.TimerHandle | None = None
        self._logged_drops = 0
        self._logged_s = -math.inf

    def start(self) -> None:
        """Start checking."""
        self._check()

    def stop(self) -> None:
        """Stop checking. Idempotent."""
        if self._timer is not None:
            self._timer.cancel()

    def _check(self) -> None:
        loop = asyncio.get_running_loop()
        self._timer = loop.call_later(CHECK_INTERVAL_S, self._check)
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
