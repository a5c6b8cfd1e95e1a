"""A simulated site whose pages change, for tests of the staleness budget."""

from __future__ import annotations

from collections.abc import Container

from neuro.engine.cache.change_rates import PAGE, CachedCopy, ChangeRates
from neuro.features.learning.ppo.learner import Learner, Mode
from neuro.features.learning.stale.budget import StalenessBudget, StalenessState
from neuro.features.learning.stale.change_history import DURATION

LIFETIME_S = 300
PAGES = 100


class Site:
    """Simulated site. Each round requests every object once after it expired, plus 50 hits."""

    def __init__(self, one_in: int = 1_000, mode: Mode = "auto") -> None:
        self.state = StalenessState(ChangeRates(), Learner(DURATION, mode=mode))
        self.budget = StalenessBudget(self.state)
        self.budget.set_limit(one_in)
        self.now_s = 1e6
        self.born_s = [self.now_s] * PAGES

    def hold(self, page: int, kind: int = PAGE) -> CachedCopy:
        return CachedCopy(page, kind, self.born_s[page], self.born_s[page] + LIFETIME_S)

    def go_round(self, changed: Container[int] = ()) -> list[int]:
        """Run one round, and return the objects that were served stale."""
        self.now_s += LIFETIME_S
        served_stale = []
        for page in range(PAGES):
            self.now_s += 1
            held = self.hold(page)
            self.budget.record_requests(50, self.now_s)
            if is_stale := self.budget.may_serve_stale(held, self.now_s):
                served_stale.append(page)
                self.budget.charge()
            self.budget.learn(
                held,
                self.now_s,
                is_changed=page in changed,
                served_stale=is_stale,
                waited=not is_stale,
            )
            self.state.rates.record(held, self.now_s, is_changed=page in changed)
            self.born_s[page] = self.now_s
        return served_stale
