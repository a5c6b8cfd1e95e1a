"""The tables, the chart and the targets of the benchmark of clicks.

Every cache gets the same visits, so each figure compares the same views. A figure for all logs is
the mean of the logs' means, so that each has the same weight.
"""

from __future__ import annotations

from dataclasses import dataclass
from statistics import mean
from typing import TYPE_CHECKING, Final, NamedTuple

from bench.prediction.themed_site import LAZY_PREFIX
from bench.results import (
    PRODUCT,
    Comparison,
    format_range,
    render_table,
    write_chart,
    write_section,
    write_summary,
)

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

PREFETCH: Final = "nginx, hover prefetch"
PRERENDER: Final = "nginx, hover prerender"
CACHE_TITLES: Final = (PRODUCT, PREFETCH, PRERENDER)
ENTRY_LOG: Final = "first-pages"
"""The generated log, whose visits have one page."""


class Link(NamedTuple):
    """A visitor's connection.

    Attributes:
        click_ratio_max: The target for the mean time of all clicks, relative to `PREFETCH`.
    """

    name: str
    mbit_per_s: float
    round_trip_ms: float
    click_ratio_max: float


LINKS: Final = (Link("fast", 9, 100, 0.95), Link("slow", 1.6, 150, 0.92))


@dataclass(frozen=True)
class View:
    """One page view in Chromium.

    Attributes:
        visit: The number of the visit in its log.
        step: The number of the view in its visit. Every view after the first is a click.
        paint_ms: The time from the click to the Largest Contentful Paint.
        size_bytes: The IP packets that the browser has received since its previous view ended.
        has_image: Whether the previous page had named this page's main image.
    """

    link: str
    cache: str
    log: str
    visit: int
    step: int
    path: str
    paint_ms: float
    size_bytes: int
    has_image: bool


class Row(NamedTuple):
    """A figure of some views. `selects` is applied to the views behind the node."""

    title: str
    selects: Callable[[View], bool]
    read: Callable[[View], float] = lambda view: view.paint_ms


NAMED: Final = Row("Click whose image was named (ms)", lambda view: view.has_image)
CLICKS: Final = Row("All clicks (ms)", lambda view: view.step > 0)
BYTES: Final = Row(
    "Data per page view (kB)",
    lambda view: view.log != ENTRY_LOG,
    lambda view: view.size_bytes / 1e3,
)
EAGER_ENTRY: Final = Row(
    "First page with two preloads (ms)",
    lambda view: view.log == ENTRY_LOG and not view.path.startswith(LAZY_PREFIX),
)
LAZY_ENTRY: Final = Row(
    "First page with two preloads and a lazy main image (ms)",
    lambda view: view.log == ENTRY_LOG and view.path.startswith(LAZY_PREFIX),
)
ROWS: Final = (
    CLICKS,
    NAMED,
    Row("Other clicks (ms)", lambda view: view.step > 0 and not view.has_image),
    Row("First page of a visit (ms)", lambda view: view.step == 0 and view.log != ENTRY_LOG),
    EAGER_ENTRY,
    LAZY_ENTRY,
    BYTES,
)


def select(views: Sequence[View], link: Link, row: Row, cache: str = PRODUCT) -> list[View]:
    """Return a row's views behind one cache."""
    own = (view for view in views if view.link == link.name and view.cache == PRODUCT)
    selected = {(view.log, view.visit, view.step) for view in own if row.selects(view)}
    return [
        view
        for view in views
        if (view.link, view.cache) == (link.name, cache)
        and (view.log, view.visit, view.step) in selected
    ]


def list_means(views: Sequence[View], link: Link, row: Row, cache: str) -> list[float]:
    """Return a row's mean behind one cache, for each log that has such views."""
    selected = select(views, link, row, cache)
    logs = sorted({view.log for view in selected})
    return [mean(row.read(view) for view in selected if view.log == log) for log in logs]


def compare(views: Sequence[View], link: Link, row: Row, peer: str = PREFETCH) -> float:
    """Return the ratio of the node's figure to a peer's."""
    own, other = (mean(list_means(views, link, row, cache)) for cache in (PRODUCT, peer))
    return own / other


def _describe(link: Link) -> str:
    return f"{link.mbit_per_s} Mbit/s, {link.round_trip_ms} ms"


def _render_link(views: Sequence[View], link: Link) -> str:
    rows = [[_describe(link), "Views", *CACHE_TITLES, "Ratio to prefetch", "Range of the logs"]]
    for row in ROWS:
        if not (count := len(select(views, link, row))):
            continue
        means = [list_means(views, link, row, cache) for cache in CACHE_TITLES]
        ratios = [own / other for own, other in zip(means[0], means[1], strict=True)]
        cells = [row.title, str(count), *(f"{mean(each):,.0f}" for each in means)]
        spread = format_range(ratios) if len(ratios) > 1 else ""
        rows.append([*cells, f"{compare(views, link, row):.2f}", spread])
    return render_table(rows)


def _render_logs(views: Sequence[View]) -> str:
    rows = [["Log", "Link", "Clicks", "With a named image (%)", "Time, ratio", "Data, ratio"]]
    for log in sorted({view.log for view in views} - {ENTRY_LOG}):
        own = [view for view in views if view.log == log]
        for link in LINKS:
            if clicks := select(own, link, CLICKS):
                named_percent = 100 * mean(view.has_image for view in clicks)
                ratios = (f"{compare(own, link, row):.2f}" for row in (CLICKS, BYTES))
                rows.append([log, link.name, str(len(clicks)), f"{named_percent:.0f}", *ratios])
    if clicks := [view for link in LINKS for view in select(views, link, CLICKS)]:
        named_percent = 100 * mean(view.has_image for view in clicks)
        rows.append(["all", "both", str(len(clicks)), f"{named_percent:.0f}", "", ""])
    return render_table(rows, 2)


def render_tables(views: Sequence[View]) -> str:
    """Render a table for each link, and one that compares the logs with the hover prefetch."""
    return "\n\n".join([*(_render_link(views, link) for link in LINKS), _render_logs(views)])


def list_missed_targets(views: Sequence[View]) -> Iterator[str]:
    """Describe the ratios to the hover prefetch that exceed their limits."""
    for link in LINKS:
        limits = {NAMED: 0.5, CLICKS: link.click_ratio_max, BYTES: 1.25}
        for row, ratio_max in (limits | {EAGER_ENTRY: 1.03, LAZY_ENTRY: 1.03}).items():
            if not select(views, link, row):
                yield f"Missed on the {link.name} link: no views for {row.title}."
            elif (ratio := compare(views, link, row)) > ratio_max:
                yield f"Missed on the {link.name} link: {row.title} has a ratio of {ratio:.2f}."


def write_page(views: Sequence[View], caption: str, nginx_version: str) -> None:
    """Write the tables, the summary and the chart of the page."""
    write_section("clicks.md", "results", f"{render_tables(views)}\n\n{caption}")
    fast, slow = LINKS
    comparisons = []
    for title, link, row, peer in (
        ("Click, slow link: time to the main image (ms)", slow, CLICKS, PREFETCH),
        ("Click, fast link: time to the main image (ms)", fast, CLICKS, PREFETCH),
        ("Click, fast link: time to the main image (ms)", fast, CLICKS, PRERENDER),
        ("Predicted click, slow link: time to the main image (ms)", slow, NAMED, PREFETCH),
        ("Data per page view, slow link (kB)", slow, BYTES, PREFETCH),
    ):
        own, other = (list_means(views, link, row, cache) for cache in (PRODUCT, peer))
        name = peer.replace("nginx", f"nginx {nginx_version}")
        comparisons.append(Comparison(title, name, own, other))
    write_summary("clicks.md", comparisons)
    panels = {
        f"{row.title.removesuffix(' (ms)')}, {link.name} link": {
            cache: mean(list_means(views, link, row, cache)) for cache in CACHE_TITLES
        }
        for link in LINKS
        for row in (NAMED, CLICKS)
    }
    write_chart("clicks", "Mean time from a click to the Largest Contentful Paint, in ms", panels)
