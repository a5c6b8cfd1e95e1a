"""Tests of the limits on background requests that follow from `[policy]`."""

from __future__ import annotations

import pytest

from neuro.config.sections.policy import PolicyConfig
from neuro.engine.settings import PrefetchParameters
from neuro.features.learning.actions.prefetch_queue import PrefetchQueue, PrefetchRequest


@pytest.mark.parametrize(
    ("origin_cost", "expected"),
    [
        ("normal", PrefetchParameters()),
        ("low", PrefetchParameters(0.1, 0.25, 0.38)),
        ("high", PrefetchParameters(0.5, 0.05, 0.08)),
        ("2", PrefetchParameters(2, 0.01, 0.02)),
    ],
)
def test_origin_cost_sets_the_budgets(origin_cost: str, expected: PrefetchParameters) -> None:
    assert PrefetchParameters.from_policy(PolicyConfig(origin_cost=origin_cost)) == expected


@pytest.mark.parametrize(
    ("configured", "clients_per_s", "expected"),
    [(None, 10, 100), (None, 800, 200), (7, 800, 7), (0, 800, 0)],
)
def test_only_the_default_rate_limit_follows_the_traffic(
    configured: int | None, clients_per_s: int, expected: int
) -> None:
    limits = PrefetchParameters.from_policy(PolicyConfig(prefetch_requests_max=configured))
    queue = PrefetchQueue()
    queue.set_limits(limits.requests_per_s_max, limits.bytes_per_min_max)
    queue.record_client_requests(10 * clients_per_s, 10)
    for number in range(300):
        queue.offer(PrefetchRequest(b"%d" % number, f"origin {number}", 1, 99), 10)
    assert len(queue.pop_ready(11)[0]) == expected
