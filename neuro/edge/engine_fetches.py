"""Python's side of the fetches that the engine performs itself (zig/src/fetch).

It publishes each site's origins and cache policy, and records the engine's reports.
"""

from __future__ import annotations

import functools
import logging
import weakref
from typing import TYPE_CHECKING, Final, NamedTuple

from neuro.edge.sites.site_identity import SiteIdentity
from neuro.engine.abi_constants import Control, FetchEventKind, PackedReader, encode
from neuro.engine.background_fetches import BackgroundFetches
from neuro.engine.cache import WORDS, Outcome
from neuro.engine.http.headers import Headers
from neuro.engine.queries import Queries, Query
from neuro.engine.request_spans import record_span
from neuro.errors import UpstreamBusy, UpstreamOpen
from neuro.telemetry.miss_causes import list_causes
from neuro.telemetry.spans import get_recorder
from neuro.util.deadlines import scale_deadline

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
STALE_REPLY_MS: Final = scale_deadline(250)
"""How long a request waits for the staleness budget, which normally decides within 1 ms."""


class Report(NamedTuple):
    """One fetch of the engine, as zig/src/fetch/report.zig writes it."""

    origin: int
    weight: int
    """The number of fetches that this one represents."""
    first_byte_us: int
    origin_status: int
    status: int
    outcome: int
    is_stored: int
    is_background: int
    forward_reason: str
    storage_reason: str
    header_lines: bytes
    request_causes: bytes

    @classmethod
    def from_bytes(cls, data: bytes) -> Report:
        """Decode the payload of a REPORT event."""
        reader = PackedReader(data)
        numbers = reader.read_integers(len(cls._fields) - 4)
        reasons = reader.read_bytes().decode("ascii"), reader.read_bytes().decode("ascii")
        return cls._make((*numbers, *reasons, reader.read_bytes(), reader.read_bytes()))

    @property
    def cache_reason(self) -> str:
        """Why the response was not stored, or else why the request was not a hit."""
        return self.forward_reason if self.is_stored else self.storage_reason

    @property
    def causes(self) -> tuple[str, ...]:
        """The headers and cookies that have prevented a hit, or storing the response."""
        return list_causes(self.cache_reason, self.request_causes, self.header_lines)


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
        self.queries.register("invalidation-failed", _log_failed_invalidation)
        self.queries.register("digest-mismatch", _log_digest_mismatch)
        self.queries.register("slices-interrupted", _log_interrupted_slices)
        self.background = BackgroundFetches(upstreams.engine)
        self.queries.register("download", self.background.receive_download)
        self._get_sites = get_sites
        self._decisions = decisions
        self._costs = costs
        # Each reload publishes all open sites on the event loop, and encoding takes 0.2 ms each.
        self._encoded = weakref.WeakKeyDictionary["Site", bytes]()
        self._encoded_inputs: object = None
        self._on_response: Callable[[RequestEvent, int], None] | None = None
        self.queries.register(
            "span", functools.partial(record_span, lambda n: upstreams.pools[n].title)
        )
        self.queries.register("fetch", self._record_report)
        self.queries.register("response", self._record_local_response)
        self.queries.register("fetch-failed", self._record_failure)
        self.queries.register("step-failed", _log_failed_step)

    def watch_responses(self, listener: Callable[[RequestEvent, int], None]) -> None:
        """Set the callback for the request and outcome of each miss that the engine samples."""
        self._on_response = listener

    def count_served(self) -> int:
        """Return the number of client requests that were answered from an origin or a peer."""
        return self._upstreams.activity.read_totals()["client_responses"]

    def count_background(self) -> int:
        """Return the number of background revalidations and streaming fills in the engine."""
        return max(0, self._engine.control(Control.COUNT_BACKGROUND))

    # ---------------------------------------------------------- publishing

    def publish_site(self, site: Site, settings: EdgeSettings) -> None:
        """Let the engine fetch for a site. Must be repeated for each new site table."""
        inputs = (settings.limits, settings.listen, settings.trusted_proxies, get_recorder())
        if inputs != self._encoded_inputs:
            self._encoded.clear()
        self._encoded_inputs = inputs
        if (encoded := self._encoded.get(site)) is None:
            members = build_fetch_settings(site, settings).values()
            encoded = self._encoded[site] = encode((list(site.rules.hosts), *members))
        if self._engine.control(Control.SET_FETCH_SETTINGS, encoded) < 0:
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

    def _record_report(self, query: Query) -> None:
        event, report = query.request, Report.from_bytes(query.payload)
        if (site := self._get_sites().find(event.authority)) is not None:
            self._record_fetch(site, event, report)
            if not report.is_background:
                self._record_response(event, report.status, report.outcome, report.cache_reason)
                self._costs.record_miss(
                    event.key, report.origin_status, is_cacheable=bool(report.is_stored)
                )

    def _record_fetch(self, site: Site, event: RequestEvent, report: Report) -> None:
        key, status, is_stored = event.key, report.origin_status, bool(report.is_stored)
        pool, latency_ms = self._upstreams.pools[report.origin], report.first_byte_us // 1_000
        action = "FRESHENED" if report.outcome == Outcome.REVALIDATED else "STORED"
        action = action if is_stored else "NOT-STORED"
        site.decisions.record(
            key, action, report.storage_reason, status, pool.settings.url, report.causes
        )
        self._costs.record(key, latency_ms, is_cacheable=is_stored, count=report.weight)
        headers = Headers.from_bytes(report.header_lines)
        for origins in site.origins.sets:
            origins.check_clock(pool, headers)

    def _record_local_response(self, query: Query) -> None:
        """Record a cached, synthetic or peer's response."""
        reader = PackedReader(query.payload)
        _, status, outcome = reader.read_integers(3)
        self._record_response(query.request, status, outcome, reader.read_bytes().decode("ascii"))

    def _record_response(self, event: RequestEvent, status: int, outcome: int, reason: str) -> None:
        self._decisions.record(event.key, WORDS[outcome].decode("ascii"), reason, status)
        if self._on_response is not None:
            self._on_response(event, outcome)

    def _record_failure(self, query: Query) -> None:
        reader, event = PackedReader(query.payload), query.request
        weight, number, index, status = reader.read_integers(4)
        reason, site = reader.read_bytes().decode("ascii"), self._get_sites().find(event.authority)
        for origins in site.origins.sets if site else ():
            if origins.native.number == number and origins.members:
                url = origins.members[index].pool.settings.url
                action = "FELL-BACK" if status else "FAILED"
                self._decisions.record(event.key, action, reason, status, url)
                if reason == UpstreamOpen.code:
                    origins.record_unavailable(weight)
                elif reason == UpstreamBusy.code:
                    origins.record_busy(index, weight)
                return


def _log_failed_step(query: Query) -> None:
    method, target = query.request.method, query.request.target
    _log.info("headers too large to process", extra={"method": method, "target": target})


def _log_failed_invalidation(query: Query) -> None:
    _log.error("cannot write an invalidation to disk", extra={"reason": query.payload.decode()})


def _log_interrupted_slices(query: Query) -> None:
    _log.info("sliced response interrupted", extra={"reason": query.payload.decode()})


def _log_digest_mismatch(query: Query) -> None:
    algorithm = query.payload.decode().replace("_", "-")
    _log.warning("response not cached because of a digest mismatch", extra={"algorithm": algorithm})


def build_fetch_settings(site: Site, settings: EdgeSettings) -> dict[str, object]:
    """Return the members of `FetchSettings` in zig/src/rules/fetch_settings.zig, in order."""
    policy = site.policy
    routes = zip(site.origins.sets, site.rules.config.origin_sets, strict=True)
    return {
        "routes": [(origins.native.number, config.origin_host or "") for origins, config in routes],
        "policy": tuple(
            _to_encodable(value, is_optional=value is policy.heuristic) for value in policy.native
        ),
        "rules_digest": policy.rules_digest,
        "peer_digest": policy.rules_digest + SiteIdentity.of(site.rules.config).digest,
        "is_cluster_wide": site.rules.config.peer_scope == "cluster",
        "edited_names": site.rules.edited_patterns,
        "collapse_wait_ms": settings.limits.collapse_wait_ms,
        "trace_every": [recorder.every] if (recorder := get_recorder()) else [],
        "vary_names_max": policy.vary_names_max,
        "variants_max": policy.variants_max,
        "image_wait_ms": site.rules.config.images.wait_ms,
        "image_timeout_ms": site.rules.config.images.timeout_ms,
        "tunnels_max": settings.listen.tunnels_max,
        "tunnel_idle_ms": settings.listen.tunnel_idle_timeout_ms,
        "revalidates_on_other_etag": policy.revalidates_on_other_etag,
        "cdn_id": site.cdn_id,
        "is_behind_proxies": bool(settings.trusted_proxies),
        "has_adaptive_ttl": policy.has_adaptive_ttl,
        "has_staleness_budget": site.has_staleness_budget,
        "stale_reply_ms": STALE_REPLY_MS,
        "has_checks": site.has_checks,
        "slice_bytes": policy.slice_bytes,
        "combines_without_validator": policy.combines_without_validator,
        "fills_max": settings.limits.fills_max,
        "background_slots": settings.limits.background_max,
    }


def _to_encodable(value: object, *, is_optional: bool) -> object:
    if is_optional:
        return [] if value is None else [value]
    if isinstance(value, frozenset):
        return sorted(value)
    return list(value) if isinstance(value, tuple) else value
