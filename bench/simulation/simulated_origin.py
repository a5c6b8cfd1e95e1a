"""Simulated origin whose latency grows with its load.

It is a single-server queue: at utilization u, latency is 1 / (1 - u) times the baseline, up to 20
times.
"""

from __future__ import annotations

BASELINE_LATENCY_S = 0.1
"""Latency of the unloaded origin."""
_BUSY_FACTOR = 2.5
_LOAD_MAX = 0.95


class SimulatedOrigin:
    """Single-server queue model of an origin."""

    def __init__(self) -> None:
        self.latency_s = BASELINE_LATENCY_S
        """Latency of a page without load."""
        self.factor = 1.0
        """Current latency as a multiple of the baseline."""

    @property
    def is_busy(self) -> bool:
        """Whether latency is so high that the simulated cache sends no background requests."""
        return self.factor > _BUSY_FACTOR

    def set_load(self, load: float) -> None:
        """Set the utilization, 0 to 1."""
        self.factor = 1 / (1 - min(_LOAD_MAX, load))
