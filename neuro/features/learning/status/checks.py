"""The status of a site's background checks."""

from __future__ import annotations

from typing import Annotated, Literal, get_args

from typing_extensions import TypedDict

from neuro.telemetry.stat_declarations import Counter, Gauge

CheckState = Literal["running", "paused", "out_of_budget", "cache_full"]
SitemapState = Literal[
    "pending", "found", "missing", "truncated", "invalid", "foreign", "unavailable"
]


class SiteChecks(TypedDict):
    """The background checks of one site. In a cluster, each node checks the keys that it owns."""

    site: str
    state: Annotated[
        CheckState,
        "`paused` means that the origin is slow, unreachable or has sent 429 or 503",
        Gauge(
            "site_checks_state",
            "1 for the current state of the background checks",
            by="state",
            read=lambda checks: {checks["state"]: 1},
        ),
    ]
    pages: Annotated[int, "Pages that background checks keep current", Gauge("site_checks_pages")]
    due: Annotated[int, "Pages that wait for a check", Gauge("site_checks_due")]
    checks: Annotated[
        int,
        "Origin requests of background checks, including those for the sitemap",
        Counter("site_checks"),
    ]
    origin_s: Annotated[
        float, "Origin time spent on background checks", Counter("site_checks_origin_seconds")
    ]
    budget_s: Annotated[
        float, "Origin time that checks may still spend", Gauge("site_checks_budget_seconds")
    ]
    edits: Annotated[
        int,
        "Write requests and unexpected changes that have invalidated the site's pages",
        Counter("site_edits"),
    ]
    edited_at: Annotated[float | None, "Unix time of the last edit"]
    edit_delay_s: Annotated[
        float | None,
        "Time from an edit until all pages were checked or cleared, for the last one that ended",
        Gauge("site_edit_delay_seconds"),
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


def add_checks(first: SiteChecks, second: SiteChecks) -> SiteChecks:
    """Combine two nodes' checks of a site. A problem and the longer delay take precedence."""
    both = first, second
    total = max(both, key=lambda each: get_args(SitemapState).index(each["sitemap"])).copy()
    total["state"] = second["state"] if first["state"] == "running" else first["state"]
    total["edits"] = max(first["edits"], second["edits"])  # Each node learns of every edit.
    for count in ("pages", "due", "checks"):
        total[count] = first[count] + second[count]
    for duration in ("origin_s", "budget_s"):
        total[duration] = first[duration] + second[duration]
    for time in ("edited_at", "edit_delay_s"):
        known = [value for value in (first[time], second[time]) if value is not None]
        total[time] = max(known, default=None)
    return total
