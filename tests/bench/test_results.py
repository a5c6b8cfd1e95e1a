"""The summaries of the benchmark pages, and the tables and the chart that are made from them."""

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


@pytest.mark.usefixtures("copied_pages")
def test_new_summary_reaches_both_tables_and_the_chart() -> None:
    title = "Click, slow link: time to the main image (ms)"
    row_count = len(results.read_summary("clicks.md"))
    click = Comparison(title, "nginx 9.9, hover prefetch", [1_111], [2_222])
    results.write_summary("clicks.md", [click], keeps_other_rows=True)
    assert len(results.read_summary("clicks.md")) == row_count
    assert "| nginx 9.9, hover prefetch | 1,111 ms | 2,222 ms |" in results.README.read_text()
    assert "| 1,111 | 2,222 | 0.50 |" in results.read_section("README.md", "comparison")
    chart = results.PAGES.parent / "pictures" / f"{results.CLICK_CHART}.svg"
    assert ">1,111<" in chart.read_text()


@pytest.mark.usefixtures("copied_pages")
def test_summary_without_a_row_of_the_readme_is_reported() -> None:
    with pytest.raises(ValueError, match="has no row 'KV writes per second"):
        results.write_summary("kv-store.md", [])


def test_pages_list_no_targets() -> None:
    for page in results.PAGES.glob("*.md"):
        text = page.read_text()
        assert not [word for word in ("PASS", "FAIL", "Missed:", " target") if word in text], page
