"""Response counts of the sites that a revision changes, for the canary comparison.

Counting each changed site separately keeps a scanner or a busy healthy site from hiding a broken
one, and keeps errors of an unchanged site from being blamed on the revision.
"""

from __future__ import annotations

import heapq
from collections import deque
from dataclasses import replace
from operator import sub
from typing import TYPE_CHECKING, Final

from neuro.edge.sites.host_routing import ENGINE_ROWS_MAX
from neuro.features.rollout.canary_cache_isolation import diff_sites_by_host
from neuro.features.rollout.state_machine import ALL_CHANGED, SiteCanaryCounts, SiteResponseCounts
from neuro.telemetry.site_metrics import STATUS_2XX

if TYPE_CHECKING:
    from collections.abc import Callable, Collection

    from neuro.engine.settings import EdgeSettings
    from neuro.telemetry.site_metrics import SiteCounts

SITES_MAX: Final = 32
"""Sites in one report, which goes through the Raft log every second. The rest are only summed."""
READING_INTERVAL_S: Final = 30.0
READINGS_KEPT: Final = 3
"""So the baseline covers the last 60 to 90 s. One reading takes up to 2 MiB."""
_NO_SITE: Final = ""
"""Title under which the engine counts requests for unknown hosts."""


def find_changed_site_names(old: EdgeSettings, new: EdgeSettings) -> frozenset[str] | None:
    """Return the names of the sites whose responses a configuration change can affect.

    Returns None, meaning all sites, if a node-wide setting changed or if no single site did.
    """
    if replace(old, sites=()) != replace(new, sites=()):
        return None
    pairs = diff_sites_by_host(old, new).values()
    titles = {site.title for pair in pairs for site in pair if site is not None}
    if any(before is None or after is None for before, after in pairs):
        # Requests for an added or removed host move from or to a wildcard site, or no site.
        wildcards = (site for site in new.sites if any("*" in host for host in site.hosts or "*"))
        titles |= {_NO_SITE, *(site.title for site in wildcards)}
    return frozenset(titles) or None


def _count_responses(counts: SiteCounts, title: str) -> SiteResponseCounts:
    """Return the responses of one site since the node started."""
    row = counts.rows.get(title)
    if row is None:
        return SiteResponseCounts()
    ok, redirects, client_errors, server_errors = counts.read(row)[STATUS_2XX:][:4]
    failures = client_errors + server_errors
    return SiteResponseCounts(ok + redirects + failures, failures, server_errors)


def _count_between(
    earlier: SiteCounts, later: SiteCounts, titles: Collection[str] | None
) -> dict[str, SiteResponseCounts]:
    """Return the responses between two readings, for the sites that had any."""
    found = {}
    for title in later.rows if titles is None else titles:
        now, then = _count_responses(later, title), _count_responses(earlier, title)
        if now.requests > then.requests:
            found[title] = SiteResponseCounts(
                *(max(0, each) for each in map(sub, now, then, strict=True))
            )
    return found


class SiteSampler:
    """Counter of one node's responses per site, before and during a canary phase.

    It covers the sites that the new configuration changes. The counts from before are the baseline
    against which the canary's error rate is compared.
    """

    def __init__(self, read_site_counts: Callable[[], SiteCounts]) -> None:
        self._read = read_site_counts
        self._history: deque[SiteCounts] = deque(maxlen=READINGS_KEPT)
        self._reading_due_s = 0.0
        self._titles: frozenset[str] | None = None
        self._before: dict[str, SiteResponseCounts] = {}
        self._start: SiteCounts | None = None

    def tick(self, now_s: float) -> None:
        """Take a snapshot of the per-site response counters if `READING_INTERVAL_S` has passed.

        Call this regularly. The oldest retained snapshot is the start of the baseline period.
        """
        if now_s >= self._reading_due_s:
            self._reading_due_s = now_s + READING_INTERVAL_S
            self._history.append(self._read())

    def reset_baseline(self) -> None:
        """Restart the baseline period now, discarding the earlier response counts.

        Otherwise the errors of a rolled-back configuration would raise the baseline error rate, and
        hide the errors of the next one.
        """
        self._history.clear()
        self._history.append(self._read())

    def select(self, titles: frozenset[str] | None) -> None:
        """Choose the sites to measure, and record their recent response counts as the baseline.

        Args:
            titles: Site names, or None for all sites.
        """
        reading = self._read()
        if titles is not None and len(reading.rows) >= ENGINE_ROWS_MAX:
            titles |= {_NO_SITE}  # The engine counts all further sites there.
        self._titles = titles
        self._before = _count_between(self._history[0], reading, titles) if self._history else {}

    def start(self) -> None:
        """Start counting the responses of the canary phase from now."""
        self._start = self._read()

    def sample(self, down_sites: Collection[str] = ()) -> tuple[SiteCanaryCounts, ...]:
        """Return response counts from before and during the canary phase, per selected site.

        Only the `SITES_MAX` sites with the most errors are listed. A last item holds the sum of all
        selected sites. The errors of `down_sites` are not caused by the revision, and are omitted.
        """
        during = _count_between(self._start, self._read(), self._titles) if self._start else {}
        during = {title: each for title, each in during.items() if title not in down_sites}
        named = (title for title in during if title != _NO_SITE)
        worst = heapq.nlargest(SITES_MAX, named, key=lambda title: during[title][::-1])
        return (
            *(
                SiteCanaryCounts(
                    title, self._before.get(title, SiteResponseCounts()), during[title]
                )
                for title in worst
            ),
            SiteCanaryCounts(
                ALL_CHANGED,
                SiteResponseCounts.total(self._before.values()),
                SiteResponseCounts.total(during.values()),
            ),
        )
