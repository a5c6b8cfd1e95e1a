"""The prefetch admission threshold and its budgets hold for any client behavior."""

import random

import pytest

from bench.simulation.prediction_annotated_trace import Request, TraceObject
from bench.simulation.simulated_cache import SimulatedCache
from neuro.features.learning.actions.prefetch_budget import (
    STARTING_TOKENS,
    THRESHOLD_EMPTY,
    THRESHOLD_MIN,
    Budgets,
    Outcomes,
    PrefetchBudget,
    PrefetchRecord,
    Reason,
)


def admit(
    budget: PrefetchBudget,
    p: float,
    size_bytes: int,
    would_expire_s: float,
    reason: Reason = "refresh",
) -> PrefetchRecord | None:
    if not budget.meets_threshold(p, size_bytes, reason):
        return None
    return budget.try_charge(p, size_bytes, would_expire_s, reason)


def _spend(
    price: PrefetchBudget,
    p_said: float,
    p_true: float,
    *,
    rounds: int,
    size_bytes: int = 1_000,
    seed: int = 1,
) -> tuple[int, int]:
    """Return the wasted prefetches if each is used with probability `p_true`. Each round has a
    request.
    """
    luck, wasted, admitted = random.Random(seed), 0, 0
    for now_s in range(rounds):
        price.record_requests(1, 1_000, 1, 0)
        copy = admit(price, p_said, size_bytes, would_expire_s=0)
        if copy is None:
            continue
        admitted += 1
        if luck.random() < p_true:
            copy.record_hit(now_s, 10)
        else:
            wasted += 1
        price.settle(copy)
    return admitted, wasted


def test_useless_prefetch_costs_nothing() -> None:
    price = PrefetchBudget()
    admitted, wasted = _spend(price, 0.99, 1.0, rounds=1_000)
    assert admitted == 1_000
    assert wasted == 0


@pytest.mark.parametrize(("good", "poor"), [("refresh", "prefetch"), ("prefetch", "refresh")])
def test_budget_goes_to_the_mechanism_that_avoids_more_misses(good: Reason, poor: Reason) -> None:
    """Both estimate the same probabilities, but one is right only half as often."""
    budget, luck, admitted = PrefetchBudget(), random.Random(1), {good: 0, poor: 0}
    for now_s in range(20_000):
        budget.record_requests(1, 1_000, 1, now_s)
        reason, p = luck.choice((good, poor)), luck.uniform(0.2, 0.8)
        if record := admit(budget, p, 1_000, 0, reason):
            admitted[reason] += 1
            if luck.random() < (p if reason == good else p / 2):
                record.record_hit(now_s, 10)
            budget.settle(record)
    assert admitted[good] > 4 * admitted[poor]


def test_refresh_costs_more_if_prefetch_would_fetch_the_object_anyway() -> None:
    budget = PrefetchBudget()
    for _ in range(50):
        budget.record_expiry(is_page=False, was_prefetched=True)
        budget.record_expiry(is_page=True, was_prefetched=False)
    assert budget.meets_threshold(0.2, 0, "refresh", is_page=True)
    assert not budget.meets_threshold(0.2, 0, "refresh", is_page=False)


@pytest.mark.parametrize("p_true", [0.0, 0.3, 0.5])
def test_request_budget_holds_with_wrong_probabilities(p_true: float) -> None:
    price = PrefetchBudget(Budgets(extra_requests=0.1, origin_growth=1, wasted_bytes=1))
    rounds = 10_000
    _, wasted = _spend(price, 0.95, p_true, rounds=rounds)
    assert wasted <= 0.1 * rounds + STARTING_TOKENS


def test_the_budget_of_bytes_holds_for_large_objects() -> None:
    price = PrefetchBudget(Budgets(extra_requests=1, origin_growth=1, wasted_bytes=0.15))
    rounds = 10_000
    _, wasted = _spend(price, 0.9, 0.5, rounds=rounds, size_bytes=20_000)
    assert wasted * 20 <= 0.15 * rounds + STARTING_TOKENS


def test_initial_spending_is_limited_to_the_buckets() -> None:
    price = PrefetchBudget()
    price.record_requests(10, 10_000, 10, 0)
    copies = [copy for _ in range(5_000) if (copy := admit(price, 0.99, 1_000, 0)) is not None]
    assert 0 < len(copies) <= 0.1 * 10 + STARTING_TOKENS


def test_hits_do_not_add_origin_budget() -> None:
    """On a site without misses, 10% of the client requests would flood the origin."""
    price = PrefetchBudget()
    wasted = 0
    for _ in range(5_000):
        price.record_requests(20, 20_000, 0, 0)
        copy = admit(price, 0.6, 1_000, 0)
        if copy is not None:
            wasted += 1
            price.settle(copy)
    assert wasted <= STARTING_TOKENS


def test_threshold_rises_as_buckets_empty_and_falls_as_they_fill() -> None:
    price = PrefetchBudget()
    price.record_requests(1, 1_000, 1, 0)
    before = price.threshold
    for _ in range(20):
        copy = admit(price, 0.99, 1_000, 0)
        assert copy is not None
        price.settle(copy)
    assert price.threshold > before
    price.record_requests(100_000, 100_000_000, 100_000, 0)
    assert price.threshold == pytest.approx(THRESHOLD_MIN)
    assert before < THRESHOLD_EMPTY


def test_revalidated_copy_is_worth_more_than_a_transferred_one() -> None:
    price = PrefetchBudget()
    price.record_requests(10, 10_000, 10, 0)
    assert (
        price.compute_price(0, "refresh")
        < price.compute_price(1_000, "refresh")
        < price.compute_price(100_000, "refresh")
    )


def test_a_use_before_the_clients_own_copy_would_have_expired_saves_nothing() -> None:
    price = PrefetchBudget()
    copy = admit(price, 0.9, 0, would_expire_s=100)
    assert copy is not None
    copy.record_hit(99, 300)
    assert (copy.was_used, copy.saved) == (True, 0)
    copy.record_hit(100, 300)
    copy.record_hit(399, 300)
    assert (copy.saved, copy.would_expire_s) == (1, 400)


def test_no_budget_means_no_fetch() -> None:
    price = PrefetchBudget(Budgets(extra_requests=0))
    price.record_requests(1_000, 1_000_000, 1_000, 0)
    assert admit(price, 0.99, 0, 0) is None


@pytest.mark.parametrize("count", [200, 1_000, 5_000])
def test_origin_gets_at_most_20_percent_more_requests_than_without_prefetch(count: int) -> None:
    """Every prediction is confident and random, and the traffic ends abruptly."""
    objects = [TraceObject(f"/{number}", 1_000, 0) for number in range(300)]
    on, off = (SimulatedCache(objects, [60] * 300, [()] * 300) for _ in range(2))
    off.prefetch_budget.set_budgets(Budgets(extra_requests=0))
    generator = random.Random(count)
    for at_s in (*(index / 5 for index in range(count)), 1e6):
        number, predicted = (int(300 * generator.random() ** 3) for _ in range(2))
        for cache in (on, off):
            cache.handle_request(Request(at_s, number, False, ((predicted, 0.95),)))
        assert on.counters.fetches <= 1.2 * off.counters.fetches + 50  # As documented.
    assert on.counters.waits < off.counters.waits


def test_wasted_response_is_charged_with_its_real_size() -> None:
    budget = PrefetchBudget()
    budget.record_requests(100, 1_000_000, 100, 0)
    record = budget.try_charge(0.99, 10_000, 0)
    assert record is not None
    Outcomes().record_response(record, 5_000_000, was_waited_for=False)
    budget.settle(record)
    assert budget.try_charge(0.99, 10_000, 0) is None
    budget.record_requests(3_500, 35_000_000, 0, 0)
    assert budget.try_charge(0.99, 10_000, 0) is not None


def test_unsettled_prefetches_leave_tokens_for_a_better_candidate() -> None:
    budget = PrefetchBudget()
    budget.record_requests(10_000, 10_000_000, 10_000, 0)
    while admit(budget, 0.8, 1_000, would_expire_s=0):
        pass
    assert admit(budget, 0.99, 1_000, would_expire_s=0)
