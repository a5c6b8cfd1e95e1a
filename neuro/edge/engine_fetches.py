"""Python's side of the fetches that the engine performs itself (zig/src/fetch).

It publishes each site's origins and cache policy, and records the engine's reports.
"""

from __future__ import annotations

import functools
import logging
import weakref
from typing import TYPE_CHECKING

from neuro.abi import calls, topics
from neuro.abi.constants import FetchEventKind, Outcome
from neuro.abi.encoding import Encoded, encode
from neuro.abi.records import (
    FetchFailure,
    FetchSettings,
    LocalResponse,
    OpenedSite,
    OriginFetch,
    OriginRoute,
)
from neuro.edge.sites.site_identity import digest_for_peers
from neuro.engine.background_fetches import BackgroundFetches
from neuro.engine.cache import WORDS
from neuro.engine.http.headers import Headers
from neuro.engine.queries import Queries, Query
from neuro.engine.request_spans import record_span
from neuro.errors import UpstreamBusy, UpstreamOpen
from neuro.telemetry.miss_causes import list_causes
from neuro.telemetry.spans import get_recorder

if TYPE_CHECKING:
    from collections.abc import Callable

    from neuro.edge.origins.pool import Upstreams
    from neuro.edge.origins.url_origin_stats import OriginCosts
    from neuro.edge.sites.cache_decision_log import DecisionLog
    from neuro.edge.sites.site import Site
    from neuro.edge.sites.site_table import SiteTable
    from neuro.engine.queries import Query
    from neuro.engine.settings import EdgeSettings
    from neuro.native import FetchEvent, RequestEvent

_log = logging.getLogger("neuro.edge")


class EngineFetches:
    """The settings and reports of one engine's fetches."""

    def __init__(
        self,
        upstreams: Upstreams,
        get_sites: Callable[[], SiteTable],
        *,
        decisions: DecisionLog,
        costs: OriginCosts,
    ) -> None:
        self._upstreams = upstreams
        self._engine = upstreams.engine
        self.queries = Queries(upstreams.engine)
        self.queries.register(topics.INVALIDATION_FAILED, _log_failed_invalidation)
        self.queries.register(topics.DIGEST_MISMATCH, _log_digest_mismatch)
        self.queries.register(topics.SLICES_INTERRUPTED, _log_interrupted_slices)
        self.background = BackgroundFetches(upstreams.engine)
        self.queries.register(topics.DOWNLOAD, self.background.receive_download)
        self._get_sites = get_sites
        self._decisions = decisions
        self._costs = costs
        # Each reload publishes all open sites on the event loop, so their encodings are kept.
        self._encoded = weakref.WeakKeyDictionary["Site", "Encoded[OpenedSite]"]()
        self._encoded_inputs: object = None
        self._on_response: Callable[[RequestEvent, int], None] | None = None
        self.queries.register(
            topics.SPAN, functools.partial(record_span, lambda n: upstreams.pools[n].title)
        )
        self.queries.register(topics.FETCH, self._record_report)
        self.queries.register(topics.RESPONSE, self._record_local_response)
        self.queries.register(topics.FETCH_FAILED, self._record_failure)
        self.queries.register(topics.STEP_FAILED, _log_failed_step)

    def watch_responses(self, listener: Callable[[RequestEvent, int], None]) -> None:
        """Set the callback for the request and outcome of each miss that the engine samples."""
        self._on_response = listener

    def count_served(self) -> int:
        """Return the number of client requests that were answered from an origin or a peer."""
        return self._upstreams.activity.read_totals()["client_responses"]

    def count_background(self) -> int:
        """Return the number of background revalidations and streaming fills in the engine."""
        return calls.count_background(self._engine) or 0

    # ---------------------------------------------------------- publishing

    def publish_site(self, site: Site, settings: EdgeSettings) -> None:
        """Let the engine fetch for a site. Must be repeated for each new site table."""
        inputs = (settings.limits, settings.listen, settings.trusted_proxies, get_recorder())
        if inputs != self._encoded_inputs:
            self._encoded.clear()
        self._encoded_inputs = inputs
        if (encoded := self._encoded.get(site)) is None:
            opened = OpenedSite(site.rules.hosts, build_fetch_settings(site, settings))
            encoded = self._encoded[site] = encode(opened)
        if not calls.set_fetch_settings(self._engine, encoded):
            _log.error(
                "cannot publish the fetch settings of a site", extra={"site": site.rules.title}
            )

    # ------------------------------------------------------------- reports

    def handle_event(self, event: FetchEvent) -> None:
        """Handle an event that belongs to no request."""
        if event.kind == FetchEventKind.BACKGROUND_ENDED:
            self.background.handle_result(event.number, event.payload)
        elif event.kind == FetchEventKind.BODY_ABORTED:
            if event.payload:
                self._decisions.record(event.payload, "NOT-STORED", "incomplete")
            if event.data:
                _log.info("origin response interrupted", extra={"reason": event.data.decode()})
        else:
            self._upstreams.handle_event(event)

    def _record_report(self, query: Query[OriginFetch]) -> None:
        event, report = query.request, query.payload
        if (site := self._get_sites().find(event.authority)) is not None:
            self._record_fetch(site, event, report)
            if not report.is_background:
                self._record_response(event, report.status, report.outcome, _find_reason(report))
                self._costs.record_miss(
                    event.key, report.origin_status, is_cacheable=report.is_stored
                )

    def _record_fetch(self, site: Site, event: RequestEvent, report: OriginFetch) -> None:
        key, status, is_stored = event.key, report.origin_status, report.is_stored
        pool, latency_ms = self._upstreams.pools[report.origin], report.first_byte_us // 1_000
        action = "FRESHENED" if report.outcome == Outcome.REVALIDATED else "STORED"
        action = action if is_stored else "NOT-STORED"
        causes = list_causes(_find_reason(report), report.request_causes, report.header_lines)
        reason = report.storage_reason.decode("ascii")
        site.decisions.record(key, action, reason, status, pool.settings.url, causes)
        self._costs.record(key, latency_ms, is_cacheable=is_stored, count=report.weight)
        headers = Headers.from_bytes(report.header_lines)
        for origins in site.origins.sets:
            origins.check_clock(pool, headers)

    def _record_local_response(self, query: Query[LocalResponse]) -> None:
        """Record a cached, synthetic or peer's response."""
        response = query.payload
        reason = response.reason.decode("ascii")
        self._record_response(query.request, response.status, response.outcome, reason)

    def _record_response(self, event: RequestEvent, status: int, outcome: int, reason: str) -> None:
        self._decisions.record(event.key, WORDS[outcome].decode("ascii"), reason, status)
        if self._on_response is not None:
            self._on_response(event, outcome)

    def _record_failure(self, query: Query[FetchFailure]) -> None:
        failure, event = query.payload, query.request
        index, status, weight = failure.member_index, failure.status, failure.weight
        reason, site = failure.reason.decode("ascii"), self._get_sites().find(event.authority)
        for origins in site.origins.sets if site else ():
            if origins.native.number == failure.origin_set and origins.members:
                url = origins.members[index].pool.settings.url
                action = "FELL-BACK" if status else "FAILED"
                self._decisions.record(event.key, action, reason, status, url)
                if reason == UpstreamOpen.code:
                    origins.record_unavailable(weight)
                elif reason == UpstreamBusy.code:
                    origins.record_busy(index, weight)
                return


def _find_reason(report: OriginFetch) -> str:
    """Return why the response was not stored, or else why the request was not a hit."""
    return (report.forward_reason if report.is_stored else report.storage_reason).decode("ascii")


def _log_failed_step(query: Query[None]) -> None:
    method, target = query.request.method, query.request.target
    _log.info("headers too large to process", extra={"method": method, "target": target})


def _log_failed_invalidation(query: Query[bytes]) -> None:
    _log.error("cannot write an invalidation to disk", extra={"reason": query.payload.decode()})


def _log_interrupted_slices(query: Query[bytes]) -> None:
    _log.info("sliced response interrupted", extra={"reason": query.payload.decode()})


def _log_digest_mismatch(query: Query[bytes]) -> None:
    algorithm = query.payload.decode().replace("_", "-")
    _log.warning("response not cached because of a digest mismatch", extra={"algorithm": algorithm})


def build_fetch_settings(site: Site, settings: EdgeSettings) -> FetchSettings:
    """Return what the engine needs besides a site's rules to fetch for it."""
    routes = zip(site.origins.sets, site.rules.config.origin_sets, strict=True)
    return FetchSettings(
        routes=[
            OriginRoute(each.native.number, config.origin_host or "") for each, config in routes
        ],
        policy=site.policy,
        rules_digest=site.rules_digest,
        peer_digest=digest_for_peers(site.rules.config, site.rules_digest),
        edited_names=site.rules.edited_patterns,
        collapse_wait_ms=settings.limits.collapse_wait_ms,
        trace_every=recorder.every if (recorder := get_recorder()) else None,
        tunnels_max=settings.listen.tunnels_max,
        tunnel_idle_ms=settings.listen.tunnel_idle_timeout_ms,
        cdn_id=site.cdn_id,
        is_behind_proxies=bool(settings.trusted_proxies),
        has_adaptive_ttl=site.has_adaptive_ttl,
        has_staleness_budget=site.has_staleness_budget,
        stale_rules=site.stale_rules.to_settings(
            site.rules.title, is_projected=site.is_staleness_projected
        ),
        has_checks=site.has_checks,
        fills_max=settings.limits.fills_max,
        background_slots=settings.limits.background_max,
    )
