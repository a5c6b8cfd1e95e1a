"""The output of `neurocache ctl site status`: each site's page views and checks."""

from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

from neuro.util.units import format_count

if TYPE_CHECKING:
    from neuro.features.advice.status import SiteBypass
    from neuro.features.freshness.status import PageViewReport, SiteChecks

_SHOWN_MAX: Final = 20
_DETAILS_MAX: Final = 3
_EVIDENCE: Final = {
    "page": "a page's content",
    "assets": "the front page's scripts or stylesheets",
    "sitemap": "the sitemap",
}


def describe(report: PageViewReport, now_s: float) -> Iterator[str]:
    """Format the most viewed sites as lines of text. `now_s` is the Unix time."""
    yield "anonymous page views, on all nodes" + ("" if report["sites"] else ": none so far")
    for row in report["sites"][:_SHOWN_MAX]:
        views, outdated = row["views"], row["outdated"]
        yield f"  site {row['site']}: {_describe_views(views, row['without_wait'])}"
        if crawler_views := row["crawler_views"]:
            yield f"    crawlers: {_describe_views(crawler_views, row['crawler_without_wait'])}"
        if outdated is None:
            yield "    outdated: not measured without background checks or a staleness budget"
        elif views:
            yield f"    outdated, estimated: {outdated:,.1f} ({outdated / views:.2%})"
        if (checks := row["checks"]) is not None:
            yield from _describe_checks(checks, now_s)
            yield from _describe_changes(checks, now_s)
            yield from _describe_skipped(checks)
        else:
            yield "    background checks: off, or their node is missing"
    if len(report["sites"]) > _SHOWN_MAX:
        yield "  `-o json` lists more sites"
    for gap in report["gaps"]:
        yield f"  node {gap['node']} is missing: {gap['error']}"


def describe_bypasses(bypasses: list[SiteBypass]) -> Iterator[str]:
    """Format the page requests that are missing from the anonymous views."""
    if bypasses:
        yield "page requests with credentials"
    for bypass in bypasses[:_SHOWN_MAX]:
        yield f"  site {bypass['site']}: {bypass['text']}"


def _describe_views(views: int, without_wait: int) -> str:
    share = f", {without_wait / views:.1%} without a wait" if views else ""
    return format_count(views, "view") + share


def _describe_checks(checks: SiteChecks, now_s: float) -> Iterator[str]:
    state = checks["state"].replace("_", " ")
    cached = f"{checks['cached']:,} of {format_count(checks['pages'], 'page')} cached"
    yield f"    background checks: {state}, {cached}, {format_count(checks['due'], 'check')} due"
    yield f"    {_describe_delay(checks)}"
    if exception := checks["delay_exception"]:
        yield f"    may take longer: {exception}"
    if (probed_at := checks["probed_at"]) is None:
        yield "    last probe: none has succeeded"
    else:
        nodes = " and ".join(f"node {node}" for node in checks["watchers"])
        interval = f"every {checks['probe_interval_s']:,.0f} s"
        yield f"    last probe: {_describe_age(now_s - probed_at)}, by {nodes}, {interval}"
    yield (
        f"    origin time: {checks['origin_s']:,.1f} s "
        f"in {format_count(checks['checks'], 'request')}, "
        f"{max(0, checks['budget_s']):,.0f} s left"
    )
    yield f"    sitemap: {checks['sitemap']}. {checks['sitemap_detail']}".rstrip()


def _describe_delay(checks: SiteChecks) -> str:
    delay_s, reason = checks["delay_s"], checks["delay_reason"]
    limit = "in no fixed time" if delay_s is None else f"within {delay_s:,.0f} s"
    return f"a change appears {limit}" + (f": {reason}" if reason else "")


def _describe_changes(checks: SiteChecks, now_s: float) -> Iterator[str]:
    # The count starts again with each watcher, but the list does not.
    yield f"    changes found: {max(checks['change_count'], len(checks['changes'])):,}"
    for change in checks["changes"][:_DETAILS_MAX]:
        age = _describe_age(now_s - change["found_at"])
        count = change["pages"]
        pages = format_count(count, "page") if count else "no changed page so far"
        url = f": {change['url']}" if change["url"] else ""
        yield f"      {age}: {pages}, shown by {_EVIDENCE[change['evidence']]}{url}"


def _describe_skipped(checks: SiteChecks) -> Iterator[str]:
    if not (count := checks["skipped_count"]):
        return
    more = "; `-o json` lists up to 20" if count > _DETAILS_MAX else ""
    yield f"    listed pages that are not cached: {count:,}{more}"
    for page in checks["skipped"][:_DETAILS_MAX]:
        yield f"      {page['url']}: {page['reason']}"


def _describe_age(age_s: float) -> str:
    if age_s < 2 * 60:
        return f"{max(0, age_s):.0f} s ago"
    return f"{age_s / 60:.0f} min ago" if age_s < 2 * 3_600 else f"{age_s / 3_600:,.0f} h ago"
