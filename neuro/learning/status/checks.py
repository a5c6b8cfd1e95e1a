"""The status of a site's background checks."""

from __future__ import annotations

from typing import Literal, TypedDict


class SiteChecks(TypedDict):
    """One node's background checks of one site. In a cluster, a node checks the keys it owns."""

    site: str
    state: Literal["running", "paused", "out_of_budget", "cache_full"]
    """`paused` means that the origin is slow, unreachable or has sent 429 or 503."""
    pages: int
    """Pages that this node keeps current."""
    due: int
    """Pages that wait for a check."""
    checks: int
    """Origin requests since the start, including those for the sitemap."""
    origin_s: float
    """Origin time that they took."""
    budget_s: float
    """Origin time that this node may still spend."""
    edits: int
    """Write requests and unexpected changes that have invalidated the site's pages."""
    edited_at: float | None
    """Unix time of the last one."""
    edit_delay_s: float | None
    """Time from an edit until all pages were checked or cleared, for the last one that ended."""
    sitemap: Literal[
        "pending", "found", "missing", "truncated", "invalid", "foreign", "unavailable"
    ]
    sitemap_detail: str
    sitemap_pages: int
