"""Heuristic freshness adapts to an object's request rate."""

from __future__ import annotations

import pytest

from neuro.engine.http.dates import format_date
from tests.engine.cache.decisions import NOW_S, evaluate, get


def guess(
    *lines: tuple[bytes, bytes], unchanged_s: int, rate: float, cookie: bool = False
) -> tuple[int, str]:
    modified = (b"Last-Modified", format_date(NOW_S - unchanged_s))
    found = evaluate(
        modified, *lines, request=get(("Cookie", "a=1")) if cookie else None, rate=rate
    )
    if isinstance(found, str):
        return 0, found
    return found.expires_s - found.born_s, found.meta.freshness_source.decode()


@pytest.mark.parametrize(
    ("unchanged_s", "rate", "expected"),
    [
        (10_000, 0, (1_000, "heuristic")),  # Unknown rate: the usual 10% of the age.
        (10_000, 1, (100, "heuristic by requests")),  # Many clients would get an outdated response.
        (10_000, 0.001, (3_162, "heuristic by requests")),  # Few clients would.
        (1_000, 0.0001, (500, "heuristic by requests")),  # At most half of the age.
        (10_000_000, 0.001, (3_600, "heuristic by requests")),  # At most the site's limit.
        (100, 1_000, (1, "heuristic by requests")),  # A flood must not reach the origin.
        (5, 1_000, (0, "heuristic by requests")),  # The 10% rule gives 0 too.
    ],
)
def test_heuristic_weighs_revalidations_against_outdated_responses(
    unchanged_s: int, rate: float, expected: tuple[int, str]
) -> None:
    assert guess(unchanged_s=unchanged_s, rate=rate) == expected


def test_explicit_freshness_disables_the_heuristic() -> None:
    for value, expected_s in ((b"max-age=7", 7), (b"no-cache", 0)):
        lifetime_s, source = guess((b"Cache-Control", value), unchanged_s=10_000, rate=0.001)
        assert lifetime_s == expected_s
        assert "heuristic" not in source


def test_request_with_a_cookie_disables_the_heuristic() -> None:
    assert guess(unchanged_s=10_000, rate=1, cookie=True) == (0, "cookie-without-freshness")


def test_pragma_in_a_response_disables_only_the_heuristic() -> None:
    pragma = (b"Pragma", b"No-Cache")
    assert guess(pragma, unchanged_s=1_000, rate=0)[0] == 0
    assert guess(pragma, (b"Cache-Control", b"max-age=60"), unchanged_s=1_000, rate=0)[0] == 60
