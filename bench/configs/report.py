"""Results of the configuration benchmark: medians per cell, tables and targets."""

from __future__ import annotations

from dataclasses import dataclass
from statistics import geometric_mean, median
from typing import TYPE_CHECKING, Final

from bench.configs.columns import PUT, WITHOUT_ORIGIN
from bench.configs.rows import ROWS
from bench.results import Comparison, format_range, render_table
from bench.servers import Node
from neuro.config.sites.recipes import RECIPES

if TYPE_CHECKING:
    from collections.abc import Sequence

ENGINE_SHARE_MIN: Final = 0.99
MEAN_RATIO_MAX: Final = 1.0
CELL_RATIO_MAX: Final = 1.5
PEER_RATIO_MAX: Final = 2.0
RECIPE_CELL_RATIO_MAX: Final = 2.5
PUT_RATIO_MAX: Final = 2.0
AT_MOST_NGINX: Final = (("access-log", "hit"), ("default", "unknown-host"))
"""Rows and columns of the cells that must not cost more than in nginx."""
SUMMARY_TITLES: Final = {
    ("default", "hit"): "Hit of a page over HTTP: CPU time (µs)",
    ("wordpress", "hit"): "Hit of a WordPress page: CPU time (µs)",
    ("default", "hit-2MB"): "Hit of a 2 MB file over HTTP: CPU time (µs)",
}
_HEAD: Final = (
    "Configuration",
    "Request",
    "NeuroCache (µs)",
    "nginx (µs)",
    "Ratio",
    "Range",
    "Without Python (%)",
)


@dataclass(frozen=True)
class Run:
    """One measurement of one cell on one server. All values are totals."""

    row: str
    column: str
    server: str
    requests: int
    wrong_statuses: int
    cpu_us: int
    origin_requests: int
    slow_path_requests: int

    @property
    def needs_no_origin(self) -> bool:
        """Whether the cell is a cache hit or a synthetic response."""
        return self.column in WITHOUT_ORIGIN and ROWS[self.row].is_cached

    @property
    def error(self) -> str:
        """Why the run did not measure what its column says; empty if it is valid."""
        tolerated = self.requests // 100  # A rate limit lets a few requests pass.
        if not self.requests:
            return "wrk did not finish"
        if self.wrong_statuses > tolerated:
            return f"{self.wrong_statuses} of {self.requests} responses had another status"
        if self.needs_no_origin and self.origin_requests > tolerated:
            return f"{self.origin_requests} origin requests for {self.requests} responses"
        return ""


@dataclass(frozen=True)
class Result:
    """The median CPU time per request of one cell, and its share served without Python."""

    row: str
    column: str
    needs_no_origin: bool
    engine_share: float
    cpu_us: float
    nginx_cpu_us: float
    is_valid: bool
    ratios: tuple[float, ...]
    """The node's CPU time relative to nginx's in each round."""

    @property
    def ratio(self) -> float:
        """The median of `ratios`. Comparing adjacent runs cancels changes in the host's speed."""
        return median(self.ratios)

    @property
    def repeats_urls(self) -> bool:
        """Whether the cell repeats its URLs. Otherwise a run ends when it has used all of them."""
        return any(each.urls for each in ROWS[self.row].columns if each.name == self.column)


def _list_cpu_us(cell: Sequence[Run]) -> tuple[list[float], list[float]]:
    """Return the CPU time per request in each of a cell's runs, of the node and of nginx."""
    own: list[float] = []
    nginx: list[float] = []
    for run in cell:
        (own if run.server == Node.name else nginx).append(
            max(1, run.cpu_us) / max(1, run.requests)
        )
    return own, nginx


def summarize(runs: Sequence[Run]) -> list[Result]:
    """Combine the runs of each cell."""
    cells: dict[tuple[str, str], list[Run]] = {}
    for run in runs:
        cells.setdefault((run.row, run.column), []).append(run)
    results = []
    for (row, column), both in cells.items():
        ours = [run for run in both if run.server == Node.name]
        requests = max(1, sum(run.requests for run in ours))
        share = max(0.0, 1 - sum(run.slow_path_requests for run in ours) / requests)
        cpu_us, nginx_cpu_us = _list_cpu_us(both)
        medians = median(cpu_us), median(nginx_cpu_us)
        ratios = tuple(own / other for own, other in zip(cpu_us, nginx_cpu_us, strict=True))
        is_valid = not any(run.error for run in both)
        results.append(
            Result(row, column, both[0].needs_no_origin, share, *medians, is_valid, ratios)
        )
    return results


def render_results(results: Sequence[Result]) -> str:
    """Render the mean of the ratios, and a table."""
    mean = geometric_mean(result.ratio for result in results)
    losses = sum(result.ratio > 1 for result in results)
    summary = f"The geometric mean of the ratios is {mean:.2f}. "
    summary += f"nginx takes less CPU time in {losses} of {len(results)} rows."
    return f"{summary}\n\n{render_table([_HEAD, *map(_render_row, results)], 2)}"


def to_markdown(results: Sequence[Result]) -> str:
    """Render a table for hits and synthetic responses, and one for all other requests."""
    sections = []
    for title, needs_no_origin in (
        ("Hits and synthetic responses", True),
        ("Other requests", False),
    ):
        if part := [result for result in results if result.needs_no_origin == needs_no_origin]:
            sections += [f"### {title}", render_results(part)]
    return "\n\n".join(sections)


def list_comparisons(runs: Sequence[Run], nginx_version: str) -> list[Comparison]:
    """Return the summary of the cells in `SUMMARY_TITLES` that were measured."""
    comparisons = []
    for cell, title in SUMMARY_TITLES.items():
        if both := [run for run in runs if (run.row, run.column) == cell]:
            comparisons.append(Comparison(title, f"nginx {nginx_version}", *_list_cpu_us(both), 1))
    return comparisons


def list_missed_targets(results: Sequence[Result]) -> list[str]:
    """Describe the missed targets: for hits, synthetic responses, recipes, uploads and clusters."""
    hits = _check([result for result in results if result.needs_no_origin], CELL_RATIO_MAX)
    recipes = _check(_select_recipe_cells(results), RECIPE_CELL_RATIO_MAX)
    in_python = [
        f"{each.row}, {each.column}: {each.engine_share:.1%} without Python"
        for each in results
        if each.engine_share < ENGINE_SHARE_MIN and each.column != PUT.name
    ]
    puts = [
        f"{each.row}, {each.column}: {each.ratio:.2f} times nginx"
        for each in results
        if each.column == PUT.name and each.ratio > PUT_RATIO_MAX
    ]
    peers = [
        f"{each.row}, {each.column}: {each.ratio:.2f} times two tiers of nginx"
        for each in results
        if "peer" in each.column and each.ratio > PEER_RATIO_MAX
    ]
    strict = [
        f"{each.row}, {each.column}: {each.ratio:.2f} times nginx, expected at most 1"
        for each in results
        if (each.row, each.column) in AT_MOST_NGINX and each.ratio > 1
    ]
    return in_python + strict + hits + [f"recipes: {each}" for each in recipes] + peers + puts


def _select_recipe_cells(results: Sequence[Result]) -> list[Result]:
    return [each for each in results if each.row in RECIPES and ROWS[each.row].is_cached]


def _check(checked: Sequence[Result], cell_ratio_max: float) -> list[str]:
    missed = [
        f"{result.row}, {result.column}: {result.ratio:.2f} times nginx"
        for result in checked
        if result.ratio > cell_ratio_max
    ]
    if checked and (mean := geometric_mean(result.ratio for result in checked)) >= MEAN_RATIO_MAX:
        missed.append(f"geometric mean: {mean:.2f} times nginx")
    return missed


def _render_row(result: Result) -> list[str]:
    return [
        result.row,
        result.column if result.is_valid else f"{result.column} (wrong)",
        f"{result.cpu_us:,.1f}",
        f"{result.nginx_cpu_us:,.1f}",
        f"{result.ratio:.2f}",
        format_range(result.ratios),
        f"{100 * result.engine_share:.0f}",
    ]
