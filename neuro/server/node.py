"""Composition root of a node: creates its components, starts them, and stops them in reverse.

If a step fails, everything started before it is stopped, so a failed start leaves no lock, port or
thread behind.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from functools import partial
from typing import TYPE_CHECKING, Protocol

import neuro
from neuro.cluster.lifecycle.membership_admin import MembershipAdmin
from neuro.config.file_snapshot import config_files
from neuro.dns.service import DnsService
from neuro.dns.status import Dns
from neuro.engine.storage.data_format import check_data_format
from neuro.errors import ConfigError, RestartFailed, StartError
from neuro.images.status import ImageStats
from neuro.learning.sessions.access_patterns import PatternPublisher
from neuro.learning.status.prediction import PatternStats, Prediction
from neuro.learning.status.tuning import Policy
from neuro.learning.train.eviction_task import EvictionTask
from neuro.learning.train.gpt_task import GptTask
from neuro.learning.train.model_sync import run_model_sync
from neuro.learning.train.service import TrainingService
from neuro.learning.tuning.service import TuningService
from neuro.overload.status import OverloadStats
from neuro.peers.node_requests import (
    ACCESS_LOG_PATH,
    ADVICE_PATH,
    LEARNING_PATH,
    REQUEST_HISTORY_PATH,
)
from neuro.purge.status import PurgeStats
from neuro.server.access_log_controller import AccessLogController
from neuro.server.auth_token_loader import load_tokens
from neuro.server.edge_service import EdgeService
from neuro.server.edge_settings import EdgeSettingsBuilder
from neuro.server.handover_changes import HandoverChanges
from neuro.server.learning_report import query_learning
from neuro.server.reload import Reloader
from neuro.server.reports.capacity_monitor import CapacityMonitor
from neuro.server.reports.member_monitor import MemberMonitor
from neuro.server.reports.node_status import describe_status
from neuro.server.reports.readiness import ClusterServices, NodeReadiness
from neuro.server.reports.services import Identity, Monitors, NodeServices
from neuro.server.reports.stats_sampler import StatsSampler
from neuro.server.request_history import RequestHistory
from neuro.server.startup_resources import (
    DataDirectory,
    RestoreLogger,
    close_store,
    get_admin_names,
    open_purge_log,
    open_store,
    prepare_takeover,
    probe_addresses,
    warn_about_limits,
)
from neuro.server.supervisor.channel import Cause, Kind
from neuro.server.supervisor.inherited_sockets import InheritedSockets
from neuro.telemetry.loop_lag import LoopLag, LoopLagStats
from neuro.telemetry.metrics import NodeMetrics
from neuro.telemetry.schemas.counters import (
    EdgeStats,
    PeerStats,
    ProcessStats,
    SamplingStats,
    SlabStats,
    UpstreamStats,
)
from neuro.telemetry.schemas.kv_stats import StoreStats
from neuro.telemetry.schemas.member_health import MemberStats
from neuro.telemetry.schemas.status import CertificateFiles, ControlPlane, SupervisorState
from neuro.telemetry.site_metrics import SiteStats
from neuro.telemetry.unhandled_exception_counter import UnhandledErrorCounter
from neuro.tls.certificate_store import create_ca_early
from neuro.tls.service import HttpsService
from neuro.tls.status import CertificateLoads, Https
from neuro.util.clock import SystemClock
from neuro.util.listener import describe_bind_error
from neuro.util.ml_runtime_loader import explain_missing
from neuro.util.tasks import keep_running, wait_until
from neuro.util.units import Address

if TYPE_CHECKING:
    from collections.abc import Container, Iterator

    from neuro.cluster.lifecycle.membership_admin import Control
    from neuro.config import Config
    from neuro.engine.http.bearer_auth import Tokens
    from neuro.engine.storage import ObjectStore
    from neuro.purge.log import LocalPurgeLog
    from neuro.telemetry.stat_declarations import Stats

if TYPE_CHECKING:
    import socket
    from collections.abc import Callable, Mapping

    from neuro.cluster.metadata.access_patterns import Patterns
    from neuro.config import Config, LoadedConfig
    from neuro.engine.settings import EdgeSettings
    from neuro.peers.access_log_relay import FollowLog
    from neuro.peers.listener import PeerListener
    from neuro.rollout.revision_admin_commands import RevisionCommands
    from neuro.server.auth_token_loader import NodeTokens
    from neuro.server.cache_sharing_service import SharedCache
    from neuro.server.supervisor.worker_link import WorkerLink
    from neuro.tls.certificate_store import PreparedCertificates

_log = logging.getLogger("neuro.server")

HANDOVER_GRACE_S = 0.5
"""How long requests in flight keep the cache at a restart, while new connections wait."""
HANDOVER_COPY_BYTES_MAX = 1 << 30
"""Most cached data to copy for downloads in flight at a restart, while new connections wait."""
RESTORE_WAIT_S = 1.0
"""How long a replacement worker lets connections wait for the recovery scan of the cache."""
CATCH_UP_WAIT_S = 5.0
"""How long it lets them wait for purge catch-up. Enough for an election, if there is a quorum."""


class AdminPort(Protocol):
    """The lifecycle of `neuro.admin.server.AdminServer`, which is in a higher layer."""

    def bind(self, address: Address, inherited: socket.socket | None) -> Address: ...
    def list_listeners(self) -> list[int]: ...
    async def start(
        self,
        services: NodeServices,
        tokens: Tokens,
        get_allowed_hosts: Callable[[], Container[str]],
    ) -> None: ...
    async def stop(self) -> None: ...


class Node:
    """One NeuroCache node with all its components. Call `start` once, then `stop` once.

    `link` is None for a node that is embedded in another program, without a supervisor.
    """

    def __init__(
        self,
        loaded: LoadedConfig,
        load: Callable[[], LoadedConfig],
        admin: AdminPort,
        *,
        log_records_dropped: Callable[[], int],
        link: WorkerLink | None = None,
    ) -> None:
        self._link = link
        self._cause = Cause.FIRST if link is None else link.cause
        self._inherited = InheritedSockets({} if link is None else link.fds, loaded.config)
        self._certificates: PreparedCertificates | None = None
        self._loaded = loaded
        config = self._config = loaded.config
        self._admin_names = get_admin_names(config)
        self._changes = HandoverChanges(link)
        self.reloader = Reloader(loaded, load, self._apply, self._changes.report_reload)
        self._clock = SystemClock()
        self._failures = UnhandledErrorCounter(self._clock)
        self._log_records_dropped = log_records_dropped
        self._stack = contextlib.AsyncExitStack()
        # The components that requests in flight do not need. A restart stops them early.
        self._service_stack = contextlib.AsyncExitStack()
        self._directory = DataDirectory(config.node.data_dir)
        self._purge_log: LocalPurgeLog | None = None
        self._admin = admin
        self._edge: EdgeService | None = None
        self._store: ObjectStore | None = None
        self.access_log: AccessLogController | None = None
        self.services: NodeServices | None = None
        self.capacity_monitor: CapacityMonitor | None = None
        self.control: Control | None = None
        self.shared: SharedCache | None = None
        self.policy: TuningService | None = None
        self.https: HttpsService | None = None
        self._dns: DnsService | None = None
        self._monitor: MemberMonitor | None = None
        self.last_summary: Mapping[str, object] = {}
        self._settings_factory = EdgeSettingsBuilder("")
        self.edge_address = config.edge.bind
        self.admin_address = config.admin.bind

    async def start(self) -> None:
        """Start all components. The node reports ready only after the last one.

        Raises:
            StartError: A component failed to start. The error includes a fix.
            ConfigError: The token file contains no usable token.
            NativeError: The native library is missing or has another version.
        """
        async with contextlib.AsyncExitStack() as stack:
            self._failures.start()
            stack.callback(self._failures.stop)
            await self._start_components(stack)
            self._stack = stack.pop_all()
        config_files.end_replay()
        self.reloader.keep_files()
        if self._link is not None and self._edge is not None:
            self._link.report_serving(
                edge=self._edge.list_listeners(), admin=self._admin.list_listeners()
            )

    async def _start_components(self, stack: contextlib.AsyncExitStack) -> None:
        config = self._config
        check_data_format(config.node.data_dir)
        if self._cause != Cause.RESTART:
            await self._directory.wait_until_unlocked()
        probe_addresses(config, self._inherited)
        warn_about_limits(config)
        if self._cause == Cause.RESTART:
            if self._loaded.revision_error is not None:
                raise self._loaded.revision_error
            self._certificates = prepare_takeover(config)
        if self._link is not None:
            await self._link.wait_for_takeover()
        # After a failed restart, the configuration snapshot already includes the reload.
        if self._cause == Cause.RESTART and await self._changes.repeat_reload(self.reloader):
            config, self._certificates = self._config, None
        self._directory.open()
        stack.callback(self._directory.close)
        self._settings_factory = EdgeSettingsBuilder(self._directory.read_name())
        tokens = load_tokens(config)
        create_ca_early(config)

        store = await self._start_store(stack)
        self._purge_log = purge_log = open_purge_log(config)
        stack.callback(purge_log.close)
        edge = self._bind_edge(self._settings_factory.make(config, tokens), store, purge_log)
        stack.push_async_callback(edge.stop)
        self._edge = edge
        stack.callback(self._stop_access_log)
        await self._start_services(
            await stack.enter_async_context(self._service_stack), edge, store, tokens
        )

    async def _start_services(
        self,
        stack: contextlib.AsyncExitStack,
        edge: EdgeService,
        store: ObjectStore,
        tokens: NodeTokens,
    ) -> None:
        config = self._config
        self.policy = TuningService(config, edge, store, self._clock)
        self.edge_address = Address(config.edge.bind.host, edge.port)
        self.https = https = HttpsService(edge, config)
        await https.install(config, self._certificates or await https.prepare(config))
        self._certificates = None
        stack.push_async_callback(https.close)

        stack.push_async_callback(self._admin.stop)
        try:
            self.admin_address = self._admin.bind(config.admin.bind, self._inherited.admin)
        except OSError as error:
            raise describe_bind_error(error, config.admin.bind, "--admin") from error
        identity, lag, access_log = self._make_identity(), LoopLag(), AccessLogController(edge)
        history = RequestHistory(lambda: self._config, edge, self._clock)
        history.start()
        stack.push_async_callback(history.stop)
        logs = {ACCESS_LOG_PATH: access_log.follow, REQUEST_HISTORY_PATH: history.query}
        logs[ADVICE_PATH] = edge.advice.query
        logs[LEARNING_PATH] = partial(query_learning, identity.id, edge, self.policy)
        cluster = await self._join_cluster(stack, edge, store, logs)
        readiness = self._make_readiness(cluster, edge, https)
        dns = self._publish_readiness(stack, edge, readiness)
        await https.start(self.control, dns)
        monitors = self._start_monitors(stack, edge, store, lag, readiness, dns, history=history)
        self.services = NodeServices(
            identity=identity,
            clock=self._clock,
            edge=edge,
            store=store,
            https=https,
            dns=dns,
            policy=self.policy,
            models=await stack.enter_async_context(run_model_sync(config, edge, self.control)),
            cluster=cluster,
            monitors=monitors,
            readiness=readiness,
            access_log=access_log,
            request_history=history,
            reloader=self.reloader,
            handover_changes=self._changes,
            restart=self._restart,
            describe_supervisor=self._describe_supervisor,
        )
        await self._changes.repeat_drain(cluster.membership)
        await self._admin.start(self.services, tokens.for_purges, lambda: self._admin_names)

        lag.start()
        stack.callback(lag.stop)
        await https.wait_for_cluster()
        edge.overload.start(edge.access, config.node.data_dir)
        await self._start_access_log(edge, access_log)
        await edge.start(partial(self._wait_for_cache, store))
        self.policy.start(edge.access.activity)
        stack.push_async_callback(self.policy.stop)
        monitors.sampler.start(edge)
        stack.push_async_callback(monitors.sampler.stop)
        if self.shared is not None:
            self.shared.start()
            stack.push_async_callback(self.shared.stop)
        self._start_training(stack, self.services)
        readiness.is_edge_listening = True

    def _start_training(self, stack: contextlib.AsyncExitStack, services: NodeServices) -> None:
        config, edge = self._config, services.edge
        if edge.prediction is None:
            return
        training = TrainingService(
            config.node.data_dir,
            self._clock,
            is_enabled=config.prediction.training,
            missing=explain_missing("torch"),
            time_scale=config.prediction.time_scale,
        )
        if services.models is not None and config.prediction.next_pages:
            plane = self.control.plane if self.control and config.patterns.enabled else None
            gpt = GptTask(training, edge.prediction.predictor, services.models, plane)
            training.register(gpt)
            gpt.start()
            stack.push_async_callback(gpt.stop)
        training.register(EvictionTask(services.policy.eviction))
        edge.describe_training = training.describe
        training.start()
        stack.push_async_callback(training.stop)

    async def _wait_for_cache(self, store: ObjectStore) -> None:
        """Delay the connections that have waited for this worker until they can be hits."""
        if self._cause != Cause.FIRST:
            await wait_until(lambda: not store.restore_status().is_scanning, RESTORE_WAIT_S)
            if (shared := self.shared) is not None:
                await wait_until(
                    lambda: not shared.purge_stats()["catchup_active"], CATCH_UP_WAIT_S
                )

    def _describe_supervisor(self) -> SupervisorState | None:
        return None if self._link is None else self._link.state

    def _make_identity(self) -> Identity:
        return Identity(
            id=self._config.node.id,
            edge_address=str(self.edge_address),
            admin_address=str(self.admin_address),
            started_wall_ms=self._clock.wall_ms(),
            started_monotonic_ms=self._clock.monotonic_ms(),
        )

    async def _restart(self, by: str) -> int:
        if self._link is None:
            raise RestartFailed("the node has no supervisor")
        return await self._link.restart(by)

    async def _join_cluster(
        self,
        stack: contextlib.AsyncExitStack,
        edge: EdgeService,
        store: ObjectStore,
        logs: Mapping[bytes, FollowLog],
    ) -> ClusterServices:
        """Start the control plane and the services that need it, if the node has a cluster."""
        if self._config.cluster.enabled and not self._directory.is_read_only:
            listener = self._open_peer_listener(stack)
            self.control = _make_control(self._config, listener.address)
            await stack.enter_async_context(self.control)
            self._share(self.control, edge, store, listener, logs)
        revisions = await self._follow_revisions(stack, edge, store)
        loaded = self.reloader.loaded
        if self._lacks_sites():
            faults = loaded.revision_error.faults if loaded.revision_error else ()
            reason = "; ".join(faults) or "the node has no usable copy of the active revision"
            _log.warning("sites unavailable", extra={"reason": reason})
        elif revisions is None and loaded.shared and not loaded.file_state.runs_file:
            extra = {"revision": loaded.shared.number}
            _log.warning("saved revision used instead of the file", extra=extra)
        return ClusterServices(MembershipAdmin(self.control), self.control, self.shared, revisions)

    def _make_readiness(
        self, cluster: ClusterServices, edge: EdgeService, https: HttpsService
    ) -> NodeReadiness:
        assert self.capacity_monitor is not None
        if edge.peers is not None:
            edge.peers.find_public_url_problem = https.find_public_url_problem
        has_cache = not self._directory.is_read_only
        return NodeReadiness(
            self._config.node.id,
            cluster,
            self.capacity_monitor,
            edge.purger if has_cache else None,
            lambda: self._monitor is not None and self._monitor.is_unregistered,
            self._lacks_sites,
            https.find_public_url_problem,
        )

    def _publish_readiness(
        self, stack: contextlib.AsyncExitStack, edge: EdgeService, readiness: NodeReadiness
    ) -> DnsService:
        """Start the edge's readiness endpoint and the DNS service."""

        def list_reasons() -> list[str]:
            reasons = readiness.get_unready_reasons()
            return [*reasons, "no_origin"] if self._cannot_fetch(edge) else reasons

        edge.serve_readiness(list_reasons)
        self._dns = dns = DnsService(
            lambda: self._config, self.control, edge.port, lambda: not list_reasons()
        )
        dns.start()
        stack.push_async_callback(dns.close)
        return dns

    def _cannot_fetch(self, edge: EdgeService) -> bool:
        """Whether other nodes reach the origins, and this node reaches neither origins nor them."""
        peers = {} if edge.topology is None else edge.topology.get_peer_reachability()
        return self._monitor is not None and self._monitor.cannot_fetch(peers)

    def _start_monitors(
        self,
        stack: contextlib.AsyncExitStack,
        edge: EdgeService,
        store: ObjectStore,
        lag: LoopLag,
        readiness: NodeReadiness,
        dns: DnsService,
        *,
        history: RequestHistory,
    ) -> Monitors:
        """Create the monitors, and start the exchange of health reports."""
        assert self.capacity_monitor is not None
        sampler = StatsSampler(history, store.find_key, self._clock)
        self._monitor = monitor = MemberMonitor(
            self._config,
            self.control,
            sampler.health,
            self._clock,
            find_reasons=readiness.find_member_reasons,
            find_dns_states=dns.get_states,
        )
        monitor.start()
        stack.push_async_callback(monitor.stop)
        if (topology := edge.topology) is not None:
            topology.read_reports = monitor.read_origin_reports
            stack.callback(keep_running(topology.run, "topology").cancel)
        return Monitors(
            sampler=sampler,
            capacity=self.capacity_monitor,
            members=monitor,
            failures=self._failures,
            metrics=NodeMetrics(partial(self._read_metrics, lag)),
        )

    async def _start_store(self, stack: contextlib.AsyncExitStack) -> ObjectStore:
        """Open the object store, and start its restore logger and capacity monitor."""
        self._store = store = open_store(self._config, self._link.channel if self._link else None)
        stack.callback(close_store, store)
        self._directory.check_usable(store)
        report = RestoreLogger(store, is_handover=self._cause == Cause.RESTART)
        report.start()
        stack.callback(report.stop)
        self.capacity_monitor = CapacityMonitor(self._config.node, store)
        await self.capacity_monitor.start()
        stack.push_async_callback(self.capacity_monitor.stop)
        return store

    async def _follow_revisions(
        self, stack: contextlib.AsyncExitStack, edge: EdgeService, store: ObjectStore
    ) -> RevisionCommands | None:
        """Start the revision reconciler; return None without a control plane.

        The active revision is applied on return, provided that the cluster responds in time.
        """
        control, purger, https = self.control, edge.purger, self.https
        if not (control and control.plane and purger and https):
            return None
        from neuro.rollout import reconciler, revision_admin_commands  # noqa: PLC0415  (as the control plane)

        parts = reconciler.ReconcilerDependencies(
            control.plane,
            self.reloader,
            self._settings_factory,
            edge,
            purger,
            https,
            store,
            lambda: control.has_peers,
        )
        commands = await stack.enter_async_context(
            revision_admin_commands.run_reconciler(
                parts, is_first_worker=self._cause == Cause.FIRST
            )
        )
        self.reloader.importer = commands.reconciler.importer
        return commands

    def _open_peer_listener(self, stack: contextlib.AsyncExitStack) -> PeerListener:
        """Open the listener for peer requests."""
        from neuro.peers.listener import PeerListener  # noqa: PLC0415  (as the control plane)

        listener = PeerListener(self._config)
        stack.callback(listener.close)
        return listener

    def _share(
        self,
        control: Control,
        edge: EdgeService,
        store: ObjectStore,
        listener: PeerListener,
        logs: Mapping[bytes, FollowLog],
    ) -> None:
        """Enable cluster-wide purges, object announcements and fetching from peers."""
        from neuro.peers.access_log_relay import serve_log  # noqa: PLC0415
        from neuro.peers.warmup_scheduler import WarmupGate  # noqa: PLC0415
        from neuro.server.cache_sharing_service import SharedCache  # noqa: PLC0415  (as the control plane)

        plane, purger = control.plane, edge.purger
        if plane is None or purger is None:
            return
        shared = purger.use_cluster_log(
            plane.purges,
            lambda: control.has_had_peers,
            node=self._config.node.id,
            may_have_missed=control.has_peers,
        )
        edge.replicate_invalidations(lambda: control.has_peers)
        pattern_recorder = self._make_pattern_recorder(plane.patterns, edge)
        edge.enable_peer_sharing(listener.detach(control, plane))
        edge.replicate_objects(plane.objects)
        assert edge.peers is not None
        for path, follow_log in logs.items():
            edge.peers.log_sources[path] = partial(serve_log, follow_log=follow_log)
        warmer = WarmupGate(
            self._config, edge, store, plane.metadata, control.has_peers, self._lacks_sites
        )
        lag_ms = self._config.cluster.purge_lag_max_ms
        self.shared = SharedCache(
            plane,
            shared,
            store,
            control,
            pattern_recorder,
            warmer,
            activity=edge.access.activity,
            purge_lag_max_ms=lag_ms,
        )

    def _lacks_sites(self) -> bool:
        return self._config.lacks_revision

    def _make_pattern_recorder(
        self, patterns: Patterns, edge: EdgeService
    ) -> PatternPublisher | None:
        config = self._config
        if edge.prediction is None or not (
            config.patterns.enabled and config.prediction.next_pages
        ):
            return None
        navigation, time_scale = edge.prediction.predictor.navigation, config.prediction.time_scale
        return PatternPublisher(navigation, patterns, edge.access.cpu, self._clock, time_scale)

    async def _apply(self, config: Config) -> None:
        """Apply a new configuration's sites, certificates, policy and access log settings."""
        certificates = await self.https.prepare(config) if self.https is not None else None
        if self.access_log is not None:
            await self.access_log.apply(config.log)
        try:
            if self._edge is not None:
                await self._reload_edge(self._edge, config)
            if self.https is not None and certificates is not None:
                await self.https.install(config, certificates)
        except (ConfigError, OSError):
            await self._roll_back()
            raise
        if self.policy is not None:
            self.policy.configure(config)
        self._config, self._admin_names = config, get_admin_names(config)
        if self._dns is not None:
            self._dns.on_config_change(config)

    async def _roll_back(self) -> None:
        """Undo the partial changes of a configuration that failed to apply."""
        if self._edge is not None:
            # This can fail on a deleted file, but then the new sites were not installed either.
            with contextlib.suppress(ConfigError, OSError):
                await self._reload_edge(self._edge, self._config)
        if self.access_log is not None:  # This comes last, because a frozen disk makes it fail.
            await self.access_log.apply(self._config.log)

    async def _reload_edge(self, edge: EdgeService, config: Config) -> None:
        settings_factory = self._settings_factory
        await edge.reload(
            await asyncio.to_thread(lambda: settings_factory.mark(settings_factory.make(config)))
        )

    async def stop(self, timeout_ms: int, *, delay_ms: int = 0) -> bool:
        """Shut down gracefully, and return whether all in-flight requests finished.

        Fails `/readyz`, leaves DNS rotation, keeps serving for `delay_ms`, and then drains requests
        for up to `timeout_ms`.
        """
        if self.services is not None:
            self.services.readiness.is_draining = True
        if self._dns is not None:
            await self._dns.leave()
        await asyncio.sleep(delay_ms / 1_000)
        return await self.finish(timeout_ms)

    async def release(self) -> None:
        """Stop accepting, and release everything that a new process needs. Follow with `finish`.

        Requests in flight continue without the cache, the cluster and the data directory.

        Raises:
            SlabBusy, MemoryError: The cache file cannot be released.
        """
        edge, store, purge_log = self._edge, self._store, self._purge_log
        assert edge is not None
        assert store is not None
        assert purge_log is not None
        # This can take a second, so it comes before clients have to wait.
        await self._admin.stop()
        await edge.drain(HANDOVER_GRACE_S)
        self.last_summary = self._summarize()
        await self._service_stack.aclose()
        if self.capacity_monitor is not None:
            await self.capacity_monitor.stop()
        memory_bytes = store.stats()["memory_bytes_max"]
        copied = await edge.release(min(memory_bytes, HANDOVER_COPY_BYTES_MAX))
        purge_log.close()
        self._directory.close()
        if copied["dropped"]:
            _log.warning(
                "downloads aborted by the restart",
                extra={"objects": copied["dropped"], "copied_bytes": copied["bytes"]},
            )

    async def finish(self, timeout_ms: int) -> bool:
        """Drain requests for up to `timeout_ms` and stop. Return whether all of them finished."""
        is_complete = self._edge is None or await self._edge.finish(timeout_ms / 1_000)
        if self._link is not None:
            self._link.channel.send(Kind.CLOSING)
        self.last_summary = self.last_summary or self._summarize()
        await self._stack.aclose()
        return is_complete

    def _stop_access_log(self) -> None:
        if self.access_log is not None:
            self.access_log.stop()

    async def _start_access_log(self, edge: EdgeService, access_log: AccessLogController) -> None:
        log = self._config.log
        # Always consume the ring, so that an overflow really means lost records.
        edge.access.subscribe(pick=lambda _: b"")
        try:
            if self._cause == Cause.RECOVERY:
                await access_log.apply_eventually(log)
            else:
                await access_log.apply(log)
        except OSError as error:
            raise StartError(
                f"cannot open the access log `{log.access_file}`: {error.strerror}",
                hint="choose a file that this user can write with `--access-log-file FILE`",
            ) from error
        self.access_log = access_log

    def _bind_edge(
        self, settings: EdgeSettings, store: ObjectStore, purge_log: LocalPurgeLog
    ) -> EdgeService:
        try:
            return EdgeService(
                settings,
                store,
                clock=self._clock,
                purge_log=purge_log,
                data_dir=self._config.node.data_dir,
                inherited=self._inherited.edge,
            )
        except OSError as error:
            raise describe_bind_error(error, self._config.edge.bind, "--edge") from error
        finally:
            self._inherited.close_edge()

    def _read_metrics(self, lag: LoopLag) -> Iterator[Stats]:
        services, control, shared = self.services, self.control, self.shared
        assert services is not None
        edge, monitors = services.edge, services.monitors
        process = ProcessStats(
            version=neuro.__version__,
            log_records_dropped=self._log_records_dropped(),
            unhandled_exceptions=self._failures.count,
        )
        origins = monitors.sampler.health.mark_unreachable(edge.upstream_stats())
        yield ProcessStats, process
        yield LoopLagStats, lag.stats()
        yield SupervisorState, self._describe_supervisor()
        yield EdgeStats, edge.stats()
        yield SiteStats, edge.read_site_counts().stats()
        yield SamplingStats, edge.access.stats()
        yield SlabStats, services.store.slab.stats()
        yield UpstreamStats, {"origins": origins}
        yield MemberStats, {"members": monitors.members.list_members()}
        yield StoreStats, control.status.stats() if control and control.status else None
        yield ControlPlane, control.describe() if control else None
        yield CertificateFiles, {"certificates": control.describe_certificates() if control else []}
        yield PeerStats, edge.peers.stats() if edge.peers else None
        yield PurgeStats, shared.purge_stats() if shared else None
        yield OverloadStats, edge.overload.stats()
        yield ImageStats, edge.images.stats()
        yield Https, services.https.describe()
        yield CertificateLoads, {"parsed": services.https.parsed_count}
        yield Dns, services.dns.describe()
        yield PatternStats, shared.pattern_stats() if shared else None
        yield Prediction, edge.describe_prediction()
        yield Policy, services.policy.describe()

    def _summarize(self) -> Mapping[str, object]:
        """Return summary statistics for the shutdown log event."""
        if self.services is None:
            return {}
        status = describe_status(self.services)
        return {
            "uptime_s": round(status["uptime_s"], 1),
            "requests": status["edge"]["requests"],
            "hit_ratio": status["cache"]["hit_ratio"],
            "objects": status["cache"]["objects"],
        }


def _make_control(config: Config, content_address: str) -> Control:
    """Create the etcd or Raft control plane. Imports are lazy, so only one of them is loaded."""
    if config.cluster.control_plane:
        from neuro.cluster.lifecycle.etcd_control_plane import EtcdControlPlane  # noqa: PLC0415

        return EtcdControlPlane(config, content_address)
    from neuro.cluster.lifecycle.raft_control_plane import RaftControlPlane  # noqa: PLC0415

    return RaftControlPlane(config, content_address)
