"""Origin latency does not use up the freshness lifetime of a response."""

from __future__ import annotations

import pytest

from neuro.cache import (
    CacheRequest,
    Fetch,
    OriginResponse,
    SharedCachePolicy,
    StorePlan,
    plan_response,
)
from neuro.http.dates import format_date
from neuro.http.headers import Headers

NOW_S = 1_800_000_000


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
    plan = plan_response(
        CacheRequest(b"GET", b"http://site.test/", Headers()),
        OriginResponse(200, Headers(lines), 0),
        Fetch(b"GET", Headers(), b"uri-miss", "uri-miss", True),
        NOW_S - taken_s,
        NOW_S,
        SharedCachePolicy(),
    )
    assert isinstance(plan, StorePlan)
    assert (plan.expires_s - NOW_S, plan.may_share) == (left_s, True)
