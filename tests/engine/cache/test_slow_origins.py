"""Origin latency does not use up the freshness lifetime of a response."""

from __future__ import annotations

import pytest

from neuro.engine.http.dates import format_date
from tests.engine.cache.decisions import NOW_S, store


@pytest.mark.parametrize(
    ("taken_s", "date_lag_s", "age_s", "lifetime_s", "left_s"),
    [
        (2, 0, 0, 2, 2),
        (2, 3, 0, 2, 2),  # Dated at the request, just before a clock tick.
        (0, 1, 0, 1, 1),
        (40, 0, 0, 60, 60),
        (2, 0, 0, 60, 58),  # The loss is small, so the standard rule applies.
        (2, 0, 1, 4, 1),  # An upstream cache held it.
        (2, 5, 0, 6, 1),  # An upstream cache held it and sent no `Age`.
    ],
)
def test_age_starts_at_arrival_if_latency_would_take_half_of_the_ttl(
    taken_s: int, date_lag_s: int, age_s: int, lifetime_s: int, left_s: int
) -> None:
    lines = [
        (b"Date", format_date(NOW_S - date_lag_s)),
        (b"Age", b"%d" % age_s),
        (b"Cache-Control", b"max-age=%d" % lifetime_s),
    ]
    assert store(*lines, delay_s=taken_s).ttl_s(NOW_S) == left_s
