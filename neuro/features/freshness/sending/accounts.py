"""The accounts that limit how much origin time sweeps may spend, by the cause of the sweep.

Some causes are unreliable: any client can forge a save, and a counter on every page looks like a
change. With a single budget, they could spend what real changes need. Saves, evidence from the
origin, and recurring differences therefore each have an account, which may spend only a share of
the site's budget.

What an account has spent is its debt. The budget's income first pays for probes and required
checks, and the rest repays the debts in equal parts. This module does no I/O and has no clock.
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


class _Account(NamedTuple):
    """The limits of an account. The first two are shares of the budget's capacity."""

    debt_max: float
    """The most that the account's sweeps may have spent."""
    reserve: float
    """The account stops paying when the whole budget has fallen to this level, whichever requests
    have spent it.
    """
    income_max: float = 1.0
    """The largest share of the spare income that repays this account's debt."""


_SAVES: Final = _Account(debt_max=0.65, reserve=0.1)
"""This is the largest account, because only a complete sweep finds the page of a save."""
_EVIDENCE: Final = _Account(debt_max=0.5, reserve=0.05)
_NOISE: Final = _Account(debt_max=0.08, reserve=0.3, income_max=0.1)
_ACCOUNTS: Final = {
    Cause.RECURRING: _NOISE,
    Cause.SITEMAP: _EVIDENCE,
    Cause.PAGE: _EVIDENCE,
    Cause.SAVE: _SAVES,
}
LOW_SHARE: Final = 0.25
"""An account is low once it has spent this share."""


class Accounts:
    """The debts of one site's accounts, in seconds of origin time."""

    def __init__(self, budget: OriginBudget) -> None:
        self._budget = budget
        # An earlier watcher may have spent some of the budget. Its causes are unknown, and much of
        # it went to probes and routine checks, so each account starts with half of its share.
        spent_s = budget.capacity_s - budget.level_s
        self._debts_s = {each: each.debt_max * spent_s / 2 for each in _ACCOUNTS.values()}
        self._settled_s = budget.income_s - budget.charged_s

    def find_level_s(self, cause: Cause) -> float:
        """Return the seconds of origin time left for the checks that one kind of event causes.

        Each kind, such as an editor's save, has its own account. The result can be negative.
        """
        account = _ACCOUNTS[cause]
        own_s = self.get_size_s(cause) - self._debts_s[account]
        return min(own_s, self._budget.level_s - account.reserve * self._budget.capacity_s)

    def get_size_s(self, cause: Cause) -> float:
        """Return the origin time of a cause's full account."""
        return _ACCOUNTS[cause].debt_max * self._budget.capacity_s

    def is_low(self, cause: Cause) -> bool:
        """Whether a cause's account has spent more than `LOW_SHARE`."""
        return self._debts_s[_ACCOUNTS[cause]] > LOW_SHARE * self.get_size_s(cause)

    def charge(self, cause: Cause | None, cost_s: float) -> None:
        """Record a check that the budget has paid, but that does not reduce the others' income.

        Args:
            cause: None for an optional check, which only the budget's reserve limits.
        """
        self._settled_s -= cost_s
        if cause is not None:
            self._debts_s[_ACCOUNTS[cause]] += cost_s

    def settle(self) -> None:
        """Repay the debts from the income since the last call."""
        income_s = self._budget.income_s - self._budget.charged_s - self._settled_s
        if income_s <= 0:
            return
        self._settled_s += income_s
        indebted = [account for account, debt_s in self._debts_s.items() if debt_s > 0]
        for paid_count, account in enumerate(indebted):
            share = min(account.income_max, 1 / (len(indebted) - paid_count))
            paid_s = min(self._debts_s[account], share * income_s)
            self._debts_s[account] -= paid_s
            income_s -= paid_s
