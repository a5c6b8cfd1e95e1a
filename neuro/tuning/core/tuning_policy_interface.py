"""Who may advise the rule: what an adviser sees, what it may say, and the rule itself.

Owns the words between a node and its advisers. Pure Python: a node needs neither numpy nor torch to
be advised. Never decides who is in force (that is the account's business), and never sets a knob.

An own fetch is bought when it is worth `caution * price`
(neuro.prefetch.predictors.prefetch_budget), and an expired copy is given when its risk is below
`daring` times what the purse bears (neuro.stale.budget). Both factors are the adviser's. The
budgets behind them are the operator's, and no advice moves them.
"""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import Final, Protocol

from neuro.stale.budget import KINDS

CAUTIONS: Final = (math.inf, 2.5, 1.6, 1.0, 0.5)
"""What the price of an own fetch may be multiplied by; infinite: nothing is fetched. At a half one
fetch just pays the operator's price."""
STALE_RISKS: Final = (0.3, 1.0, 3.0)
"""What the risk of a stale answer may be multiplied by."""
_CHOICES: Final = (CAUTIONS, CAUTIONS, *(STALE_RISKS for _ in KINDS))
_NONE: Final = (0.0,) * len(KINDS)


@dataclass(frozen=True, slots=True, kw_only=True)
class Action:
    """What an adviser would have the node do in the next window."""

    refresh_threshold: float = 1.0
    """One of `CAUTIONS`, for objects that are renewed when they expire."""
    prefetch_threshold: float = 1.0
    """One of `CAUTIONS`, for objects that may be asked for next."""
    stale_risks: tuple[float, ...] = (1.0,) * len(KINDS)
    """One of `STALE_RISKS` for each kind of object."""

    @classmethod
    def from_choices(cls, *positions: int) -> Action:
        """From places in `CAUTIONS`, `CAUTIONS`, and in `STALE_RISKS` for each kind."""
        refresh, prefetch, *stale_risks = (
            each[at] for each, at in zip(_CHOICES, positions, strict=True)
        )
        return cls(
            refresh_threshold=refresh, prefetch_threshold=prefetch, stale_risks=tuple(stale_risks)
        )

    def to_choices(self) -> tuple[int, ...]:
        """Those places."""
        values = (self.refresh_threshold, self.prefetch_threshold, *self.stale_risks)
        return tuple(each.index(value) for each, value in zip(_CHOICES, values, strict=True))


CHOICE_COUNTS: Final = tuple(map(len, _CHOICES))
RULE: Final = Action()
"""What the rule does: price and risk as they are."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Observation:
    """A window of a node's traffic, of 250 to 1,000 requests. Shares are from 0 to 1."""

    origin_work: float
    """What an own request costs in clients' waits for the origin: the operator's number, raised
    while the origin is slow."""
    slowdown: float = 1.0
    """Latency of the origin in this window over its quiet latency, at least 1."""
    slowdown_peak: float = 1.0
    """The largest of late, decaying by a tenth with each window."""
    hits: float
    """Share of clients' requests that were answered from the cache."""
    requests_per_s: float
    budget: float
    """How full the emptiest purse of the budgets is."""
    refreshed: float
    """Objects renewed at their expiry, for each request of a client."""
    refreshed_used: float
    """Of the renewed copies whose end is known, the share that somebody asked for."""
    fetched: float
    """Objects fetched since they might be asked for next, for each request of a client."""
    fetched_used: float
    reward: float
    """The live account of the window: misses saved minus what was paid, for each request."""
    risk_max: float = 0.0
    """Of a stale answer by the rule, with a full purse; 0: no budget of outdated ones is set."""
    stale_budget: float = 0.0
    served_stale: float = 0.0
    """Stale answers by that budget, for each request."""
    lost: float = 0.0
    """What the outdated ones among them are worth in waits, for each request."""
    validated: tuple[float, ...] = _NONE
    """Copies of each kind whose origin was asked again, for each request."""
    changed: tuple[float, ...] = _NONE
    """Of these, the share that had changed."""
    action: Action = RULE
    """What was in force."""

    def to_vector(self) -> list[float]:
        """`INPUT_COUNT` numbers between about -3 and 3; those without a bound as logarithms."""
        refresh, prefetch, *_ = self.action.to_choices()
        return [
            math.log(max(self.origin_work, 0.01)),
            min(3.0, math.log(max(self.slowdown, 1.0))),
            min(3.0, math.log(max(self.slowdown_peak, 1.0))),
            self.hits,
            math.log10(max(self.requests_per_s, 0.001)),
            self.budget,
            min(3.0, self.refreshed * 4),
            self.refreshed_used,
            min(3.0, self.fetched * 4),
            self.fetched_used,
            max(-3.0, min(3.0, self.reward * 10)),
            refresh / (len(CAUTIONS) - 1),
            prefetch / (len(CAUTIONS) - 1),
            self.risk_max * 10,
            self.stale_budget,
            self.served_stale,
            min(3.0, self.lost * 10),
            *(min(3.0, each * 4) for each in self.validated),
            *map(math.sqrt, self.changed),
        ]


INPUT_COUNT: Final = 17 + 2 * len(KINDS)


class ActionPolicy(Protocol):
    """Says what it would do; whether it is done, others decide."""

    @property
    def name(self) -> str:
        """As people see it: `rule`, `ppo`."""

    def advise(self, observation: Observation) -> Action:
        """For the next window, after the one that was observed."""


class BaselinePolicy:
    """The price decides, and the purse."""

    name: Final = "rule"

    def advise(self, observation: Observation) -> Action:  # noqa: ARG002 (it has no opinion)
        """The same always."""
        return RULE
