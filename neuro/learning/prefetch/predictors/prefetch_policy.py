"""The prefetch decision: whether to fetch a predicted URL now, by PPO or by the baseline rule.

Each candidate is one sample. Whether a client requests the URL in time is observed whichever action
was taken, so nothing is explored on clients. Fetching earns the avoided wait, weighted by the URL's
origin latency, or costs the current price of a wasted prefetch. The prefetch budgets apply
afterward, whatever the policy decides.

A URL is usually a candidate several times before it is requested. Each policy is therefore scored
only for its first fetch, after which the object would be cached. If the learned policy chose a
later fetch that was still in time, the earlier one earns nothing in training. Without this rule,
the policy fetches too early.

The learned policy's price is adjusted so that it fetches about as often as the baseline. The
scores thus compare the two at equal cost, and a change of policy does not drain the budgets.

The node and the simulator share this module. It does no I/O, has no clock and is not thread-safe.
See docs/development/internals/prefetch-policy.md.
"""

from __future__ import annotations

from collections import OrderedDict, deque
from dataclasses import dataclass
from math import exp, inf, log, log1p
from random import Random
from typing import TYPE_CHECKING, Final, NamedTuple

from neuro.learning.ppo.learner import Decision

if TYPE_CHECKING:
    from collections.abc import Iterator

    from neuro.learning.ppo.learner import Choice, Learner
    from neuro.learning.prefetch.predictors.prefetch_budget import PrefetchBudget

PREFETCH: Final = Decision("prefetch", feature_count=17, price_min=0.1, price_max=10.0)
URLS_MAX: Final = 16_384
"""URLs whose history is kept (about 6 MB), evicted in LRU order."""
PENDING_MAX: Final = 8_192
"""Decisions that await their outcome (about 7 MB). Further decisions are not learned from."""
SETTLED_MAX: Final = 64
"""Decisions scored per request. They cause at most one PPO update, which bounds the pause."""
CLOCK_STEP_S: Final = 86_400.0
OUTCOME_S: Final = 300.0
"""Time after which a decision is scored. It is the same for all, because successes are known
sooner than failures and would otherwise be overrepresented.
"""
ODDS_SHARE_MIN: Final = 0.4
"""Share of the break-even odds below which a candidate is not considered."""
REPEAT_S: Final = 60.0
REPEAT_PROBABILITY: Final = 0.1
"""A decision stands for `REPEAT_S`, unless the URL's probability rises by this much."""
BASELINE_MARGIN: Final = 2.0
"""Multiple of the break-even odds that the baseline rule demands."""
WEIGHT_MAX: Final = 4.0
"""Largest factor by which a URL's origin latency raises or lowers the benefit."""
_RATE_WINDOWS_S: Final = (300.0, 3_600.0, 86_400.0)
EARLY_FETCH_COST: Final = 2.0
"""Wasted prefetches that are charged for each TTL by which a fetch is earlier than necessary. The
object also expires earlier, which costs both origin requests and hits.
"""
MARGIN_STEP: Final = 1.01
MARGIN_MIN: Final = 0.5
MARGIN_MAX: Final = 8.0
"""The learned policy's price rises by `MARGIN_STEP` with each of its fetches and falls with each of
the baseline's, between `MARGIN_MIN` and `MARGIN_MAX` times the break-even price.
"""
_OUTCOME_DECAY: Final = 0.95
_LATENCY_WEIGHT: Final = 0.3
_MEAN_LATENCY_WEIGHT: Final = 0.02


class Offer(NamedTuple):
    """A prefetch candidate for which a client would have to wait, with its cache state."""

    url_hash: int
    p: float
    """The predictor's probability that it is requested soon."""
    size_bytes: int
    transfer_bytes: int
    """Expected transfer size, which is less than `size_bytes` if the origin may return 304."""
    lifetime_s: float
    is_document: bool
    is_from_model: bool = False
    """Whether the probability is from the trained GPT-2 model."""

    @property
    def window_s(self) -> float:
        """Time within which a request makes the prefetch a success."""
        return max(1.0, min(self.lifetime_s, OUTCOME_S))


@dataclass(slots=True, eq=False)
class _Pending:
    """A decision that awaits its outcome."""

    history: _History
    choice: Choice
    p: float
    weight: float
    at_s: float
    expires_s: float
    previous: _Pending | None
    """The preceding decision for the same URL, unless a request or its outcome came in between."""
    requested_s: float = inf
    learned_fetch_s: float = inf
    """Time of the learned policy's next fetch after this decision."""


@dataclass(slots=True, eq=False)
class _History:
    """Requests and past decisions for one URL."""

    requested_s: float = -inf
    rates: tuple[float, ...] = (0.0,) * len(_RATE_WINDOWS_S)
    """Request counts at `requested_s`, decayed over each of `_RATE_WINDOWS_S`."""
    latency_s: float = 0.0
    used: float = 0.0
    wasted: float = 0.0
    late: float = 0.0
    expected: float = 0.0
    """Decayed outcome counts, and the successes that the predictor expected."""
    latest: _Pending | None = None
    baseline_until_s: float = -inf
    learned_until_s: float = -inf
    chosen_until_s: float = -inf
    """Until when the object would be cached by an unused prefetch of each policy."""


class PrefetchPolicy:
    """Decides which candidates to prefetch, and learns from the requests that follow."""

    def __init__(self, budget: PrefetchBudget, learner: Learner, delay_s: float) -> None:
        """Create a policy. `delay_s` is the time from a decision to the start of its prefetch."""
        self.learner = learner
        self._budget = budget
        self._delay_s = delay_s
        self._histories: OrderedDict[int, _History] = OrderedDict()
        self._pending: deque[_Pending] = deque()
        self._mean_latency_s = 0.0
        self._margin = 1.0
        self._random = Random(0)

    @property
    def probability_min(self) -> float:
        """The probability below which `decide` currently ignores a candidate of any size."""
        odds = self._budget.compute_price(0, "prefetch") / BASELINE_MARGIN * ODDS_SHARE_MIN
        return 1 - 1 / (1 + odds)

    def record_request(self, url_hash: int, at_s: float, latency_s: float = 0.0) -> None:
        """Record a client's request. `latency_s` is its wait for the origin, or 0 for a hit."""
        history = self._find_history(url_hash)
        for pending in _walk(history):
            pending.requested_s = at_s
        history.latest = None
        history.baseline_until_s = history.learned_until_s = history.chosen_until_s = -inf
        history.rates = tuple(rate + 1 for rate in _decay(history, at_s))
        history.requested_s = at_s
        if latency_s > 0:
            history.latency_s = _average(history.latency_s, latency_s, _LATENCY_WEIGHT)
            self._mean_latency_s = _average(self._mean_latency_s, latency_s, _MEAN_LATENCY_WEIGHT)
        self._settle(at_s)

    def is_unused_prefetch(self, url_hash: int, now_s: float) -> bool:
        """Whether the policy in effect chose to fetch a URL that has not been requested since.

        The caller still offers such a URL to `decide`, so that the other policy is scored fairly.
        """
        history = self._histories.get(url_hash)
        return history is not None and now_s < history.chosen_until_s

    def decide(self, offer: Offer, now_s: float) -> bool:
        """Return whether to prefetch a candidate, and remember the decision for learning."""
        budget = self._budget
        price = budget.compute_price(offer.transfer_bytes, "prefetch") / BASELINE_MARGIN
        odds = offer.p / max(1 - offer.p, 1e-3)
        if odds < price * ODDS_SHARE_MIN:
            return False
        history = self._find_history(offer.url_hash)
        baseline_acts = budget.meets_threshold(offer.p, offer.size_bytes, "prefetch")
        latest = history.latest
        is_repeat = latest is not None and (
            now_s - latest.at_s < REPEAT_S and offer.p < latest.p + REPEAT_PROBABILITY
        )
        if is_repeat and (not baseline_acts or now_s < history.baseline_until_s):
            return now_s < history.chosen_until_s
        weight = 1.0
        if history.latency_s:
            weight = max(1 / WEIGHT_MAX, min(WEIGHT_MAX, history.latency_s / self._mean_latency_s))
        log_odds = log(odds)
        choice = self.learner.decide(
            self._make_features(offer, history, log_odds, weight, now_s),
            log_odds + log(weight / BASELINE_MARGIN),
            price * self._margin,
            baseline_acts=baseline_acts,
        )
        self._remember(offer, history, choice._replace(price=price), weight, now_s)
        return choice.acts

    # ------------------------------------------------------------- helpers

    def _find_history(self, url_hash: int) -> _History:
        history = self._histories.get(url_hash)
        if history is None:
            history = self._histories[url_hash] = _History()
            if len(self._histories) > URLS_MAX:
                self._histories.popitem(last=False)
        self._histories.move_to_end(url_hash)
        return history

    def _make_features(
        self, offer: Offer, history: _History, log_odds: float, weight: float, now_s: float
    ) -> tuple[float, ...]:
        latest = history.latest
        idle_s = max(0.0, min(now_s - history.requested_s, _RATE_WINDOWS_S[-1]))
        return (
            log_odds / 2,
            log1p(offer.size_bytes / max(1.0, self._budget.mean_bytes)),
            offer.is_document,
            offer.is_from_model,
            log(weight),
            log(offer.window_s / OUTCOME_S) / 2,
            log1p(idle_s / OUTCOME_S) / 3,
            *(log1p(rate) / 2 for rate in _decay(history, now_s)),
            log1p(history.used) / 2,
            log1p(history.wasted) / 2,
            log1p(history.late) / 2,
            log((history.used + 1) / (history.expected + 1)),
            latest is not None,
            0.0 if latest is None else 2 * (offer.p - latest.p),
            0.0 if latest is None else log1p(max(0.0, now_s - latest.at_s)) / 4,
        )

    def _remember(
        self, offer: Offer, history: _History, choice: Choice, weight: float, now_s: float
    ) -> None:
        expires_s = now_s + offer.window_s
        if choice.learned_acts:
            for pending in _walk(history):
                if pending.learned_fetch_s < inf:
                    break
                pending.learned_fetch_s = now_s
        first = choice._replace(
            baseline_acts=choice.baseline_acts and now_s >= history.baseline_until_s,
            learned_acts=choice.learned_acts and now_s >= history.learned_until_s,
            acts=choice.acts and now_s >= history.chosen_until_s,
        )
        step = MARGIN_STEP ** (first.learned_acts - first.baseline_acts)
        self._margin = max(MARGIN_MIN, min(MARGIN_MAX, self._margin * step))
        if first.baseline_acts:
            history.baseline_until_s = expires_s
        if first.learned_acts:
            history.learned_until_s = expires_s
        if first.acts:
            history.chosen_until_s = expires_s
        if len(self._pending) < PENDING_MAX:
            history.latest = _Pending(
                history, first, offer.p, weight, now_s, expires_s, history.latest
            )
            self._pending.append(history.latest)

    def _settle(self, now_s: float) -> None:
        """Learn from the decisions that are due, or that lie far in the future after a clock step.

        `now_s` is when a request started, so it lags behind by the duration of a slow download.
        """
        for _ in range(min(SETTLED_MAX, len(self._pending))):
            if -CLOCK_STEP_S < now_s - self._pending[0].at_s < OUTCOME_S:
                return
            pending = self._pending.popleft()
            history, pending.previous = pending.history, None
            if history.latest is pending:
                history.latest = None
            needed_s = pending.requested_s - self._delay_s - history.latency_s
            is_late = needed_s < pending.at_s
            is_used = not is_late and pending.requested_s < pending.expires_s
            history.used = history.used * _OUTCOME_DECAY + is_used
            history.late = history.late * _OUTCOME_DECAY + is_late
            history.wasted = history.wasted * _OUTCOME_DECAY + (not is_used and not is_late)
            history.expected = history.expected * _OUTCOME_DECAY + pending.p
            if is_late:  # The prefetch neither saves a wait nor adds an origin request.
                continue
            self.learner.score(pending.choice, pending.weight * is_used)
            if pending.learned_fetch_s >= min(needed_s, pending.expires_s):
                self.learner.train(pending.choice, pending.weight * is_used)
                continue
            # A later fetch had the same benefit, so this one is a fraction of a failure.
            early = (pending.learned_fetch_s - pending.at_s) / (pending.expires_s - pending.at_s)
            if self._random.random() < EARLY_FETCH_COST * early:
                self.learner.train(pending.choice, 0.0)


def _walk(history: _History) -> Iterator[_Pending]:
    """Yield a URL's decisions since its last request, newest first."""
    pending = history.latest
    while pending is not None:
        yield pending
        pending = pending.previous


def _decay(history: _History, now_s: float) -> list[float]:
    passed_s = max(0.0, now_s - history.requested_s)
    return [
        rate * exp(-passed_s / window_s)
        for rate, window_s in zip(history.rates, _RATE_WINDOWS_S, strict=True)
    ]


def _average(mean: float, value: float, weight: float) -> float:
    return mean + (value - mean) * weight if mean else value
