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
        ("60/s, with uncached static files", 30, 0.90),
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


class ReportedOrigin:
    """An admission controller that receives the engine's reports, on a simulated clock."""

    def __init__(self) -> None:
        self.now_ms = 0
        clock: Any = SimpleNamespace(monotonic_ms=lambda: self.now_ms)
        self.controller = AdmissionController("origin", clock)
        self.limiter = self.controller.limiter

    def report(self, headers: object, address: str, elapsed_s: float, count: int = 1) -> None:
        info: Any = SimpleNamespace(headers=headers, client_address=address, method=b"GET", key=b"")
        self.controller.record_latency(info, elapsed_s, count)

    def detects_flood(self, elapsed_s: float) -> bool:
        self.limiter.engine_in_flight = 200
        for client in range(20):
            self.now_ms += 50
            self.report(PAGE, f"192.0.2.{client}", elapsed_s)
        self.controller.close()
        return self.limiter.is_overloaded


@pytest.mark.parametrize("client_count", [1, 250])
@pytest.mark.parametrize(
    ("page_share", "first_s", "page_s"), [(0.3, 0.3, 0.3), (1, 0.3, 0.3), (0.3, 0.005, 1)]
)
async def test_busy_origin_with_varying_latencies_is_overloaded_only_once_it_slows_down(
    page_share: float, first_s: float, page_s: float, client_count: int
) -> None:
    rng, origin = random.Random(1), ReportedOrigin()
    origin.limiter.engine_in_flight = 100
    origin.report(PAGE, "192.0.2.0", first_s)
    while not origin.limiter.is_overloaded and origin.now_ms < 70_000:
        origin.now_ms += 20  # The engine reports 50 of 500 responses per second.
        headers, median_s = (PAGE, page_s) if rng.random() < page_share else (PROGRAM, 0.03)
        queued_s = 1.0 if origin.now_ms > 60_000 else 0.0
        address = f"192.0.2.{origin.now_ms // 20 % client_count}"
        origin.report(headers, address, median_s * rng.lognormvariate(0, 0.5) + queued_s, 10)
    origin.controller.close()
    assert 60_000 < origin.now_ms < 61_000


@pytest.mark.parametrize("saved_s", [0, 0.3])
@pytest.mark.parametrize(
    ("attacker", "flood_s"), [("2001:db8:0:{:x}::", 0.8), ("3fff:0:{:x}::", 3)]
)
async def test_requests_for_a_slow_page_do_not_hide_a_later_flood(
    saved_s: float, attacker: str, flood_s: float
) -> None:
    origin = ReportedOrigin()
    origin.limiter.restore_baselines(0.03, 2, saved_s)
    for step in range(3_600):
        origin.now_ms += 500
        origin.report(PAGE, attacker.format(step), 3)
        if step % 10 == 5:
            origin.report(PAGE, f"198.51.100.{step % 251}", 0.3)
        origin.report(PROGRAM, "198.51.100.1", 0.03, 5)
    assert origin.detects_flood(flood_s)


async def test_a_slow_first_page_does_not_hide_a_flood() -> None:
    origin = ReportedOrigin()
    origin.limiter.restore_baselines(0.03, 2, 0)
    origin.report(PAGE, "198.51.100.1", 8)
    assert origin.detects_flood(3)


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
