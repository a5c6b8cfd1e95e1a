"""Divides a site's budget of origin time among the kinds of event that start a *sweep*, which
fetches the site's pages again to find the changed ones.

Some events are unreliable: any client can forge a save, and a counter on every page looks like a
change. With a single budget, they could spend what real changes need. Saves, evidence from the
origin, and recurring differences therefore each have an *account*, which may spend only a share of
the site's budget.

What an account has spent is its *debt*. The budget refills over time. That income first pays for
polling the sitemap and for other required checks, and the rest repays the debts in equal parts.
This module does no I/O and has no clock.
"""

from __future__ import annotations

from enum import StrEnum
from typing import TYPE_CHECKING, Final, NamedTuple

if TYPE_CHECKING:
    from neuro.features.freshness.sending.budget import OriginBudget


class Cause(StrEnum):
    """The kind of event that suggests an edit of a site, and so makes the node fetch its pages
    again to find the changed ones.
    """

    SAVE = "save"
    """A client with a session has sent a write request, as an editor does when saving a page."""
    SITEMAP = "sitemap"
    """The sitemap's entries have changed, or a new `ETag` or `Last-Modified` shows that a static
    site has been rebuilt.
    """
    PAGE = "page"
    """A page has changed at the origin, or the node may have missed such a change, as during a
    restart.
    """
    RECURRING = "recurring difference"
    """A page differs in a way in which it often does without an edit, such as by a visitor
    counter.
    """


class _Account(NamedTuple):
    """The limits on the origin time for the page checks that one kind of event, such as an editor's
    save, causes. `debt_max` and `reserve` are shares of the site's full budget for background
    requests.
    """

    debt_max: float
    """The largest share of the site's full budget of origin time that the page checks for one kind
    of event, such as saves, may have used up at any time.
    """
    reserve: float
    """The page checks for one kind of event, such as saves, stop when the site's budget of origin
    time has fallen to this share, whichever requests have spent it.
    """
    income_max: float = 1.0
    """A site's budget of origin time refills steadily. Of the refill that required requests leave
    unused, at most this share restores the allowance for one kind of event, such as saves.
    """


_SAVES: Final = _Account(debt_max=0.65, reserve=0.1)
"""The limits on the origin time for the page checks that editors' saves cause. They are the
highest, because a save does not show which page it has changed, so all pages must be fetched.
"""
_EVIDENCE: Final = _Account(debt_max=0.5, reserve=0.05)
_NOISE: Final = _Account(debt_max=0.08, reserve=0.3, income_max=0.1)
_ACCOUNTS: Final = {
    Cause.RECURRING: _NOISE,
    Cause.SITEMAP: _EVIDENCE,
    Cause.PAGE: _EVIDENCE,
    Cause.SAVE: _SAVES,
}
LOW_SHARE: Final = 0.25
"""Once the page checks for one kind of event, such as saves, have spent this share of their
allowance of origin time, a pass that cannot fetch all pages stops after fewer unchanged ones.
"""


class Accounts:
    """Tracks how many seconds of a site's budget of origin time each kind of event, such as saves
    or changed pages, has spent on checking pages. Each kind has its own limit, so forged saves
    cannot spend everything.
    """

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
        """Return the seconds of origin time that the page checks for one kind of event, such as
        saves, may use if they have spent nothing yet.
        """
        return _ACCOUNTS[cause].debt_max * self._budget.capacity_s

    def is_low(self, cause: Cause) -> bool:
        """Whether the page checks for one kind of event, such as saves, have spent more than
        `LOW_SHARE` of their allowance of origin time.
        """
        return self._debts_s[_ACCOUNTS[cause]] > LOW_SHARE * self.get_size_s(cause)

    def charge(self, cause: Cause | None, cost_s: float) -> None:
        """Charge a page check to the allowance of the kind of event that has caused it, such as a
        save.

        The site's overall budget of origin time has already paid for it. `settle` leaves this cost
        out when it computes the refill, so the other allowances do not recover more slowly.

        Args:
            cause: None for an optional check, such as a routine one. It has no allowance, and is
                sent only while the overall budget is nearly full.
        """
        self._settled_s -= cost_s
        if cause is not None:
            self._debts_s[_ACCOUNTS[cause]] += cost_s

    def settle(self) -> None:
        """Refill the allowances of origin time of each kind of event, such as saves. They share
        what the site's budget has gained since the last call, less the cost of required requests.
        """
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
