"""The accounts from which sweeps are paid, one for each cause. No I/O and no clock.

An account is a limit on how much of the site's budget one cause may have borrowed. Forged saves or
a counter on every page can therefore exhaust only their own. The income that probes and required
checks leave over repays the debts in equal parts.
"""

from __future__ import annotations

from enum import StrEnum
from typing import TYPE_CHECKING, Final, NamedTuple

if TYPE_CHECKING:
    from neuro.features.freshness.sending.budget import OriginBudget


class Cause(StrEnum):
    """The kind of sign that starts a sweep."""

    SAVE = "save"
    """A write request with a session."""
    SITEMAP = "sitemap"
    """Other entries in the sitemap, or the new validators of a rebuilt site."""
    PAGE = "page"
    """A page that differs, or a time in which the watcher may have missed that."""
    RECURRING = "recurring difference"
    """A page that differs as it often does, such as by a counter."""


class _Terms(NamedTuple):
    """The limits of an account. The first three are shares of the budget's capacity."""

    debt_max: float
    overdraft: float
    """What it may spend beyond that on a busy day. Long sweeps then reach only visited pages."""
    reserve: float
    """What it leaves unspent if other requests have used the budget."""
    income_max: float = 1.0
    """Its greatest share of the income."""


_TERMS: Final = {
    Cause.RECURRING: _Terms(debt_max=0.08, overdraft=0.0, reserve=0.3, income_max=0.1),
    Cause.SITEMAP: _Terms(debt_max=0.2, overdraft=0.3, reserve=0.05),
    Cause.PAGE: _Terms(debt_max=0.2, overdraft=0.3, reserve=0.12),
    Cause.SAVE: _Terms(debt_max=0.4, overdraft=0.25, reserve=0.1),
}
"""Saves have the largest account, because only a complete sweep finds the page of a save. If
several accounts are overdrawn, the reserves stop pages first, then saves, and the sitemap last.
"""


class Accounts:
    """The debts of one site's causes, in seconds of origin time."""

    def __init__(self, budget: OriginBudget) -> None:
        self._budget = budget
        spent_s = budget.capacity_s - budget.level_s  # An earlier watcher may have spent some.
        self._debts_s = {cause: terms.debt_max * spent_s for cause, terms in _TERMS.items()}
        self._settled_s = budget.income_s - budget.charged_s

    def find_level_s(self, cause: Cause, *, may_overdraw: bool = True) -> float:
        """Return the origin time that a cause may still spend. It can be negative."""
        terms, capacity_s = _TERMS[cause], self._budget.capacity_s
        own_s = terms.debt_max * capacity_s - self._debts_s[cause]
        if may_overdraw:
            own_s += terms.overdraft * capacity_s
        return min(own_s, self._budget.level_s - terms.reserve * capacity_s)

    def get_size_s(self, cause: Cause) -> float:
        """Return the origin time of a cause's full account, without its overdraft."""
        return _TERMS[cause].debt_max * self._budget.capacity_s

    def is_low(self, cause: Cause) -> bool:
        """Whether a cause has spent half of its account."""
        return 2 * self._debts_s[cause] > self.get_size_s(cause)

    def charge(self, cause: Cause | None, cost_s: float) -> None:
        """Record a check that the budget has paid, but that does not reduce the others' income.

        Args:
            cause: None for an optional check, which only the budget's reserve limits.
        """
        self._settled_s -= cost_s
        if cause is not None:
            self._debts_s[cause] += cost_s

    def settle(self) -> None:
        """Repay the debts from the income since the last call."""
        income_s = self._budget.income_s - self._budget.charged_s - self._settled_s
        if income_s <= 0:
            return
        self._settled_s += income_s
        indebted = [cause for cause, debt_s in self._debts_s.items() if debt_s > 0]
        for paid_count, cause in enumerate(indebted):
            share = min(_TERMS[cause].income_max, 1 / (len(indebted) - paid_count))
            paid_s = min(self._debts_s[cause], share * income_s)
            self._debts_s[cause] -= paid_s
            income_s -= paid_s
