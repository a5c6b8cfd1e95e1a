"""The price of a prefetch, and its site's budget, hold for any behavior of the clients."""

import random

import pytest

from bench.simulation.prediction_annotated_trace import Request, TraceObject
from bench.simulation.simulated_cache import SimulatedCache
from neuro.config.sections.policy import PolicyConfig
from neuro.engine.settings import PrefetchParameters
from neuro.features.freshness.sending.prefetch_budget import (
    CAPACITY_S_MIN,
    CLIENT_SHARE,
    RECENT_S,
    PrefetchBudget,
)
from neuro.features.learning.actions.admission import THRESHOLD_MIN, Admission, PrefetchRecord

KEY = b"http://site.test/"
LATENCY_S = 0.1
BURST = CAPACITY_S_MIN / LATENCY_S + 1


class Site:
    """One site's budget, and a node's price."""

    def __init__(self) -> None:
        self.budget = PrefetchBudget(0)
        self.budget.record_cost(LATENCY_S)
        self.admission = Admission(lambda _: self.budget)

    @property
    def price(self) -> float:
        return self.admission.compute_price(KEY, 0, "prefetch")

    def admit(self, p: float, would_expire_s: float = 0) -> PrefetchRecord | None:
        if not self.admission.meets_price(KEY, p, 0):
            return None
        return self.admission.try_charge(KEY, p, would_expire_s)

    def count_admitted(self, p: float) -> int:
        """Admit prefetches that are never used, until one is rejected."""
        count = 0
        while self.admit(p):
            count += 1
        return count


@pytest.mark.parametrize("p_true", [0.0, 0.3, 0.5, 1.0])
def test_waste_stays_within_the_income_and_use_costs_nothing(p_true: float) -> None:
    site, generator = Site(), random.Random(1)
    used = wasted = 0
    for _ in range(2_000):
        site.budget.record_client_time(LATENCY_S)
        if (record := site.admit(0.99)) is None:
            continue
        if generator.random() < p_true:
            record.record_hit(0, 10)
            used += 1
        else:
            wasted += 1
    assert wasted <= CLIENT_SHARE * (2_000 + used) + BURST
    assert p_true < 1 or used == 2_000


def test_capacity_follows_the_recent_traffic() -> None:
    quiet, busy, formerly_busy = Site(), Site(), Site()
    for site in (busy, formerly_busy):
        site.budget.record_client_time(LATENCY_S, 4_000)
    formerly_busy.budget.advance(20 * RECENT_S)
    assert 0 < quiet.count_admitted(0.99) <= BURST
    assert formerly_busy.count_admitted(0.99) <= BURST
    assert busy.count_admitted(0.99) > 1_000


def test_unlikely_listed_pages_leave_the_budget_to_other_prefetches() -> None:
    site = Site()
    count = 0
    while site.admission.compute_listed_p_min(KEY, fills_unused_space=True) <= 0.02:
        site.admission.try_charge(KEY, 0.02)
        count += 1
    assert 0 < count < BURST / 10
    assert site.admission.meets_price(KEY, 0.2, 0)


def test_threshold_rises_as_the_budget_drains_and_falls_as_it_fills() -> None:
    site = Site()
    assert site.count_admitted(0.8)
    assert site.price > 4
    assert site.admit(0.99), "a better candidate is still paid for"
    site.budget.record_client_time(LATENCY_S, 1_000)
    site.budget.advance(20 * RECENT_S)
    assert site.admission.compute_threshold(site.budget.fill) == THRESHOLD_MIN


def test_price_follows_the_size_and_the_configured_cost() -> None:
    admission = Site().admission
    admission.mean_bytes.add(1_000)
    admission.configure(PrefetchParameters.from_policy(PolicyConfig(origin_cost="high")))
    prices = [admission.compute_price(KEY, size, "refresh") for size in (0, 1_000, 100_000)]
    assert prices == [0.5, 1.0, 50.5]


def test_use_before_the_previous_copy_would_have_expired_is_not_refunded() -> None:
    site = Site()
    record = site.admit(0.9, would_expire_s=100)
    assert record is not None
    record.record_hit(99, 300)
    assert (record.was_used, record.saved) == (True, 0)
    assert site.budget.fill < 1
    record.record_hit(100, 300)
    record.record_hit(399, 300)
    assert (record.saved, record.would_expire_s) == (1, 400)
    assert site.budget.fill == pytest.approx(1)


def test_wasted_download_is_charged_until_its_last_byte() -> None:
    site = Site()
    record = site.admit(0.99)
    assert record is not None
    record.payment.record_duration(60)
    assert site.admit(1.0) is None
    site.budget.record_client_time(LATENCY_S, 1_500)
    assert site.admit(1.0) is not None


@pytest.mark.parametrize("count", [200, 1_000, 5_000])
@pytest.mark.slow
def test_origin_gets_at_most_40_percent_more_work_than_without_prefetch(count: int) -> None:
    """Every prediction is confident and random, and the traffic ends abruptly."""
    objects = [TraceObject(f"/{number}", 1_000, 0) for number in range(300)]
    on, off = (SimulatedCache(objects, [60] * 300, [()] * 300) for _ in range(2))
    off.admission.disabled = ("refresh", "prefetch")
    generator = random.Random(count)
    for at_s in (*(index / 5 for index in range(count)), 1e6):
        number, predicted = (int(300 * generator.random() ** 3) for _ in range(2))
        for cache in (on, off):
            cache.handle_request(Request(at_s, number, False, ((predicted, 0.95),)))
        assert on.counters.fetches <= 1.4 * off.counters.fetches + BURST  # As documented.
    assert on.counters.waits < off.counters.waits
