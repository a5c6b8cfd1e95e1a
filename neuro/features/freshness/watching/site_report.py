"""Builds the admin API's status of a site's background checks, such as how long an edit would now
take to reach visitors.
"""

from __future__ import annotations

from itertools import islice
from math import ceil, inf
from time import monotonic
from typing import TYPE_CHECKING, Final

from neuro.edge.parsing.sitemap_listing import SKIPPED_MAX
from neuro.engine.cache.key import url_of
from neuro.features.freshness.rules.pages import State
from neuro.features.freshness.rules.plan import CHECKS
from neuro.features.freshness.rules.sweeps import SETTLE_S, SHORT_SWEEP_S
from neuro.features.freshness.sending.accounts import Cause
from neuro.features.freshness.sending.queue import OPTIONAL

if TYPE_CHECKING:
    from neuro.features.freshness.status import CheckState, SiteChecks, SkippedPage
    from neuro.features.freshness.watching.watcher import SiteWatcher
    from neuro.telemetry.schemas.page_checks import PageCheck

PROMISED_S: Final = 60
REPLACEMENT_S: Final = 5.0
"""The margin that is added to the estimate of how long an edit takes to reach all cached pages. It
covers the polls of the sitemap in between, and the messages to other nodes.
"""
FAILED_PROBES_MIN: Final = 2
"""The number of consecutive failed polls of the sitemap and the front page from which the status
reports a failing origin. A single poll can fail just because of a concurrent purge.
"""
COUNTER_SHOWN_S: Final = 3_600.0
"""After the background checks have seen a number in a page that changes like a counter, the status
warns for this long that edited numbers, such as prices, may appear late.
"""
_CHANGE_CAUSES: Final = (Cause.SAVE, Cause.SITEMAP, Cause.PAGE)
_NECESSARY: Final = tuple(reason for reason in CHECKS if reason not in OPTIONAL)


def describe_site(watcher: SiteWatcher, node: int, wall_s: float) -> SiteChecks:
    """Return the state and the counters of a site's background checks for the admin API. `wall_s`
    is the current Unix time.
    """
    plan, budget, sitemap = watcher.plan, watcher.queue.budget, watcher.sitemap
    offset_s = wall_s - monotonic()
    pages = plan.pages.by_key.values()
    unusable = [page for page in pages if page.problem and page.state != State.CACHED]
    # A URL that redirects is not counted as a page, because its target is.
    redirect_count = sum(plan.pages.follow_redirect(page.key) != page.key for page in unusable)
    unusable = [page for page in unusable if plan.pages.follow_redirect(page.key) == page.key]
    skipped: list[SkippedPage] = [
        {"url": _to_url(page.key), "reason": page.problem, "is_requested": True}
        for page in unusable[:SKIPPED_MAX]
    ]
    for url, reason in islice(sitemap.skipped if sitemap else (), SKIPPED_MAX - len(skipped)):
        text = f"not fetched in advance ({reason})"
        skipped.append({"url": url, "reason": text, "is_requested": False})
    ignored_count = sitemap.skipped_count if sitemap else 0
    known_count = max(len(pages), len(plan.pages.entries)) - redirect_count + ignored_count
    probed_s = plan.probes.succeeded_s
    delay_s, delay_reason = _estimate_delay(watcher)
    return {
        "site": watcher.site.rules.title,
        "watchers": [node],
        "state": _find_state(watcher),
        "delay_s": delay_s,
        "delay_reason": delay_reason,
        "delay_exception": _find_exception(watcher),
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
                "found_at": round(change.found_at, 1),
                "evidence": change.evidence,
                "url": _to_url(change.key),
                "pages": change.page_count,
            }
            for change in reversed(watcher.list_changes())
        ],
        "checks": budget.request_count,
        "origin_s": round(budget.spent_s, 3),
        "budget_s": round(max(0.0, budget.level_s)),
        "sitemap": sitemap.state if sitemap else "pending",
        "sitemap_detail": _explain_sitemap(watcher),
        "sitemap_pages": len(plan.pages.entries),
    }


def describe_check(watcher: SiteWatcher, key: bytes, node: int, wall_s: float) -> PageCheck:
    """Return when a page was last checked for changes and when it is due next, for `ctl explain`.
    `wall_s` is the current Unix time.
    """
    plan, now_s = watcher.plan, monotonic()
    page = plan.pages.by_key.get(key)
    checked_s, due_s = -inf, inf
    if page is not None:
        checked_s = page.checked_s
        due_s = max(now_s, plan.find_check_s(page, now_s))
    return {
        "watcher": node,
        "is_checked": page is not None,
        "checked_at": None if checked_s == -inf else round(checked_s - now_s + wall_s, 1),
        "due_at": None if due_s == inf else round(due_s - now_s + wall_s, 1),
        "problem": "" if page is None else page.problem,
    }


def _estimate_delay(watcher: SiteWatcher) -> tuple[float | None, str]:
    """Estimate the seconds until an edit of the site would reach all of its cached pages, or None
    if no limit can be given. Also returns the reason, unless the estimate is at most a minute.
    """
    if obstacle := _find_obstacle(watcher):
        return None, obstacle
    probes, sweeps, delays = watcher.plan.probes, watcher.plan.sweeps, watcher.find_delays()
    sweep_s = watcher.plan.pages.sweep_s + delays.shared_s
    probe_s = probes.interval_s + probes.duration_s
    gap_s = max(map(sweeps.get_gap_s, _CHANGE_CAUSES))
    # A longer sweep may share its turns with the next one, with probes and with viewed pages.
    shared_s = 2 * max(0.0, sweep_s - SHORT_SWEEP_S)
    delay_s = ceil(max(probe_s, gap_s, SETTLE_S) + sweep_s + shared_s + REPLACEMENT_S)
    if delays.files_s:  # The first list after that time has the new cutoff.
        files_s = ceil(delays.files_s + probe_s + REPLACEMENT_S)
        if files_s > max(delay_s, PROMISED_S):
            return files_s, "the site changes too often to revalidate all of its files each time"
    if delay_s <= PROMISED_S:
        return delay_s, ""
    if gap_s > max(probe_s, SETTLE_S):
        return delay_s, "sweeps are rarer amid constant writes that change nothing"
    if sweep_s > SHORT_SWEEP_S and delays.shared_s:
        return delay_s, f"a sweep of this and related sites on its server takes {sweep_s:,.0f} s"
    if sweep_s > SHORT_SWEEP_S:
        return delay_s, f"a sweep of all pages takes {sweep_s:,.0f} s"
    return delay_s, "the origin is too slow for more frequent probes"


def _find_exception(watcher: SiteWatcher) -> str:
    """Return the status text that warns that an edited number, such as a price, may be mistaken for
    a counter and appear late. It is empty unless the site's pages have recently had a counter.
    """
    if monotonic() - watcher.plan.counter_seen_s > COUNTER_SHOWN_S:
        return ""
    return (
        "a new price or other number that is not saved through a node, because the site has "
        "numbers that change repeatedly, like a counter; such pages keep their TTL"
    )


def _find_obstacle(watcher: SiteWatcher) -> str:
    """Return the reason why the background checks cannot guarantee any time within which an edit
    appears, such as a failing origin. It is empty if they can.
    """
    plan, sitemap = watcher.plan, watcher.sitemap
    state = _find_state(watcher)
    if state == "paused" or plan.probes.failure_count >= FAILED_PROBES_MIN:
        return "the origin fails or refuses the checks"
    if sitemap is None:
        return "the site has not been probed yet"
    if state == "out_of_budget":
        return "the budget of origin time is spent"
    if plan.pages.is_partial:
        return "the site is too large for sweeps of all pages"
    if not all(map(plan.sweeps.is_affordable, _CHANGE_CAUSES)):
        return "the budget allows sweeps of only the most visited and the changed pages"
    if sitemap.has_unread_dates:
        return "the files of the sitemap are too slow or too many to be read at each probe"
    if state == "cache_full" and plan.pages.front is None:
        return "the cache is too full to keep the front page for comparisons"
    return ""


def _find_state(watcher: SiteWatcher) -> CheckState:
    queue = watcher.queue
    if watcher.host.pause.failed_status is not None:
        return "paused"
    if monotonic() < watcher.plan.full_until_s:
        return "cache_full"
    is_spent = any(watcher.plan.accounts.find_level_s(each) <= 0 for each in _CHANGE_CAUSES)
    if (
        is_spent
        or watcher.is_limited
        or any(queue.count(reason) and not queue.may_pay(reason) for reason in _NECESSARY)
    ):
        return "out_of_budget"
    return "running"


def _explain_sitemap(watcher: SiteWatcher) -> str:
    if watcher.lacks_host:
        return "The checks wait for the first visitor, because the site names no host."
    if watcher.sitemap is None:
        return ""
    if watcher.plan.pages.is_partial:
        note = "It is too large to fetch, so only viewed, linked and changed pages are fetched."
        return f"{watcher.sitemap.detail} {note}"
    return watcher.sitemap.detail


def _to_url(key: bytes) -> str:
    return url_of(key).decode("latin-1")
