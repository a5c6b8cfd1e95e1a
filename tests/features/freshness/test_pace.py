"""The pace of an origin, against models of nginx's `limit_req` and Apache's mod_evasive."""

from __future__ import annotations

import random
from collections import Counter
from itertools import pairwise

import pytest

from neuro.features.freshness.pace import Pace

GAP_S = 1 / 8


def send(requests: list[tuple[bytes, float, float]]) -> list[tuple[float, bytes]]:
    """Send each key with its delay on the way and its rendering time. Returns the arrivals."""
    pace, now_s, arrivals = Pace(), 0.0, []
    for key, delay_s, render_s in requests:
        now_s = max(now_s, pace.find_start_s(key))
        pace.record_start(GAP_S, now_s)
        arrivals.append((now_s + delay_s, key))
        now_s += delay_s + render_s
        pace.record_end(key, delay_s + render_s, GAP_S, now_s)
    return arrivals


@pytest.mark.parametrize("seed", range(5))
def test_delayed_request_is_not_followed_too_closely(seed: int) -> None:
    rng = random.Random(seed)
    render_s = rng.choice([0.002, 0.05, 0.3])
    delays_s = [rng.expovariate(10) if number % 2 else 0.0 for number in range(200)]
    arrivals = send([(b"%d" % n, delay_s, render_s) for n, delay_s in enumerate(delays_s)])
    assert min(later[0] - earlier[0] for earlier, later in pairwise(arrivals)) >= 0.1


@pytest.mark.parametrize("seed", range(5))
def test_no_page_is_requested_three_times_in_a_second(seed: int) -> None:
    rng = random.Random(seed)
    arrivals = send([(b"%d" % rng.randrange(3), rng.random() / 10, 0.002) for _ in range(200)])
    assert max(Counter((int(at_s), key) for at_s, key in arrivals).values()) == 2


@pytest.mark.parametrize("render_s", [0.002, 0.1, 0.3])
def test_steady_origin_gets_the_whole_rate(render_s: float) -> None:
    arrivals = send([(b"%d" % number, 0, render_s) for number in range(200)])
    assert arrivals[-1][0] == pytest.approx(199 * max(GAP_S, render_s), abs=GAP_S)
