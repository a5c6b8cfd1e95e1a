"""Tests of knobs, reward accounting and the baseline policy."""

from __future__ import annotations

import math
from typing import Any

import pytest

from neuro.learning.actions.prefetch_budget import PrefetchBudget, PrefetchRecord
from neuro.learning.status.tuning import Knob
from neuro.learning.tuning.core.controller import (
    BUSY_WINDOWS,
    NodeStats,
    PolicySettings,
    TuningController,
)
from neuro.learning.tuning.core.knobs import OFF, Knobs
from neuro.learning.tuning.core.origin_slowdown_cost import compute_median
from neuro.learning.tuning.core.prefetch_guardrail import (
    PAUSE_WINDOWS,
    RESET_AFTER_WINDOWS,
    Guardrail,
)
from neuro.learning.tuning.core.prefetch_reward import CREDIT_START, RewardLedger

BUCKETS = 32
PRICE = 0.25


class Node:
    """A node's counters, a window at a time."""

    def __init__(self, said: PolicySettings | None = None) -> None:
        self.policy = TuningController(said or PolicySettings(), 0)
        self.now_s = 0.0
        self.requests = 0
        self.responses = [0] * BUCKETS

    def pass_window(self, latency_ms: float = 50) -> bool:
        self.now_s += 10
        self.requests += 500
        self.responses[int(1_000 * latency_ms).bit_length()] += 100
        stats = NodeStats(
            requests=self.requests,
            first_bytes={"http://origin": tuple(self.responses)},
        )
        return self.policy.observe(stats, self.now_s, self.now_s)


@pytest.mark.parametrize(
    ("goal", "origin_cost", "values"),
    [
        ("latency", "normal", (0.25, 10, 15)),
        ("hits", "low", (0.1, 25, 38)),
        ("bytes", "high", (0.5, 5, 8)),
        ("bytes", "2", (2, 1, 2)),
    ],
)
def test_presets_set_the_knobs(goal: Any, origin_cost: str, values: tuple[float, ...]) -> None:
    knobs = TuningController(PolicySettings(goal, origin_cost), 0).knobs
    names = ("origin_cost", "extra_requests", "wasted_bytes")
    assert tuple(knobs[name] for name in names) == values


def test_the_price_rises_while_an_origin_is_slow_and_falls_back() -> None:
    node = Node()
    node.pass_window()
    node.pass_window(latency_ms=90)  # pages differ
    assert node.policy.knobs["origin_cost"] == 0.25
    node.pass_window(latency_ms=1_000)
    assert node.policy.knobs["origin_cost"] > 4
    assert "far above its baseline" in node.policy.describe()["decisions"][0]["reason"]
    prices = []
    for _ in range(60):
        node.pass_window()
        prices.append(node.policy.knobs["origin_cost"])
    assert prices == sorted(prices, reverse=True)
    assert prices[0] > 1, "one quiet moment is not the end of it"
    assert prices[-1] == 0.25


def test_an_origin_that_stays_slow_has_become_a_slower_one() -> None:
    node = Node()
    node.pass_window()
    for _ in range(2_000):
        node.pass_window(latency_ms=1_000)
    assert node.policy.knobs["origin_cost"] == 0.25


def test_an_origin_that_was_slow_is_not_spare_for_a_while() -> None:
    node = Node(PolicySettings(origin_cost="low"))
    knobs = node.policy.knobs
    node.pass_window(latency_ms=200)
    assert (knobs["origin_cost"], knobs["extra_requests"]) == (0.1, 25)
    node.pass_window(latency_ms=400)
    assert "recently been high" in node.policy.describe()["decisions"][0]["reason"]
    for _ in range(BUSY_WINDOWS):
        assert (knobs["origin_cost"], knobs["extra_requests"]) == (0.25, 10)
        node.pass_window(latency_ms=200)
    assert (knobs["origin_cost"], knobs["extra_requests"]) == (0.1, 25)


def test_site_may_be_idle_for_months() -> None:
    node = Node()
    node.pass_window()
    node.now_s += 90 * 86_400
    assert node.pass_window()
    assert node.policy.knobs["origin_cost"] == 0.25


def test_a_reload_changes_what_the_operator_says_and_nothing_else() -> None:
    node = Node()
    node.pass_window()
    node.pass_window(latency_ms=1_000)
    learned = {name: node.policy.knobs[name] for name in ("wasted_bytes", "origin_cost")}
    node.policy.configure(PolicySettings(knobs={"wasted_bytes": 30}), node.now_s)
    assert node.policy.knobs["wasted_bytes"] == 30
    assert node.policy.knobs["origin_cost"] == learned["origin_cost"]
    node.policy.configure(PolicySettings(), node.now_s)
    assert {name: node.policy.knobs[name] for name in learned} == learned


def test_a_window_has_enough_requests_and_lasts_long_enough() -> None:
    policy = TuningController(PolicySettings(), 0)
    assert not policy.observe(NodeStats(requests=10_000), 4, 0)
    assert policy.observe(NodeStats(requests=10_000), 5, 0)
    assert not policy.observe(NodeStats(requests=10_249), 600, 0)
    assert policy.observe(NodeStats(requests=10_250), 600, 0)


def test_a_median_lies_within_its_bucket() -> None:
    responses = [0] * BUCKETS
    assert compute_median(responses) == 0
    responses[10] = 4  # from 512 to 1,023
    assert compute_median(responses) == pytest.approx(512 * 2**0.5)
    responses[20] = 3
    assert 512 < compute_median(responses) < 1_024


def test_occasional_10_ms_from_a_nearby_origin_is_not_slow() -> None:
    node = Node()
    for latency_ms in (1, 30, 1, 30):
        node.pass_window(latency_ms=latency_ms)
        assert node.policy.knobs["origin_cost"] == 0.25


# -- Precedence and history of knob values.


def row(knobs: Knobs, name: str) -> Knob:
    return next(knob for knob in knobs.describe()["knobs"] if knob["name"] == name)


def test_configured_value_wins_and_keeps_the_learned_value() -> None:
    knobs = Knobs(0)
    knobs.configure({"refresh_threshold": OFF}, 30)
    knobs.decide("refresh_threshold", 2.5, "guardrail", "prefetching loses", 40)
    shown = row(knobs, "refresh_threshold")
    assert (shown["value"], shown["set_by"]) == (None, "operator")
    assert shown["since"] == "1970-01-01T00:00:30Z"
    knobs.configure({"refresh_threshold": None}, 60)
    assert knobs["refresh_threshold"] == 2.5
    assert row(knobs, "refresh_threshold")["set_by"] == "guardrail"


def test_each_change_of_a_value_is_reported_once_with_its_reason() -> None:
    knobs = Knobs(0)
    knobs.decide("wasted_bytes", 75, "baseline", "large objects", 1)
    knobs.decide("wasted_bytes", 75, "baseline", "still large", 2)
    (told,) = knobs.pop_decisions()
    assert (told.before, told.after, told.by, told.reason) == (15, 75, "baseline", "large objects")
    assert not knobs.pop_decisions()
    (kept,) = knobs.describe()["decisions"]
    assert kept == {
        "at": "1970-01-01T00:00:01Z",
        "knob": "wasted_bytes",
        "from": 15,
        "to": 75,
        "by": "baseline",
        "reason": "large objects",
    }


def test_a_program_cannot_leave_the_bounds() -> None:
    knobs = Knobs(0)
    knobs.decide("wasted_bytes", 1_000, "baseline", "", 1)
    knobs.decide("refresh_threshold", -math.inf, "baseline", "", 1)
    assert (knobs["wasted_bytes"], knobs["refresh_threshold"]) == (100, 0.5)


# -- Reward of background requests, credit assignment and the loss limit.


def admit_prefetch(account: RewardLedger) -> PrefetchRecord:
    copy = PrefetchRecord(0.5, 1, 100, 0)
    account.record_admitted(copy)
    return copy


def test_reward_counts_in_the_window_in_which_it_is_known() -> None:
    account = RewardLedger(PRICE)
    saving, useless = admit_prefetch(account), admit_prefetch(account)
    assert account.end_window(100, 60, PRICE).reward == 0
    saving.saved = 1
    account.record_ended(saving, was_fetched=True)
    account.record_ended(useless, was_fetched=True)
    window = account.end_window(100, 60, PRICE)
    assert window.reward == 1 - PRICE
    assert window.baseline_cost == 41 * (1 + PRICE), "the saved one would have been a miss"
    assert account.describe(50)["total_ms"] == 38  # 0.75 waits of 50 ms


def test_what_was_never_fetched_cost_nothing() -> None:
    account = RewardLedger(PRICE)
    account.record_ended(admit_prefetch(account), was_fetched=False)
    assert (account.reward, account.unused) == (0, 0)


def test_nothing_is_admitted_without_credit_until_a_reward() -> None:
    price = PrefetchBudget()
    price.ledger = account = RewardLedger(PRICE)
    price.record_requests(100_000, 10**7, 100_000, 0)
    copies = [copy for _ in range(500) if (copy := price.try_admit(0.99, 0, 0))]
    assert len(copies) == CREDIT_START / PRICE
    copies[0].saved = 1
    price.settle(copies[0])
    assert [price.try_admit(0.99, 0, 0) is not None for _ in range(7)] == [True] * 5 + [False] * 2
    assert account.unused == 0


def test_what_loses_is_ended_and_pauses_double_while_it_goes_on() -> None:
    guard = Guardrail()
    assert not any(guard.observe(1, 100) for _ in range(RESET_AFTER_WINDOWS))
    pauses = []
    for _ in range(3):
        while not guard.observe(-5, 100):
            pass
        pauses.append(guard.pause)
    assert pauses == [PAUSE_WINDOWS, 2 * PAUSE_WINDOWS, 4 * PAUSE_WINDOWS]
    assert guard.describe()["trips"] == 3


@pytest.mark.parametrize("reward", [0.0, -0.9])
def test_negligible_loss_is_tolerated(reward: float) -> None:
    guard = Guardrail()
    assert not any(guard.observe(reward, 100) for _ in range(50))
