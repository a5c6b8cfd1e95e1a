"""Simulated traffic surges of several kinds, and a smoke test of the overload benchmark."""

from __future__ import annotations

import asyncio

import pytest

from bench.overload.run import measure, render
from tests.overload.surge_simulator import WAVES, simulate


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
def test_people_get_their_pages_and_regulars_see_nothing(
    title: str, seconds: int, soon_min: float
) -> None:
    world = simulate(WAVES[title], seconds)
    assert world.share("soon", "people") >= soon_min
    assert world.share("regulars told", "regulars") <= 0.03
    assert world.counts["crawlers served"] > 8 * seconds  # The origin is not left idle.


def test_dear_pages_on_a_quiet_day_bring_no_line() -> None:
    assert not simulate(WAVES["normal, with expensive pages"], 120).nodes[0].line.counts.requests


def test_an_origin_that_is_slow_by_itself_is_not_starved() -> None:
    world = simulate(WAVES["60/s, a large origin 10 times slower"], 70)
    assert world.nodes[0].line.strain.places > 67 * 2  # All concurrent clients, at 2 s each.


@pytest.mark.slow
def test_the_bench_of_the_line_runs() -> None:
    result = asyncio.run(measure(20, "auto", seconds=1.5, quiet_s=0.5))
    assert any(visit.is_served for visit in result.visits)
    assert render(result).startswith("| 20 | auto |")
