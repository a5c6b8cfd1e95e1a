"""Guardrail that suspends prefetching while its reward is negative, under any policy.

It trips when the net loss over 3 to 5 windows exceeds 1% of the total cost to clients and origins.
The pause doubles each time it trips again soon. Rewards arrive late, so
`neuro.learning.actions.prefetch_queue` also enforces hard rate limits.
"""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from neuro.learning.status.tuning import Guardrail as GuardrailDocument

LOSS_MIN: Final = 10.0
"""Smallest loss that trips, in client waits. On a quiet site, smaller ones occur by chance."""
WINDOWS_MIN: Final = 3
WINDOWS_MAX: Final = 5
"""Maximum number of windows whose rewards are summed."""
LOSS_MAX: Final = 0.01
GAIN_WINDOWS: Final = 10
"""Time constant of the recent gain, which a loss must also exceed. A wasted prefetch is known later
than a useful one, so losses follow every busy period.
"""
PAUSE_WINDOWS: Final = 5
"""Initial pause. It is short, because after a traffic change losses are known before gains; 20
windows cost 1.1 percentage points more in that case.
"""
PAUSE_DOUBLINGS_MAX: Final = 5
TRIP_REASON: Final = "prefetching cost more than it saved"
RESET_AFTER_WINDOWS: Final = 100
"""Windows without a trip after which the pause returns to its initial length."""


class Guardrail:
    """Circuit breaker that pauses a node's prefetching while it costs more than it saves."""

    def __init__(self) -> None:
        self.pause = 0
        """Remaining windows of the current pause; 0 if not tripped."""
        self.trips = 0
        self._since = RESET_AFTER_WINDOWS
        self._repeats = 0
        self._gain = 0.0
        self._latest: deque[tuple[float, float]] = deque(maxlen=WINDOWS_MAX)

    def observe(self, reward: float, baseline_cost: float) -> bool:
        """Record one finished window, and return whether it tripped the guardrail.

        Args:
            reward: Net benefit of prefetching, in client waits.
            baseline_cost: Cost to clients and origins without prefetching, in the same unit.
        """
        if self.pause:
            self.pause -= 1
            return False
        self._since += 1
        self._gain = max(0.0, self._gain * (1 - 1 / GAIN_WINDOWS) + reward)
        self._latest.append((reward, baseline_cost))
        lost = -sum(reward for reward, _ in self._latest)
        bearable = max(LOSS_MIN, LOSS_MAX * sum(baseline_cost for _, baseline_cost in self._latest))
        if len(self._latest) < WINDOWS_MIN or lost <= max(bearable, self._gain):
            return False
        self._repeats = 0 if self._since >= RESET_AFTER_WINDOWS else self._repeats + 1
        self.pause = PAUSE_WINDOWS * 2 ** min(self._repeats, PAUSE_DOUBLINGS_MAX)
        self.trips += 1
        self._since = 0
        self._latest.clear()
        return True

    def describe(self) -> GuardrailDocument:
        """Return the guardrail's state and trip count as JSON data."""
        return {
            "is_tripped": self.pause > 0,
            "windows_left": self.pause,
            "trips": self.trips,
            "reason": TRIP_REASON if self.pause else "",
        }
