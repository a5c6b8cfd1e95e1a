"""The nodes of a cluster exchange the tokens of a staleness budget, and never create any."""

from __future__ import annotations

import math

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from neuro.cluster.coordination.call_codec import MessageInvalid, decode
from neuro.engine.cache.change_rates import ChangeRates
from neuro.features.learning.stale.budget import CAPACITY_MIN, StalenessBudget, StalenessState
from neuro.features.learning.stale.budget_pool import READ_BALANCES

ONE_IN = 100
NODES = st.integers(0, 2)


def make_budgets() -> list[StalenessBudget]:
    node = StalenessState(ChangeRates())
    for budget in (budgets := [StalenessBudget(node) for _ in range(3)]):
        budget.set_limit(ONE_IN)
        budget.deposit(-CAPACITY_MIN)  # The initial tokens are spent.
    return budgets


@given(st.lists(st.tuples(NODES, NODES, st.integers(0, 300), st.booleans()), max_size=40))
@pytest.mark.slow
def test_cluster_spends_no_more_than_its_income(steps: list[tuple[int, int, int, bool]]) -> None:
    budgets = make_budgets()
    for taker, giver, requests, is_lost in steps:
        budgets[giver].record_requests(requests, 0)
        balance = budgets[giver].withdraw()
        if not is_lost:
            budgets[taker].deposit(balance.granted)
        while budgets[taker].can_pay:
            budgets[taker].charge()
    spent = sum(budget.tally.served_stale for budget in budgets)
    assert spent <= sum(step[2] for step in steps) / ONE_IN + 1e-9


def test_fractions_at_three_nodes_pay_for_one_response() -> None:
    for budget in (budgets := make_budgets()):
        budget.record_requests(0.35 * ONE_IN, 0)
    for peer in budgets[1:]:
        assert not budgets[0].can_pay
        budgets[0].deposit(peer.withdraw().granted)
    assert budgets[0].can_pay


def test_cluster_saves_no_more_than_a_single_node() -> None:
    budgets = make_budgets()
    for hour in range(60):
        budget = budgets[hour % 3]
        for node, peer in enumerate(budgets):
            budget.set_peer_balance(node, None if peer is budget else peer.get_balance())
        budget.record_requests(ONE_IN, 3_600 * hour)
    assert sum(budget.get_balance().level for budget in budgets) == pytest.approx(CAPACITY_MIN)


@pytest.mark.parametrize(
    "message",
    [[1], {"a": 1}, {"a": [1]}, {"a": ["1", 1]}, {"a": [1, 1, math.inf]}, {"a": [-1, 1, 0]}],
)
def test_malformed_balances_are_rejected(message: object) -> None:
    with pytest.raises(MessageInvalid):
        decode(READ_BALANCES.reply_type, msgpack.packb(message))
