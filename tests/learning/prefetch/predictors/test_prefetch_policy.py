"""The prefetch decision: its rewards, what PPO learns, and its bounds under hostile traffic."""

from __future__ import annotations

import gc
from random import Random
from typing import TYPE_CHECKING

import pytest

from neuro.learning.ppo.learner import Learner
from neuro.learning.prefetch.predictors import prefetch_policy
from neuro.learning.prefetch.predictors.prefetch_budget import (
    AT_RISK_MAX,
    HORIZON,
    Budgets,
    PrefetchBudget,
)
from neuro.learning.prefetch.predictors.prefetch_policy import (
    OUTCOME_S,
    PREFETCH,
    Offer,
    PrefetchPolicy,
)
from neuro.learning.train.policy.prediction_annotated_trace import Request, TraceObject
from neuro.learning.train.policy.simulated_cache import SimulatedCache

if TYPE_CHECKING:
    from neuro.learning.ppo.learner import Mode

SIZE = 1_000
ORIGIN_COST = 0.25
OTHER = -1


def make_policy(mode: Mode = "auto") -> PrefetchPolicy:
    budget = PrefetchBudget(Budgets(1, 1, 1))
    budget.floor = ORIGIN_COST
    budget.record_requests(10_000, 10_000 * SIZE, 10_000)
    return PrefetchPolicy(budget, Learner(PREFETCH, mode=mode), delay_s=0.5)


def offer(url: int, p: float, lifetime_s: float = 300) -> Offer:
    return Offer(url, p, SIZE, SIZE, lifetime_s, is_document=True)


@pytest.mark.parametrize(
    ("requested_s", "samples", "reward"),
    [(0.2, 0, 0), (10, 1, 1), (61, 1, -ORIGIN_COST), (None, 1, -ORIGIN_COST)],
    ids=["before the prefetch", "in time", "after its expiry", "never"],
)
def test_reward_depends_on_when_the_url_is_requested(
    requested_s: float | None, samples: int, reward: float
) -> None:
    policy = make_policy()
    assert policy.decide(offer(1, 0.9, lifetime_s=60), 0)
    if requested_s is not None:
        policy.record_request(1, requested_s)
    assert policy.learner.status().samples == 0, "successes must not be counted before failures"
    policy.record_request(OTHER, OUTCOME_S)
    status = policy.learner.status()
    assert (status.samples, status.baseline.reward) == (samples, reward)


def test_slow_download_does_not_score_open_decisions() -> None:
    policy = make_policy()
    assert policy.decide(offer(1, 0.9), 1_000)
    policy.record_request(OTHER, 1_000 - 2 * OUTCOME_S)
    assert policy.learner.status().samples == 0


def test_one_request_scores_a_bounded_number_of_decisions() -> None:
    policy = make_policy()
    for url in range(3 * prefetch_policy.SETTLED_MAX):
        policy.decide(offer(url, 0.9), 0)
    policy.record_request(OTHER, OUTCOME_S)
    assert policy.learner.status().samples == prefetch_policy.SETTLED_MAX


def test_outcome_is_observed_for_a_rejected_candidate() -> None:
    policy = make_policy()
    assert not policy.decide(offer(1, 0.2), 0)
    policy.record_request(1, 10)
    policy.record_request(OTHER, OUTCOME_S)
    status = policy.learner.status()
    assert (status.samples, status.chosen.reward) == (1, 0)


def test_repeated_candidate_is_scored_as_one_prefetch() -> None:
    policy = make_policy()
    for at_s, p in ((0, 0.5), (5, 0.7), (10, 0.9)):
        assert policy.decide(offer(1, p), at_s)
    assert policy.is_unused_prefetch(1, 20)
    policy.record_request(1, 20)
    assert not policy.is_unused_prefetch(1, 20)
    policy.record_request(OTHER, 2 * OUTCOME_S)
    status = policy.learner.status()
    assert (status.samples, status.baseline.successes, status.learned.successes) == (3, 1, 1)


def test_slow_url_is_worth_more() -> None:
    policy = make_policy("learned")
    for url, latency_s in ((OTHER, 0.1), (1, 0.3), (2, 0.1)):
        policy.record_request(url, 0, latency_s)
    assert [policy.decide(offer(url, 0.2), 1) for url in (1, 2)] == [True, False]
    policy.record_request(1, 10)
    policy.record_request(OTHER, 2 * OUTCOME_S)
    assert policy.learner.status().learned.reward == pytest.approx(3, rel=0.05)


def test_policy_learns_that_short_lived_objects_expire_unused() -> None:
    policy, choices = make_policy(), []
    for url in range(0, 4_000, 2):
        choices = [policy.decide(offer(url + n, 0.8, ttl), url) for n, ttl in enumerate((300, 5))]
        for earlier in (url - 20, url - 19):
            policy.record_request(earlier, url)
    status = policy.learner.status()
    assert (choices, status.policy) == ([True, False], "learned")
    assert status.learned.successes == status.baseline.successes
    assert status.learned.failures < 0.8 * status.baseline.failures


def test_invented_urls_cannot_grow_memory(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(prefetch_policy, "URLS_MAX", 200)
    monkeypatch.setattr(prefetch_policy, "PENDING_MAX", 100)
    policy = make_policy()
    for url in range(5_000):
        now_s = url / 5
        policy.record_request(url, now_s)
        policy.decide(offer(url, 0.99), now_s)
        policy.decide(offer(OTHER, 0.3 + url % 2 / 2), now_s)  # A long chain for one URL.
    gc.collect()
    kinds = [type(each) for each in gc.get_objects()]
    assert 200 <= kinds.count(prefetch_policy._History) <= 200 + 2 * 100
    assert 0 < kinds.count(prefetch_policy._Pending) <= 2 * 100


@pytest.mark.slow
def test_policy_that_always_fetches_cannot_break_the_budget() -> None:
    """A client invents every URL, and never requests one that was predicted."""
    count, random = 6_000, Random(1)
    objects = [TraceObject(f"/{number}", SIZE, 0) for number in range(4 * count)]
    cache = SimulatedCache(objects, [60] * len(objects), [()] * len(objects))
    learner = cache.prefetch_policy.learner = Learner(PREFETCH, mode="frozen")
    weights = learner.network.get_weights()
    learner.network.set_weights([*weights[:-1], 100], 0)  # The output bias.
    for number in range(count):
        decoys = tuple((count * n + number, random.uniform(0.8, 0.99)) for n in (1, 2, 3))
        cache.handle_request(Request(number, number, False, decoys))
    share = Budgets().extra_requests
    extra = cache.counters.fetches - count
    assert learner.status().learned.failures > 5 * extra
    assert 0 < extra <= share * (count + HORIZON + AT_RISK_MAX * HORIZON)
