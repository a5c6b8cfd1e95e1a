"""Simulated traffic surges of several kinds, and a smoke test of the overload benchmark."""

from __future__ import annotations

import asyncio

import pytest

from bench.overload.run import measure, render
from tests.engine.overload.surge_simulator import SURGES, simulate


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
