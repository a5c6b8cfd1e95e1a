"""Sample sizes that keep the cost of statistics independent of the request rate.

Each consumer has a budget of events per second, and a burst. It processes every event until it has
used the burst. Beyond that, it samples, and the sampled share halves for each `HALVING_S` of income
that it owes. The share therefore settles where the work equals the income, and returns to 1 when
the load ends. Budgets count events rather than CPU time, so they behave the same on any machine.

These consumers estimate totals from a weighted sample. Learning needs every request, and has a
`neuro.engine.cpu_budget` instead. zig/src/fetch/messages/message_budgets.zig limits the engine's
messages.
"""

from __future__ import annotations

from math import ceil
from random import Random
from time import monotonic
from typing import Final, Literal

from neuro.util.token_bucket import TokenBucket

Consumer = Literal[
    "staleness", "top_lists", "page_views", "checked_pages", "checked_feeds", "popular_keys"
]
LIMITS: Final[dict[Consumer, tuple[int, int]]] = {
    "staleness": (48, 1_024),
    "top_lists": (96, 2_048),
    "page_views": (96, 2_048),
    "checked_pages": (32, 2_048),
    "checked_feeds": (16, 2_048),
    "popular_keys": (48, 2_048),
}
"""Events per second, and burst."""
HALVING_S: Final = 3
"""With less, a single page view would move the share enough to interrupt many sessions."""
HALVINGS_MAX: Final = 16
_random = Random()


class WorkBudget:
    """One consumer's budget."""

    def __init__(self, consumer: Consumer) -> None:
        self.consumer = consumer
        self._per_s, self._burst = LIMITS[consumer]
        self._halving = self._per_s * HALVING_S
        self._bucket = TokenBucket(self._per_s)
        self.event_count = 0
        """Events that were charged since the start."""

    @property
    def share(self) -> float:
        """The fraction of its input that the consumer should process now, above 0 and up to 1."""
        return float(0.5 ** min(HALVINGS_MAX, max(0.0, self._debt - self._burst) / self._halving))

    def take(self, count: int) -> int:
        """Charge up to `count` sampled events, and return how many of them may be processed.

        That is all of them, unless the load has risen too suddenly for the share to follow.
        """
        debt = self._debt
        debt_max = min(max(debt, self._burst), self._burst + HALVINGS_MAX * self._halving)
        count = max(0, min(count, round(debt_max + self._halving - debt)))
        self._bucket.charge(count, monotonic())
        self.event_count += count
        return count

    def sample(self, count: int) -> range:
        """Charge and return evenly spaced indexes of at least 1 of `count` > 0 events.

        The step of the range is the number of events that each one represents. One sample has at
        most a second's income, so that it cannot delay the event loop.
        """
        step = min(count, max(ceil(count / self._per_s), round(1 / self.share)))
        indexes = range(_random.randrange(step), count, step)
        self.take(len(indexes))
        return indexes

    @property
    def _debt(self) -> float:
        return self._bucket.compute_debt_s(monotonic()) * self._per_s
