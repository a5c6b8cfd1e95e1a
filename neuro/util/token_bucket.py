"""A token bucket that can run into debt, for rate limits and budgets. No I/O and no clock.

Its only state is the time at which it is full again, as in zig/src/rules/rate_limit.zig. The caller
compares the debt with its burst size, and decides whether to wait, to sample or to skip work.

Source: ITU-T I.371, annex A (the generic cell rate algorithm).
"""

from __future__ import annotations

from math import inf


class TokenBucket:
    """A bucket that starts full. Its debt is the time that it needs to refill."""

    __slots__ = ("_debt_s_max", "_full_at_s", "_tokens_per_s")

    def __init__(self, tokens_per_s: float, *, debt_s_max: float = inf) -> None:
        """Create a bucket. Charges beyond `debt_s_max` are forgiven."""
        self._tokens_per_s = tokens_per_s
        self._debt_s_max = debt_s_max
        self._full_at_s = -inf

    def charge(self, tokens: float, now_s: float) -> None:
        """Take tokens, whatever the debt is. `now_s` is from a monotonic clock."""
        debt_s = self.compute_debt_s(now_s) + tokens / self._tokens_per_s
        self._full_at_s = now_s + min(debt_s, self._debt_s_max)

    def compute_debt_s(self, now_s: float) -> float:
        """Return the time until the bucket is full again, or 0 if it is full."""
        return max(0.0, self._full_at_s - now_s)
