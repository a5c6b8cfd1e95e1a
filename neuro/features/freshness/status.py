"""The admin API's schemas for each site's page views and background checks, and the functions that
add up the reports of several nodes.
"""

from __future__ import annotations

from collections.abc import Iterable
from math import inf
from typing import Annotated, Literal, TypedDict, get_args

from neuro.telemetry.schemas.request_history import HistoryGap
from neuro.telemetry.site_metrics import SITES_MAX
from neuro.telemetry.stat_declarations import Counter, Gauge, Nested

CheckState = Literal["running", "paused", "out_of_budget", "cache_full"]
SitemapState = Literal[
    "pending", "found", "missing", "truncated", "invalid", "foreign", "unavailable"
]


class SiteChange(TypedDict):
    """An edit of a site that the node has detected with its background checks, which fetch pages
    from the origin to see whether they have changed.
    """

    found_at: Annotated[float, "Unix time"]
    evidence: Annotated[
        Literal["page", "assets", "sitemap"],
        "What differed first: a page's content, the front page's scripts or stylesheets, or the "
        "entries of the sitemap or the feed",
    ]
    url: Annotated[str, "The first page that was named or found changed; may be empty"]
    pages: Annotated[int, "Pages found changed or removed so far"]


class SkippedPage(TypedDict):
    """A page that a site lists, for example in its sitemap, but that is not in the cache, and the
    reason why.
    """

    url: str
    reason: str
    is_requested: Annotated[bool, "False for an entry of the sitemap that the checks ignore"]


class SiteChecks(TypedDict):
    """The state and the counters of one site's background checks, which are origin requests that
    keep the site's pages cached and detect changes.

    In each region, one node, the site's watcher, runs the checks. With several regions, the worst
    state is shown.
    """

    site: str
    watchers: Annotated[list[int], "The nodes that watch the origin, one in each region"]
    state: Annotated[
        CheckState,
        "`paused` means that the origin is unreachable, fails, is busy, or refuses the checks",
        Gauge(
            "site_checks_state",
            "1 for the current state of the background checks",
            by="state",
            read=lambda checks: {checks["state"]: 1},
        ),
    ]
    delay_s: Annotated[
        float | None,
        "Time in which a saved or visible change would now reach all pages; null without a limit",
        Gauge("site_checks_delay_seconds"),
    ]
    delay_reason: Annotated[str, "Why `delay_s` is more than a minute; otherwise empty"]
    delay_exception: Annotated[str, "Changes that may now take longer than `delay_s`; may be empty"]
    pages: Annotated[
        int,
        "Known pages: those that the site lists, and those that several clients have requested",
        Gauge("site_checks_pages"),
    ]
    cached: Annotated[
        int, "Known pages that were cached at their last check", Gauge("site_checks_cached_pages")
    ]
    due: Annotated[
        int, "Checks that wait to be sent; a page can have several", Gauge("site_checks_due")
    ]
    skipped: Annotated[list[SkippedPage], "Up to 20 listed pages that are not cached"]
    skipped_count: Annotated[int, "All listed pages that are not cached for a known reason"]
    probed_at: Annotated[
        float | None,
        "Unix time of the last successful probe of the origin",
        Gauge("site_checks_probed_timestamp_seconds"),
    ]
    probe_interval_s: Annotated[
        float,
        "Time between probes, which check the sitemap and the front page, unless the node has"
        " very many sites",
    ]
    change_count: Annotated[
        int, "Changes of the site that its watcher has found", Counter("site_changes")
    ]
    changes: Annotated[
        list[SiteChange], "The last 10 changes, newest first, including those of earlier watchers"
    ]
    checks: Annotated[
        int,
        "Background requests that were charged to the site's budget of origin time",
        Counter("site_checks"),
    ]
    origin_s: Annotated[
        float, "Origin time of the background requests", Counter("site_checks_origin_seconds")
    ]
    budget_s: Annotated[
        float, "Origin time that may still be spent", Gauge("site_checks_budget_seconds")
    ]
    sitemap: Annotated[
        SitemapState,
        Gauge(
            "site_sitemap_state",
            "1 for the current state of the sitemap",
            by="state",
            read=lambda checks: {checks["sitemap"]: 1},
        ),
    ]
    sitemap_detail: Annotated[str, "Explanation of the sitemap's state"]
    sitemap_pages: Annotated[int, "Pages that the sitemap lists"]


class SitePageViews(TypedDict):
    """Statistics on the views of one site's HTML pages since the nodes started: how many there
    were, how many did not wait for the origin, and how many got an outdated page.
    """

    site: str
    views: Annotated[
        int,
        "Anonymous views of HTML pages, cacheable or not, without crawlers and unused prefetches",
        Counter("site_page_views"),
    ]
    without_wait: Annotated[
        int, "Page views that did not wait for the origin", Counter("site_page_views_without_wait")
    ]
    crawler_views: Annotated[
        int, "Requests of crawlers and other bots for HTML pages", Counter("site_crawler_views")
    ]
    crawler_without_wait: Annotated[
        int,
        "Requests of crawlers for pages that did not wait for the origin",
        Counter("site_crawler_views_without_wait"),
    ]
    outdated: Annotated[
        float | None,
        "Estimated page views, also within the TTL, of a copy that had changed at the origin. Only "
        "sites with background checks or a staleness budget have a value",
        Counter("site_page_views_outdated"),
    ]
    checks: Annotated[SiteChecks | None, "Null without background checks", Nested(SiteChecks)]


class NodePageViews(TypedDict):
    """One node's statistics on the views of HTML pages, for each site."""

    sites: Annotated[
        list[SitePageViews],
        "Up to 100 sites, those with the most views first",
        Nested(SitePageViews, by="site", key="site"),
    ]


class PageViewReport(NodePageViews):
    """Each site's statistics on the views of HTML pages, added up over the cluster nodes that
    responded. `gaps` lists the nodes whose numbers are missing.
    """

    gaps: list[HistoryGap]


class SitemapPages(TypedDict):
    """The URLs to fetch in order to warm the cache for a whole site, taken from its sitemap."""

    urls: Annotated[list[str], "The front page, and up to 20,000 pages of the sitemap"]
    detail: Annotated[str, "The result of reading the sitemap"]


class WarmResult(TypedDict):
    """The result of a request to fetch one URL into the cache before any client needs it."""

    result: Annotated[
        Literal["fetched", "fresh", "uncacheable", "failed"], "`fresh`: it was in the cache already"
    ]
    reason: Annotated[str, "Why the URL is uncacheable or has failed; otherwise empty"]


def add_checks(first: SiteChecks, second: SiteChecks) -> SiteChecks:
    """Combine two regions' status reports of a site's background checks into one. Request counts
    and origin time are added up, and for states and delays, the worse value is shown.
    """
    both = first, second
    total = min(both, key=lambda each: each["cached"]).copy()
    worse = max(both, key=lambda each: get_args(SitemapState).index(each["sitemap"]))
    total["sitemap"] = worse["sitemap"]
    total["sitemap_detail"] = worse["sitemap_detail"]
    total["state"] = second["state"] if first["state"] == "running" else first["state"]
    slower = max(both, key=lambda each: inf if each["delay_s"] is None else each["delay_s"])
    total["delay_s"] = slower["delay_s"]
    total["delay_reason"] = slower["delay_reason"]
    total["delay_exception"] = first["delay_exception"] or second["delay_exception"]
    total["probed_at"] = min(first["probed_at"] or 0, second["probed_at"] or 0) or None
    changes = (each["changes"] for each in both)
    total["changes"] = max(changes, key=lambda each: each[0]["found_at"] if each else 0)
    total["change_count"] = max(first["change_count"], second["change_count"])
    total["watchers"] = first["watchers"] + second["watchers"]
    for count in ("due", "checks"):
        total[count] = first[count] + second[count]
    for duration in ("origin_s", "budget_s"):
        total[duration] = first[duration] + second[duration]
    return total


def sum_by_site(rows: Iterable[SitePageViews]) -> list[SitePageViews]:
    """Add up the nodes' page view statistics for each site, and return those of the `SITES_MAX`
    most viewed sites.
    """
    sites: dict[str, SitePageViews] = {}
    for row in rows:
        if (total := sites.get(row["site"])) is None:
            sites[row["site"]] = row.copy()
            continue
        total["views"] += row["views"]
        total["without_wait"] += row["without_wait"]
        total["crawler_views"] += row["crawler_views"]
        total["crawler_without_wait"] += row["crawler_without_wait"]
        if row["outdated"] is not None:
            total["outdated"] = round((total["outdated"] or 0) + row["outdated"], 2)
        if (checks := row["checks"]) is not None:
            total["checks"] = add_checks(total["checks"], checks) if total["checks"] else checks
    return sorted(sites.values(), key=lambda row: -row["views"])[:SITES_MAX]
