"""Ends what loses, whoever decided it.

Owns when that is: three to five windows in which own fetches cost more than they saved, by more
than a hundredth of what clients and origins bore together. Then it is quiet for a while, twice as
long each time it happens again soon. Hard limits on requests and bytes stand beside it
(neuro.prefetch.predictors.prefetch_queue): an account is always late.
"""

from __future__ import annotations

from collections import deque
from typing import Any, Final

LOSS_MIN: Final = 5.0
"""Waits of clients. On a quiet site a hundredth is a fetch or two, which say nothing."""
WINDOWS_MIN: Final = 3
WINDOWS_MAX: Final = 5
"""That are looked at together."""
LOSS_MAX: Final = 0.01
PAUSE_WINDOWS: Final = 5
"""Short at first: after a change of traffic losses are known before gains. Twenty windows cost 1.1
points more there."""
PAUSE_DOUBLINGS_MAX: Final = 5
LOSS: Final = "prefetching cost more than it saved"
FORGIVEN_AFTER: Final = 100
"""Windows without a loss, after which the next pause is a short one again."""


class Guard:
    """Of one node, and of whoever decides there."""

    def __init__(self) -> None:
        self.pause = 0
        """Windows that it still lasts."""
        self.trips = 0
        self._since = FORGIVEN_AFTER
        self._again = 0
        self._latest: deque[tuple[float, float]] = deque(maxlen=WINDOWS_MAX)

    def observe(self, earned: float, borne: float) -> bool:
        """A window has ended; whether this one was too much.

        Args:
            earned: By own fetches, in waits of clients.
            borne: By clients and origins without them, in the same unit.
        """
        if self.pause:
            self.pause -= 1
            return False
        self._since += 1
        self._latest.append((earned, borne))
        lost = -sum(earned for earned, _ in self._latest)
        bearable = max(LOSS_MIN, LOSS_MAX * sum(borne for _, borne in self._latest))
        if len(self._latest) < WINDOWS_MIN or lost <= bearable:
            return False
        self._again = 0 if self._since >= FORGIVEN_AFTER else self._again + 1
        self.pause = PAUSE_WINDOWS * 2 ** min(self._again, PAUSE_DOUBLINGS_MAX)
        self.trips += 1
        self._since = 0
        self._latest.clear()
        return True

    def describe(self) -> dict[str, Any]:
        """Plain JSON."""
        return {
            "is_tripped": self.pause > 0,
            "windows_left": self.pause,
            "trips": self.trips,
            "reason": LOSS if self.pause else "",
        }
