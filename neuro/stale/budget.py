"""A budget of staleness: who gets an expired copy at once, while it is renewed behind him.

Owns the chance that a copy is outdated, and the purse that pays for it. Each request puts the
allowed share of an answer into the purse. Each stale answer takes a whole one out, and gets it back
when the renewal has confirmed the copy. So the share is kept however wrong the chances are: they
only decide how many waits it buys.

Chances come from renewals: a rate of change for the site, for each kind of object in it, and for
each object. What no rate foresees, a deploy or an edit, shows in a change that was unlikely, or in
a purge: older copies of its kind are then validated first, until some have been confirmed.

Never: which responses may be stale at all, or what a change is (neuro.stale.serve_stale).
Source: RFC 9111 section 4.2.4; docs/development/decisions/0291-adaptive-ttl.md.
"""

from __future__ import annotations

from collections import OrderedDict
from dataclasses import dataclass, replace
from math import exp, expm1
from operator import sub
from typing import Final, NamedTuple

KINDS: Final = ("page", "code", "media", "data")
"""Documents; styles, scripts and fonts; images, sound and films; all else."""
PAGE, CODE, MEDIA, DATA = range(len(KINDS))
ADVISED_ONE_IN: Final = 1_000
"""Where no budget is set, the node reckons what this one would bring."""
STALE_S_MAX: Final = 86_400
"""Beyond its lifetime nothing is given for longer, however seldom it changes."""
RISK_SHARES: Final = 40
"""With a full purse one answer may take so many times the allowed share: most risk far less."""
RISK_MAX: Final = 0.25
PURSE_MIN: Final = 10.0
"""Answers that a purse may hold at least: a page with its parts."""
PURSE_S: Final = 600.0
"""Else it holds what came in within this time: a quiet day does not pay for a bad hour."""
HISTORIES_MAX: Final = 32_768
"""About 7 MB; the object that was not renewed for longest goes, and is judged by its kind."""

_KIND_WEIGHT: Final = 1.0
_OWN_WEIGHT: Final = 0.5
"""Changes that the rate of the site counts for in that of a kind, and this in an object's."""
_REMEMBERED: Final = 2_048
_OWN_REMEMBERED: Final = 64
"""Renewals after which a rate's past counts half."""
_RESTLESS: Final = 2
"""Changes in a row, after which an object is left alone until it is confirmed once."""
_UNLIKELY: Final = 0.25
_DOUBT: Final = 3
"""Confirmations that make up for an unlikely change, or a purge."""
_DEPLOY: Final = 10
"""So much doubt, four such changes nearly in a row, is a deploy: no older copy is given again."""
_TOUCH_RENEWALS: Final = 30
_TOUCHES_MAX: Final = 10.0
"""Where purges or POSTs come all the time, one in so many renewals raises doubt, after these."""


class Held(NamedTuple):
    """A stored copy."""

    name: int
    """Of its URL."""
    kind: int
    born_s: float
    """When the origin made or last confirmed it."""
    expires_s: float


@dataclass(slots=True)
class Tally:
    """Counts of one budget, or of all."""

    requests: float = 0
    spared: int = 0
    """Stale answers: so many did not wait."""
    confirmed: int = 0
    outdated: int = 0
    """What is neither waits for its renewal, or that has failed."""

    def add(self, other: Tally) -> None:
        """Those of another."""
        self.requests += other.requests
        self.spared += other.spared
        self.confirmed += other.confirmed
        self.outdated += other.outdated

    def describe(self) -> dict[str, int]:
        """Plain JSON."""
        return {
            "requests": round(self.requests),
            "served_stale": self.spared,
            "confirmed": self.confirmed,
            "outdated": self.outdated,
        }


@dataclass(slots=True)
class StaleFigures:
    """Of all budgets that are in force, since the start."""

    spared: int = 0
    lost: float = 0.0
    """What outdated answers are worth in waits."""
    renewed: tuple[int, ...] = (0,) * len(KINDS)
    changed: tuple[int, ...] = (0,) * len(KINDS)
    fill: float = 0.0
    """Of the purse that was used last."""
    risk_max: float = 0.0
    """Of the same."""

    def since(self, before: StaleFigures) -> StaleFigures:
        """The difference of the counts."""
        return replace(
            self,
            spared=self.spared - before.spared,
            lost=self.lost - before.lost,
            renewed=tuple(map(sub, self.renewed, before.renewed)),
            changed=tuple(map(sub, self.changed, before.changed)),
        )


@dataclass(slots=True)
class _Rate:
    changes: float = 0.0
    watched_s: float = 0.0
    renewals: int = 0
    in_a_row: int = 0

    def find(self, prior: float, weight: float) -> float:
        """Changes a second: the mean of a gamma posterior."""
        return (self.changes + weight) / (self.watched_s + weight / prior)

    def note(self, age_s: float, remembered: int, *, is_changed: bool) -> None:
        self.changes += is_changed
        self.watched_s += age_s / 2 if is_changed else age_s
        self.renewals += 1
        if self.renewals >= remembered:
            self.changes, self.watched_s = self.changes / 2, self.watched_s / 2
            self.renewals //= 2


@dataclass(slots=True)
class _Doubt:
    """About the copies of one kind."""

    since_s: float = 0.0
    weight: int = 0
    deployed_s: float = -1.0


class Staleness:
    """What all budgets of a node have in common."""

    def __init__(self) -> None:
        self.darings: tuple[float, ...] = (1.0,) * len(KINDS)
        """For each kind, how many times the rule's risk it may take."""
        self.figures = StaleFigures()
        self.histories: OrderedDict[int, _Rate] = OrderedDict()

    def read(self) -> StaleFigures:
        """As they are now."""
        return replace(self.figures)


class Budget:
    """Of a site, or of some of its paths. Until `allow` it only reckons."""

    def __init__(self, node: Staleness) -> None:
        self._node = node
        self._site = _Rate()
        # Of objects that were never renewed, that never changed, and that did.
        self._kinds = [(_Rate(), _Rate(), _Rate()) for _ in KINDS]
        self._doubts = [_Doubt() for _ in KINDS]
        self._touches = _TOUCHES_MAX
        self._level = self._of_late = self._paid_s = self._touched_s = 0.0
        self.one_in = ADVISED_ONE_IN
        self.is_in_force = False
        self.tally = Tally()

    def allow(self, one_in: int) -> None:
        """One answer in so many may be outdated; 0: none. Another number begins another account,
        and what was learned stays."""
        if one_in != self.one_in * self.is_in_force:
            self.one_in, self.is_in_force = one_in or ADVISED_ONE_IN, one_in > 0
            self._level = self._of_late = 0.0
            self.tally = Tally()

    @property
    def risk_max(self) -> float:
        """Of one answer, with a full purse: the rule gives so many outdated answers for a wait."""
        return min(RISK_MAX, RISK_SHARES / self.one_in)

    def note_requests(self, count: float, now_s: float) -> None:
        """Clients were answered."""
        income = count / self.one_in
        self._of_late = self._of_late * exp(min(0.0, self._paid_s - now_s) / PURSE_S) + income
        self._paid_s = now_s
        self._level = min(self._capacity, self._level + income)
        self.tally.requests += count

    def may_lend(self, held: Held, now_s: float) -> bool:
        """Whether a client may have this copy, which has expired by then."""
        if self._level < 1 or now_s - held.expires_s > STALE_S_MAX:
            return False
        doubt = self._doubts[held.kind]
        if held.born_s <= (doubt.since_s if doubt.weight else doubt.deployed_s):
            return False
        daring = self._node.darings[held.kind]
        return self._find_risk(held, now_s) < self.risk_max * daring * self._level / self._capacity

    def lend(self, count: int = 1) -> None:
        """Clients get such a copy."""
        self._level -= count
        self.tally.spared += count
        self._node.figures.spared += count * self.is_in_force

    def settle(self, count: int, *, is_changed: bool) -> None:
        """The renewal of what so many were given is there."""
        if is_changed:
            self.tally.outdated += count
            self._node.figures.lost += count * self.is_in_force / self.risk_max
        else:
            self.tally.confirmed += count
            self._level = min(self._capacity, self._level + count)

    def rehearse(self, held: Held, now_s: float, count: int, *, is_changed: bool) -> None:
        """So many have waited for a renewal, since the budget is not in force; before `learn`."""
        if self.may_lend(held, now_s):
            self.lend(count)
            self.settle(count, is_changed=is_changed)

    def learn(self, held: Held, now_s: float, *, is_changed: bool) -> None:
        """The origin has said whether a copy still holds, whoever asked."""
        age_s = now_s - held.born_s
        if age_s <= 0:
            return
        self._count(held.kind, is_changed=is_changed)
        self._touches = min(_TOUCHES_MAX, self._touches + 1 / _TOUCH_RENEWALS)
        if held.born_s <= self._doubts[held.kind].deployed_s and is_changed:
            return  # says nothing of this object
        histories = self._node.histories
        own = histories.get(held.name)
        if own is None or not own.in_a_row:
            self._note_doubt(held, now_s, is_changed=is_changed)
        if own is None or own.in_a_row < _RESTLESS:
            for rate in (self._site, self._find_kind(held, own)):
                rate.note(age_s, _REMEMBERED, is_changed=is_changed)
        own = histories[held.name] = own or _Rate()
        histories.move_to_end(held.name)
        if len(histories) > HISTORIES_MAX:
            histories.popitem(last=False)
        own.note(age_s, _OWN_REMEMBERED, is_changed=is_changed)
        own.in_a_row = own.in_a_row + 1 if is_changed else 0

    def touch(self, name: int | None, now_s: float) -> None:
        """Somebody has purged something, or changed it by a request: other pages may show it.

        Args:
            name: Of its URL, where it is one.
        """
        if name is not None and (own := self._node.histories.get(name)) is not None:
            own.changes += 1
        is_same_edit = 0 <= now_s - self._touched_s < 1
        if not is_same_edit and self._touches >= 1:
            self._touches, self._touched_s, is_same_edit = self._touches - 1, now_s, True
        if is_same_edit:
            for doubt in (self._doubts[PAGE], self._doubts[DATA]):
                doubt.since_s, doubt.weight = now_s, max(doubt.weight, _DOUBT)

    # ------------------------------------------------------------- helpers

    @property
    def _capacity(self) -> float:
        return max(PURSE_MIN, self._of_late)

    def _find_kind(self, held: Held, own: _Rate | None) -> _Rate:
        return self._kinds[held.kind][0 if own is None else 1 + (own.changes > 0)]

    def _find_risk(self, held: Held, now_s: float) -> float:
        own = self._node.histories.get(held.name)
        if not self._site.watched_s or (own is not None and own.in_a_row >= _RESTLESS):
            return float("inf")
        rate = (self._site.changes + 1) / self._site.watched_s
        rate = self._find_kind(held, own).find(rate, _KIND_WEIGHT)
        if own is not None:
            rate = own.find(rate, _OWN_WEIGHT)
        return -expm1(-rate * max(0.0, now_s - held.born_s))

    def _note_doubt(self, held: Held, now_s: float, *, is_changed: bool) -> None:
        doubt = self._doubts[held.kind]
        is_doubted = doubt.weight > 0 and held.born_s <= doubt.since_s
        if not is_changed:
            doubt.weight -= is_doubted
        elif self._find_risk(held, now_s) < _UNLIKELY:
            doubt.since_s = doubt.since_s if is_doubted else now_s
            doubt.weight += _DOUBT
            if doubt.weight >= _DEPLOY:
                doubt.deployed_s, doubt.weight = now_s, 0

    def _count(self, kind: int, *, is_changed: bool) -> None:
        if not self.is_in_force:
            return
        figures = self._node.figures
        figures.renewed = _add(figures.renewed, kind, 1)
        figures.changed = _add(figures.changed, kind, is_changed)
        figures.fill, figures.risk_max = self._level / self._capacity, self.risk_max


def _add(counts: tuple[int, ...], at: int, count: int) -> tuple[int, ...]:
    return (*counts[:at], counts[at] + count, *counts[at + 1 :])
