"""The token bucket that rate limits and budgets share."""

from __future__ import annotations

from neuro.util.token_bucket import TokenBucket


def test_charges_add_up_and_time_repays_them() -> None:
    bucket = TokenBucket(10)
    assert bucket.compute_debt_s(0) == 0
    bucket.charge(20, now_s=0)
    bucket.charge(10, now_s=1)
    assert [bucket.compute_debt_s(now_s) for now_s in (1, 2, 3, 4)] == [2, 1, 0, 0]


def test_full_bucket_saves_no_tokens() -> None:
    bucket = TokenBucket(10)
    bucket.charge(10, now_s=0)
    bucket.charge(10, now_s=100)
    assert bucket.compute_debt_s(100) == 1


def test_debt_beyond_the_maximum_is_forgiven() -> None:
    bucket = TokenBucket(10, debt_s_max=3)
    bucket.charge(1_000, now_s=5)
    assert bucket.compute_debt_s(6) == 2
