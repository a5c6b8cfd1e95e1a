"""Progress messages, and the tables and charts of docs/benchmarks and the README.

A page starts with a summary of its comparisons. Whenever a benchmark writes one, the complete table
in docs/benchmarks/README.md and the README's table and chart are generated from all summaries.
After a change to `README_ROWS`, `python -m bench.results` generates them again.
"""

from __future__ import annotations

import re
import subprocess
import sys
from html import escape
from math import ceil, floor, inf, log, log10
from pathlib import Path
from statistics import mean
from typing import TYPE_CHECKING, Final, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping, Sequence

ROOT: Final = Path(__file__).resolve().parents[1]
PAGES: Final = ROOT / "docs" / "benchmarks"
README: Final = ROOT / "README.md"
RESULTS_DIRECTORY: Final = ROOT / "build" / "out" / "benchmarks"
PRODUCT: Final = "NeuroCache"
RUN_S_MIN: Final = 10
"""The minimum duration of a published run or round."""
SUMMARIZED_PAGES: Final = (
    "throughput.md",
    "configs.md",
    "eviction.md",
    "clicks.md",
    "applications.md",
    "kv-store.md",
    "comparison.md",
)
"""The pages whose summaries are in the complete table, in its order."""
CLICK_CHART: Final = "click-summary"
_CLICK_PANELS: Final = {
    "Predicted clicks, slow link": "Predicted click, slow link: time to the main image (ms)",
    "All clicks, slow link": "Click, slow link: time to the main image (ms)",
    "All clicks, fast link": "Click, fast link: time to the main image (ms)",
}
"""The panels of the README's chart, each with the title of its rows in the summary of clicks.md."""
_SUMMARY_HEAD: Final = ("Measurement", "Alternative", PRODUCT, "Theirs", "Ratio", "Range", "Better")
_OWN_LABELS: Final = (PRODUCT, "GPT-2", "PPO", "Cython")
_OWN_COLOR, _OTHER_COLOR = "#4f46e5", "#0d9488"
_PANEL_WIDTH, _LABEL_WIDTH, _BAR_WIDTH, _BAR_STEP = 400, 180, 140, 18
_WIDE_BAR_WIDTH: Final = 540
_LINE_COLORS: Final = (_OTHER_COLOR, "#b45309", "#64748b", _OWN_COLOR)
_PLOT_LEFT, _PLOT_RIGHT, _PLOT_TOP, _PLOT_BOTTOM = 56, 620, 50, 330
_GRID_STEP: Final = 5


class ReadmeRow(NamedTuple):
    """A row of the README's table, which takes its values from the summary of a page.

    Attributes:
        label: The measurement in plain words.
        unit: The text that follows each value.
        title: The measurement as the summary of `page` names it.
        peer: The alternative as that summary names it, but without its version.
    """

    label: str
    unit: str
    page: str
    title: str
    peer: str


README_ROWS: Final = (
    ReadmeRow(
        "Requests per second per core, for cached pages over HTTP/2",
        "",
        "throughput.md",
        "Hits, HTTP/2, 12 KiB: requests/s per core",
        "nginx",
    ),
    ReadmeRow(
        "p99 latency of those pages, under light load",
        " ms",
        "throughput.md",
        "Hits, HTTP/2, 12 KiB: p99 at a fixed rate (ms)",
        "nginx",
    ),
    ReadmeRow(
        "Time from a click to the page, on a slow link",
        " ms",
        "clicks.md",
        "Click, slow link: time to the main image (ms)",
        "nginx, hover prefetch",
    ),
    ReadmeRow(
        "Waiting time with a full cache",
        "%",
        "eviction.md",
        "Full cache, mean of 4 logs: waiting time (% of theirs)",
        "nginx",
    ),
    ReadmeRow(
        "Time until an edit or a deployment appears",
        " s",
        "applications.md",
        "Time until a change appears (s)",
        "nginx, TTL 60 s",
    ),
    ReadmeRow(
        "Key-value writes per second, on three nodes",
        "",
        "kv-store.md",
        "KV writes per second, 64 clients",
        "etcd",
    ),
    ReadmeRow(
        "CPU time per request of a default node, on a busy site",
        " µs",
        "comparison.md",
        "Busy site, 1,000 requests/s: CPU time per request (µs)",
        "nginx, tuned",
    ),
    ReadmeRow(
        "Memory of that node, besides its cache",
        " MiB",
        "comparison.md",
        "Busy site, 1,000 requests/s: memory beyond the cache (MiB)",
        "nginx, tuned",
    ),
)


class SummaryRow(NamedTuple):
    """The cells of a row of a page's summary, as text."""

    title: str
    peer: str
    own_value: str
    peer_value: str
    ratio: str
    ratio_range: str
    better: str

    @property
    def key(self) -> tuple[str, str]:
        """The title, and the alternative without its version, which a later run may change."""
        return self.title, re.sub(r" \d+\.\d+", "", self.peer, count=1)


class Comparison(NamedTuple):
    """One measurement of NeuroCache and of an alternative, with a value for each run.

    Attributes:
        title: What was measured, with the unit in parentheses.
        peer: The alternative's name, followed by its version and setup.
        digits: Decimal places of the values.
    """

    title: str
    peer: str
    own_runs: Sequence[float]
    peer_runs: Sequence[float]
    digits: int = 0
    is_higher_better: bool = False

    def render(self) -> SummaryRow:
        """Return the cells of a summary, with means. A side is better only if it always is."""
        ratios = [divide(*pair) for pair in zip(self.own_runs, self.peer_runs, strict=True)]
        own, peer = mean(self.own_runs), mean(self.peer_runs)
        if min(ratios) <= 1 <= max(ratios):
            better = "neither"
        elif (own > peer) == self.is_higher_better:
            better = PRODUCT
        else:
            better = f"**{self.peer.split()[0]}**"
        values = f"{own:,.{self.digits}f}", f"{peer:,.{self.digits}f}"
        ratio = f"{divide(own, peer):.2f}"
        return SummaryRow(self.title, self.peer, *values, ratio, format_range(ratios), better)


def divide(own: float, peer: float) -> float:
    """Return the ratio of two measurements, which is 1 if both are 0."""
    if peer:
        return own / peer
    return inf if own else 1.0


def print_progress(text: str) -> None:
    """Print a progress message on stderr, keeping stdout for results."""
    sys.stderr.write(f"{text}\n")


def read_version(*command: str) -> str:
    """Return the major and minor version that a command such as `nginx -v` prints."""
    output = subprocess.check_output(command, stderr=subprocess.STDOUT, text=True)
    return str(re.findall(r"\d+\.\d+", output)[0])


def format_range(values: Sequence[float], digits: int = 2) -> str:
    """Return the least and the greatest value."""
    return f"{min(values):,.{digits}f} to {max(values):,.{digits}f}"


def render_table(rows: Iterable[Sequence[str]], text_columns: int = 1) -> str:
    """Render a head and its rows as Markdown. Columns after `text_columns` align to the right."""
    head, *body = rows
    alignments = ["---" if index < text_columns else "---:" for index in range(len(head))]
    return "\n".join(f"| {' | '.join(row)} |" for row in (head, alignments, *body))


def render_chart(title: str, panels: Mapping[str, Mapping[str, float]]) -> str:
    """Render SVG bars from 0, two panels in a row. Each panel has its own scale.

    Args:
        panels: The value of each bar, by the title of its panel and by its label.
    """
    parts = []
    items, top = [*panels.items()], 56
    for first in range(0, len(items), 2):
        row = items[first : first + 2]
        for column, (name, bars) in enumerate(row):
            largest = max(bars.values()) or 1
            digits = 2 if largest < 10 else 1 if largest < 100 else 0
            corner = 16 + _PANEL_WIDTH * column, top
            parts += _render_panel(name, bars, corner, _BAR_WIDTH / largest, digits)
        top += 36 + _BAR_STEP * max(len(bars) for _, bars in row)
    return _render_svg(title, parts, top - 12)


def _render_text(x: int, y: int, text: str, anchor: str) -> str:
    return f'<text x="{x}" y="{y}" text-anchor="{anchor}">{escape(text)}</text>'


def _render_svg(title: str, parts: Sequence[str], height: int) -> str:
    width = 2 * _PANEL_WIDTH
    heading = f'<text x="16" y="26" font-size="15" font-weight="bold">{escape(title)}</text>'
    start = (
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{width}" height="{height}" role="img" '
        f'viewBox="0 0 {width} {height}" font-family="sans-serif" font-size="12" fill="#1b1a3a">'
    )
    background = '<rect width="100%" height="100%" rx="6" fill="#fff"/>'
    lines = [start, f"<title>{escape(title)}</title>", background, heading, *parts, "</svg>\n"]
    return "\n".join(lines)


def _render_panel(
    title: str, bars: Mapping[str, float], corner: tuple[int, int], unit_width: float, digits: int
) -> list[str]:
    left, top = corner
    parts = [f'<text x="{left}" y="{top}" font-weight="bold">{escape(title)}</text>']
    for index, (label, value) in enumerate(bars.items()):
        x, y = left + _LABEL_WIDTH, top + 10 + _BAR_STEP * index
        width = round(unit_width * value)
        color = _OWN_COLOR if label.startswith(_OWN_LABELS) else _OTHER_COLOR
        parts += [
            f'<text x="{left}" y="{y + 12}">{escape(label)}</text>',
            f'<rect x="{x}" y="{y}" width="{width}" height="15" fill="{color}"/>',
            f'<text x="{x + width + 5}" y="{y + 12}">{value:,.{digits}f}</text>',
        ]
    return parts


def _write_picture(name: str, svg: str) -> None:
    (PAGES.parent / "pictures" / f"{name}.svg").write_text(svg, encoding="utf-8")


def write_chart(name: str, title: str, panels: Mapping[str, Mapping[str, float]]) -> None:
    """Write a chart to docs/pictures/NAME.svg. See `render_chart`."""
    _write_picture(name, render_chart(title, panels))


def _render_plot(
    title: str,
    x_title: str,
    ticks: tuple[Mapping[int, str], Mapping[int, str]],
    lines: Mapping[str, Sequence[tuple[int, int]]],
    labels: Sequence[str] = (),
) -> str:
    """Render axes and lines from coordinates. `ticks` has the labels of both axes, by position."""
    parts = [_render_text((_PLOT_LEFT + _PLOT_RIGHT) // 2, _PLOT_BOTTOM + 42, x_title, "middle")]
    parts += [_render_text(x, _PLOT_BOTTOM + 20, text, "middle") for x, text in ticks[0].items()]
    for y, text in ticks[1].items():
        parts.append(f'<path d="M{_PLOT_LEFT} {y}H{_PLOT_RIGHT}" stroke="#e2e8f0"/>')
        parts.append(_render_text(_PLOT_LEFT - 10, y + 4, text, "end"))
    for index, (label, line) in enumerate(lines.items()):
        color = _OWN_COLOR if label == PRODUCT else _LINE_COLORS[index]
        style = f'fill="none" stroke="{color}" stroke-width="2.5"'
        points = " ".join(f"{x},{y}" for x, y in line)
        legend_y = _PLOT_TOP + _BAR_STEP * (len(lines) - index)
        parts += [
            f'<polyline points="{points}" {style}/>',
            f'<path d="M{_PLOT_RIGHT + 16} {legend_y}h20" {style}/>',
            _render_text(_PLOT_RIGHT + 42, legend_y + 4, label, "start"),
        ]
    return _render_svg(title, [*parts, *labels], _PLOT_BOTTOM + 56)


def _place_x(share: float) -> int:
    return round(_PLOT_LEFT + (_PLOT_RIGHT - _PLOT_LEFT) * share)


def _place_y(share: float) -> int:
    return round(_PLOT_BOTTOM - (_PLOT_BOTTOM - _PLOT_TOP) * share)


def render_line_chart(title: str, x_title: str, curves: Mapping[str, Mapping[int, float]]) -> str:
    """Render up to 4 SVG lines, with a logarithmic x axis and a y axis from 0.

    Args:
        curves: The y values, by the label of their line and by x. There are at least 2 values of x.
    """
    xs = sorted({x for curve in curves.values() for x in curve})
    y_max = _GRID_STEP * ceil(max(max(curve.values()) for curve in curves.values()) / _GRID_STEP)
    lefts = {x: _place_x(log(x / xs[0], xs[-1] / xs[0])) for x in xs}
    x_ticks = {left: f"{x:,}" for x, left in lefts.items()}
    y_ticks = {_place_y(y / y_max): str(y) for y in range(0, y_max + 1, _GRID_STEP)}
    lines = {
        label: [(lefts[x], _place_y(y / y_max)) for x, y in sorted(curve.items())]
        for label, curve in curves.items()
    }
    return _render_plot(title, x_title, (x_ticks, y_ticks), lines)


def render_point_chart(
    title: str, x_title: str, curves: Mapping[str, Mapping[str, tuple[float, float]]]
) -> str:
    """Render up to 4 SVG lines through named points, with linear axes from 0.

    Args:
        curves: The x and y values, by the label of their line and by the name of their point.
    """
    points = [point for curve in curves.values() for point in curve.items()]
    xs, ys = (_choose_ticks(max(values[axis] for _, values in points)) for axis in (0, 1))

    def place(x: float, y: float) -> tuple[int, int]:
        return _place_x(x / xs[-1]), _place_y(y / ys[-1])

    ticks = {place(x, 0)[0]: f"{x:g}" for x in xs}, {place(0, y)[1]: f"{y:g}" for y in ys}
    lines = {label: [place(*each) for each in curve.values()] for label, curve in curves.items()}
    labels = []
    for name, values in points:
        x, y = place(*values)
        labels += [f'<circle cx="{x}" cy="{y}" r="3"/>', _render_text(x + 6, y - 6, name, "start")]
    return _render_plot(title, x_title, ticks, lines, labels)


def _choose_ticks(largest: float) -> list[float]:
    """Return at most 11 round values, from 0 to at least `largest`."""
    unit = 10.0 ** floor(log10(largest or 1))
    step = next(unit * each for each in (0.2, 0.5, 1) if largest <= 10 * unit * each)
    return [index * step for index in range(max(1, ceil(largest / step)) + 1)]


def write_point_chart(
    name: str, title: str, x_title: str, curves: Mapping[str, Mapping[str, tuple[float, float]]]
) -> None:
    """Write a chart to docs/pictures/NAME.svg. See `render_point_chart`."""
    _write_picture(name, render_point_chart(title, x_title, curves))


def write_line_chart(
    name: str, title: str, x_title: str, curves: Mapping[str, Mapping[int, float]]
) -> None:
    """Write a chart to docs/pictures/NAME.svg. See `render_line_chart`."""
    _write_picture(name, render_line_chart(title, x_title, curves))


def _split_page(file: Path, name: str) -> tuple[str, str, str]:
    start, end = f"<!-- {name} -->", f"<!-- /{name} -->"
    before, _, rest = file.read_text(encoding="utf-8").partition(start)
    section, found, after = rest.partition(end)
    if not found:
        raise ValueError(f"{file} has no section between {start} and {end}")
    return before + start, section.strip(), end + after


def read_section(page: str | Path, name: str) -> str:
    """Return the text between `<!-- NAME -->` and `<!-- /NAME -->` in a page.

    Raises:
        ValueError: The page lacks one of the markers.
    """
    return _split_page(PAGES / page, name)[1]


def write_section(page: str | Path, name: str, text: str) -> None:
    """Replace the text that `read_section` returns."""
    before, _, after = _split_page(PAGES / page, name)
    (PAGES / page).write_text(f"{before}\n\n{text.strip()}\n\n{after}", encoding="utf-8")


def read_rows(text: str) -> list[list[str]]:
    """Return the cells of each row of the Markdown tables in a text, including their heads."""
    lines = (line for line in text.splitlines() if line.startswith("|") and "---" not in line)
    return [[cell.strip() for cell in line[1:-1].split("|")] for line in lines]


def read_summary(page: str) -> list[SummaryRow]:
    """Return the rows of the table at the start of a page."""
    return [SummaryRow(*cells) for cells in read_rows(read_section(page, "summary"))[1:]]


def write_summary(
    page: str, comparisons: Iterable[Comparison], *, keeps_other_rows: bool = False
) -> None:
    """Write the summary of a page, and everything that is generated from the summaries.

    Args:
        keeps_other_rows: Whether the rows that were not measured again stay in the summary.
    """
    kept = read_summary(page) if keeps_other_rows else []
    rows = {row.key: row for row in (*kept, *(each.render() for each in comparisons))}
    write_section(page, "summary", render_table([_SUMMARY_HEAD, *rows.values()], 2))
    write_overviews()


def find_summary_row(page: str, title: str, peer: str) -> SummaryRow:
    """Return a row of a page's summary. `peer` has no version, as in `nginx, tuned`.

    Raises:
        ValueError: The summary lacks the row.
    """
    for row in read_summary(page):
        if row.key == (title, peer):
            return row
    raise ValueError(f"the summary of {page} has no row {title!r} for {peer!r}")


def render_complete_table() -> str:
    """Render the summaries of all pages as one table, whose rows link to their pages."""
    rows: list[Sequence[str]] = [_SUMMARY_HEAD]
    for page in SUMMARIZED_PAGES:
        rows += ([f"[{title}]({page})", *cells] for title, *cells in read_summary(page))
    return render_table(rows, 2)


def render_readme_table() -> str:
    """Render `README_ROWS` with their current values."""
    rows = [["Measurement", "Compared with", PRODUCT, "Theirs", "Better"]]
    for each in README_ROWS:
        row = find_summary_row(each.page, each.title, each.peer)
        values = (f"{value}{each.unit}" for value in (row.own_value, row.peer_value))
        rows.append([f"[{each.label}](docs/benchmarks/{each.page})", row.peer, *values, row.better])
    return render_table(rows, 2)


def render_click_chart() -> str:
    """Render the README's chart of the time of a click, whose bars all have the same scale."""
    panels: dict[str, dict[str, float]] = {}
    for label, title in _CLICK_PANELS.items():
        panels[label] = bars = {}
        for row in read_summary("clicks.md"):
            if row.title == title:
                bars[PRODUCT] = float(row.own_value.replace(",", ""))
                bars[row.key[1]] = float(row.peer_value.replace(",", ""))
    largest = max(max(bars.values()) for bars in panels.values())
    parts, top = [], 56
    for label, bars in panels.items():
        parts += _render_panel(label, bars, (16, top), _WIDE_BAR_WIDTH / largest, 0)
        top += 32 + _BAR_STEP * len(bars)
    return _render_svg("Time from a click to the page's main image, in ms", parts, top - 8)


def write_overviews() -> None:
    """Write the complete table, and the README's table and chart, from the pages' summaries."""
    write_section("README.md", "comparison", render_complete_table())
    write_section(README, "comparison", render_readme_table())
    _write_picture(CLICK_CHART, render_click_chart())


if __name__ == "__main__":
    write_overviews()
