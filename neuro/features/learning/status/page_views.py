"""Schemas for the page views of each site, and their sums over the members of a cluster."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Annotated, Final

from typing_extensions import TypedDict

from neuro.features.learning.status.checks import SiteChecks, add_checks
from neuro.telemetry.schemas.request_history import HistoryGap
from neuro.telemetry.stat_declarations import Counter, Nested

REPORTED_SITES_MAX: Final = 200


class SitePageViews(TypedDict):
    """What people have experienced on one site since the nodes started."""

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
    """The page views of one node."""

    sites: Annotated[
        list[SitePageViews],
        "Up to 200 sites, those with the most views first",
        Nested(SitePageViews, by="site", key="site"),
    ]


class PageViewReport(NodePageViews):
    """The page views of the members that respond."""

    gaps: list[HistoryGap]


def sum_by_site(rows: Iterable[SitePageViews]) -> list[SitePageViews]:
    """Add up the rows of each site, and return the `REPORTED_SITES_MAX` most viewed sites."""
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
    return sorted(sites.values(), key=lambda row: -row["views"])[:REPORTED_SITES_MAX]
