"""Observations for the refresh decision: what the requests for an object have shown.

The history of an object is updated once per freshness lifetime, from its hit count and the time of
its last request, so a request costs Python nothing. A *gap* is the time between the last requests
of two lifetimes. If a client polls less often than once per TTL, that is its period. Times are
measured in TTLs, so that a policy does not depend on a site's time scale.
"""

from __future__ import annotations

from dataclasses import dataclass
from math import exp, log, log1p
from typing import Final, NamedTuple

from neuro.features.learning.ppo.learner import Decision

REFRESH: Final = Decision(
    "refresh",
    feature_count=15,
    price_min=0.25,
    price_max=40,
    title="Refresh-ahead",
    baseline="Refresh objects that had recent hits",
    tolerance=40,
    margin=0.75,
)
"""Whether to revalidate an object now. It succeeds if a client requests it within the new TTL.

The tolerance equals the cost of one failure at the highest price, so a single mistake does not take
the learned policy out of effect. The margin makes the network overrule the baseline only if it is
confident. Without the margin, the network raised the misses of a public log by 1.8%, to save 1% of
the origin requests.
"""
REQUESTS_MIN: Final = 2
"""Minimum of recent requests. Refreshing objects that were requested once gains nothing on public
logs.
"""
HISTORY_LIFETIMES: Final = 16
"""The lifetimes over which an object's *activity* decays by a factor of e.

Activity counts the lifetimes that had requests, with older ones weighted less. An object that is
requested in every lifetime approaches an activity of about 16.
"""
STEADY_ACTIVITY: Final = 3.0
IDLE_LIFETIMES_MAX: Final = 3
"""Lifetimes without a request after which a regularly requested object may still be refreshed.

This applies if the object's activity is at least `STEADY_ACTIVITY`. The front page of a quiet site
often has such a pause.
"""
BUSY_HITS: Final = 16
"""Hits per lifetime from which an object is not refreshed during a pause.

If an object has had this many hits and then none, the demand has probably ended. With fewer hits, a
lifetime without any can be chance.
"""
PERIOD_TOLERANCE_TTLS: Final = 0.25
"""The difference, in TTLs, below which two consecutive gaps indicate a polling client.

A gap must also exceed one TTL by this much. Any popular object has gaps of about one TTL, because a
gap is measured between the last requests of two lifetimes.
"""
REPEATS_MAX: Final = 4


class ObjectState(NamedTuple):
    """Snapshot of a cached object's key, expiry time and refresh cost."""

    key: bytes
    expires_s: float
    size_bytes: int
    """Expected bytes transferred by a refresh; 0 if the origin will return 304."""
    ttl_s: float
    grace_s: float = 0.0
    """The stale-while-revalidate window, during which no client waits."""
    is_page: bool = False


@dataclass(slots=True)
class RequestHistory:
    """Fixed-size summary of the requests for one cache key."""

    activity: float = 0.0
    expired_s: float = 0.0
    """End of the last lifetime that had requests, at which `activity` was updated."""
    peak_hits: int = 0
    requested_s: float = 0.0
    """Time of the last request."""
    gap: float = 0.0
    earlier_gap: float = 0.0
    """The last two gaps, or 0 if they are not known."""
    repeats: int = 0
    """Consecutive gaps that have repeated the one before them, up to `REPEATS_MAX`."""
    latency_s: float = 0.0
    """Duration of the last refresh, or 0."""

    def compute_activity(self, state: ObjectState) -> float:
        """Return the activity at the end of an object's current lifetime."""
        lifetimes = abs(state.expires_s - self.expired_s) / state.ttl_s
        return self.activity * exp(-lifetimes / HISTORY_LIFETIMES)

    def is_popular(self, state: ObjectState, hits: int, activity: float) -> bool:
        """Whether an object is requested often enough for a policy to decide on its refresh.

        With hits in the ending lifetime, those and the activity must add up to `REQUESTS_MIN`.
        Without hits, the object must be in a short pause of a low but steady demand.
        """
        if hits:
            return hits + round(activity) >= REQUESTS_MIN
        is_pause = abs(state.expires_s - self.expired_s) <= IDLE_LIFETIMES_MAX * state.ttl_s
        return is_pause and self.peak_hits < BUSY_HITS and activity >= STEADY_ACTIVITY

    def add_lifetime(self, state: ObjectState, hits: int, requested_s: float) -> None:
        """Count a lifetime that had requests, of which the last was at `requested_s`."""
        gap = abs(requested_s - self.requested_s) / state.ttl_s if self.activity else 0.0
        is_repeat = (
            1 + PERIOD_TOLERANCE_TTLS <= gap <= HISTORY_LIFETIMES
            and abs(gap - self.gap) < PERIOD_TOLERANCE_TTLS
        )
        self.repeats = min(REPEATS_MAX, self.repeats + 1) if is_repeat else 0
        self.gap, self.earlier_gap, self.requested_s = gap, self.gap, requested_s
        self.activity, self.expired_s = self.compute_activity(state) + 1, state.expires_s
        self.peak_hits = max(hits, self.peak_hits // 2)

    def describe(self, state: ObjectState, hits: int, now_s: float) -> tuple[float, ...]:
        """Return the features of a decision. `hits` are those of the lifetime that ends now."""
        idle, gap = abs(now_s - self.requested_s) / state.ttl_s, self.gap
        # Near 1 if a repetition of the last gap would end in the middle of the next TTL.
        due = exp(-16 * (gap - idle - 0.5) ** 4) if gap else 0.0
        return (
            log1p(hits) - 1,
            log1p(self.activity) - 1,
            log1p(self.peak_hits) - 1,
            state.is_page,
            log1p(state.size_bytes) / 3 - 3,
            log(state.ttl_s / 600) / 3,
            min(1.0, state.grace_s / state.ttl_s),
            log(idle + 0.05) / 2,
            log1p(gap) / 2,
            log1p(self.earlier_gap) / 2,
            not gap,
            due,
            self.repeats / REPEATS_MAX,
            due * self.repeats / REPEATS_MAX,
            now_s >= state.expires_s,
        )
