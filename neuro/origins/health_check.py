"""The state of an origin's active health checks."""

from __future__ import annotations


class HealthState:
    """Up or down state of an origin, changed by consecutive health check results. Initially up."""

    def __init__(self, failures: int, successes: int) -> None:
        self._failures_max = failures
        self._successes_min = successes
        self._streak = 0  # Consecutive results that contradict the current state.
        self.is_up = True

    def record(self, *, is_ok: bool) -> bool:
        """Record one health check result, and return whether the origin's state changed."""
        if is_ok is self.is_up:
            self._streak = 0
            return False
        self._streak += 1
        if self._streak < (self._failures_max if self.is_up else self._successes_min):
            return False
        self.is_up, self._streak = is_ok, 0
        return True
