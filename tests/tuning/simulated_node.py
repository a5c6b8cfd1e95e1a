"""A node whose clients, origin and objects are made up: what a policy costs in the end.

Owns the traffic and the bill. The price, the lifetimes and the policy are those of a node.
"""

from __future__ import annotations

import random
from bisect import bisect
from itertools import accumulate
from typing import TYPE_CHECKING

from neuro.prefetch.predictors.prefetch_budget import Budgets
from neuro.prefetch.predictors.refresh_ahead import RefreshTable
from neuro.tuning.core.controller import Fetches, Figures, Policy, Said
from tests.prefetch.predictors.test_refresh_ahead import Site

if TYPE_CHECKING:
    from collections.abc import Sequence

    from neuro.tuning.core.policy_api import Adviser

OBJECTS = 400
REQUESTS_PER_S = 50


class Believer(RefreshTable):
    """Says the same of every object, whatever came of it."""

    def __init__(self, believes: float) -> None:
        super().__init__()
        self._believes = believes

    def chance(self, place: int) -> float:
        return self._believes


class SimulatedNode(Site):
    """Requests follow Zipf's law; objects live a minute."""

    def __init__(
        self,
        advisers: Sequence[Adviser] = (),
        *,
        believes: float | None = None,
        forgotten_after_s: float = 1e9,
    ) -> None:
        """A site.

        Args:
            believes: The chance that every object is said to be asked for; None: as learned.
            forgotten_after_s: When nobody wants the same objects any more.
        """
        super().__init__()
        self.policy = Policy(Said(), 0, advisers)
        self.price.ledger = self.policy.account
        self.forgotten_after_s = forgotten_after_s
        self.luck = random.Random(7)
        self.shares = list(accumulate(1 / (rank + 1) ** 0.9 for rank in range(OBJECTS)))
        if believes is not None:
            self.lifetimes.table = Believer(believes)
        self.steer()

    def steer(self) -> None:
        knobs = self.policy.knobs
        self.price.floor = knobs["origin_cost"] / 2
        self.price.set_budgets(
            Budgets(knobs["extra_requests"] / 100, wasted_bytes=knobs["wasted_bytes"] / 100)
        )
        self.price.cautions["refresh"] = knobs["refresh_threshold"]

    def play(self, requests: int) -> float:
        """What clients and the origin bore meanwhile, in waits of clients for each request."""
        before = self.misses, self.own
        for _ in range(requests // REQUESTS_PER_S * 2):
            self.now_s += 0.5
            for _ in range(REQUESTS_PER_S // 2):
                rank = bisect(self.shares, self.luck.random() * self.shares[-1])
                self.ask(b"%d %d" % ((self.now_s + rank) // self.forgotten_after_s, rank))
            for due in self.lifetimes.take_due(self.now_s):
                self.renew(due)
            if self.policy.observe(self.read(), self.now_s, self.now_s):
                self.steer()
        misses, own = self.misses - before[0], self.own - before[1]
        return (misses + 0.25 * (misses + own)) / requests

    def read(self) -> Figures:
        done = self.lifetimes.outcomes
        return Figures(
            requests=self.hits + self.misses,
            hits=self.hits,
            renewed=Fetches(self.own, done.used, done.wasted),
            purse=min(self.price.fills),
        )
