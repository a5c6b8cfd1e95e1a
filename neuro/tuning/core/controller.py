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

from neuro.stale.budget import KINDS, StaleStats
from neuro.tuning.core.goal_and_cost_presets import budgets_of, eviction_goal_of, parse_origin_cost
from neuro.tuning.core.knobs import OFF, By, Knobs
from neuro.tuning.core.origin_slowdown_cost import Histogram, OriginSlowdown
from neuro.tuning.core.policy_switchback_experiment import SwitchbackTest
from neuro.tuning.core.ppo_exploration import Exploration
from neuro.tuning.core.prefetch_guardrail import TRIP_REASON, Guardrail
from neuro.tuning.core.prefetch_reward import RewardLedger, WindowResult
from neuro.tuning.core.tuning_policy_interface import RULE, Action, ActionPolicy, Observation

WINDOW_REQUESTS: Final = 250
WINDOW_S: Final = 5.0
"""Minimum duration of a window, which also needs `WINDOW_REQUESTS` requests."""
BUSY_SLOWDOWN: Final = 1.5
"""Multiple of the baseline latency at which an origin has no spare capacity."""
BUSY_WINDOWS: Final = 200
"""Windows for which an origin cost of `low` is treated as `normal` after such a slowdown."""


@dataclass(frozen=True, slots=True)
class PolicySettings:
    """Tuning settings from the `[policy]` section of the configuration."""

    goal: str = "latency"
    origin_cost: str = "normal"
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
        """Fraction of background fetches with a known result that a client used; 0.5 if none."""
        known = self.used + self.wasted
        return self.used / known if known else 0.5


@dataclass(frozen=True, slots=True)
class NodeStats:
    """Cumulative counters of a node, which are the input to the tuning controller."""

    requests: int = 0
    """Requests that were looked up in the cache."""
    hits: int = 0
    sent_bytes: int = 0
    first_bytes: Mapping[str, Histogram] = field(default_factory=dict)
    """Time-to-first-byte histogram of each origin, by URL."""
    refreshed: Fetches = Fetches()
    prefetched: Fetches = Fetches()
    budget_fill: float = 1.0
    """Current fill level of the emptiest prefetch budget."""
    stale: StaleStats = field(default_factory=StaleStats)


class TuningController:
    """Controller that sets a node's tuning knobs from its settings and observed traffic."""

    def __init__(
        self, settings: PolicySettings, now_s: float, learned_policies: Sequence[ActionPolicy] = ()
    ) -> None:
        self.knobs = Knobs(now_s)
        self.reward = RewardLedger(parse_origin_cost(settings.origin_cost))
        self.guardrail = Guardrail()
        self.trials = [SwitchbackTest(learned_policy) for learned_policy in learned_policies]
        self.exploration: Exploration | None = None
        """Exploration state, or None if online learning is off."""
        self.last_observation: Observation | None = None
        """Observation of the last complete window."""
        self._usual = RULE
        self._busy_windows = 0
        self._settings = settings
        self._slowdown = OriginSlowdown()
        self._mean_bytes = 0.0
        self._goal = 100
        self._before = NodeStats()
        self._began_s = 0.0
        self._action = RULE
        self.configure(settings, now_s)

    def configure(self, settings: PolicySettings, now_s: float) -> None:
        """Apply new tuning settings and recompute the knobs, keeping all learned state."""
        self._settings = settings
        self.knobs.configure(settings.knobs, now_s)
        self._decide(now_s)

    def set_learned_policies(self, learned_policies: Sequence[ActionPolicy]) -> None:
        """Replace the learned policies that are tested against the baseline policy on live traffic.

        A policy that is unchanged keeps its test progress, unless it has failed the test.
        """
        known = {trial.name: trial for trial in self.trials if trial.state != "failed"}
        self.trials = [
            known[each.name]
            if each.name in known and known[each.name].candidate == each
            else SwitchbackTest(each)
            for each in learned_policies
        ]

    def set_baseline_action(self, action: Action, now_s: float) -> None:
        """Replace the baseline policy's action with a fixed one, for training in the simulator."""
        self._usual = action
        self._decide(now_s)

    def observe(self, stats: NodeStats, monotonic_s: float, now_s: float) -> bool:
        """Process a node's counters. If a window has ended, update the knobs and return True.

        Args:
            monotonic_s: Monotonic time, used for durations.
            now_s: Unix time, used for display.
        """
        before, passed_s = self._before, monotonic_s - self._began_s
        requests, hits = stats.requests - before.requests, stats.hits - before.hits
        if requests < WINDOW_REQUESTS or passed_s < WINDOW_S:
            return False
        self._before, self._began_s = stats, monotonic_s
        self._mean_bytes = (stats.sent_bytes - before.sent_bytes) / requests
        self._slowdown.observe(stats.first_bytes, passed_s)
        is_slow = self._slowdown.now >= BUSY_SLOWDOWN
        self._busy_windows = BUSY_WINDOWS if is_slow else max(0, self._busy_windows - 1)
        cost = self._effective_origin_cost()
        # Use the configured cost: a slowdown surcharge prevents fetches, but is not a loss.
        window = self.reward.end_window(requests, hits, self._base_origin_cost(), monotonic_s)
        stale = stats.stale.since(before.stale)
        window.window.stale_reward = stale.served_stale - stale.lost
        refreshed = stats.refreshed.since(before.refreshed)
        prefetched = stats.prefetched.since(before.prefetched)
        self.last_observation = Observation(
            origin_work=cost,
            slowdown=self._slowdown.now,
            slowdown_peak=self._slowdown.peak,
            hits=hits / requests,
            requests_per_s=requests / passed_s,
            budget=stats.budget_fill,
            refreshed=refreshed.fetched / requests,
            refreshed_used=refreshed.used_share,
            fetched=prefetched.fetched / requests,
            fetched_used=prefetched.used_share,
            reward=window.reward / requests,
            risk_max=stale.risk_max,
            stale_budget=stale.fill,
            served_stale=stale.served_stale / requests,
            lost=stale.lost / requests,
            validated=tuple(count / requests for count in stale.revalidated),
            changed=tuple(
                changed / max(1, count)
                for changed, count in zip(stale.changed, stale.revalidated, strict=True)
            ),
            action=self._action,
        )
        self._compare(window, self.last_observation, monotonic_s)
        self._decide(now_s)
        return True

    def describe(self) -> dict[str, Any]:
        """Return the active policy, knobs, reward and guardrail state as JSON data."""
        active = self._find_active()
        name = (
            "exploration"
            if self.knobs.exploration_values
            else active.name
            if active
            else "baseline"
        )
        return {
            "schema_version": 2,
            "goal": self._settings.goal,
            "origin_cost": self._settings.origin_cost,
            "cost": {
                "operator": parse_origin_cost(self._settings.origin_cost),
                "now": round(self.knobs["origin_cost"], 3),
                "slowdown": round(self._slowdown.now, 2),
            },
            "active": "guardrail" if self.guardrail.pause else name,
            **self.knobs.describe(),
            "reward": self.reward.describe(self._slowdown.latency_ms),
            "learned_policies": [trial.describe() for trial in self._list_trials()],
            "guardrail": self.guardrail.describe(),
        }

    # ------------------------------------------------------------- helpers

    def _list_trials(self) -> list[SwitchbackTest]:
        exploration = self.exploration
        return (
            [*self.trials, exploration.trial]
            if exploration and exploration.updates
            else self.trials
        )

    def _find_active(self) -> SwitchbackTest | None:
        return next((trial for trial in self._list_trials() if trial.is_heard), None)

    def _is_free(self) -> bool:
        """Whether exploration would disturb neither the guardrail nor a switchback test."""
        return not self.guardrail.pause and not any(
            each.is_comparing for each in self._list_trials()
        )

    def _compare(self, window: WindowResult, observation: Observation, now_s: float) -> None:
        """Update the guardrail, switchback tests and exploration for the next window."""
        was_paused, was_free, trials = (
            self.guardrail.pause > 0,
            self._is_free(),
            self._list_trials(),
        )
        has_lost = self.guardrail.observe(window.reward, window.baseline_cost)
        for trial in trials:
            if has_lost and trial.is_heard:
                trial.suspend()
            if not was_paused:
                trial.end_window(window.window, now_s)
            trial.query(observation)
        if not any(trial.is_on for trial in trials):
            ready = next((trial for trial in trials if trial.may_begin), None)
            if ready is not None:
                ready.begin()
        if self.exploration is not None:
            self.exploration.end_window(window.window, now_s, was_free=was_free)
            if self._is_free():
                self.exploration.sample_action(observation)

    def _base_origin_cost(self) -> float:
        """Return the configured origin cost, raising `low` to `normal` after a recent slowdown."""
        was_busy = self._busy_windows and self._settings.origin_cost == "low"
        return parse_origin_cost("normal" if was_busy else self._settings.origin_cost)

    def _effective_origin_cost(self) -> float:
        """Return the base origin cost, doubled as often as the origins' slowdown requires."""
        cost = self._base_origin_cost()
        return float(cost * 2 ** round(log2(max(1.0, self._slowdown.cost / cost))))

    def _decide(self, now_s: float) -> None:
        """Set the knobs that the operator has not fixed."""
        active = self._find_active()
        self._action = self._usual if active is None else active.advice
        by: By = "baseline"
        reason = "prefetch when the expected benefit exceeds the cost"
        if active is not None:
            by, reason = "learned", f"{active.name} {_ACTIVE_REASONS[active.state]}"
        self._set_origin_cost(now_s)
        self._goal, goal_reason = eviction_goal_of(
            self._settings.goal, self._mean_bytes, self._goal
        )
        self.knobs.decide("eviction_goal", self._goal, "baseline", goal_reason, now_s)
        for kind, risk_multiplier in zip(KINDS, self._action.stale_risks, strict=True):
            self.knobs.decide(
                f"{kind}_stale_risk",
                risk_multiplier,
                by,
                reason if active else _BASELINE_STALE_REASON,
                now_s,
            )
        if self.guardrail.pause:
            self._action = replace(self._action, refresh_threshold=OFF, prefetch_threshold=OFF)
            by, reason = "guardrail", TRIP_REASON
        self.knobs.decide("refresh_threshold", self._action.refresh_threshold, by, reason, now_s)
        self.knobs.decide("prefetch_threshold", self._action.prefetch_threshold, by, reason, now_s)
        self.knobs.exploration_values = {}
        if self.exploration is not None and (tried := self.exploration.action) is not None:
            self._action = tried
            values = (tried.refresh_threshold, tried.prefetch_threshold, *tried.stale_risks)
            self.knobs.exploration_values = dict(zip(_LEARNED_KNOBS, values, strict=True))

    def _set_origin_cost(self, now_s: float) -> None:
        cost, reason = (
            self._effective_origin_cost(),
            f"policy.origin_cost is {self._settings.origin_cost}",
        )
        if self._base_origin_cost() > parse_origin_cost(self._settings.origin_cost):
            reason += ", but origin latency has recently been high"
        extra, wasted = budgets_of(self._base_origin_cost())
        self.knobs.decide("extra_requests", extra, "baseline", reason, now_s)
        self.knobs.decide("wasted_bytes", wasted, "baseline", reason, now_s)
        if cost > self._base_origin_cost():
            reason = "origin latency is far above its baseline"
        self.knobs.decide("origin_cost", cost, "baseline", reason, now_s)


_LEARNED_KNOBS: Final = (
    "refresh_threshold",
    "prefetch_threshold",
    *(f"{kind}_stale_risk" for kind in KINDS),
)
_BASELINE_STALE_REASON: Final = "serve stale when the expected benefit exceeds the risk"
_ACTIVE_REASONS: Final = {
    "trial": "is being evaluated in a switchback test",
    "active": "has a higher reward than the baseline policy",
}
