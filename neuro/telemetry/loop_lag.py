"""Measurement of event loop lag, the first sign that Python is the bottleneck."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from typing import Annotated, TypedDict

from neuro.telemetry.stat_declarations import (
    Histogram,
)
from neuro.util.service import Service
from neuro.util.tasks import find_tick_delay_s

INTERVAL_S = 0.5
"""The interval of the worker's heartbeat, whose wake-ups this timer shares."""
BUCKETS_S = (0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5)


class LoopLagStats(TypedDict):
    """The histogram of event loop lag."""

    lag: Annotated[
        list[int],
        Histogram(
            "event_loop_lag_seconds", "Delay of timers in the Python event loop", bounds_s=BUCKETS_S
        ),
    ]
    lag_sum_us: float


class LoopLag(Service):
    """Histogram of event loop lag, sampled by a timer that fires twice per second."""

    def __init__(self) -> None:
        self.bucket_counts = [0] * (len(BUCKETS_S) + 1)
        self.sum_s = 0.0
        self.last_s = 0.0
        self._due_s = 0.0
        self._handle: asyncio.TimerHandle

    def _schedule(self) -> None:
        loop = asyncio.get_running_loop()
        self._due_s = loop.time() + find_tick_delay_s(INTERVAL_S)
        self._handle = loop.call_at(self._due_s, self._on_due)

    async def _lifespan(self) -> AsyncIterator[None]:
        self._schedule()
        yield
        self._handle.cancel()

    def record(self, lag_s: float) -> None:
        """Add one lag measurement, in seconds, to the histogram."""
        self.last_s = lag_s
        self.sum_s += lag_s
        index = next((i for i, bound in enumerate(BUCKETS_S) if lag_s <= bound), len(BUCKETS_S))
        self.bucket_counts[index] += 1

    def stats(self) -> LoopLagStats:
        """Return the measurements since the start."""
        return {"lag": self.bucket_counts, "lag_sum_us": self.sum_s * 1e6}

    def _on_due(self) -> None:
        self.record(max(0.0, asyncio.get_running_loop().time() - self._due_s))
        self._schedule()
