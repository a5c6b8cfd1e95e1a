"""Learns with PPO how long a cached response stays usable after its TTL.

The engine estimates a copy's risk of a change from its own revalidations and those of its whole
site. The network also sees URL patterns and content kinds (`change_history`), and stores a factor
for that risk with the copy. A factor of 1/2 thus doubles the time for which the copy is served.

Each reported revalidation scores the engine's decision with and without the stored factor. The
engine applies the factors while they score better. The budget holds whatever they are.
"""

from __future__ import annotations

from math import exp, inf, log
from typing import TYPE_CHECKING, Final

from neuro.abi import calls
from neuro.abi.records import Finding
from neuro.engine.cache.change_rates import CachedCopy, classify, read_content_type
from neuro.features.learning.ppo.learner import Choice
from neuro.features.learning.stale.change_history import (
    TYPICAL_AGE_TTLS,
    compare_pattern,
    describe_history,
)

if TYPE_CHECKING:
    from neuro.abi.records import FetchReport, Prospects
    from neuro.edge.service import EdgeService
    from neuro.engine.cache.change_rates import ChangeRates
    from neuro.features.learning.ppo.learner import Learner

_RISK_MIN: Final = 1e-6
_LOG_FACTOR_MAX: Final = 8
"""Keeps `exp` finite. The engine stores a smaller range."""
_US_PER_S: Final = 1_000_000


def observe_revalidation(
    learner: Learner,
    rates: ChangeRates,
    cached: CachedCopy,
    prospects: Prospects,
    now_s: float,
    *,
    is_changed: bool,
    latency_s: float = 0.0,
) -> None:
    """Score and train the policy with the result of a revalidation, before `rates` counts it."""
    risk, risk_max = prospects.outlook
    # If no client was involved, there was no decision, and the sample only trains.
    baseline_acts = prospects.is_decisive and risk < risk_max
    learned_acts = prospects.is_decisive and prospects.corrected_risk < risk_max
    levels = rates.list_levels(cached)
    choice = Choice(
        features=describe_history(cached, levels, now_s),
        prior=compare_pattern(levels) - log(max(_RISK_MIN, risk)),
        price=1 / risk_max if risk_max else inf,
        baseline_acts=baseline_acts,
        learned_acts=learned_acts,
        acts=learned_acts if learner.is_learned_active else baseline_acts,
    )
    learner.observe(choice, 0.0 if is_changed else 1.0, latency_s)


def compute_correction(
    learner: Learner, rates: ChangeRates, cached: CachedCopy, age_s: float
) -> float:
    """Return the factor for the risk of a new copy that is next requested at the age `age_s`."""
    earlier = cached._replace(born_s=cached.born_s - age_s, expires_s=cached.expires_s - age_s)
    levels = rates.list_levels(cached)
    features = describe_history(earlier, levels, cached.born_s)
    log_factor = -learner.network.log_odds(features, compare_pattern(levels))
    return exp(max(-_LOG_FACTOR_MAX, min(_LOG_FACTOR_MAX, log_factor)))


class DurationPolicy:
    """Connects the learned cache duration to the engine's reports and to the cached copies."""

    def __init__(self, edge: EdgeService, learner: Learner, rates: ChangeRates) -> None:
        self.learner = learner
        self._edge = edge
        self._rates = rates

    def train(self, _key: bytes, report: FetchReport) -> None:
        """Learn from the result of a fetch, before the change rates count it."""
        # Whole seconds, like `born_s`. Otherwise a change would seem later than the new copy.
        now_s = self._edge.clock.wall_s()
        if report.prospects is None or report.finding == Finding.UNKNOWN or now_s <= report.born_s:
            return
        kind = classify(report.content_type)
        observe_revalidation(
            self.learner,
            self._rates,
            CachedCopy.from_key(
                report.key, kind, report.born_s, report.expires_s, report.size_bytes
            ),
            report.prospects,
            now_s,
            is_changed=report.finding == Finding.CHANGED,
            latency_s=report.first_byte_us / _US_PER_S,
        )

    def correct(self, key: bytes, report: FetchReport) -> None:
        """Store the network's factor with the copy that a fetch has stored or revalidated."""
        edge, learner = self._edge, self.learner
        calls.use_risk_corrections(edge.engine, is_on=learner.is_learned_active)
        if not report.handle or (pinned := edge.store.slab.pin(report.handle)) is None:
            return
        kind = classify(read_content_type(pinned.headers))
        cached = CachedCopy.from_key(
            key, kind, pinned.born, pinned.expires, pinned.body_length or 0
        )
        pinned.release()
        ttl_s = cached.expires_s - cached.born_s
        age_s = TYPICAL_AGE_TTLS * ttl_s
        if report.born_s:
            age_s = max(ttl_s, edge.clock.wall_s() - report.born_s)
        factor = compute_correction(learner, self._rates, cached, age_s)
        calls.set_risk_correction(edge.engine, report.handle, factor)
