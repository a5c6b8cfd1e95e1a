"""The prefetch admission threshold and its budgets hold for any client behavior."""

import random

import pytest

from neuro.prefetch.predictors.prefetch_budget import (
    AT_RISK_MAX,
    HORIZON,
    PRICE_EMPTY,
    PRICE_MIN,
    Budgets,
    Price,
)


def _spend(
    price: Price,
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
    luck, wasted, bought = random.Random(seed), 0, 0
    for now_s in range(rounds):
        price.note_requests(1, 1_000, 1)
        copy = price.buy(p_said, size_bytes, would_expire_s=0)
        if copy is None:
            continue
        bought += 1
        if luck.random() < p_true:
            copy.note_asked(now_s, 10)
        else:
            wasted += 1
        price.settle(copy)
    return bought, wasted


def test_what_nobody_would_miss_costs_nothing() -> None:
    price = Price()
    bought, wasted = _spend(price, 0.99, 1.0, rounds=1_000)
    assert bought == 1_000
    assert wasted == 0


@pytest.mark.parametrize("p_true", [0.0, 0.3, 0.5])
def test_the_budget_of_requests_holds_even_if_every_chance_is_a_lie(p_true: float) -> None:
    price = Price(Budgets(extra_requests=0.1, origin_growth=1, wasted_bytes=1))
    rounds = 10_000
    _, wasted = _spend(price, 0.95, p_true, rounds=rounds)
    assert wasted <= 0.1 * (rounds + (1 + AT_RISK_MAX) * HORIZON)


def test_the_budget_of_bytes_holds_for_large_objects() -> None:
    price = Price(Budgets(extra_requests=1, origin_growth=1, wasted_bytes=0.15))
    rounds = 10_000
    _, wasted = _spend(price, 0.9, 0.5, rounds=rounds, size_bytes=20_000)
    assert wasted * 20 <= 0.15 * (rounds + (1 + AT_RISK_MAX) * HORIZON)


def test_no_more_than_the_purses_is_out_before_anything_is_known() -> None:
    price = Price()
    price.note_requests(10, 10_000, 10)
    copies = [copy for _ in range(5_000) if (copy := price.buy(0.99, 1_000, 0)) is not None]
    assert 0 < len(copies) <= 0.1 * HORIZON * (AT_RISK_MAX + 1) / 0.99 + 1


def test_hits_alone_let_an_origin_grow_by_nothing() -> None:
    """On a site without misses, 10% of the client requests would flood the origin."""
    price = Price()
    wasted = 0
    for _ in range(5_000):
        price.note_requests(20, 20_000, 0)
        copy = price.buy(0.6, 1_000, 0)
        if copy is not None:
            wasted += 1
            price.settle(copy)
    assert wasted <= 0.25 * HORIZON


def test_the_price_rises_while_purses_empty_and_falls_when_they_fill() -> None:
    price = Price()
    price.note_requests(1, 1_000, 1)
    before = price.value
    for _ in range(20):
        copy = price.buy(0.99, 1_000, 0)
        assert copy is not None
        price.settle(copy)
    assert price.value > before
    price.note_requests(100_000, 100_000_000, 100_000)
    assert price.value == pytest.approx(PRICE_MIN)
    assert before < PRICE_EMPTY


def test_a_confirmed_copy_is_worth_more_than_one_that_is_transferred() -> None:
    price = Price()
    price.note_requests(10, 10_000, 10)
    assert price.worth(0.5, 0) > price.worth(0.5, 1_000) > price.worth(0.5, 100_000)


def test_a_use_before_the_clients_own_copy_would_have_expired_saves_nothing() -> None:
    price = Price()
    copy = price.buy(0.9, 0, would_expire_s=100)
    assert copy is not None
    copy.note_asked(99, 300)
    assert (copy.was_used, copy.saved) == (True, 0)
    copy.note_asked(100, 300)
    copy.note_asked(399, 300)
    assert (copy.saved, copy.would_expire_s) == (1, 400)


def test_no_budget_means_no_fetch() -> None:
    price = Price(Budgets(extra_requests=0))
    price.note_requests(1_000, 1_000_000, 1_000)
    assert price.buy(0.99, 0, 0) is None
