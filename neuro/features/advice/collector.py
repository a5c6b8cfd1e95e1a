"""A node's recent samples of uncached responses, and the cookies that its origins set.

The collector has no timer and no file. It works only when a sample arrives or a report is read.
"""

from __future__ import annotations

import asyncio
from collections import Counter, deque
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Final, NamedTuple

from neuro.abi import calls, topics
from neuro.features.advice.evidence import Evidence
from neuro.features.advice.findings import describe_removed_cookie
from neuro.features.advice.fixes import find_configured_cookies, find_site_veto
from neuro.features.advice.recipe_trial import try_recipes
from neuro.features.advice.samples import Sample, compare_samples, interpret_sample
from neuro.telemetry.site_metrics import HITS

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Mapping

    from neuro.abi.records import AdviceSample, OriginCookie
    from neuro.edge.sites.site import Site
    from neuro.edge.sites.site_table import SiteTable
    from neuro.engine.queries import Queries, Query
    from neuro.telemetry.site_metrics import SiteCounts
    from neuro.util.clock import Clock

SITE_SAMPLES_MAX: Final = 768
"""Holds the engine's first burst for a site, or about 2 hours of a busy one."""
SAMPLES_MAX: Final = 4_096
"""About 4 MiB. Beyond it, the site with the least recent sample is dropped."""
SAMPLE_AGE_S_MAX: Final = 86_400
ORIGIN_COOKIES_MAX: Final = 64
"""Names per site. While the table is full, no cookie is offered for removal."""
ORIGIN_COOKIE_AGE_S_MAX: Final = 30 * 86_400
_NAME_BYTES_MAX: Final = 100
_ORIGIN_CAUSES: Final = ("private", "set-cookie", "no-ttl")
"""The causes that end when the origin changes its headers."""


class _Entry(NamedTuple):
    time_s: int
    sample: Sample
    hits: Counter[str]
    """The site's hits by kind, from the node's start until this sample."""


@dataclass(slots=True)
class _Window:
    """The samples under one configuration of a site."""

    site: Site
    authority: bytes
    entries: deque[_Entry] = field(default_factory=deque)
    removed_cookies: set[str] = field(default_factory=set)

    def trim(self, now_s: int) -> None:
        entries = self.entries
        while entries and (
            len(entries) > SITE_SAMPLES_MAX or now_s - entries[0].time_s > SAMPLE_AGE_S_MAX
        ):
            entries.popleft()


class AdviceCollector:
    """This node's part of the evidence for the caching advice."""

    def __init__(
        self,
        queries: Queries,
        get_sites: Callable[[], SiteTable],
        read_site_counts: Callable[[], SiteCounts],
        has_copy: Callable[[bytes], bool],
        clock: Clock,
        *,
        excluded_urls: tuple[str, ...],
    ) -> None:
        self._excluded_urls = excluded_urls
        self._get_sites = get_sites
        self._read_site_counts = read_site_counts
        self._has_copy = has_copy
        self._clock = clock
        self._windows: dict[str, _Window] = {}
        self._origin_cookies: dict[str, dict[str, int]] = {}
        """By site, when the origin last set each cookie. This outlives changes of the site."""
        queries.register(topics.ADVICE_SAMPLE, self._add_sample)
        queries.register(topics.ORIGIN_COOKIE, self._add_origin_cookie)

    def list_warnings(self) -> Iterator[str]:
        """Yield the text of each of this node's alerts."""
        self._refresh()
        for title, window in self._windows.items():
            for name in sorted(window.removed_cookies):
                yield describe_removed_cookie(title, name)

    async def query(self, site: str) -> dict[str, Evidence]:
        """Return the evidence by site name: for one site, or for all if `site` is empty."""
        self._refresh()
        snapshots = {
            title: self._take_snapshot(title)
            for title in self._windows.keys() | self._origin_cookies.keys()
            if site in ("", title)
        }
        sites = {title: window.site for title, window in self._windows.items()}
        return await asyncio.to_thread(_evaluate_samples, snapshots, sites, self._clock.wall_s())

    def _take_snapshot(self, title: str) -> tuple[Evidence, list[Sample]]:
        """Copy a site's state, so that another thread can compare its samples."""
        names = list(self._expire_origin_cookies(title))
        evidence = Evidence(origin_cookies=names, has_more_cookies=len(names) >= ORIGIN_COOKIES_MAX)
        if (window := self._windows.get(title)) is None:
            return evidence, []
        site = window.site
        samples = [self._mark_resolved(entry.sample) for entry in window.entries]
        sent = {name for sample in samples for name in sample.observation.cookies}
        if samples:
            oldest = window.entries[0]
            evidence.hits = dict(self._count_hits(title) - oldest.hits)
            evidence.period_s = self._now_s() - oldest.time_s
        evidence.configured_cookies = find_configured_cookies(site.rules, sent)
        evidence.removed_cookies = sorted(window.removed_cookies)
        evidence.veto = find_site_veto(site.rules.config, site.policy)
        return evidence, samples

    def _now_s(self) -> int:
        return self._clock.monotonic_ms() // 1_000

    def _open_window(self, site: Site, authority: bytes) -> _Window:
        window = self._windows.pop(site.rules.title, None)
        if window is None or not _is_current(window, site):
            window = _Window(site, authority)
        self._windows[site.rules.title] = window
        return window

    def _add_sample(self, query: Query[AdviceSample]) -> None:
        event, now_s = query.request, self._now_s()
        if (site := self._get_sites().find(event.authority)) is None:
            return
        if site.rules.config.serves_dashboard:  # It is never cached.
            return
        sample = interpret_sample(event, query.payload, site.rules.config, self._excluded_urls)
        window = self._open_window(site, event.authority)
        window.entries.append(_Entry(now_s, sample, self._count_hits(site.rules.title)))
        window.trim(now_s)
        if sum(len(kept.entries) for kept in self._windows.values()) > SAMPLES_MAX:
            del self._windows[next(title for title, kept in self._windows.items() if kept.entries)]

    def _add_origin_cookie(self, query: Query[OriginCookie]) -> None:
        authority = query.request.authority
        if (site := self._get_sites().find(authority)) is None:
            return
        encoded, is_http_only = query.payload.name, query.payload.is_http_only
        name, rules = encoded.strip()[:_NAME_BYTES_MAX].decode("latin-1"), site.rules
        if is_http_only and any(
            name in rule.remove_cookies and rule.covers_cacheable_requests
            for rule in rules.config.request_headers
        ):
            self._open_window(site, authority).removed_cookies.add(name)
        # Such a name is never offered for removal, and often has a random suffix.
        if not calls.may_be_credential(encoded):
            known = self._origin_cookies[rules.title] = self._expire_origin_cookies(rules.title)
            if name in known or len(known) < ORIGIN_COOKIES_MAX:
                known[name] = self._now_s()

    def _expire_origin_cookies(self, title: str) -> dict[str, int]:
        oldest_s, known = self._now_s() - ORIGIN_COOKIE_AGE_S_MAX, self._origin_cookies.get(title)
        return {name: time_s for name, time_s in (known or {}).items() if time_s > oldest_s}

    def _refresh(self) -> None:
        """Drop what has expired or belongs to an earlier site."""
        sites = self._get_sites()
        for title in self._origin_cookies.keys() - sites.titles:
            del self._origin_cookies[title]
        for title, window in list(self._windows.items()):
            window.trim(self._now_s())
            is_empty = not (window.entries or window.removed_cookies)
            if is_empty or not _is_current(window, sites.find(window.authority)):
                del self._windows[title]

    def _count_hits(self, title: str) -> Counter[str]:
        """Return a site's hits since startup. All that are not page views count as assets."""
        counts = self._read_site_counts()
        views, row = counts.read_page_views(title), counts.rows.get(title)
        pages = views.without_wait + views.crawler_without_wait
        hits = counts.read(row)[HITS] if row else 0
        return Counter(pages=pages, assets=max(0, hits - pages))

    def _mark_resolved(self, sample: Sample) -> Sample:
        """Mark a sample if the origin has since made its URL cacheable."""
        observation = sample.observation
        if observation.cause in _ORIGIN_CAUSES and sample.url and self._has_copy(sample.url):
            return sample._replace(observation=replace(observation, is_resolved=True))
        return sample


def _evaluate_samples(
    snapshots: Mapping[str, tuple[Evidence, list[Sample]]], sites: Mapping[str, Site], now_s: int
) -> dict[str, Evidence]:
    reply = {}
    for title, (evidence, samples) in snapshots.items():
        if samples:
            evidence.observations = list(compare_samples(try_recipes(sites[title], samples, now_s)))
        reply[title] = evidence
    return reply


def _is_current(window: _Window, site: Site | None) -> bool:
    if (
        site is not None
        and site is not window.site
        and site.rules.config == window.site.rules.config
    ):
        window.site = site
    return site is window.site
