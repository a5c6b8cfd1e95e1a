"""A simulated site whose pages change, for tests of the staleness budget."""

from __future__ import annotations

from collections.abc import Container

from bench.simulation.simulated_budget import SimulatedBudget
from neuro.abi.records import BudgetState, Charges
from neuro.engine.cache.change_rates import PAGE, CachedCopy, ChangeRates
from neuro.features.learning.ppo.learner import Learner, Mode
from neuro.features.learning.stale.change_history import DURATION

LIFETIME_S = 300
FETCH_S = 0.3
PAGES = 100


class Site:
    """Simulated site. Each round requests every object once after it expired, plus 50 hits."""

    def __init__(self, one_in: int = 1_000, mode: Mode = "auto") -> None:
        self.budget = SimulatedBudget(ChangeRates(), Learner(DURATION, mode=mode))
        self.budget.set_limit(one_in)
        self.now_s = 1e6
        self.born_s = [self.now_s] * PAGES

    @property
    def state(self) -> BudgetState:
        return self.budget.states[True]

    def hold(self, page: int) -> CachedCopy:
        return CachedCopy(page, PAGE, self.born_s[page], self.born_s[page] + LIFETIME_S)

    def try_serve(self, held: CachedCopy, at_s: float) -> bool:
        if is_served := self.budget.may_serve_stale(held, at_s, FETCH_S):
            self.budget.prepay(held, FETCH_S)
        return is_served

    def go_round(self, changed: Container[int] = ()) -> list[int]:
        """Run one round, and return the objects that were served stale."""
        self.now_s += LIFETIME_S
        served_stale = []
        for page in range(PAGES):
            self.now_s += 1
            held = self.hold(page)
            self.budget.record_responses(50, self.now_s, is_page=True)
            if is_stale := self.try_serve(held, self.now_s):
                served_stale.append(page)
            charges = Charges(int(is_stale))
            self.budget.settle(held, self.now_s, FETCH_S, charges, is_changed=page in changed)
            self.born_s[page] = self.now_s
        return served_stale
