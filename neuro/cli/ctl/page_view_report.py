"""The part of `neurocache ctl predict status` about each site's page views and checks."""

from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from neuro.features.freshness.status import PageViewReport, SiteChecks

_SHOWN_MAX: Final = 20


def describe(report: "PageViewReport") -> Iterator[str]:
    """Format the most viewed sites as lines of text."""
    yield "people's page views, on all nodes" + ("" if report["sites"] else ": none so far")
    for row in report["sites"][:_SHOWN_MAX]:
        views, outdated = row["views"], row["outdated"]
        share = f", {row['without_wait'] / views:.1%} without a wait" if views else ""
        yield f"  site {row['site']}: {_count(views, 'view')}{share}"
        if outdated is None:
            yield "    outdated: not measured without background checks or a staleness budget"
        elif views:
            yield f"    outdated, estimated: {outdated:,.1f} ({outdated / views:.2%})"
        if row["checks"] is not None:
            yield from _describe_checks(row["checks"])
    if len(report["sites"]) > _SHOWN_MAX:
        yield "  `-o json` lists more sites"
    for gap in report["gaps"]:
        yield f"  node {gap['node']} is missing: {gap['error']}"


def _describe_checks(checks: "SiteChecks") -> Iterator[str]:
    state, delay_s = checks["state"].replace("_", " "), checks["edit_delay_s"]
    pages = _count(checks["pages"], "page")
    yield f"    background checks: {state}, {pages}, {checks['due']:,} due"
    yield (
        f"    origin time: {checks['origin_s']:,.1f} s in {_count(checks['checks'], 'request')}, "
        f"{max(0, checks['budget_s']):,.0f} s left"
    )
    delay = "" if delay_s is None else f"; pages were current {delay_s:,.1f} s after the last one"
    yield f"    edits: {checks['edits']:,}{delay}"
    yield f"    sitemap: {checks['sitemap']}. {checks['sitemap_detail']}".rstrip()


def _count(number: int, noun: str) -> str:
    return f"{number:,} {noun}{'' if number == 1 else 's'}"
