"""A node: enters its services in order, applies reloads to them, and exits them in reverse.

If a step fails, everything started before it is stopped, so a failed start leaves no lock, port or
thread behind. `neuro.server.assembly` lists the features.
"""

from __future__ import annotations

import asyncio
import contextlib
import importlib
import logging
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Protocol, runtime_checkable

from neuro import native
from neuro.cluster.coordination.member_calls import Calls
from neuro.cluster.coordination.responsiveness import Link
from neuro.cluster.lifecycle.membership_admin import MembershipAdmin
from neuro.cluster.system.local_table import LocalTable
from neuro.config.file_snapshot import config_files
from neuro.edge.api import session_store
from neuro.edge.feature import Feature, Features
from neuro.edge.peers.access_log_relay import serve_log
from neuro.edge.service import EdgeService
from neuro.engine.storage.data_format import check_data_format, raise_data_format
from neuro.errors import RestartFailed, StartError
from neuro.server.access_log_controller import AccessLogController
from neuro.server.assembly import FEATURES, NodeParts, start_features
from neuro.server.auth_token_loader import load_tokens
from neuro.server.edge_settings import EdgeSettingsBuilder, make_dashboard_url
from neuro.server.handover_changes import HandoverChanges
from neuro.server.reload import Reloader
from neuro.server.reports.capacity_monitor import CapacityMonitor
from neuro.server.reports.health import list_problems
from neuro.server.reports.member_monitor import DnsStates, MemberMonitor
from neuro.server.reports.node_status import describe_status, read_metrics
from neuro.server.reports.readiness import ClusterServices, NodeReadiness
from neuro.server.reports.request_summary import READ_RATES, read_own_history
from neuro.server.reports.services import Identity, Monitors, NodeServices
from neuro.server.reports.stats_sampler import StatsSampler
from neuro.server.request_history import QUERY_HISTORY, RequestHistory
from neuro.server.site_availability import SiteAvailability
from neuro.server.startup_resources import (
    DataDirectory,
    RestoreLogger,
    check_takeover,
    close_store,
    get_admin_names,
    open_store,
    probe_addresses,
    warn_about_limits,
)
from neuro.server.supervisor.channel import Cause, Kind
from neuro.server.supervisor.inherited_sockets import InheritedSockets
from neuro.telemetry.loop_lag import LoopLag
from neuro.telemetry.metrics import NodeMetrics
from neuro.telemetry.unhandled_exception_counter import UnhandledErrorCounter
from neuro.util.clock import SystemClock, read_boot_time_s
from neuro.util.deadlines import scale_deadline
from neuro.util.listener import describe_bind_error
from neuro.util.service import Commit, Service, run_tasks
from neuro.util.tasks import wait_until
from neuro.util.units import Address

if TYPE_CHECKING:
    import socket
    from collections.abc import AsyncIterator, Callable, Iterable, Mapping

    from neuro.cluster.lifecycle.membership_admin import Control
    from neuro.cluster.metadata.member_reports import MemberReport
    from neuro.config import Config, LoadedConfig
    from neuro.engine.http.bearer_auth import Tokens
    from neuro.engine.settings import EdgeSettings
    from neuro.engine.storage import ObjectStore
    from neuro.server.auth_token_loader import NodeTokens
    from neuro.server.startup_resources import AdminHosts
    from neuro.server.supervisor.worker_link import WorkerLink

_log = logging.getLogger("neuro.server")

_CLUSTER_MODULES = ("neuro.server.cache_sharing_service", "neuro.edge.peers.listener")
HANDOVER_GRACE_S = 0.5
"""How long requests in flight keep the cache at a restart, while new connections wait."""
HANDOVER_COPY_BYTES_MAX = 1 << 30
"""Most cached data to copy for downloads in flight at a restart, while new connections wait."""
RESTORE_WAIT_S = scale_deadline(1.0)
"""How long connections wait for the recovery scan of the cache, so that they get hits."""


class AdminPort(Protocol):
    """The interface of `neuro.server.admin.server.AdminServer`, which is in a higher layer."""

    def bind(self, address: Address) -> socket.socket: ...
    def serve(
        self,
        listener: socket.socket,
        services: NodeServices,
        tokens: Tokens,
        get_allowed_hosts: Callable[[], AdminHosts],
    ) -> contextlib.AbstractAsyncContextManager[None]: ...


@runtime_checkable
class PublicUrlCheck(Protocol):
    """The feature that knows whether clients can connect to `sharing.public_url`."""

    def find_public_url_problem(self) -> str: ...


class Node(Service):
    """One NeuroCache node. It reports ready once it has been entered.

    For a graceful end, call `leave` or `release`, and then `finish`, before it exits. `link` is
    None for a node that is embedded in another program, without a supervisor. `needs_restart` has
    the options that a crashed worker had reloaded, but could not apply.

    Raises:
        StartError: A service failed to start. The error includes a fix.
        ConfigError: A token or another file that the whole node needs is unusable.
        NativeError: The native library is missing or has another version.
    """

    services: NodeServices
    """The running services, once the node has been entered."""

    def __init__(
        self,
        loaded: LoadedConfig,
        load: Callable[[], LoadedConfig],
        admin: AdminPort,
        *,
        log_records_dropped: Callable[[], int],
        link: WorkerLink | None = None,
        needs_restart: tuple[str, ...] = (),
    ) -> None:
        self._link = link
        self._admin = admin
        self._log_records_dropped = log_records_dropped
        self._cause = Cause.FIRST if link is None else link.cause
        self._inherited = InheritedSockets({} if link is None else link.fds, loaded.config)
        self._config, self._admin_names = loaded.config, get_admin_names(loaded.config)
        self._clock = SystemClock()
        self._features = Features()
        self._changes = HandoverChanges(link)
        self._reloader = Reloader(
            loaded,
            load,
            self._apply,
            self._features,
            SiteAvailability(self._features, lambda: self._edge if self._has_edge else None),
            self._changes.report_reload,
            needs_restart,
        )
        self._directory = DataDirectory(loaded.config.node.data_dir)
        self._failures = UnhandledErrorCounter(self._clock)
        # These stacks close from the last to the first. A restart closes all but the first early.
        self._request_stack = contextlib.AsyncExitStack()
        self._service_stack = contextlib.AsyncExitStack()
        self._admin_stack = contextlib.AsyncExitStack()
        self._has_edge = False
        self.last_summary: Mapping[str, object] = {}
        """Statistics for the shutdown log event."""

    # --------------------------------------------------------------- start

    async def _lifespan(self) -> AsyncIterator[None]:
        async with self._failures, self._request_stack, self._service_stack, self._admin_stack:
            preloaded = await self._acquire_directory()
            tokens = load_tokens(self._config)
            listener = self._bind_admin()
            capacity = await self._open_edge(tokens, listener.getsockname()[1])
            control = await self._join_cluster()
            calls = Calls(self._config.node.id) if control is None else control.plane.calls
            await self._start_features(control, calls, preloaded)
            preloaded.clear()  # Later reloads replace this data.
            self.services = await self._start_monitors(control, calls, capacity, listener)
            read_rates = partial(read_own_history, self.services)
            self._service_stack.enter_context(calls.offer(READ_RATES, read_rates))
            await self._changes.repeat_drain(self.services.cluster.membership)
            admin = self._admin.serve(
                listener, self.services, tokens.for_purges, lambda: self._admin_names
            )
            await self._admin_stack.enter_async_context(admin)
            await self._serve()
            config_files.end_replay()
            self._reloader.keep_files()
            if self._link is not None:
                edge_fds = self._edge.engine.list_listeners()
                self._link.report_serving(edge=edge_fds, admin=[listener.fileno()])
            raise_data_format(self._config.node.data_dir)
            yield

    async def _acquire_directory(self) -> dict[type[Feature], object]:
        """Take over from the previous process, and return what the features have preloaded."""
        config, preloaded = self._config, {}
        check_data_format(config.node.data_dir)
        if self._cause != Cause.RESTART:
            await self._directory.wait_until_unlocked()
        probe_addresses(config, self._inherited)
        warn_about_limits(config)
        if self._cause == Cause.RESTART:
            if (error := self._reloader.loaded.revision_error) is not None:
                raise error
            check_takeover(config)
            await self._reloader.check_edited_file()
            preloaded = _preload_features(config, has_data_directory=False)
        if self._link is not None:
            await self._link.wait_for_takeover()
        # After a failed restart, the configuration snapshot already includes the reload.
        if self._cause == Cause.RESTART and await self._changes.repeat_reload(self._reloader):
            preloaded = {}
        self._directory.open()
        self._request_stack.callback(self._directory.close)
        if self._link is not None:
            self._directory.record_supervisor(self._link.state["pid"])
        return preloaded or _preload_features(self._config, has_data_directory=True)

    async def _open_edge(self, tokens: NodeTokens, admin_port: int) -> CapacityMonitor:
        """Open the cache, the edge port and the access log. Return the monitor of the cache."""
        config, enter = self._config, self._request_stack.enter_async_context
        self._settings_builder = EdgeSettingsBuilder(self._directory.read_name(), admin_port)
        store = open_store(config, self._link.channel if self._link else None)
        self._request_stack.callback(close_store, store)
        self._directory.check_usable(store)
        await enter(RestoreLogger(store, is_handover=self._cause == Cause.RESTART))
        capacity = CapacityMonitor(config.node, store)
        await self._service_stack.enter_async_context(capacity)
        self._edge = await enter(
            self._bind_edge(self._settings_builder.make(config, tokens), store)
        )
        if self._edge.settings.is_tls_enabled:
            # HTTP/3 clients then wait for the start, as TCP clients do, instead of being refused.
            with contextlib.suppress(OSError):  # The certificate store reports this, and retries.
                self._edge.engine.open_http3()
        self._access_log = await enter(
            AccessLogController(self._edge, config.log, is_required=self._cause != Cause.RECOVERY)
        )
        self._has_edge = True
        return capacity

    def _bind_edge(self, settings: EdgeSettings, store: ObjectStore) -> EdgeService:
        try:
            return EdgeService(
                settings,
                store,
                self._features,
                clock=self._clock,
                data_dir=self._config.node.data_dir,
                inherited=self._inherited.edge,
                get_unready_reasons=self._list_unready_reasons,
            )
        except OSError as error:
            raise describe_bind_error(error, self._config.edge.bind, "--edge") from error
        finally:
            self._inherited.close_edge()

    def _bind_admin(self) -> socket.socket:
        address = self._config.admin.bind
        try:
            listener = self._inherited.admin or self._admin.bind(address)
        except OSError as error:
            raise describe_bind_error(error, address, "--admin") from error
        return self._admin_stack.enter_context(listener)

    async def _join_cluster(self) -> Control | None:
        """Start the control plane and enable cache sharing, if the node has a cluster."""
        if not self._config.cluster.enabled or self._directory.is_read_only:
            return None
        from neuro.edge.peers.listener import PeerListener  # noqa: PLC0415  (cluster only)

        listener = PeerListener(self._config)
        self._service_stack.callback(listener.close)
        control = _make_control(self._config, listener.address, self._describe_problems)
        await self._service_stack.enter_async_context(control)
        parts = replace(
            listener.make_parts(control),
            find_public_url_problem=self._find_public_url_problem,
            get_unready_reasons=self._list_unready_reasons,
            read_reports=self._read_origin_reports,
            log_source=partial(serve_log, follow_log=self._access_log.follow),
        )
        self._edge.enable_peer_sharing(parts)
        return control

    async def _start_features(
        self, control: Control | None, calls: Calls, preloaded: Mapping[type[Feature], object]
    ) -> None:
        parts = NodeParts(
            config=self._config,
            edge=self._edge,
            control=control,
            calls=calls,
            features=self._features,
            preloaded=preloaded,
            reloader=self._reloader,
            settings_builder=self._settings_builder,
            is_ready=lambda: not self._list_unready_reasons(),
            is_first_worker=self._cause == Cause.FIRST,
            is_read_only=self._directory.is_read_only,
        )
        await start_features(FEATURES, parts, self._service_stack, self._request_stack)

    async def _start_monitors(
        self,
        control: Control | None,
        calls: Calls,
        capacity: CapacityMonitor,
        admin_listener: socket.socket,
    ) -> NodeServices:
        """Start the services that observe the node, and return all services."""
        edge, features, enter = self._edge, self._features, self._service_stack.enter_async_context
        history = await enter(RequestHistory(lambda: self._config, edge, features))
        self._service_stack.enter_context(calls.offer(QUERY_HISTORY, history.query))
        shared = None
        if control is not None:
            from neuro.server.cache_sharing_service import SharedCache  # noqa: PLC0415  (cluster only)

            shared = SharedCache(lambda: self._config, edge, control, features)
        cluster = ClusterServices(MembershipAdmin(control), control, shared)
        readiness = NodeReadiness(
            lambda: self._config,
            edge,
            cluster,
            capacity,
            features,
            lambda: monitor.is_unregistered,
            availability=self._reloader.availability,
        )
        identity = self._make_identity(admin_listener.getsockname()[1])
        sampler = StatsSampler(history, edge, make_dashboard_url(identity.admin_address))
        monitor: MemberMonitor = MemberMonitor(
            self._config,
            control,
            sampler.health,
            self._clock,
            find_reasons=readiness.find_member_reasons,
            list_down_sites=lambda: self._config.down_sites,
            dns=features.find(DnsStates),
        )
        return NodeServices(
            identity=identity,
            clock=self._clock,
            edge=edge,
            store=edge.store,
            features=features,
            cluster=cluster,
            calls=calls,
            monitors=Monitors(
                sampler=sampler,
                capacity=capacity,
                members=await enter(monitor),
                failures=self._failures,
                loop_lag=await enter(LoopLag()),
                log_records_dropped=self._log_records_dropped,
                metrics=NodeMetrics(lambda: read_metrics(self.services)),
            ),
            readiness=readiness,
            access_log=self._access_log,
            request_history=history,
            reloader=self._reloader,
            sessions=await enter(self._make_session_store(control)),
            handover_changes=self._changes,
            restart=self._restart,
            describe_supervisor=lambda: None if self._link is None else self._link.state,
        )

    async def _serve(self) -> None:
        """Accept connections, and start the services that need a running engine."""
        store, is_first_worker = self._edge.store, self._cause == Cause.FIRST
        await wait_until(lambda: not store.restore_status().is_scanning, RESTORE_WAIT_S)
        for feature in self._features:
            await feature.finish_start(is_first_worker=is_first_worker)
        async with self._reloader.lock:  # A revision must not commit while the sites are installed.
            await self._reloader.check_sites()
            await self._request_stack.enter_async_context(self._edge.serve())
            self._reloader.availability.keep_files()
        await self._service_stack.enter_async_context(run_tasks(self._reloader.watch_sites))
        await self._service_stack.enter_async_context(self.services.monitors.sampler)
        if (shared := self.services.cluster.shared) is not None:
            await self._service_stack.enter_async_context(shared)

    def _make_session_store(self, control: Control | None) -> session_store.SessionStore:
        if control is not None:
            measure_lag_s = partial(self._measure_cluster_lag_s, control)
            return session_store.SessionStore(control.plane.system, self._clock, measure_lag_s)
        try:
            table = LocalTable(self._config.node.data_dir, session_store.DIRECTORY_NAME)
        except OSError as error:
            raise StartError(
                f"cannot read the dashboard's sessions in `{error.filename}`: {error.strerror}",
                hint="give the node's user access, or delete them to end all sessions",
            ) from error
        return session_store.SessionStore(table, self._clock)

    def _measure_cluster_lag_s(self, control: Control) -> float:
        """Return the time since this node last had all that its cluster had committed."""
        # A member that was removed from a cluster of two has no peers, but is not the cluster.
        is_only_member = set(control.list_members()) == {self._config.node.id}
        if is_only_member and not control.plane.has_peers:
            return 0.0
        return read_boot_time_s() - control.plane.purges.synced_at_boot_s

    def _make_identity(self, admin_port: int) -> Identity:
        return Identity(
            id=self._config.node.id,
            edge_address=Address(self._config.edge.bind.host, self._edge.port),
            admin_address=Address(self._config.admin.bind.host, admin_port),
            started_wall_ms=self._clock.wall_ms(),
            started_monotonic_ms=self._clock.monotonic_ms(),
        )

    # ------------------------- what early services need to know of later ones

    def _describe_problems(self) -> list[str]:
        """Return why `ctl health --cluster` must fail."""
        if not self._edge.is_serving.is_set():
            return [f"node {self._config.node.id} is not serving"]
        return [problem.text for problem in list_problems(self.services)]

    def _list_unready_reasons(self) -> list[str]:
        """Return why DNS, peers and the health checks on the edge port should avoid this node."""
        if not self._edge.is_serving.is_set():
            return ["edge_not_listening"]
        reasons = self.services.readiness.get_unready_reasons()
        is_cut_off = self.services.monitors.members.cannot_fetch(self._find_peer_reachability())
        return [*reasons, "no_origin"] if is_cut_off else reasons

    def _find_peer_reachability(self) -> dict[int, bool]:
        if (peers := self._edge.peers) is None:
            return {}
        unresponsive = peers.responsiveness.list_unresponsive(Link.PEER_PORT)
        return {node: node not in unresponsive for node in peers.list_peers()}

    def _read_origin_reports(self, nodes: Iterable[int]) -> Mapping[int, MemberReport]:
        return self.services.monitors.members.read_origin_reports(nodes)

    def _find_public_url_problem(self) -> str:
        return self._features[PublicUrlCheck].find_public_url_problem()

    # -------------------------------------------------------------- reload

    async def _apply(self, config: Config) -> None:
        """Apply a configuration to all services, or raise and leave all on the previous one."""
        if not self._has_edge:  # The services will start with this configuration.
            self._commit(config, ())
            return
        build = self._settings_builder.make_marked
        self._commit(
            config,
            [
                await self._access_log.prepare(config.log),  # It must commit first.
                *[await feature.prepare(config) for feature in self._features],
                await self._edge.prepare(await asyncio.to_thread(build, config)),
            ],
        )
        await self._edge.settle()
        for feature in self._features:
            await feature.settle()

    def _commit(self, config: Config, commits: Iterable[Commit]) -> None:
        for commit in commits:
            commit()
        self._config, self._admin_names = config, get_admin_names(config)

    # ---------------------------------------------------------------- stop

    async def _restart(self, by: str) -> int:
        if self._link is None:
            raise RestartFailed("the node has no supervisor")
        return await self._link.restart(by)

    async def leave(self, delay_ms: int) -> None:
        """Fail `/readyz`, wait until clients avoid this node, and then serve for `delay_ms`."""
        self.services.readiness.begin_shutdown()
        self._directory.record_supervisor(None)
        for feature in self._features:
            await feature.leave()
        await asyncio.sleep(delay_ms / 1_000)

    async def release(self) -> None:
        """Stop accepting, and release everything that a new process needs.

        Requests in flight continue without the cache, the cluster and the data directory.

        Raises:
            SlabBusy, MemoryError: The cache file cannot be released.
        """
        # This can take a second, so it comes before clients have to wait.
        await self._admin_stack.aclose()
        await self._edge.drain(HANDOVER_GRACE_S)
        self.last_summary = self._summarize()
        await self._service_stack.aclose()
        memory_bytes = self._edge.store.stats()["memory_bytes_max"]
        copied = await self._edge.release(min(memory_bytes, HANDOVER_COPY_BYTES_MAX))
        self._directory.close()
        if copied["dropped"]:
            _log.warning(
                "downloads aborted by the restart",
                extra={"objects": copied["dropped"], "copied_bytes": copied["bytes"]},
            )

    async def finish(self, timeout_ms: int) -> bool:
        """Drain requests for up to `timeout_ms`, and return whether all of them have finished."""
        is_complete = await self._edge.finish(timeout_ms / 1_000)
        if self._link is not None:
            self._link.channel.send(Kind.CLOSING)
        self.last_summary = self.last_summary or self._summarize()
        return is_complete

    def _summarize(self) -> Mapping[str, object]:
        status = describe_status(self.services)
        return {
            "uptime_s": round(status["uptime_s"], 1),
            "requests": sum(status["cache"]["outcomes"].values()),
            "hit_ratio": status["cache"]["hit_ratio"],
            "objects": status["cache"]["objects"],
        }


def _preload_features(config: Config, *, has_data_directory: bool) -> dict[type[Feature], object]:
    return {kind: kind.preload(config, has_data_directory=has_data_directory) for kind in FEATURES}


def _make_control(
    config: Config, content_address: str, find_problems: Callable[[], list[str]]
) -> Control:
    """Create the etcd or Raft control plane. Imports are lazy, so only one of them is loaded."""
    if config.cluster.control_plane:
        from neuro.cluster.lifecycle.etcd_control_plane import EtcdControlPlane  # noqa: PLC0415

        return EtcdControlPlane(config, content_address, find_problems=find_problems)
    from neuro.cluster.lifecycle.raft_control_plane import RaftControlPlane  # noqa: PLC0415

    return RaftControlPlane(config, content_address, find_problems=find_problems)


def import_lazy_modules(config: Config) -> None:
    """Import what a start would import, so that a new worker does not need the files on disk."""
    native.load_all()
    names = ["encodings.ascii", "encodings.idna", "uvicorn.lifespan.off"]
    if config.cluster.enabled and config.cluster.control_plane:
        names += [*_CLUSTER_MODULES, "neuro.cluster.lifecycle.etcd_control_plane"]
    elif config.cluster.enabled:
        names += [*_CLUSTER_MODULES, "neuro.cluster.lifecycle.raft_control_plane"]
        names += [f"neuro.kvstore.transport.{config.cluster.transport}"]
    names += [name for kind in FEATURES for name in kind.list_lazy_modules(config)]
    for name in names:
        importlib.import_module(name)
