"""A staleness budget for simulations, which have no engine.

The arithmetic is that of zig/src/shared/staleness/staleness_budget.zig, and the learned correction
is the node's. This module only keeps the state that the engine has in its ledger and its objects.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from neuro.abi.records import BudgetState, Charges, Prospects
from neuro.edge.sites.stale_rules import PROJECTED_ONE_IN
from neuro.engine.cache.change_rates import PAGE, PAGE_AGE_S_MAX
from neuro.features.learning.ppo.learner import Learner
from neuro.features.learning.stale.change_history import DURATION
from neuro.features.learning.stale.duration_policy import compute_correction, observe_revalidation
from tests.support import abi

if TYPE_CHECKING:
    from neuro.abi.records import Outlook
    from neuro.engine.cache.change_rates import CachedCopy, ChangeRates

NO_CHARGES: Final = Charges()


class SimulatedBudget:
    """The budgets of one site's pages and of its other responses."""

    def __init__(self, rates: ChangeRates, learner: Learner | None = None) -> None:
        self.learner = learner or Learner(DURATION)
        self.one_in = 0
        self.states = {is_page: BudgetState(PROJECTED_ONE_IN) for is_page in (False, True)}
        self._rates = rates
        self._histories: dict[int, int] = {}  # By the hash of the URL.

    def set_limit(self, one_in: int) -> None:
        """Allow 1 in `one_in` responses to be outdated, or none with 0."""
        if one_in not in (0, self.one_in):
            self.states = dict.fromkeys(self.states, BudgetState(one_in))
        self.one_in = one_in

    def record_responses(self, count: int, now_s: float, *, is_page: bool) -> None:
        """Add the tokens for responses."""
        self.states[is_page] = abi.refill_budget(self.states[is_page], count, int(1_000 * now_s))

    def may_serve_checked(self) -> bool:
        """Whether an expired page that background checks keep current may be served."""
        return bool(self.one_in) and self.states[True].level >= 1

    def may_serve_stale(self, cached: CachedCopy, at_s: float, fetch_s: float) -> bool:
        """Whether any other expired copy may be served."""
        limited_s = at_s - (cached.born_s if cached.kind == PAGE else cached.expires_s)
        if not self.one_in or limited_s > PAGE_AGE_S_MAX:
            return False
        outlook = self._assess(cached, at_s, fetch_s, is_corrected=self.learner.is_learned_active)
        return outlook is not None and outlook.risk < outlook.risk_max

    def prepay(self, cached: CachedCopy, fetch_s: float) -> None:
        """Take the token for a stale response."""
        is_page = cached.kind == PAGE
        self.states[is_page] = abi.prepay_budget(self.states[is_page], fetch_s)

    def settle(
        self,
        cached: CachedCopy,
        now_s: float,
        fetch_s: float,
        charges: Charges = NO_CHARGES,
        *,
        is_changed: bool,
        trains: bool = True,
    ) -> None:
        """Apply the result of a revalidation, which the change rates then count too."""
        is_page, age_s = cached.kind == PAGE, max(0, round(now_s - cached.born_s))
        trains = trains and self.learner.mode != "baseline"
        if trains:
            self._train(cached, now_s, fetch_s, is_changed=is_changed)
        self.states[is_page] = abi.settle_budget(
            self.states[is_page], charges, age_s, is_changed=is_changed
        )
        self._rates.record(cached, now_s, is_changed=is_changed)
        history = abi.extend_history(
            self._histories.get(cached.url_hash, 0), age_s, is_changed, int(1_000 * now_s)
        )
        if trains:
            new = cached._replace(born_s=now_s, expires_s=now_s + cached.expires_s - cached.born_s)
            factor = compute_correction(self.learner, self._rates, new, age_s)
            history = abi.correct_history(history, factor)
        self._histories[cached.url_hash] = history

    def _train(self, cached: CachedCopy, now_s: float, fetch_s: float, *, is_changed: bool) -> None:
        plain = self._assess(cached, now_s, fetch_s, is_corrected=False)
        corrected = self._assess(cached, now_s, fetch_s, is_corrected=True)
        if plain is not None and corrected is not None:
            prospects = Prospects(plain, corrected.risk, is_decisive=True)
            observe_revalidation(
                self.learner, self._rates, cached, prospects, now_s, is_changed=is_changed
            )

    def _assess(
        self, cached: CachedCopy, at_s: float, fetch_s: float, *, is_corrected: bool
    ) -> Outlook | None:
        history = self._histories.get(cached.url_hash, 0)
        if not is_corrected:
            history = abi.correct_history(history, 1.0)
        copy = abi.CopyRisk(history, max(1.0, cached.expires_s - cached.born_s), fetch_s)
        return abi.assess_copy(self.states[cached.kind == PAGE], copy, at_s - cached.born_s)
