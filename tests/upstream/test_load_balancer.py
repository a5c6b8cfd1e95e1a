"""Tests of load balancing, circuit breakers, health checks and the retry budget, on a fake clock."""

from __future__ import annotations

from collections import Counter

from hypothesis import given
from hypothesis import strategies as st

from neuro.upstream.circuit_breaker import (
    OPEN_FACTOR_MAX,
    RETRY_RESERVE,
    BreakerState,
    CircuitBreaker,
    HealthState,
    RetryBudget,
)
from neuro.upstream.load_balancer import (
    CONSISTENT_HASH,
    LEAST_CONNECTIONS,
    ROUND_ROBIN,
    Balancer,
)

NAMES = ["http://a", "http://b", "http://c"]


def test_round_robin_spreads_by_weight_without_bursts() -> None:
    balancer = Balancer(ROUND_ROBIN, NAMES, [5, 1, 1])
    order = [balancer.choose([0, 1, 2], [0, 0, 0], b"") for _ in range(7)]
    assert Counter(order) == {0: 5, 1: 1, 2: 1}
    assert order == [0, 0, 1, 0, 2, 0, 0]


def test_least_connections_respects_weights_and_rotates_ties() -> None:
    balancer = Balancer(LEAST_CONNECTIONS, NAMES, [1, 1, 4])
    assert balancer.choose([0, 1, 2], [0, 0, 2], b"") == 2  # 3/4 < 1/1
    assert balancer.choose([0, 1, 2], [1, 0, 8], b"") == 1
    assert {balancer.choose([0, 1], [3, 3, 0], b"") for _ in range(2)} == {0, 1}


@given(st.binary(max_size=40), st.integers(0, 2))
def test_consistent_hash_moves_only_the_keys_of_the_origin_that_left(key: bytes, gone: int) -> None:
    balancer = Balancer(CONSISTENT_HASH, NAMES, [1, 2, 3])
    before = balancer.choose([0, 1, 2], [0, 0, 0], key)
    rest = [index for index in range(3) if index != gone]
    after = balancer.choose(rest, [0, 0, 0], key)
    assert after == before or before == gone


def test_consistent_hash_shares_follow_the_weights() -> None:
    balancer = Balancer(CONSISTENT_HASH, NAMES, [1, 2, 3])
    counts = Counter(balancer.choose([0, 1, 2], [0, 0, 0], b"%d" % n) for n in range(6_000))
    for index, weight in enumerate((1, 2, 3)):
        assert abs(counts[index] - 1_000 * weight) < 200


def test_breaker_opens_after_failures_in_a_row_and_lets_one_trial_through() -> None:
    breaker = CircuitBreaker(failures=2, open_ms=100)
    breaker.record_failure(0, is_trial=False)
    breaker.record_success(is_trial=False)
    breaker.record_failure(0, is_trial=False)
    assert breaker.allows_request(0)
    breaker.record_failure(0, is_trial=False)
    assert breaker.state(99) is BreakerState.OPEN
    assert not breaker.allows_request(99)
    assert breaker.allows_request(100)
    assert breaker.begin(100)
    assert not breaker.allows_request(100)  # one at a time
    breaker.record_cancellation(is_trial=True)
    assert breaker.begin(100)
    breaker.record_success(is_trial=True)
    assert breaker.state(100) is BreakerState.CLOSED


def test_each_failed_trial_doubles_the_wait_up_to_a_bound() -> None:
    breaker, now_ms, waits = CircuitBreaker(failures=1, open_ms=10), 0, []
    breaker.record_failure(now_ms, is_trial=False)
    for _ in range(6):
        start_ms = now_ms
        while not breaker.allows_request(now_ms):
            now_ms += 1
        waits.append(now_ms - start_ms)
        assert breaker.begin(now_ms)
        breaker.record_failure(now_ms, is_trial=True)
    assert waits == [10, 20, 40, 80, 80, 80]
    assert waits[-1] == 10 * OPEN_FACTOR_MAX


def test_a_late_response_does_not_close_an_open_breaker() -> None:
    breaker = CircuitBreaker(failures=1, open_ms=10)
    assert not breaker.begin(0)
    breaker.record_failure(0, is_trial=False)
    breaker.record_success(is_trial=False)
    assert breaker.state(5) is BreakerState.OPEN


def test_a_breaker_of_no_failures_never_opens() -> None:
    breaker = CircuitBreaker(failures=0, open_ms=10)
    for _ in range(100):
        breaker.record_failure(0, is_trial=False)
    assert breaker.allows_request(0)


def test_probes_in_a_row_change_the_state() -> None:
    probes = HealthState(failures=2, successes=2)
    changes = [
        probes.record(is_ok=ok) for ok in (False, True, False, False, True, False, True, True)
    ]
    assert changes == [False, False, False, True, False, False, False, True]
    assert probes.is_up


def test_retry_budget_is_a_share_of_requests_beside_a_reserve() -> None:
    budget = RetryBudget(20, 0)
    spent = sum(budget.try_spend() for _ in range(100))
    assert spent == RETRY_RESERVE
    for _ in range(100):
        budget.record_request(0)
        spent += budget.try_spend()
    assert RETRY_RESERVE + 19 <= spent <= RETRY_RESERVE + 20
    budget.record_request(60_000)
    assert sum(budget.try_spend() for _ in range(100)) == RETRY_RESERVE


def test_a_budget_of_nothing_allows_no_retry() -> None:
    budget = RetryBudget(0, 0)
    budget.record_request(100_000)
    assert not budget.try_spend()
