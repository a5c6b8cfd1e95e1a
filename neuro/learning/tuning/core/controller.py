"""Tuning controller that sets a node's knobs once per traffic window.

Cumulative counters go in and knob values come out; `neuro.learning.tuning.service` does the I/O.
The knobs affect only prefetching and refresh-ahead.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from math import ceil, log2
from typing import TYPE_CHECKING, Final, Literal

from neuro.learning.tuning.core.knobs import OFF, By, Knobs
from neuro.learning.tuning.core.origin_slowdown_cost import Histogram, OriginSlowdown
from neuro.learning.tuning.core.prefetch_guardrail import TRIP_REASON, Guardrail
from neuro.learning.tuning.core.prefetch_reward import RewardLedger
from neuro.learning.tuning.core.presets import budgets_of, parse_origin_cost

if TYPE_CHECKING:
    from neuro.learning.status.tuning import Policy

WINDOW_REQUESTS: Final = 250
WINDOW_S: Final = 5.0
"""Minimum duration of a window, which also needs `WINDOW_REQUESTS` requests."""
BUSY_SLOWDOWN: Final = 1.5
"""Multiple of the baseline latency at which an origin has no spare capacity."""
BUSY_WINDOWS: Final = 200
"""Windows for which an origin cost of `low` is treated as `normal` after such a slowdown."""
PREFETCH_RATE_MIN: Final = 100
PREFETCH_RATE_MAX: Final = 6_400
PREFETCH_SHARE: Final = 0.25
"""The default limit on background requests per second is at least this share of the traffic."""


@dataclass(frozen=True, slots=True)
class PolicySettings:
    """Tuning settings from the `[policy]` section of the configuration."""

    goal: Literal["hits", "bytes", "latency"] = "latency"
    origin_cost: str = "normal"
    knobs: Mapping[str, float | None] = field(default_factory=dict)
    """Knob values fixed by the configuration. None leaves a knob to the node."""


@dataclass(frozen=True, slots=True)
class NodeStats:
    """Cumulative counters of a node, which are the input to the tuning controller."""

    requests: int = 0
    """Requests that were looked up in the cache."""
    hits: int = 0
    first_bytes: Mapping[str, Histogram] = field(default_factory=dict)
    """Time-to-first-byte histogram of each kind of response."""


class TuningController:
    """Controller that sets a node's tuning knobs from its settings and observed traffic."""

    def __init__(self, settings: PolicySettings, now_s: float) -> None:
        self.knobs = Knobs(now_s)
        self.reward = RewardLedger(parse_origin_cost(settings.origin_cost))
        self.guardrail = Guardrail()
        self._busy_windows = 0
        self._settings = settings
        self._slowdown = OriginSlowdown()
        self._requests_per_s = 0.0
        self._before = NodeStats()
        self._began_s = 0.0
        self.configure(settings, now_s)

    def configure(self, settings: PolicySettings, now_s: float) -> None:
        """Apply new tuning settings and recompute the knobs, keeping all learned state."""
        self._settings = settings
        self.knobs.configure(settings.knobs, now_s)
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
        self._requests_per_s = requests / passed_s
        self._slowdown.observe(stats.first_bytes, passed_s)
        is_slow = self._slowdown.now >= BUSY_SLOWDOWN
        self._busy_windows = BUSY_WINDOWS if is_slow else max(0, self._busy_windows - 1)
        # Use the configured cost: a slowdown surcharge prevents fetches, but is not a loss.
        window = self.reward.end_window(requests, hits, self._base_origin_cost())
        self.guardrail.observe(window.reward, window.baseline_cost)
        self._decide(now_s)
        return True

    def describe(self) -> Policy:
        """Return the knobs, reward and guardrail state as JSON data."""
        knobs = self.knobs.describe()
        return {
            "schema_version": 4,
            "goal": self._settings.goal,
            "origin_cost": self._settings.origin_cost,
            "cost": {
                "operator": parse_origin_cost(self._settings.origin_cost),
                "now": round(self.knobs["origin_cost"], 3),
                "slowdown": round(self._slowdown.now, 2),
            },
            "knobs": knobs["knobs"],
            "decisions": knobs["decisions"],
            "reward": self.reward.describe(self._slowdown.latency_ms),
            "guardrail": self.guardrail.describe(),
        }

    # ------------------------------------------------------------- helpers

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
        self._set_origin_cost(now_s)
        # Powers of 2 keep the knob from changing with every window.
        doublings = ceil(log2(max(1, PREFETCH_SHARE * self._requests_per_s / PREFETCH_RATE_MIN)))
        rate, reason = (
            PREFETCH_RATE_MIN * 2**doublings,
            "the limit follows the rate of client requests",
        )
        self.knobs.decide(
            "prefetch_requests", min(rate, PREFETCH_RATE_MAX), "baseline", reason, now_s
        )
        multiplier, reason = 1.0, "prefetch when the expected benefit exceeds the cost"
        by: By = "baseline"
        if self.guardrail.pause:
            multiplier, by, reason = OFF, "guardrail", TRIP_REASON
        self.knobs.decide("refresh_threshold", multiplier, by, reason, now_s)
        self.knobs.decide("prefetch_threshold", multiplier, by, reason, now_s)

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
