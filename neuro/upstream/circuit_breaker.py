"""Failure handling for origins: circuit breaker, health check state and retry budget.

None of them does I/O. The caller passes the time in monotonic milliseconds.
"""

from __future__ import annotations

from enum import Enum
from typing import Final

OPEN_FACTOR_MAX: Final = 8
"""Maximum backoff of a breaker whose trial requests keep failing, as a multiple of `open_ms`."""

RETRY_RESERVE: Final = 10.0
"""Retries available at startup and after an idle period, so that low-traffic sites can retry too.
"""

RESERVE_PER_S: Final = 1.0


class BreakerState(Enum):
    """Circuit breaker state: closed allows requests, open none, and half-open one trial."""

    CLOSED = "closed"
    OPEN = "open"
    HALF_OPEN = "half-open"


class CircuitBreaker:
    """Circuit breaker that opens after `failures` consecutive failures; 0 disables it.

    After `open_ms`, it allows one trial request. Each failed trial doubles the wait, up to
    `OPEN_FACTOR_MAX` times `open_ms`.
    """

    def __init__(self, failures: int, open_ms: int) -> None:
        self._failures_max = failures
        self._open_ms = open_ms
        self._failures = 0
        self._factor = 1
        self._until_ms: int | None = None  # None: closed
        self._is_trying = False
        self.open_count = 0

    def state(self, now_ms: int) -> BreakerState:
        """Return whether the breaker is closed, open or half-open at `now_ms`."""
        if self._until_ms is None:
            return BreakerState.CLOSED
        return BreakerState.OPEN if now_ms < self._until_ms else BreakerState.HALF_OPEN

    @property
    def is_clear(self) -> bool:
        """Whether the breaker is closed with no counted failures, so a success would change
        nothing.
        """
        return self._until_ms is None and not (self._failures and self._failures_max)

    def allows_request(self, now_ms: int) -> bool:
        """Whether the breaker allows a request now: it is closed, or half-open with no trial
        running.
        """
        if self._until_ms is None:
            return True
        state = self.state(now_ms)
        return state is BreakerState.CLOSED or (
            state is BreakerState.HALF_OPEN and not self._is_trying
        )

    def begin(self, now_ms: int) -> bool:
        """Record that an allowed request is sent; return whether it is the half-open trial."""
        if self._until_ms is None:
            return False
        is_trial = self.state(now_ms) is BreakerState.HALF_OPEN
        self._is_trying = self._is_trying or is_trial
        return is_trial

    def record_success(self, *, is_trial: bool) -> None:
        """Record a successful response. Only a trial request can close an open breaker."""
        if is_trial:
            self._is_trying = False
            self._until_ms = None
            self._factor = 1
        if self._until_ms is None:
            self._failures = 0

    def record_failure(self, now_ms: int, *, is_trial: bool) -> None:
        """Record a failed request, opening the breaker at the threshold or after a trial."""
        if is_trial:
            self._is_trying = False
            self._factor = min(self._factor * 2, OPEN_FACTOR_MAX)
            self._until_ms = now_ms + self._open_ms * self._factor
            self.open_count += 1
        elif self._until_ms is None:
            self._failures += 1
            if self._failures_max and self._failures >= self._failures_max:
                self._until_ms = now_ms + self._open_ms
                self.open_count += 1

    def record_cancellation(self, *, is_trial: bool) -> None:
        """Record that a request ended without a result, so that another trial can start."""
        if is_trial:
            self._is_trying = False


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


class RetryBudget:
    """Token bucket that limits retries to a percentage of requests, plus a small refilling reserve.

    Without it, retries would multiply the load on an origin that is already failing.
    """

    def __init__(self, percent: int, now_ms: int) -> None:
        self._share = percent / 100
        self._tokens_max = RETRY_RESERVE if percent else 0.0
        self._tokens = self._tokens_max
        self._at_ms = now_ms

    def record_request(self, now_ms: int, count: int = 1) -> None:
        """Record `count` requests, each of which adds a fraction of a retry to the budget."""
        added = count * self._share + (now_ms - self._at_ms) / 1_000 * RESERVE_PER_S
        self._at_ms = now_ms
        self._tokens = min(self._tokens_max, self._tokens + added)

    def try_spend(self) -> bool:
        """Deduct one retry from the budget; return False if the budget is exhausted."""
        if self._tokens < 1.0:
            return False
        self._tokens -= 1.0
        return True
