"""Simulated origin whose latency grows with its load.

It is a single-server queue: at utilization u, latency is 1 / (1 - u) times the baseline, up to 20
times.
"""

from __future__ import annotations

from math import exp

from neuro.learning.actions.prefetch_queue import SLOWER_BY_S, SLOWER_THAN

BASELINE_LATENCY_S = 0.1
"""Latency of the unloaded origin."""
_LOAD_MAX = 0.95
_BITS = 32


class SimulatedOrigin:
    """Single-server queue model of an origin, with the latency histogram that a node sees."""

    def __init__(self) -> None:
        self.factor = 1.0
        """Current latency as a multiple of the baseline."""
        self.histogram = [0] * _BITS
        """Latency histogram by bit length of the microseconds, in hundredths of a response."""

    @property
    def is_busy(self) -> bool:
        """Whether latency is so high that a node would stop sending background requests."""
        return BASELINE_LATENCY_S * self.factor > SLOWER_THAN * BASELINE_LATENCY_S + SLOWER_BY_S

    def serve(self, fetches: int, load: float) -> None:
        """Simulate `fetches` requests at utilization `load` (0 to 1), and record their latency."""
        self.factor = 1 / (1 - min(_LOAD_MAX, load))
        slower = [
            exp(-(2.0**bits) / (1e6 * BASELINE_LATENCY_S * self.factor))
            for bits in range(-1, _BITS)
        ]
        for bits in range(_BITS):
            self.histogram[bits] += round(100 * fetches * (slower[bits] - slower[bits + 1]))
