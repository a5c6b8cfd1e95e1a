"""Summarizes the past requests for an object, to decide whether to revalidate it before it expires.

The history of an object is updated once per *lifetime* (TTL period), from its hit count and the
time of its last request, so a single request costs Python nothing. A *gap* is the time between the
last requests of two lifetimes. If a client polls less often than once per TTL, the gap is its
polling interval. Times are measured in TTLs, so that a learned policy does not depend on a site's
time scale.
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
"""The learned decision of whether to revalidate an object before a client requests it. A refresh
counts as a success if a client then requests the object within the new TTL.

`tolerance` is how far the learned policy's reward may trail that of the hand-written one before the
latter takes over. It equals the highest cost of one wasted refresh, so a single mistake does not
cause that. `margin` lets the network overrule the hand-written policy only if it is confident.
Without it, the network raised the misses of a public log by 1.8%, to save 1% of the origin
requests.
"""
REQUESTS_MIN: Final = 2
"""The recent requests that an object needs to be revalidated before it expires. In replays of
public access logs, refreshing objects that were requested only once gained nothing.
"""
HISTORY_LIFETIMES: Final = 16
"""The number of TTL periods over which an object's *activity* decays by a factor of e.

Activity counts the TTL periods in which the object was requested, with older ones weighted less. An
object that is requested in every period approaches an activity of about 16.
"""
STEADY_ACTIVITY: Final = 3.0
IDLE_LIFETIMES_MAX: Final = 3
"""For how many TTL periods without a request an object may still be revalidated before it expires.

This applies only to an object that was requested in at least about `STEADY_ACTIVITY` recent
periods. The front page of a quiet site often has such a pause.
"""
BUSY_HITS: Final = 16
"""An object that has had this many hits in one TTL period is not refreshed after a period without
any hits.

If an object has had this many hits and then none, the demand has probably ended. With fewer hits, a
period without any can be chance, so refreshing may continue.
"""
PERIOD_TOLERANCE_TTLS: Final = 0.25
"""If two consecutive intervals between the requests for an object differ by less than this many
TTLs, a client is assumed to poll the object.

The interval must also exceed one TTL by this much. It is measured between the last requests of two
TTL periods, so any popular object has intervals of about one TTL.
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
    """Fixed-size summary of the past requests for one cache key, from which a policy decides
    whether to revalidate the object before it expires.
    """

    activity: float = 0.0
    expired_s: float = 0.0
    """The Unix time at which the last TTL period with requests ended. `activity`, the decaying
    count of such periods, was last updated then.
    """
    peak_hits: int = 0
    requested_s: float = 0.0
    """The Unix time of the last request for the object."""
    gap: float = 0.0
    earlier_gap: float = 0.0
    """`gap` and `earlier_gap` are the last two intervals between requests for the object, in TTLs,
    or 0 if unknown. Only the last request of each TTL period counts.
    """
    repeats: int = 0
    """How many times in a row the interval between requests has equaled the previous one, up to
    `REPEATS_MAX`. A high count indicates a client that polls the object.
    """
    latency_s: float = 0.0
    """How long the origin took for the object's last background revalidation, or 0 if unknown."""

    def compute_activity(self, state: ObjectState) -> float:
        """Return the number of earlier TTL periods in which an object was requested, with older
        ones weighted less, as of the end of its current period.
        """
        lifetimes = abs(state.expires_s - self.expired_s) / state.ttl_s
        return self.activity * exp(-lifetimes / HISTORY_LIFETIMES)

    def is_popular(self, state: ObjectState, hits: int, activity: float) -> bool:
        """Whether an object is requested often enough to consider revalidating it before it
        expires.

        `hits` are those of the TTL period that is ending, and `activity` is the decaying count of
        earlier periods with requests. If there are hits, the two must add up to `REQUESTS_MIN`.
        Without hits, the object must be in a short pause of a low but steady demand.
        """
        if hits:
            return hits + round(activity) >= REQUESTS_MIN
        is_pause = abs(state.expires_s - self.expired_s) <= IDLE_LIFETIMES_MAX * state.ttl_s
        return is_pause and self.peak_hits < BUSY_HITS and activity >= STEADY_ACTIVITY

    def add_lifetime(self, state: ObjectState, hits: int, requested_s: float) -> None:
        """Add a TTL period that had `hits` requests to the object's history. The last of them was
        at the Unix time `requested_s`.
        """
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
        """Return the inputs of the neural network that decides whether to refresh an object before
        it expires. `hits` are those of the TTL period that ends now.
        """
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
