"""Tuning controller that sets a node's knobs once per traffic window.

It combines the baseline policy, a learned policy, exploration and the guardrail. Cumulative
counters go in and knob values come out; `neuro.tuning.service` does the I/O. The knobs affect only
what RFC 9111 leaves open: eviction, prefetching and how the staleness budget is spent.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from math import log2
from typing import Any, Final

from neuro.stale.budget import KINDS, StaleFigures
from neuro.tuning.core.exploration import Practice
from neuro.tuning.core.guardrail import LOSS, Guard
from neuro.tuning.core.knobs import OFF, By, Knobs
from neuro.tuning.core.origin_slowdown import Histogram, Slowdown
from neuro.tuning.core.policy_api import RULE, Action, Adviser, Observation
from neuro.tuning.core.presets import budgets_of, eviction_goal_of, price_of
from neuro.tuning.core.reward import LiveAccount, Window
from neuro.tuning.core.switchback import Trial

WINDOW_REQUESTS: Final = 250
WINDOW_S: Final = 5.0
"""Minimum duration of a window, which also needs `WINDOW_REQUESTS` requests."""
NOT_SPARE: Final = 1.5
"""Multiple of the baseline latency at which an origin has no spare capacity."""
DOUBT_WINDOWS: Final = 200
"""Windows for which an origin cost of `low` is treated as `normal` after such a slowdown."""


@dataclass(frozen=True, slots=True)
class Said:
    """Tuning settings from the `[policy]` section of the configuration."""

    goal: str = "latency"
    origin_work: str = "normal"
    knobs: Mapping[str, float | None] = field(default_factory=dict)
    """Knob values fixed by the operator. None leaves a knob to the node."""


@dataclass(frozen=True, slots=True)
class Fetches:
    """Cumulative counts of background fetches of one kind, and of those used or wasted."""

    fetched: int = 0
    used: int = 0
    wasted: int = 0

    def since(self, before: Fetches) -> Fetches:
        """Return the change in the counters since the snapshot `before`."""
        return Fetches(
            self.fetched - before.fetched, self.used - before.used, self.wasted - before.wasted
        )

    @property
    def used_share(self) -> float:
        """Fraction of the settled fetches that were used, or 0.5 if none are settled."""
        known = self.used + self.wasted
        return self.used / known if known else 0.5


@dataclass(frozen=True, slots=True)
class Figures:
    """Cumulative counters of a node, which are the input to the tuning controller."""

    requests: int = 0
    """Requests that were looked up in the cache."""
    hits: int = 0
    sent_bytes: int = 0
    first_bytes: Mapping[str, Histogram] = field(default_factory=dict)
    """Time-to-first-byte histogram of each origin, by URL."""
    renewed: Fetches = Fetches()
    foreseen: Fetches = Fetches()
    purse: float = 1.0
    """Current fill level of the emptiest prefetch budget."""
    stale: StaleFigures = field(default_factory=StaleFigures)


class Policy:
    """Controller that sets a node's tuning knobs from its settings and observed traffic."""

    def __init__(self, said: Said, now_s: float, advisers: Sequence[Adviser] = ()) -> None:
        self.knobs = Knobs(now_s)
        self.account = LiveAccount(price_of(said.origin_work))
        self.guard = Guard()
        self.trials = [Trial(adviser) for adviser in advisers]
        self.practice: Practice | None = None
        """Exploration state, or None if online learning is off."""
        self.seen: Observation | None = None
        """Observation of the last complete window."""
        self._usual = RULE
        self._doubt_windows = 0
        self._said = said
        self._slowdown = Slowdown()
        self._mean_bytes = 0.0
        self._goal = 100
        self._before = Figures()
        self._began_s = 0.0
        self._action = RULE
        self.configure(said, now_s)

    def configure(self, said: Said, now_s: float) -> None:
        """Apply new tuning settings and recompute the knobs, keeping all learned state."""
        self._said = said
        self.knobs.configure(said.knobs, now_s)
        self._decide(now_s)

    def consult(self, advisers: Sequence[Adviser]) -> None:
        """Replace the candidate learned policies.

        An unchanged policy keeps its switchback test state, unless it has failed.
        """
        known = {trial.name: trial for trial in self.trials if trial.state != "failed"}
        self.trials = [
            known[each.name]
            if each.name in known and known[each.name].adviser == each
            else Trial(each)
            for each in advisers
        ]

    def impose(self, action: Action, now_s: float) -> None:
        """Replace the baseline policy's action with a fixed one, for training in the simulator."""
        self._usual = action
        self._decide(now_s)

    def observe(self, figures: Figures, monotonic_s: float, now_s: float) -> bool:
        """Process a node's counters. If a window has ended, update the knobs and return True.

        Args:
            monotonic_s: Monotonic time, used for durations.
            now_s: Unix time, used for display.
        """
        before, passed_s = self._before, monotonic_s - self._began_s
        requests, hits = figures.requests - before.requests, figures.hits - before.hits
        if requests < WINDOW_REQUESTS or passed_s < WINDOW_S:
            return False
        self._before, self._began_s = figures, monotonic_s
        self._mean_bytes = (figures.sent_bytes - before.sent_bytes) / requests
        self._slowdown.observe(figures.first_bytes, passed_s)
        is_slow = self._slowdown.now >= NOT_SPARE
        self._doubt_windows = DOUBT_WINDOWS if is_slow else max(0, self._doubt_windows - 1)
        price = self._find_price()
        # Use the configured cost: a slowdown surcharge prevents fetches, but is not a loss.
        window = self.account.end_window(requests, hits, self._find_worth(), monotonic_s)
        stale = figures.stale.since(before.stale)
        window.page.earned_stale = stale.spared - stale.lost
        renewed = figures.renewed.since(before.renewed)
        foreseen = figures.foreseen.since(before.foreseen)
        self.seen = Observation(
            origin_work=price,
            slowdown=self._slowdown.now,
            slowdown_peak=self._slowdown.peak,
            hits=hits / requests,
            requests_per_s=requests / passed_s,
            purse=figures.purse,
            renewed=renewed.fetched / requests,
            renewed_used=renewed.used_share,
            fetched=foreseen.fetched / requests,
            fetched_used=foreseen.used_share,
            earned=window.earned / requests,
            risk_max=stale.risk_max,
            stale_purse=stale.fill,
            spared=stale.spared / requests,
            lost=stale.lost / requests,
            validated=tuple(count / requests for count in stale.renewed),
            changed=tuple(
                changed / max(1, count)
                for changed, count in zip(stale.changed, stale.renewed, strict=True)
            ),
            action=self._action,
        )
        self._compare(window, self.seen, monotonic_s)
        self._decide(now_s)
        return True

    def describe(self) -> dict[str, Any]:
        """Return the active policy, knobs, reward and guardrail state as JSON data."""
        heard = self._find_heard()
        name = "exploration" if self.knobs.tried else heard.name if heard else "baseline"
        return {
            "schema_version": 2,
            "goal": self._said.goal,
            "origin_cost": self._said.origin_work,
            "cost": {
                "operator": price_of(self._said.origin_work),
                "now": round(self.knobs["origin_cost"], 3),
                "slowdown": round(self._slowdown.now, 2),
            },
            "active": "guardrail" if self.guard.pause else name,
            **self.knobs.describe(),
            "reward": self.account.describe(self._slowdown.latency_ms),
            "learned_policies": [trial.describe() for trial in self._list_trials()],
            "guardrail": self.guard.describe(),
        }

    # ------------------------------------------------------------- helpers

    def _list_trials(self) -> list[Trial]:
        practice = self.practice
        return [*self.trials, practice.trial] if practice and practice.updates else self.trials

    def _find_heard(self) -> Trial | None:
        return next((trial for trial in self._list_trials() if trial.is_heard), None)

    def _is_free(self) -> bool:
        """Whether exploration would disturb neither the guardrail nor a switchback test."""
        return not self.guard.pause and not any(each.is_comparing for each in self._list_trials())

    def _compare(self, window: Window, observation: Observation, now_s: float) -> None:
        """Update the guardrail, switchback tests and exploration for the next window."""
        was_quiet, was_free, trials = self.guard.pause > 0, self._is_free(), self._list_trials()
        has_lost = self.guard.observe(window.earned, window.borne)
        for trial in trials:
            if has_lost and trial.is_heard:
                trial.send_away()
            if not was_quiet:
                trial.end_window(window.page, now_s)
            trial.ask(observation)
        if not any(trial.is_on for trial in trials):
            ready = next((trial for trial in trials if trial.may_begin), None)
            if ready is not None:
                ready.begin()
        if self.practice is not None:
            self.practice.end_window(window.page, now_s, was_free=was_free)
            if self._is_free():
                self.practice.ask(observation)

    def _find_worth(self) -> float:
        """Return the configured origin cost, raising `low` to `normal` after a recent slowdown."""
        is_doubted = self._doubt_windows and self._said.origin_work == "low"
        return price_of("normal" if is_doubted else self._said.origin_work)

    def _find_price(self) -> float:
        """Return the base origin cost, doubled as often as the origins' slowdown requires."""
        price = self._find_worth()
        return float(price * 2 ** round(log2(max(1.0, self._slowdown.price / price))))

    def _decide(self, now_s: float) -> None:
        """Set the knobs that the operator has not fixed."""
        heard = self._find_heard()
        self._action = self._usual if heard is None else heard.advice
        by: By = "baseline"
        why = "prefetch when the expected benefit exceeds the cost"
        if heard is not None:
            by, why = "learned", f"{heard.name} {_HEARD[heard.state]}"
        self._set_price(now_s)
        self._goal, reason = eviction_goal_of(self._said.goal, self._mean_bytes, self._goal)
        self.knobs.decide("eviction_goal", self._goal, "baseline", reason, now_s)
        for kind, daring in zip(KINDS, self._action.darings, strict=True):
            self.knobs.decide(
                f"{kind}_stale_risk", daring, by, why if heard else _BY_THE_PURSE, now_s
            )
        if self.guard.pause:
            self._action = replace(self._action, refresh_threshold=OFF, prefetch_threshold=OFF)
            by, why = "guardrail", LOSS
        self.knobs.decide("refresh_threshold", self._action.refresh_threshold, by, why, now_s)
        self.knobs.decide("prefetch_threshold", self._action.prefetch_threshold, by, why, now_s)
        self.knobs.tried = {}
        if self.practice is not None and (tried := self.practice.action) is not None:
            self._action = tried
            values = (tried.refresh_threshold, tried.prefetch_threshold, *tried.darings)
            self.knobs.tried = dict(zip(_ADVISED, values, strict=True))

    def _set_price(self, now_s: float) -> None:
        price, why = self._find_price(), f"policy.origin_cost is {self._said.origin_work}"
        if self._find_worth() > price_of(self._said.origin_work):
            why += ", but origin latency has recently been high"
        extra, wasted = budgets_of(self._find_worth())
        self.knobs.decide("extra_requests", extra, "baseline", why, now_s)
        self.knobs.decide("wasted_bytes", wasted, "baseline", why, now_s)
        if price > self._find_worth():
            why = "origin latency is far above its baseline"
        self.knobs.decide("origin_cost", price, "baseline", why, now_s)


_ADVISED: Final = (
    "refresh_threshold",
    "prefetch_threshold",
    *(f"{kind}_stale_risk" for kind in KINDS),
)
_BY_THE_PURSE: Final = "serve stale when the expected benefit exceeds the risk"
_HEARD: Final = {
    "trial": "is being evaluated in a switchback test",
    "active": "has a higher reward than the baseline policy",
}
