"""The README's results are the current ones from the benchmarks.

A benchmark rewrites the README's table and chart, but not its sentences. A result in a sentence must
therefore be the text of a link to its benchmark page, and be in a table that the benchmark writes.
That is the page's summary, unless the link has an anchor or the page has no summary. The sentences
of the page do not count, because they are written by hand too.
"""

from __future__ import annotations

import re

import pytest

from bench import results
from bench.results import PAGES, README

ROWS_MAX = 8
GENERATED = re.compile(r"<!-- ([\w-]+) -->(.*?)<!-- /\1 -->", re.DOTALL)
CODE = re.compile(r"```.*?```|`[^`\n]*`", re.DOTALL)
BENCHMARK_LINK = re.compile(r"\[([^\]]*)\]\(docs/benchmarks/([\w-]+\.md)(#[^)]*)?\)")
NUMBER = re.compile(r"(?<![\w./-])\d+(?:[,.]\d+)*")
VALUE = re.compile(r"[+-]?([\d,.]+)%?(?: \(.*\))?")
QUANTITY = re.compile(r"\d[\d,.]*(?:%|\s+(?:[µm]?s|[kMG]i?B|times|minutes|requests|writes)\b)")


def read_values(row: list[str]) -> set[str]:
    """Return the results in a row of a table, without their signs, ranges and units."""
    return {found[1] for cell in row[1:] if (found := VALUE.fullmatch(cell))}


def list_unsupported_results(readme: str) -> list[str]:
    """Return the results without a link, and the links whose numbers no single table row has."""
    prose = CODE.sub("", GENERATED.sub("", readme))
    unsupported: list[str] = QUANTITY.findall(BENCHMARK_LINK.sub("", prose))
    for text, page, anchor in BENCHMARK_LINK.findall(prose):
        sections = dict(GENERATED.findall((PAGES / page).read_text()))
        # Among all detailed results, a small number such as 8 would match by chance.
        is_summary = not anchor and "summary" in sections
        rows = results.read_rows(sections["summary"] if is_summary else "".join(sections.values()))
        numbers = set(NUMBER.findall(text))
        if numbers and not any(numbers <= read_values(row) for row in rows):
            unsupported.append(f"{text} ({page})")
    return unsupported


def test_each_result_is_in_a_generated_table_of_the_page_that_it_links_to() -> None:
    assert not list_unsupported_results(README.read_text())


@pytest.mark.parametrize(
    "sentence",
    [
        "It commits {writes} writes per second.",
        "It commits [{writes}1 writes per second](docs/benchmarks/kv-store.md).",
        "It commits [{writes} writes per second](docs/benchmarks/clicks.md).",
        "It commits [{writes} instead of {reads}](docs/benchmarks/kv-store.md).",
    ],
)
def test_unlinked_outdated_or_mixed_results_are_found(sentence: str) -> None:
    writes, reads = (row.own_value for row in results.read_summary("kv-store.md"))
    assert not list_unsupported_results(f"[{writes} writes](docs/benchmarks/kv-store.md#results)")
    assert len(list_unsupported_results(sentence.format(writes=writes, reads=reads))) == 1


def test_tables_and_chart_are_generated_from_the_current_summaries() -> None:
    """If this fails, run `python -m bench.results`."""
    assert len(results.README_ROWS) <= ROWS_MAX
    assert results.read_section(README, "comparison") == results.render_readme_table()
    assert results.read_section("README.md", "comparison") == results.render_complete_table()
    chart = PAGES.parent / "pictures" / f"{results.CLICK_CHART}.svg"
    assert chart.read_text() == results.render_click_chart()


def test_readme_links_to_each_page_with_a_loss_that_its_table_omits() -> None:
    shown = {(row.title, row.peer) for row in results.README_ROWS}
    losing_pages = {
        page
        for page in results.SUMMARIZED_PAGES
        for row in results.read_summary(page)
        if row.better not in (results.PRODUCT, "neither") and row.key not in shown
    }
    section = README.read_text().partition("### Where it loses\n")[2].partition("\n#")[0]
    assert losing_pages <= {page for _, page, _ in BENCHMARK_LINK.findall(section)}
