"""Simulated traffic surges of several kinds, and a smoke test of the overload benchmark."""

from __future__ import annotations

import asyncio
import random
from types import SimpleNamespace
from typing import Any

import pytest

from bench.overload.run import measure, render
from neuro.overload.admission import AdmissionController
from tests.engine.overload.surge_simulator import PAGE, PROGRAM, SURGES, simulate


@pytest.mark.slow
@pytest.mark.parametrize(
    ("title", "seconds", "soon_min"),
    [
        ("60/s, an address each", 20, 0.99),
        ("100/s, with forged logins", 12, 0.95),
        ("60/s, at three nodes", 30, 0.90),
        ("60/s, beside long polls", 20, 0.95),
    ],
)
def test_users_are_served_and_returning_clients_are_unaffected(
    title: str, seconds: int, soon_min: float
) -> None:
    world = simulate(SURGES[title], seconds)
    assert world.share("soon", "people") >= soon_min
    assert world.share("returning told", "returning") <= 0.03
    assert world.counts["crawlers served"] > 8 * seconds  # The origin is not left idle.


def test_expensive_pages_under_normal_load_do_not_trigger_protection() -> None:
    assert (
        not simulate(SURGES["normal, with expensive pages"], 120)
        .nodes[0]
        .controller.counts.requests
    )


@pytest.mark.parametrize("page_share", [0.3, 1])
async def test_busy_origin_with_varying_latencies_is_overloaded_only_once_it_slows_down(
    page_share: float,
) -> None:
    rng, now_ms = random.Random(1), 0
    clock: Any = SimpleNamespace(monotonic_ms=lambda: now_ms)
    controller = AdmissionController("origin", clock)
    controller.limiter.engine_in_flight = 100
    while not controller.limiter.is_overloaded and now_ms < 70_000:
        now_ms += 20  # The engine reports 50 of 500 responses per second.
        headers, median_s = (PAGE, 0.3) if rng.random() < page_share else (PROGRAM, 0.03)
        info: Any = SimpleNamespace(headers=headers, client_address="::1", method=b"GET", key=b"")
        queued_s = 1.0 if now_ms > 60_000 else 0.0
        controller.record_latency(info, median_s * rng.lognormvariate(0, 0.5) + queued_s, 10)
    controller.close()
    assert 60_000 < now_ms < 61_000


def test_a_burst_of_long_polls_does_not_trigger_protection() -> None:
    assert (
        not simulate(SURGES["no crawlers, sudden long polls"], 45)
        .nodes[0]
        .controller.counts.requests
    )


def test_a_surge_of_non_browser_clients_is_not_taken_for_long_polls() -> None:
    assert simulate(SURGES["100/s, as programs"], 2).nodes[0].controller.counts.requests > 50


@pytest.mark.slow
def test_an_origin_that_is_slow_by_itself_is_not_starved() -> None:
    world = simulate(SURGES["60/s, a large origin 10 times slower"], 70)
    assert world.nodes[0].controller.limiter.limit > 67 * 2  # All concurrent clients, at 2 s each.


@pytest.mark.slow
def test_overload_benchmark_runs() -> None:
    result = asyncio.run(measure(20, "auto", seconds=1.5, normal_load_s=0.5))
    assert any(visit.is_served for visit in result.visits)
    assert render(result).startswith("| 20 | auto |")
