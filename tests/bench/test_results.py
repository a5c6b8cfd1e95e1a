"""The summaries of the benchmark pages, and the README's table of them."""

from __future__ import annotations

import pytest

from bench import results
from bench.results import Comparison


@pytest.mark.parametrize(
    ("own", "is_higher_better", "better"),
    [
        ([5, 9], False, "NeuroCache"),
        ([5, 9], True, "**nginx**"),
        ([11, 20], False, "**nginx**"),
        ([11, 20], True, "NeuroCache"),
        ([1, 11], False, "neither"),
    ],
)
def test_one_side_is_better_only_if_it_is_in_every_run(
    own: list[float], is_higher_better: bool, better: str
) -> None:
    comparison = Comparison("Time", "nginx 1.26, tuned", own, [10, 10], 0, is_higher_better)
    assert comparison.render()[-1] == better


def test_readme_has_every_row_of_the_pages_summaries() -> None:
    assert results.read_section(results.README, "comparison") == results.render_readme_table()


def test_pages_list_no_targets() -> None:
    for page in results.PAGES.glob("*.md"):
        text = page.read_text()
        assert not [word for word in ("PASS", "FAIL", "Missed:", " target") if word in text], page
