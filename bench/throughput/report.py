"""Results of the throughput benchmark: its tables, and its rows of the README."""

from __future__ import annotations

from statistics import mean
from typing import TYPE_CHECKING, Final

from bench.results import Comparison, format_range, render_table
from bench.throughput.cells import CELLS, Condition
from bench.throughput.servers import CACHES, NeuroCache, Nginx, Varnish

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence

    from bench.throughput.cells import Cell
    from bench.throughput.load import Run

SATURATED_SHARE_MIN: Final = 0.9
SUMMARY: Final = (
    ("h2-page", Nginx.name),
    ("h2-page", Varnish.name),
    ("h3-page", Nginx.name),
    ("h2-2MB", Nginx.name),
    ("h2-large-cache", Nginx.name),
    ("h2-page-latency", Nginx.name),
)
"""The cell and the alternative of each row of the summary."""
MAIN_CELLS: Final = ("h2-page", "h3-page", "h2-page-latency")
"""The cells that the README quotes. They have their own section of the page, with its own date, so
that they can be published without a run of all other cells.
"""


def _select(runs: Sequence[Run], cell: str, server: str) -> list[Run]:
    return [run for run in runs if (run.cell, run.server) == (cell, server)]


def _format_mean(values: Sequence[float], digits: int = 0) -> str:
    return f"{mean(values):,.{digits}f} ({format_range(values, digits)})"


def _render_saturated(runs: Sequence[Run]) -> list[str]:
    busy = mean(run.server_busy for run in runs)
    is_shared = any(run.is_shared for run in runs)
    return [
        _format_mean([run.requests_per_core_s for run in runs]),
        "shared" if is_shared else _format_mean([run.requests / run.seconds for run in runs]),
        f"{'yes' if busy >= SATURATED_SHARE_MIN else 'no'} ({busy:.0%})",
        f"{mean(run.client_busy for run in runs):.0%}",
    ]


def _render_paced(runs: Sequence[Run]) -> list[str]:
    return [
        f"{mean(run.requests / run.seconds for run in runs):,.0f}",
        f"{mean(run.p50_ms for run in runs):,.2f}",
        _format_mean([run.p99_ms for run in runs], 2),
        _format_mean([run.p999_ms for run in runs], 2),
        f"{mean(1e6 / run.requests_per_core_s for run in runs):,.0f}",
    ]


def _list_rows(runs: Sequence[Run], cell: Cell) -> list[list[str]]:
    rows = []
    for name, kind in CACHES.items():
        if selected := _select(runs, cell.name, name):
            title = f"{kind.title} (invalid)" if any(run.error for run in selected) else kind.title
            render = _render_paced if cell.is_paced else _render_saturated
            rows.append([cell.title, title, *render(selected)])
    return rows


def render_tables(runs: Sequence[Run]) -> str:
    """Render a table for saturation and one for the fixed rate, with means and ranges."""
    saturated = ("Requests/s per core", "Requests/s", "Server saturated", "Client busy")
    paced = ("Rate (requests/s)", "p50 (ms)", "p99 (ms)", "p99.9 (ms)", "CPU time (µs)")
    sections = []
    for title, head, is_paced in (
        ("Hits at saturation", saturated, False),
        ("Hits at a fixed rate", paced, True),
    ):
        cells = [cell for cell in CELLS.values() if cell.is_paced == is_paced]
        if rows := [row for cell in cells for row in _list_rows(runs, cell)]:
            sections.append(render_table([(title, "Server", *head), *rows], 2))
    return "\n\n".join(sections)


def _select_measurement(cell: Cell) -> tuple[str, Callable[[Run], float]]:
    """Return the title of a cell's value in the summary, and a function that reads it."""
    if cell.is_paced:
        return "p99 at a fixed rate (ms)", lambda run: run.p99_ms
    if cell.condition is Condition.LARGE_CACHE:  # The disk can be the limit, and not the core.
        return "requests/s", lambda run: run.requests / run.seconds
    return "requests/s per core", lambda run: run.requests_per_core_s


def list_comparisons(runs: Sequence[Run], versions: Mapping[str, str]) -> list[Comparison]:
    """Return the rows of `SUMMARY` that have valid runs.

    Args:
        versions: The version of each alternative, by its name.
    """
    comparisons = []
    for name, peer in SUMMARY:
        own, other = _select(runs, name, NeuroCache.name), _select(runs, name, peer)
        if not own or not other or any(run.error for run in (*own, *other)):
            continue
        cell, label = CELLS[name], f"{CACHES[peer].title} {versions[peer]}"
        measurement, read_value = _select_measurement(cell)
        comparisons.append(
            Comparison(
                f"Hits, {cell.title}: {measurement}",
                label,
                list(map(read_value, own)),
                list(map(read_value, other)),
                digits=2 if cell.is_paced else 0,
                is_higher_better=not cell.is_paced,
            )
        )
    return comparisons
