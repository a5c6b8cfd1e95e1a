"""Tests of top-k counting over recent time windows in bounded memory."""

from __future__ import annotations

from collections import Counter

import pytest
from hypothesis import given
from hypothesis import strategies as st

from neuro.telemetry.top_k import NAMES_MAX, WINDOW_S, WINDOWS, HeavyHitters, Ranking


def test_names_are_ranked_by_the_first_figure_over_all_windows() -> None:
    ranking = Ranking()
    ranking.add(0.0, "a", 5, 1)
    ranking.add(WINDOW_S, "b", 7, 1)
    ranking.add(2 * WINDOW_S, "a", 5, 1)
    assert ranking.rank(2 * WINDOW_S, 1) == {"a": [10, 2]}
    assert list(ranking.rank(2 * WINDOW_S, 9)) == ["a", "b"]


def test_old_windows_leave_whether_anything_comes_or_not() -> None:
    ranking = Ranking()
    ranking.add(0.0, "old", 5)
    ranking.add(WINDOW_S, "new", 1)
    assert list(ranking.rank(WINDOWS * WINDOW_S, 9)) == ["new"]
    assert ranking.rank(3 * WINDOWS * WINDOW_S, 9) == {}
    ranking.add(3 * WINDOWS * WINDOW_S, "newest", 1)
    assert list(ranking.rank(3 * WINDOWS * WINDOW_S, 9)) == ["newest"]


def test_the_smaller_half_is_forgotten_where_there_are_too_many() -> None:
    ranking = Ranking()
    for index in range(NAMES_MAX + 1):
        ranking.add(0.0, str(index), index)
    found = ranking.rank(0.0, NAMES_MAX)
    assert len(found) == NAMES_MAX // 2
    assert str(NAMES_MAX) in found


# -- Space-Saving: what comes often is never missed, and no count is too low.


@pytest.mark.slow
@given(st.lists(st.integers(0, 40).map(str), max_size=400), st.integers(1, 20))
def test_the_bounds_of_the_paper_hold(stream: list[str], capacity: int) -> None:
    hitters, truth = HeavyHitters(capacity), Counter(stream)
    for key in stream:
        hitters.add(key)
    found = hitters.top(capacity)
    assert len(found) == min(capacity, len(truth))
    for hitter in found:
        assert hitter.times - hitter.error <= truth[hitter.key] <= hitter.times
        assert hitter.error <= len(stream) // capacity
    kept = {hitter.key for hitter in found}
    assert {key for key, count in truth.items() if count > len(stream) / capacity} <= kept
    assert [hitter.times for hitter in found] == sorted(
        (hitter.times for hitter in found), reverse=True
    )
