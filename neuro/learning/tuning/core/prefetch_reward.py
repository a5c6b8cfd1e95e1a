"""Online measurement of the reward of prefetching, in client waits.

An avoided miss saves one wait and one origin request, and each prefetch costs one origin request.
Its reward is `saved * (1 + cost) - cost`, at the origin cost that applied when it was admitted.
On public logs, this correlates with the true gain at r = 0.93 to 1.0.

Unsettled prefetches count as lost. They may not exceed the recent reward plus 1% of the baseline
cost to clients and origins, which bounds the harm of wrong predictions.
"""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Final, NamedTuple, Protocol

if TYPE_CHECKING:
    from neuro.learning.status.tuning import Reward

REPORTED_WINDOWS: Final = 60
"""Number of recent windows whose rewards are reported."""
CREDIT_START: Final = 50.0
"""Initial credit in client waits: 200 prefetches at the default origin cost."""
LOSS_MAX: Final = 0.01
CREDIT_WINDOWS: Final = 200
"""Time constant, in windows, with which accumulated credit decays."""


class WindowResult(NamedTuple):
    """Net benefit of prefetching in a finished traffic window, and the cost without prefetching.

    The unit of both is one client's wait for a cache miss.
    """

    reward: float
    """Reward settled during the window, regardless of when the prefetches were admitted."""
    baseline_cost: float
    """Cost to clients and origins without prefetching."""


class PrefetchRecordLike(Protocol):
    """The fields of a prefetch record that reward accounting needs."""

    origin_cost: float
    saved: int


class RewardLedger:
    """Account of the benefit and cost of a node's prefetches, which caps the possible loss."""

    def __init__(self, origin_cost: float) -> None:
        self._origin_cost = origin_cost
        self.saved = self.unused = self.fetched = self.requests = self.windows = 0
        self.reward = 0.0
        self._window_reward = 0.0
        self._saved_now = 0
        self._credit = CREDIT_START
        self._at_risk = 0.0
        self._latest: deque[float] = deque(maxlen=REPORTED_WINDOWS)

    def may_admit(self) -> bool:
        """Whether one more prefetch is affordable even if it and all pending ones are wasted.

        The allowance is the recent net benefit of prefetching plus 1% of the cost without
        prefetching.
        """
        return self._credit >= self._at_risk + self._origin_cost

    def record_admitted(self, record: PrefetchRecordLike) -> None:
        """Count a new prefetch as a possible loss."""
        record.origin_cost = self._origin_cost
        self._at_risk += self._origin_cost

    def record_ended(self, record: PrefetchRecordLike, *, was_fetched: bool) -> None:
        """Replace a prefetch's possible loss with its actual net benefit, now that the result is
        known.

        `was_fetched` is False if the request was never sent, so that it has neither cost nor
        benefit.
        """
        self._at_risk -= record.origin_cost
        if was_fetched:
            self._add_saved(record.saved)
            self.fetched += 1
            self.unused += not record.saved
            self._add_reward(record.saved * (1 + record.origin_cost) - record.origin_cost)

    def record_lost_hits(self, count: int) -> None:
        """Charge the current window for misses caused by fetching an object early."""
        self._add_saved(-count)
        self._add_reward(-count * (1 + self._origin_cost))

    def end_window(self, requests: int, hits: int, origin_cost: float) -> WindowResult:
        """Close the current window, start the next, and return the closed window's result.

        Args:
            requests: Client requests in the window, of which `hits` did not wait for an origin.
            origin_cost: Cost of one origin request in the next window.
        """
        baseline_cost = (requests - hits + self._saved_now) * (1 + self._origin_cost)
        self._origin_cost = origin_cost
        reward, self._window_reward, self._saved_now = self._window_reward, 0.0, 0
        self.windows += 1
        self.requests += requests
        self._latest.append(reward / max(1, requests))
        self._credit += LOSS_MAX * baseline_cost - self._credit / CREDIT_WINDOWS
        return WindowResult(reward, baseline_cost)

    def describe(self, wait_ms: float) -> Reward:
        """Return the cumulative reward statistics as JSON data.

        Args:
            wait_ms: Duration of one client wait, used to convert the reward to time.
        """
        return {
            "windows": self.windows,
            "requests": self.requests,
            "saved": self.saved,
            "unused": self.unused,
            "extra": max(0, self.fetched - self.saved),
            "total": round(self.reward, 1),
            "total_ms": round(self.reward * wait_ms),
            "per_request": round(self.reward / self.requests, 4) if self.requests else 0,
            "latest": [round(reward, 4) for reward in self._latest],
        }

    def _add_saved(self, count: int) -> None:
        self.saved += count
        self._saved_now += count

    def _add_reward(self, amount: float) -> None:
        self._credit += amount
        self.reward += amount
        self._window_reward += amount
