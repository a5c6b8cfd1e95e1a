"""Budgets that keep Python's work on access records independent of the request rate.

Each consumer has a budget of events per second, and a burst. It processes every event until it has
used the burst. Beyond that, it samples, and the sampled share halves for each `HALVING_S` of income
that it owes. The share therefore settles where the work equals the income, and returns to 1 when
the load ends. Budgets count events rather than CPU time, so they behave the same on any machine.

zig/src/fetch/messages/message_budgets.zig limits the engine's messages.
"""

from __future__ import annotations

import random
from math import ceil
from time import monotonic
from typing import Final, Literal

from neuro import native

Consumer = Literal[
    "predictor",
    "candidates",
    "refresh_ahead",
    "refresh_policy",
    "patterns",
    "staleness",
    "top_lists",
    "popular_keys",
    "owner_hits",
    "links",
]
LIMITS: Final[dict[Consumer, tuple[int, int]]] = {
    "predictor": (24, 2_048),
    "candidates": (32, 128),
    "refresh_ahead": (48, 2_048),
    "refresh_policy": (48, 2_048),
    "patterns": (96, 8_192),
    "staleness": (48, 1_024),
    "top_lists": (96, 2_048),
    "popular_keys": (48, 2_048),
    "owner_hits": (48, 2_048),
    "links": (256, 8_192),
}
"""Events per second, and burst. The predictor takes about 1% of a core, and all others 4%."""
HALVING_S: Final = 3
"""With less, a single page view would move the share enough to interrupt many sessions."""
HALVINGS_MAX: Final = 16
SHARE_ALL: Final = 1 << 32
"""A share of 1, in the unit of the native filters."""
CLIENT_EVENTS_MAX: Final = 64
CLIENT_WINDOW_S: Final = 16
"""Events of one client per window while a budget is scarce: enough for a large page."""


class WorkBudget:
    """One consumer's budget. `time_scale` multiplies its income when a log is replayed."""

    def __init__(self, consumer: Consumer, time_scale: int = 1) -> None:
        self.consumer = consumer
        per_s, self._burst = LIMITS[consumer]
        self._per_s = per_s * time_scale
        self._halving = self._per_s * HALVING_S
        self._repaid_s = 0.0  # When the income will have paid for all events so far.
        self._quota = native.ClientQuota(CLIENT_EVENTS_MAX)
        self._quota_ends_s = 0.0
        self.event_count = 0
        """Events that were charged since the start."""

    @property
    def share(self) -> float:
        """The fraction of its input that the consumer should process now, above 0 and up to 1."""
        return float(0.5 ** min(HALVINGS_MAX, max(0.0, self._debt - self._burst) / self._halving))

    @property
    def is_scarce(self) -> bool:
        """Whether half of the burst is used."""
        return 2 * self._debt > self._burst

    @property
    def has_spare(self) -> bool:
        """Whether a quarter of the burst is left. A single client cannot use that part."""
        return 4 * self._debt < 3 * self._burst

    def take(self, count: int) -> int:
        """Charge up to `count` sampled events, and return how many of them may be processed.

        That is all of them, unless the load has risen too suddenly for the share to follow.
        """
        debt = self._debt
        debt_max = min(max(debt, self._burst), self._burst + HALVINGS_MAX * self._halving)
        count = max(0, min(count, round(debt_max + self._halving - debt)))
        self._repaid_s = monotonic() + (debt + count) / self._per_s
        self.event_count += count
        return count

    def sample(self, count: int, sampled_max: int) -> range:
        """Charge and return evenly spaced indexes of at least 1 of `count` > 0 events.

        The step of the range is the number of events that each one represents.
        """
        step = min(count, max(ceil(count / sampled_max), round(1 / self.share)))
        indexes = range(random.randrange(step), count, step)
        self.take(len(indexes))
        return indexes

    def get_client_quota(self, events_max: int) -> native.ClientQuota:
        """Return the limit on each client's events in the next block of records.

        It is `events_max` until the budget is scarce. A stricter limit then spans many blocks, so
        that one client can use the spare budget, but cannot cause others to be sampled.
        """
        if not self.is_scarce:
            return native.ClientQuota(events_max)
        if (now_s := monotonic()) >= self._quota_ends_s:
            self._quota = native.ClientQuota(CLIENT_EVENTS_MAX)
            self._quota_ends_s = now_s + CLIENT_WINDOW_S
        return self._quota

    @property
    def _debt(self) -> float:
        return max(0.0, self._repaid_s - monotonic()) * self._per_s
