"""Computes the inputs of the learned policy that corrects a copy's risk of a change.

`ChangeRates` counts the changes that revalidations have found, at three levels: the content kind,
the URL pattern and the object. Times are measured in TTLs, so that a policy does not depend on a
site's time scale.
"""

from __future__ import annotations

from math import log, log1p
from typing import TYPE_CHECKING, Final

from neuro.engine.cache.change_rates import CODE, MEDIA, PAGE, PRIOR_WEIGHT
from neuro.features.learning.ppo.learner import Decision

if TYPE_CHECKING:
    from collections.abc import Sequence

    from neuro.engine.cache.change_rates import CachedCopy, Level

DURATION: Final = Decision(
    "duration",
    feature_count=27,
    price_min=1,
    price_max=150,
    title="Cache duration",
    baseline="Serve expired objects that rarely change",
)
"""The learned decision of whether to serve an expired object without waiting for the origin. Doing
so counts as a success if revalidation then finds the object unchanged.
"""
TYPICAL_AGE_TTLS: Final = 12


def describe_history(cached: CachedCopy, levels: Sequence[Level], now_s: float) -> list[float]:
    """Return the inputs of the network for a request of this copy at the time `now_s`."""
    born_s = cached.born_s
    ttl_s = max(1.0, cached.expires_s - born_s)
    age_s = max(1.0, now_s - born_s)
    features = [
        log(age_s / ttl_s / TYPICAL_AGE_TTLS) / 2,
        log(max(1, cached.size_bytes) / 1e4) / 3,
        cached.kind == PAGE,
        cached.kind == CODE,
        cached.kind == MEDIA,
        b"?" in cached.pattern,
    ]
    for counts, rate in levels:
        has_changed = counts.changes > 0
        features += (
            log(rate * age_s) / 3 + 1,
            log1p(counts.revalidations) / 3,
            log(counts.recent_share + 0.003) / 3 + 1,
            has_changed,
            counts.changed_s > born_s,
            log1p(max(0.0, now_s - counts.changed_s) / age_s) / 3 if has_changed else 0.0,
            counts.unlikely_change_s > born_s,
        )
    return features


def compare_pattern(levels: Sequence[Level]) -> float:
    """Return the log of the factor by which its URL pattern lowers an object's estimated rate.

    The engine knows no patterns, so this is the correction that an untrained network makes.
    """
    kind, pattern, own = levels
    watched_s = own.counts.watched_s
    return log((watched_s + PRIOR_WEIGHT / pattern.rate) / (watched_s + PRIOR_WEIGHT / kind.rate))
