"""The PPO agent decides refresh-ahead from the start, and serves clients that poll."""

from __future__ import annotations

from random import Random
from typing import TYPE_CHECKING

import pytest

from bench.simulation.prediction_annotated_trace import Request, TraceObject
from bench.simulation.simulated_cache import SimulatedCache
from bench.simulation.simulated_origin import BASELINE_LATENCY_S
from neuro.engine.settings import PrefetchParameters
from neuro.features.freshness.sending.prefetch_budget import CAPACITY_S_MIN, CLIENT_SHARE

if TYPE_CHECKING:
    from neuro.features.learning.ppo.learner import Mode

FEEDS = 40
TTL_S = 60


def make_cache(mode: Mode = "auto") -> SimulatedCache:
    cache = SimulatedCache([TraceObject("", 1_000, 0)] * FEEDS, [TTL_S] * FEEDS, [()] * FEEDS)
    cache.admission.configure(PrefetchParameters())
    cache.refresh_ahead.learner.mode = mode
    cache.refresh_ahead.record_latency(b"", 0.2)
    return cache


def poll(cache: SimulatedCache, ttls_min: float, ttls_max: float, *, is_periodic: bool) -> None:
    """Request each feed 25 times, with gaps between `ttls_min` and `ttls_max`."""
    random, requests = Random(0), []
    for feed in range(FEEDS):
        at_s, gap = random.uniform(0, 5 * TTL_S), 0.0
        for _ in range(25):
            gap = gap if gap and is_periodic else random.uniform(ttls_min, ttls_max)
            requests.append(Request(at_s := at_s + gap * TTL_S, feed, False, ()))
    for request in sorted(requests):
        cache.handle_request(request)


@pytest.mark.parametrize(
    ("period_ttls", "waste_max"), [((1.3, 2), CLIENT_SHARE), ((2, 4), 0.1), ((8, 15), 0.1)]
)
@pytest.mark.slow
def test_polled_objects_are_refreshed_before_the_next_request(
    period_ttls: tuple[float, float], waste_max: float
) -> None:
    """With a short period, it pays to keep the object fresh as far as the budget allows."""
    poll(cache := make_cache(), *period_ttls, is_periodic=True)
    counters = cache.counters
    assert counters.waits < 0.4 * counters.requests
    assert counters.fetches < (1 + waste_max) * counters.requests


@pytest.mark.slow
def test_waits_that_the_period_avoids_are_not_credited_to_ppo() -> None:
    for cache in (caches := (make_cache("baseline"), make_cache())):
        poll(cache, 2.5, 6, is_periodic=True)
    assert caches[0].counters.waits > 0.9 * caches[0].counters.requests
    status = caches[1].refresh_ahead.learner.status()
    avoided = caches[0].counters.waits - caches[1].counters.waits
    assert status.chosen.successes - status.baseline.successes == pytest.approx(avoided, rel=0.05)
    assert status.saved_s < 0.5 * 0.2 * avoided  # A fixed rule finds the period.


def test_irregular_requests_cause_few_refreshes() -> None:
    poll(cache := make_cache(), 2, 15, is_periodic=False)
    assert cache.counters.fetches < 1.03 * cache.counters.requests


@pytest.mark.slow
def test_network_decides_from_the_start_but_cannot_exceed_the_budget() -> None:
    cache = make_cache("frozen")
    assert make_cache().refresh_ahead.learner.is_learned_active
    network = cache.refresh_ahead.learner.network
    network.set_weights([*network.get_weights()[:-1], 100], 0)  # The bias makes it always act.
    poll(cache, 3, 9, is_periodic=False)
    requests = cache.counters.requests
    fetches_max = (1 + CLIENT_SHARE) * requests + CAPACITY_S_MIN / BASELINE_LATENCY_S
    assert 1.2 * requests < cache.counters.fetches <= fetches_max
