"""Describes a watcher's state for the admin API."""

from __future__ import annotations

from itertools import islice
from math import inf
from time import monotonic
from typing import TYPE_CHECKING

from neuro.edge.parsing.sitemap_listing import SKIPPED_MAX
from neuro.engine.cache.key import url_of
from neuro.features.freshness.pages import State
from neuro.features.freshness.plan import CHECKS

if TYPE_CHECKING:
    from neuro.features.freshness.status import CheckState, SiteChecks, SkippedPage
    from neuro.features.freshness.watcher import SiteWatcher


def describe_site(watcher: SiteWatcher, node: int, wall_s: float) -> SiteChecks:
    """Return a site's state and counters as JSON data. `wall_s` is the Unix time."""
    plan, budget, sitemap = watcher.plan, watcher.queue.budget, watcher.sitemap
    offset_s = wall_s - monotonic()
    pages = plan.pages.by_key.values()
    unusable = [page for page in pages if page.problem and page.state != State.CACHED]
    # A redirect is no page, and its target counts instead.
    redirect_count = sum(plan.pages.follow_redirect(page.key) != page.key for page in unusable)
    unusable = [page for page in unusable if plan.pages.follow_redirect(page.key) == page.key]
    skipped: list[SkippedPage] = [
        {"url": _to_url(page.key), "reason": page.problem} for page in unusable[:SKIPPED_MAX]
    ]
    for url, reason in islice(sitemap.skipped if sitemap else (), SKIPPED_MAX - len(skipped)):
        skipped.append({"url": url, "reason": f"not fetched in advance ({reason})"})
    ignored_count = sitemap.skipped_count if sitemap else 0
    known_count = max(len(pages), len(plan.pages.entries)) - redirect_count + ignored_count
    probed_s = plan.probes.succeeded_s
    return {
        "site": watcher.site.rules.title,
        "watchers": [node],
        "state": _find_state(watcher),
        "pages": known_count,
        "cached": sum(page.state == State.CACHED for page in pages),
        "due": sum(map(plan.queue.count, CHECKS)) + plan.sweeps.remaining_count,
        "skipped": skipped,
        "skipped_count": len(unusable) + ignored_count,
        "probed_at": None if probed_s == -inf else round(probed_s + offset_s, 1),
        "probe_interval_s": round(plan.probes.interval_s, 1),
        "change_count": plan.change_count,
        "changes": [
            {
                "found_at": round(change.found_s + offset_s, 1),
                "evidence": change.evidence,
                "url": _to_url(change.key),
                "pages": change.page_count,
            }
            for change in reversed(plan.changes)
        ],
        "checks": budget.request_count,
        "origin_s": round(budget.spent_s, 3),
        "budget_s": round(max(0.0, budget.level_s)),
        "sitemap": sitemap.state if sitemap else "pending",
        "sitemap_detail": _explain_sitemap(watcher),
        "sitemap_pages": len(plan.pages.entries),
    }


def _find_state(watcher: SiteWatcher) -> CheckState:
    queue = watcher.queue
    if watcher.origin.load.failed_status is not None:
        return "paused"
    if monotonic() < watcher.plan.full_until_s:
        return "cache_full"
    if watcher.is_limited or any(
        queue.count(reason) and not queue.may_pay(reason) for reason in CHECKS
    ):
        return "out_of_budget"
    return "running"


def _explain_sitemap(watcher: SiteWatcher) -> str:
    if watcher.sitemap is None:
        return ""
    if watcher.plan.pages.is_partial:
        note = "It is too large to fetch, so only viewed, linked and changed pages are fetched."
        return f"{watcher.sitemap.detail} {note}"
    return watcher.sitemap.detail


def _to_url(key: bytes) -> str:
    return url_of(key).decode("latin-1")
