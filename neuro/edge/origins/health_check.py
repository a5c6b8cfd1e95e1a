"""The state of an origin's active health checks."""

from __future__ import annotations

from typing import Final, NamedTuple

_ANY_STREAK: Final = 1_000
"""Longer than any number of consecutive results that a change of state requires."""


class HealthSnapshot(NamedTuple):
    """The health check and circuit breaker state of an origin. The default has no failures."""

    is_down: bool = False
    backoff: int = 0  # The breaker's wait as a multiple of its setting; 0 if it is closed.
    failure_count: int = 0  # Consecutive failed requests.
    streak: int = 0  # See `HealthState`.
    open_until_s: float = 0.0  # Unix time.

    def after_restart(self) -> HealthSnapshot:
        """Return a state from which one successful health check recovers."""
        return self._replace(streak=_ANY_STREAK if self.is_down else 0)


class HealthState:
    """Up or down state of an origin, changed by consecutive health check results. Initially up."""

    def __init__(self, failures: int, successes: int) -> None:
        self._failures_max = failures
        self._successes_min = successes
        self.streak = 0  # Consecutive results that contradict the current state.
        self.is_up = True

    def record(self, *, is_ok: bool) -> bool:
        """Record one health check result, and return whether the origin's state changed."""
        if is_ok is self.is_up:
            self.streak = 0
            return False
        self.streak += 1
        if self.streak < (self._failures_max if self.is_up else self._successes_min):
            return False
        self.is_up, self.streak = is_ok, 0
        return True
