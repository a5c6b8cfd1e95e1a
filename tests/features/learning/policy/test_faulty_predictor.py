"""Tests that a faulty predictor costs little, with simulated clients, origin and objects.

The admission threshold, the TTLs and the budgets are the production code.
"""

from __future__ import annotations

import random
from bisect import bisect
from itertools import accumulate

import pytest

from neuro.engine.settings import PrefetchParameters
from neuro.features.learning.actions.expiry import RefreshTable
from tests.features.learning.prefetch.predictors.simulated_site import Site

OBJECTS = 400
REQUESTS_PER_S = 50


class ConstantPredictor(RefreshTable):
    """Predictor that gives every object the same probability and never learns."""

    def __init__(self, fixed_probability: float) -> None:
        super().__init__()
        self._fixed_probability = fixed_probability

    def probability(self, cell: int) -> float:
        return self._fixed_probability


class SimulatedNode(Site):
    """Requests follow Zipf's law; objects live a minute."""

    def __init__(
        self,
        *,
        fixed_probability: float | None = None,
        forgotten_after_s: float = 1e9,
    ) -> None:
        """Create a simulated site.

        Args:
            fixed_probability: Predicted request probability of every object, or None to learn it.
            forgotten_after_s: Time after which clients move on to other objects.
        """
        super().__init__()
        self.price.configure(PrefetchParameters())
        self.forgotten_after_s = forgotten_after_s
        self.luck = random.Random(7)
        self.shares = list(accumulate(1 / (rank + 1) ** 0.9 for rank in range(OBJECTS)))
        if fixed_probability is not None:
            self.lifetimes.table = ConstantPredictor(fixed_probability)

    def play(self, requests: int) -> float:
        """Simulate requests, and return the client and origin cost in client waits per request."""
        before = self.misses, self.own
        for _ in range(requests // REQUESTS_PER_S * 2):
            self.now_s += 0.5
            for _ in range(REQUESTS_PER_S // 2):
                rank = bisect(self.shares, self.luck.random() * self.shares[-1])
                self.request(b"%d %d" % ((self.now_s + rank) // self.forgotten_after_s, rank))
            for due in self.lifetimes.pop_due(self.now_s):
                self.renew(due)
        misses, own = self.misses - before[0], self.own - before[1]
        return (misses + 0.25 * (misses + own)) / requests


@pytest.mark.slow
def test_a_predictor_that_lies_costs_little() -> None:
    requests = 15_000
    without = SimulatedNode(forgotten_after_s=30)  # Objects are popular only briefly.
    lied_to = SimulatedNode(fixed_probability=0.99, forgotten_after_s=30)
    without.price.disabled = ("refresh",)
    # The budget allows 40% more origin time, at 1/5 of the cost of a miss.
    assert lied_to.play(requests) < 1.08 * without.play(requests)
    assert lied_to.own > 100
