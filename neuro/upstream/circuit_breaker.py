"""Whether an origin is worth asking: what its answers, its failures and its probes say.

Owns a circuit breaker fed by real exchanges, a counter of probes, and a budget for retries, all
without I/O: times are monotonic milliseconds given by the caller. Never: sending anything.
"""

from __future__ import annotations

from enum import Enum
from typing import Final

OPEN_FACTOR_MAX: Final = 8
"""A breaker that keeps failing its trials stays open this much longer than the first time."""

RETRY_RESERVE: Final = 10.0
"""Retries in hand at the start and after a quiet time: a site with little traffic gets them too."""

RESERVE_PER_S: Final = 1.0


class BreakerState(Enum):
    """Closed: ask. Open: do not. Half open: one request is let through as a trial."""

    CLOSED = "closed"
    OPEN = "open"
    HALF_OPEN = "half-open"


class Breaker:
    """Opens after `failures` failures in a row; `failures` 0: never.

    An open breaker lets one request try after `open_ms`; each failed trial doubles the wait, up to
    OPEN_FACTOR_MAX times the first.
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
        """What it does with the next request."""
        if self._until_ms is None:
            return BreakerState.CLOSED
        return BreakerState.OPEN if now_ms < self._until_ms else BreakerState.HALF_OPEN

    @property
    def is_calm(self) -> bool:
        """Whether it need not hear of a success."""
        return self._until_ms is None and not (self._failures and self._failures_max)

    def may_ask(self, now_ms: int) -> bool:
        """Whether a request may be sent now."""
        if self._until_ms is None:
            return True
        state = self.state(now_ms)
        return state is BreakerState.CLOSED or (
            state is BreakerState.HALF_OPEN and not self._is_trying
        )

    def begin(self, now_ms: int) -> bool:
        """A request that `may_ask` allowed is sent; whether it is the trial of a half-open one."""
        if self._until_ms is None:
            return False
        is_trial = self.state(now_ms) is BreakerState.HALF_OPEN
        self._is_trying = self._is_trying or is_trial
        return is_trial

    def succeed(self, *, is_trial: bool) -> None:
        """The origin answered. Late answers of requests sent before it opened close nothing."""
        if is_trial:
            self._is_trying = False
            self._until_ms = None
            self._factor = 1
        if self._until_ms is None:
            self._failures = 0

    def fail(self, now_ms: int, *, is_trial: bool) -> None:
        """The origin did not answer as it should."""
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

    def withdraw(self, *, is_trial: bool) -> None:
        """The request ended without telling anything about the origin."""
        if is_trial:
            self._is_trying = False


class ProbeCount:
    """Up or down, by probes in a row; up until they say otherwise."""

    def __init__(self, failures: int, successes: int) -> None:
        self._failures_max = failures
        self._successes_min = successes
        self._row = 0  # probes in a row that speak against the present state
        self.is_up = True

    def note(self, *, is_ok: bool) -> bool:
        """One probe; whether the state changed with it."""
        if is_ok is self.is_up:
            self._row = 0
            return False
        self._row += 1
        if self._row < (self._failures_max if self.is_up else self._successes_min):
            return False
        self.is_up, self._row = is_ok, 0
        return True


class RetryBudget:
    """Retries may be so many percent of requests, beside a small reserve that fills with time.

    Without it, an origin that fails under load gets every request several times.
    """

    def __init__(self, percent: int, now_ms: int) -> None:
        self._share = percent / 100
        self._tokens_max = RETRY_RESERVE if percent else 0.0
        self._tokens = self._tokens_max
        self._at_ms = now_ms

    def note_request(self, now_ms: int, count: int = 1) -> None:
        """Requests came; each pays for its share of a retry."""
        earned = count * self._share + (now_ms - self._at_ms) / 1_000 * RESERVE_PER_S
        self._at_ms = now_ms
        self._tokens = min(self._tokens_max, self._tokens + earned)

    def try_spend(self) -> bool:
        """Takes one retry, if there is one."""
        if self._tokens < 1.0:
            return False
        self._tokens -= 1.0
        return True
