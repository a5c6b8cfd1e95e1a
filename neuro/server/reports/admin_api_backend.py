"""The node's side of the admin API: readiness, status documents, metrics and commands.

Defines the shape of `/api/v1/status` and the hit ratio. Commands are delegated to the responsible
components.
"""

from __future__ import annotations

from contextlib import aclosing
from datetime import UTC, datetime
from itertools import islice
from typing import TYPE_CHECKING, Any

from neuro.cache.purge_rule import PurgeInvalid
from neuro.cluster.service.membership_admin import MembershipAdmin
from neuro.errors import RestartFailed
from neuro.peers.round_trips import measure_round_trips
from neuro.proxy.explain_query_parser import parse_explain_query
from neuro.purge.request_parser import parse_document
from neuro.server.reports.alerts import evaluate_alerts
from neuro.server.reports.stats_sampler import OBJECTS_HOST
from neuro.telemetry.access_log_tail import merge_streams, parse_filter, stream_events
from neuro.telemetry.metrics import HIT_OUTCOMES, LOOKUP_OUTCOMES, OUTCOMES, NodeMetrics
from neuro.telemetry.node_stats_schema import Cache, Edge, Origin, SizeClass, Slab
from neuro.telemetry.stat_declarations import copy_stats

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping, Sequence

    from neuro.clock import Clock
    from neuro.cluster.service.membership_admin import Control
    from neuro.cluster.service.status import StoreStatus
    from neuro.config import LoadedConfig
    from neuro.prefetch.model_sync import ModelSync
    from neuro.prefetch.scheduler import PrefetchScheduler
    from neuro.proxy.explain_query_parser import ExplainQuery
    from neuro.proxy.site_table import SiteTable
    from neuro.proxy.url_origin_stats import OriginCosts
    from neuro.purge.purger import Purger
    from neuro.rollout.revision_admin_commands import RevisionCommands
    from neuro.server.cache_sharing_service import SharedCache
    from neuro.server.reload import Reloader
    from neuro.server.reports.capacity_monitor import CapacityMonitor
    from neuro.server.reports.site_analytics import SiteAnalytics
    from neuro.server.reports.stats_sampler import StatsSampler
    from neuro.telemetry.access_log_tail import AccessTap
    from neuro.telemetry.member_health_schema import MemberHealth
    from neuro.tuning.service import TuningService

SCHEMA_VERSION = 2
ALERT_WINDOW_MINUTES = 3
"""Minutes of history that alert rules evaluate."""
_US_PER_S = 1_000_000
_MEMBER_WARNINGS = {
    "down": "member_down",
    "lagging": "member_lagging",
    "no_origin": "member_without_origin",
}


class NodeStatus:
    """Facade through which the admin API reads and controls a node (`neuro.admin.app.NodeView`)."""

    def __init__(
        self,
        *,
        node_id: int,
        version: str,
        clock: Clock,
        metrics: NodeMetrics,
        sampler: StatsSampler,
        engine_stats: Callable[[], Mapping[str, Any]],
        slab_stats: Callable[[], Mapping[str, Any]],
        slab_pages: Callable[[int, int], Sequence[tuple[int | None, int, bool]]],
        upstream_stats: Callable[[], Mapping[str, Mapping[str, Any]]],
        reloader: Reloader,
        edge_explain: Callable[[ExplainQuery, LoadedConfig], Awaitable[dict[str, Any]]],
        search: Callable[[str, int, Callable[[str], bool] | None], Awaitable[dict[str, Any]]],
        find_sites: Callable[[], SiteTable | None] = lambda: None,
        purger: Purger | None = None,
        find_control: Callable[[], Control | None] = lambda: None,
        find_shared: Callable[[], SharedCache | None] = lambda: None,
        prediction: PrefetchScheduler | None = None,
        policy: TuningService | None = None,
        costs: OriginCosts | None = None,
        capacity_monitor: CapacityMonitor | None = None,
        describe_overload: Callable[[], dict[str, Any]] = lambda: {"returning": 0, "origins": []},
    ) -> None:
        self.describe_overload = describe_overload
        self._capacity_monitor = capacity_monitor
        self._policy = policy
        self._costs = costs
        self.cluster = MembershipAdmin(find_control)
        self.prediction = prediction
        self._find_shared = find_shared
        self._find_control = find_control
        self._node_id = node_id
        self._version = version
        self._clock = clock
        self._metrics = metrics
        self._sampler = sampler
        self._engine_stats = engine_stats
        self._slab_stats = slab_stats
        self._slab_pages = slab_pages
        self._upstream_stats = upstream_stats
        self._reloader = reloader
        self._purger = purger
        self._edge_explain = edge_explain
        self._search = search
        self._find_sites = find_sites
        self.access_tap: AccessTap | None = None
        self.models: ModelSync | None = None
        self.revisions: RevisionCommands | None = None
        self.describe_https: Callable[[], Mapping[str, Any] | None] = lambda: None
        self.analytics: SiteAnalytics | None = None
        self.describe_dns: Callable[[], Mapping[str, Any] | None] = lambda: None
        self.describe_failures: Callable[[], Mapping[str, Any] | None] = lambda: None
        self.begin_restart: Callable[[str], Awaitable[int]] | None = None
        self.list_members: Callable[[], list[MemberHealth]] = list
        self.is_report_pending: Callable[[], bool] = lambda: False
        self.is_unregistered: Callable[[], bool] = lambda: False
        self._started_wall_ms = clock.wall_ms()
        self._started_ms = clock.monotonic_ms()
        self.edge_address = ""
        self.admin_address = ""
        self.is_edge_listening = False
        self.is_slab_open = False
        self.is_draining = False
        self.is_proxy_only = False  # Started on a read-only disk, so there is nothing to purge.

    def get_unready_reasons(self) -> Sequence[str]:
        """Return the codes of the reasons why the node is not ready; empty if it is ready.

        The codes are stable, and documented in docs/reference/admin-api.md.
        """
        reasons = []
        if not self.is_slab_open:
            reasons.append("slab_closed")
        if not self.is_edge_listening:
            reasons.append("edge_not_listening")
        store = self._find_store()
        if (shared := self._find_shared()) is not None:
            reasons += shared.find_unready_reasons()
        elif store is not None:  # A witness has only a KV store.
            reasons += store.find_faults()
        if store is not None and not store.can_vote:
            # A rolling restart must not take the next voter away while this one does not count.
            reasons.append("store_cannot_vote")
        if self.is_unregistered():
            reasons.append("unregistered")
        if self.revisions is not None and self.revisions.reconciler.is_missing:
            reasons.append("config_missing")
        if self._purger is not None and self._purger.is_disk_failing and not self.is_proxy_only:
            reasons.append("purges_failing")
        if self.cluster.is_drained:
            reasons.append("drained")
        if self.is_draining:
            reasons.append("draining")
        return reasons

    def get_warnings(self) -> Sequence[str]:
        """Return the codes of problems that do not make the node unready."""
        warnings = self._find_lag_warnings()
        if self._capacity_monitor is not None:
            warnings += [warning.code for warning in self._capacity_monitor.warnings]
        for member in self.list_members():
            if member["node"] != self._node_id:
                warnings.append(_MEMBER_WARNINGS.get(member["state"], ""))
            elif member["unreachable_origins"]:
                warnings.append("no_origin")
        return [code for code in dict.fromkeys(warnings) if code]

    def find_member_reasons(self) -> Sequence[str]:
        """Return the codes of why this node is not ready or is behind the cluster."""
        found = () if self._capacity_monitor is None else self._capacity_monitor.warnings
        disk = [one.code for one in found if one.code in ("disk_frozen", "disk_read_only")]
        return [*self.get_unready_reasons(), *self._find_lag_warnings(), *disk]

    def _find_lag_warnings(self) -> list[str]:
        shared = self._find_shared()
        warnings = [] if shared is None else list(shared.find_warnings())
        if self.revisions is not None and self.revisions.reconciler.apply_error:
            warnings.append("config_behind")
        return warnings

    async def purge(self, document: Any, *, by: str) -> dict[str, Any]:
        """Run the purge request in a JSON document, and return its report. `by` is the requester.

        Raises:
            PurgeInvalid: The request is malformed, or too many purges are pending.
            PurgeRejected, PurgeUncertain: The cluster has no quorum.
            OSError: The purge log cannot be written.
        """
        request = parse_document(document)
        if self._purger is None:
            raise PurgeInvalid(
                "a witness has no purge log: send the purge to a member that stores data"
            )
        if request.is_dry_run:
            report = await self._purger.dry_run(request.selectors, is_soft=request.is_soft)
        else:
            report = await self._purger.purge(request.selectors, is_soft=request.is_soft, actor=by)
        return report.to_document()

    def follow_log(self, filters: Mapping[str, str], node: int) -> AsyncGenerator[str, None] | None:
        """Return the event stream of a member's access log, or None if this node is starting.

        Node 0 is this node. The stream's first item is empty, or it raises `TapInvalid`.
        """
        tap = self.access_tap
        return None if tap is None else self._follow_log(tap, filters, node)

    def follow_cluster_log(self, filters: Mapping[str, str]) -> AsyncGenerator[str, None] | None:
        """Like `follow_log`, but merge the streams of all members that serve clients."""
        if (tap := self.access_tap) is None:
            return None
        nodes = {row["node"] for row in self.list_members() if row["role"] != "witness"}
        streams = {node: self._follow_log(tap, filters, node) for node in {self._node_id, *nodes}}
        return merge_streams(streams, self._node_id)

    async def _follow_log(
        self, tap: AccessTap, filters: Mapping[str, str], node: int
    ) -> AsyncGenerator[str, None]:
        line_filter = parse_filter(filters, self.is_host_of)
        if node in (0, self._node_id):
            events = stream_events(tap, line_filter)
        else:
            from neuro.peers.access_log_relay import follow_peer_log  # noqa: PLC0415 (cluster only)

            events = follow_peer_log(self._find_control(), self._node_id, node, filters)
        async with aclosing(events):
            async for text in events:
                yield text

    async def explain(self, document: Any) -> dict[str, Any]:
        """Return the cache state of the URL in an explain request, and how it would be served.

        Raises:
            ExplainInvalid: The request is malformed.
        """
        report = await self._edge_explain(parse_explain_query(document), self._reloader.loaded)
        return {"node": str(self._node_id), **report}

    async def describe_patterns(self, count: int, skip: int) -> dict[str, Any] | None:
        """Return a page of access patterns: sequences of URLs that one client requested.

        Skips the cluster's newest `skip` patterns, and returns the next `count`. Returns None if
        the node has no shared cache.
        """
        shared = self._find_shared()
        return None if shared is None else await shared.describe_patterns(count, skip)

    def describe_prediction(self) -> dict[str, Any]:
        """Return the prefetch status: its activity, outcomes and current budgets."""
        found = None if self.prediction is None else self.prediction.describe()
        return {"enabled": found is not None, **(found or {})}

    async def predict_next(self, document: Any) -> dict[str, Any] | None:
        """Predict the URLs that clients request after the given one. None if prediction is off.

        Raises:
            ExplainInvalid: The request is malformed.
        """
        if self.prediction is None:
            return None
        return await self.prediction.describe_successors(parse_explain_query(document))

    async def forget_urls(self, prefix: str) -> dict[str, Any] | None:
        """Delete the learned data about URLs with `prefix`. Return None if prediction is off."""
        if self.models is not None and self.models.erasure is not None:
            return await self.models.erasure.forget_urls(prefix)
        return None if self.prediction is None else await self.prediction.forget_urls(prefix)

    async def forget_client(self, address: str) -> dict[str, Any] | None:
        """Delete one client's request history on this node. Return None if prediction is off.

        Raises:
            ExplainInvalid: `address` is not an IP address.
        """
        return None if self.prediction is None else await self.prediction.forget_client(address)

    def describe_policy(self) -> dict[str, Any]:
        """Return the goal of automatic cache tuning, and each parameter's value and source."""
        return {} if self._policy is None else self._policy.describe()

    def change_policy(self, document: Any, *, by: str) -> dict[str, Any]:
        """Set or reset the tuning parameters (knobs) in a `KnobRequest`; return the tuning state.

        `by` is the caller's identity, for the audit log.

        Raises:
            KnobInvalid: A change is invalid, and none was applied.
        """
        return {} if self._policy is None else self._policy.change(document, by=by)

    async def install_weights(self, data: bytes, *, by: str) -> dict[str, Any]:
        """Give the PPO agent uploaded weights, and return the tuning state."""
        return {} if self._policy is None else await self._policy.install_weights(data, by=by)

    def describe_config(self) -> dict[str, str]:
        """Return the active option values by path, with origin credentials redacted."""
        return self._reloader.describe()

    async def restart(self, *, by: str) -> int:
        """Begin a restart for the admin API, and return the ID of the new process."""
        if self.begin_restart is None:
            raise RestartFailed("the node is still starting")
        return await self.begin_restart(by)

    async def reload(self, *, by: str, is_dry_run: bool) -> dict[str, Any]:
        """Reload the configuration for the admin API, and return the list of changes as JSON.

        Args:
            by: Who requested the reload, for the log.
            is_dry_run: Only report what would change.
        """
        return (await self._reloader.run(by=by, is_dry_run=is_dry_run)).to_document()

    def _find_store(self) -> StoreStatus | None:
        control = self._find_control()
        return None if control is None else control.status

    def get_store_unready_reasons(self) -> Sequence[str] | None:
        """Return why this member cannot serve KV clients, or None if it runs no KV store."""
        store = self._find_store()
        if store is None:
            return None
        reasons = list(store.find_unready_reasons())
        if self.cluster.is_drained:
            reasons.append("drained")
        return [*reasons, "draining"] if self.is_draining else reasons

    async def transfer_leadership(self, node: int, *, by: str) -> dict[str, Any]:
        """Transfer Raft leadership to member `node`. `by` is the requester, for the audit log."""
        return await self.cluster.transfer(node, by=by)

    async def remove_member(self, node: int, *, by: str) -> dict[str, Any]:
        """Permanently remove member `node` from the cluster."""
        return await self.cluster.remove(node, by=by)

    async def forget_member(self, node: int, *, by: str) -> dict[str, Any]:
        """Stop counting `node`, which is down, as a member of a cluster on etcd."""
        return await self.cluster.forget(node, by=by)

    async def create_join_token(self, *, by: str) -> dict[str, Any]:
        """Create a token that admits one new node."""
        return await self.cluster.create_join_token(by=by)

    async def measure_round_trips(self) -> dict[str, Any]:
        """Measure the round-trip time to each other running member that shares its cache."""
        control = self._find_control()
        leases = {} if control is None or control.plane is None else control.plane.list_leases()
        addresses = {
            node: lease.address
            for node, lease in sorted(leases.items())
            if lease.address and node != self._node_id
        }
        found = await measure_round_trips(addresses)
        return {"members": [{"node": node, "rtt_s": rtt_s} for node, rtt_s in found.items()]}

    async def drain(self, *, is_drained: bool, by: str) -> dict[str, Any]:
        """Take the node out of rotation or put it back, and return its resulting readiness."""
        await self.cluster.drain(is_drained=is_drained, by=by)
        reasons = self.get_unready_reasons()
        return {"ready": not reasons, "reasons": list(reasons)}

    def render_metrics(self) -> bytes:
        """Return all metrics in the Prometheus text exposition format."""
        return self._metrics.render()

    def describe_slab_pages(self, first: int, count: int) -> dict[str, Any]:
        """Return the size class and occupancy of `count` slab pages from `first`. Takes no lock."""
        stats = self._slab_stats()
        total = stats["pages_total"] + 1  # Page 0 holds the superblock.
        page_bytes = stats["arena_bytes"] // total
        pages = self._slab_pages(first, min(count, max(total - first, 0)))
        next_page = first + len(pages)
        return {
            "schema_version": SCHEMA_VERSION,
            "page_bytes": page_bytes,
            "size_classes": [
                {"slot_bytes": row["slot_bytes"], "slots": page_bytes // row["slot_bytes"]}
                for row in stats["size_classes"]
            ],
            "first": first,
            "next": next_page if next_page < total else None,
            "pages": [[size_class, taken, int(moves)] for size_class, taken, moves in pages],
        }

    def describe_live(self) -> dict[str, Any]:
        """Return the once-per-second dashboard update: rates, alerts and status."""
        status, overload = self.describe(), self.describe_overload()
        return {
            "now": self._clock.wall_ms() / 1_000,
            "points": self._sampler.history.newest(),
            "alerts": status["alerts"],
            "overload": overload,
            "status": status,
            "prediction": self.describe_prediction(),
            "policy": self.describe_policy(),
        }

    def describe_history(self) -> dict[str, Any]:
        """Return the time series of rates for the last minutes, hour and day."""
        return {"schema_version": SCHEMA_VERSION, **self._sampler.history.describe()}

    def describe_top(self, count: int, site: str) -> dict[str, Any]:
        """Return the most requested, expensive and missed URLs. Empty `site` means all sites."""
        is_wanted = self._make_site_filter(site)
        found = self._sampler.traffic.describe(count, is_wanted)
        costly = [] if self._costs is None else self._costs.describe(count, is_wanted)
        missed = [] if self._costs is None else self._costs.describe_misses(count, is_wanted)
        return {"schema_version": SCHEMA_VERSION, **found, "costly": costly, "missed": missed}

    def describe_site(self, name: str) -> dict[str, Any] | None:
        """Return a site's hosts and origins, or None if there is no site with that name."""
        sites = self._find_sites()
        found = None if sites is None else sites.describe(name)
        return None if found is None else {"schema_version": SCHEMA_VERSION, **found}

    def list_sites(self, count: int) -> dict[str, Any]:
        """Return the hosts and origins of the first `count` sites."""
        sites = self._find_sites()
        names = () if sites is None else islice(sites.titles, count)
        return {"sites": [self.describe_site(name) for name in names]}

    def is_host_of(self, site: str, authority: str) -> bool:
        """Whether requests for the host `authority` are routed to `site`. Thread-safe."""
        sites = self._find_sites()
        return sites is not None and sites.is_host_of(site, authority)

    def _make_site_filter(self, site: str) -> Callable[[str], bool] | None:
        """Return a filter for the URLs of `site` (never object API keys); None for all sites."""

        def is_wanted(url: str) -> bool:
            scheme, _, rest = url.partition("://")
            authority = rest.partition("/")[0]
            is_page = scheme in ("http", "https") and authority != OBJECTS_HOST
            return is_page and self.is_host_of(site, authority)

        return is_wanted if site else None

    async def describe_analytics(self, span: str, site: str, node: int) -> dict[str, Any]:
        """Return traffic analytics for a time span. Empty `site` and `node` 0 select all."""
        assert self.analytics is not None
        return {"schema_version": SCHEMA_VERSION, **await self.analytics.describe(span, site, node)}

    def describe_settings(self) -> dict[str, Any]:
        """Return each active option with its value and source."""
        return {"schema_version": SCHEMA_VERSION, "settings": self._reloader.describe_settings()}

    async def search_objects(self, text: str, site: str) -> dict[str, Any]:
        """Return the largest cached objects whose URL contains `text`. Empty `site` means all."""
        found = await self._search(text, self._clock.wall_s(), self._make_site_filter(site))
        return {"schema_version": SCHEMA_VERSION, **found}

    def describe(self) -> dict[str, Any]:
        """Return the `/api/v1/status` document.

        IDs are strings, times are in RFC 3339 format, and durations are in seconds.
        """
        engine = self._engine_stats()
        slab = self._slab_stats()
        control, store, shared = self._find_control(), self._find_store(), self._find_shared()
        reasons = self.get_unready_reasons()
        started = datetime.fromtimestamp(self._started_wall_ms / 1_000, UTC)
        document = {
            "schema_version": SCHEMA_VERSION,
            "id": str(self._node_id),
            "version": self._version,
            "started_at": started.isoformat(timespec="seconds").replace("+00:00", "Z"),
            "uptime_s": (self._clock.monotonic_ms() - self._started_ms) / 1_000,
            "ready": not reasons,
            "reasons": list(reasons),
            "members": self.list_members(),
            "report_pending": self.is_report_pending(),
            "failures": self.describe_failures(),
            "edge": {"address": self.edge_address, **copy_stats(Edge, engine)},
            "https": self.describe_https(),
            "dns": self.describe_dns(),
            "site_count": len(self._reloader.loaded.config.sites),
            "certificates": [] if control is None else control.describe_certificates(),
            "admin": {"address": self.admin_address},
            "cache": describe_cache(engine, slab),
            "slab": {
                **copy_stats(Slab, slab),
                **({} if self._capacity_monitor is None else self._capacity_monitor.describe()),
                "policy": slab.get("policy", {}),
                "size_classes": [
                    {"slot_bytes": row["slot_bytes"], **copy_stats(SizeClass, row)}
                    for row in slab["size_classes"]
                    if row["page_count"]
                ],
            },
            "origins": [
                self._describe_origin(origin, stats)
                for origin, stats in self._upstream_stats().items()
            ],
            "store": store.describe() if store is not None else None,
            "shared": shared.describe() if shared is not None else None,
            "revision": None if self.revisions is None else self.revisions.reconciler.describe(),
        }
        minutes = self._sampler.history.minutes(ALERT_WINDOW_MINUTES)
        overloads = self.describe_overload()["origins"]
        return document | {"alerts": evaluate_alerts(document, minutes, overloads)}

    def _describe_origin(self, origin: str, stats: Mapping[str, Any]) -> dict[str, Any]:
        responses = sum(stats["first_byte"])
        return {
            "url": origin,
            "health": self._sampler.health.classify(origin, stats),
            "state": stats["state"],
            "weight": stats["weight"],
            **copy_stats(Origin, stats),
            "errors": sum(stats["errors"].values()),
            "errors_5xx": stats["status_class"][5],
            "connections_open": stats["connections_open"],
            "connections_idle": stats["connections_idle"],
            "first_byte_mean_s": (
                stats["first_byte_sum_us"] / responses / _US_PER_S if responses else None
            ),
        }


def describe_cache(engine: Mapping[str, Any], slab: Mapping[str, Any]) -> dict[str, Any]:
    """Return the `cache` section of the status document: objects, bytes and hit ratio.

    A lookup is a request that the cache could have served. It is a hit if its body came from the
    slab without waiting for an origin. Bypasses, errors and writes are not counted.
    """
    outcomes = {name: engine["outcomes"][name] for name in OUTCOMES}
    hits = sum(outcomes[name] for name in HIT_OUTCOMES)
    lookups = sum(outcomes[name] for name in LOOKUP_OUTCOMES)
    return {
        "objects": slab["objects_live"],
        **copy_stats(Cache, slab),
        "evictions": slab["evictions"],
        "hits": hits,
        "lookups": lookups,
        "hit_ratio": hits / lookups if lookups else None,
        "outcomes": outcomes,
    }
