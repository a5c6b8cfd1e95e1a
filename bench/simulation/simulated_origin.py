"""Simulated origin whose latency grows with its load.

It is a single-server queue: at utilization u, latency is 1 / (1 - u) times the baseline, up to 20
times.
"""

from __future__ import annotations

from neuro.features.learning.actions.prefetch_queue import SLOWER_BY_S, SLOWER_THAN

BASELINE_LATENCY_S = 0.1
"""Latency of the unloaded origin."""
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
        """Whether latency is so high that a node would stop sending background requests."""
        return BASELINE_LATENCY_S * self.factor > SLOWER_THAN * BASELINE_LATENCY_S + SLOWER_BY_S

    def set_load(self, load: float) -> None:
        """Set the utilization, 0 to 1."""
        self.factor = 1 / (1 - min(_LOAD_MAX, load))
