"""An event loop whose clock stops while the host does not run the test.

Tests run Raft members and their clients on one loop, with timeouts of less than 1 s. On the system
clock, a stall of the host would expire all of them at once and start an election. This clock
follows the system clock, but skips any long interval between two readings.
"""

from __future__ import annotations

import asyncio
import selectors
import time

from neuro.util.clock import SystemClock

STEP_S_MAX = 0.05
"""How far the clock can advance between two readings."""


class _PollingSelector(selectors.EpollSelector):
    """A selector that returns often enough for the clock of an idle loop to keep up."""

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        return super().select(None if timeout is None else min(timeout, STEP_S_MAX / 2))


class SteadyLoop(asyncio.SelectorEventLoop):
    """An asyncio loop whose `time` advances by at most `STEP_S_MAX` per call."""

    def __init__(self) -> None:
        self._now_s = self._system_s = time.monotonic()
        super().__init__(_PollingSelector())

    def time(self) -> float:
        previous_s, self._system_s = self._system_s, time.monotonic()
        self._now_s += min(self._system_s - previous_s, STEP_S_MAX)
        return self._now_s


class LoopClock(SystemClock):
    """A clock whose monotonic time is that of the running event loop."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()

    def monotonic_ms(self) -> int:
        return int(self._loop.time() * 1_000)
