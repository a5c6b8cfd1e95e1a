"""Python's part of the buffer budget, which zig/src/engine/buffer_budget_enforcement.zig enforces.

The monitor reports the memory of streaming compressors to the engine, which cannot measure it, and
logs a warning when the engine closes connections to stay within the budget.
"""

from __future__ import annotations

import asyncio
import logging
import math
from typing import TYPE_CHECKING, Final

from neuro.engine.abi_constants import Control
from neuro.rules.compress import ENCODER_MEMORY

if TYPE_CHECKING:
    from neuro.native import Engine

REPORT_INTERVAL_S: Final = 0.1
WARNING_INTERVAL_S: Final = 60.0
ENCODER_DIVISOR: Final = 4
"""Full-size compressors may use this fraction of the budget."""

_log = logging.getLogger("neuro.edge")


class BufferMonitor:
    """Periodic task that reports compressor memory to the engine and logs budget overruns."""

    def __init__(self, engine: Engine, budget_bytes: int) -> None:
        self._engine = engine
        self.budget_bytes = budget_bytes
        self._timer: asyncio.TimerHandle | None = None
        self._logged_drops = 0
        self._logged_s = -math.inf

    def start(self) -> None:
        """Set the streaming compressors' memory limit, and start reporting their usage to the
        engine.
        """
        ENCODER_MEMORY.full_size_bytes_max = self.budget_bytes // ENCODER_DIVISOR
        self._report()

    def stop(self) -> None:
        """Stop reporting. Idempotent."""
        if self._timer is not None:
            self._timer.cancel()

    def _report(self) -> None:
        loop = asyncio.get_running_loop()
        self._timer = loop.call_later(REPORT_INTERVAL_S, self._report)
        drops = self._engine.control(Control.ENCODER_BYTES, b"", ENCODER_MEMORY.used_bytes)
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
