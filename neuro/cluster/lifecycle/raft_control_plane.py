"""Runs a node's Raft member: starts its disk, transport, driver and client API in order.

If the member fails on a disk error or a broken invariant, `ended` resolves and the edge keeps
serving as it does without a quorum. The member is not restarted in this process: after a failed
sync, only a fresh read of the log shows what is durable.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from functools import partial
from typing import TYPE_CHECKING, Any

from neuro.cluster.backends.raft import RaftLog
from neuro.cluster.coordination.control_plane import ClusterControlPlane
from neuro.cluster.coordination.node_registration import ControlPlaneSettings
from neuro.cluster.coordination.upload_moves import guard_removals
from neuro.cluster.join.join_service import Issuer, JoinService
from neuro.cluster.join.revocation import (
    SecretRotation,
    disconnect_removed_members,
    is_accepted_node,
)
from neuro.cluster.lifecycle.backup import stream_backup
from neuro.cluster.lifecycle.kv_extensions import make_extensions
from neuro.cluster.lifecycle.split_brain_guard import (
    MembershipRecorder,
    find_peers_to_rejoin,
    reject_clone,
    stop_if_cloned,
)
from neuro.cluster.lifecycle.status import StoreStatus
from neuro.cluster.metadata.combined_state_machine import ReplicatedState
from neuro.cluster.pki.key_list import load_key_list
from neuro.cluster.pki.peer_tls_contexts import (
    MANAGED_RENEW_HINT,
    RENEW_HINT,
    ContentTls,
    find_tls_files,
    watch_certificates,
)
from neuro.errors import NeuroCacheError, StartError
from neuro.kvstore.client.client import Client
from neuro.kvstore.driver.clock_tick_proposer import TickProposer
from neuro.kvstore.driver.raft_driver import OPTIONS, Driver
from neuro.kvstore.driver.settings import DriverSettings
from neuro.kvstore.log.filesystem_interface import DiskFull, RealDisk
from neuro.kvstore.log.member_identity_file import WrongMember, load_identity, make_bootstrap_id
from neuro.kvstore.log.storage import BootstrapOptions
from neuro.kvstore.mtls.certificates import CertificateError, make_server_context
from neuro.kvstore.replica.feature_versions import get_supported_version
from neuro.kvstore.replica.interfaces import format_member_address
from neuro.kvstore.server.server import ClientApi
from neuro.kvstore.transport import Member, TransportProtocol, TransportSettings, make_transport
from neuro.raft import NO_NODE, Configuration, Options
from neuro.util.clock import Clock, SystemClock
from neuro.util.deadlines import scale_deadline
from neuro.util.listener import describe_bind_error
from neuro.util.node_ids import CLIENT_PORT_BASE, derive_port
from neuro.util.service import Service, run_tasks
from neuro.util.units import format_address

if TYPE_CHECKING:
    import ssl
    from collections.abc import AsyncIterator, Callable, Sequence
    from pathlib import Path

    from neuro.cluster.pki.peer_tls_contexts import CertificateWatch
    from neuro.config import Config
    from neuro.kvstore.log.filesystem_interface import Disk
    from neuro.kvstore.log.member_identity_file import Identity
    from neuro.kvstore.mtls.certificates import TlsFiles
    from neuro.kvstore.server.extensions import Extensions
    from neuro.kvstore.state_machine import CommandResult
    from neuro.kvstore.transport import MemberTransport
    from neuro.raft import NodeId
    from neuro.telemetry.schemas.status import CertificateFile, ControlPlane

_log = logging.getLogger("neuro.server")

DIRECTORY_NAME = "raft"
_DAMAGE = ("wal_corrupt", "snapshot_corrupt", "identity_wrong")
CATCH_UP_POLL_S = 0.05
_TRANSFER_TIMEOUT_S = scale_deadline(1.0)
"""Seconds to wait for a leadership transfer. After that, a normal election takes over."""


class RaftControlPlane(Service):
    """A node's Raft member and control plane.

    Peers fetch objects from this node at `content_address`, unless it is empty.
    """

    def __init__(
        self,
        config: Config,
        content_address: str = "",
        *,
        find_problems: Callable[[], list[str]] = list,
        clock: Clock | None = None,
        options: Options = OPTIONS,
    ) -> None:
        self._config = config
        self._content_address = content_address
        self._find_problems = find_problems
        self.content_tls: ContentTls | None = None
        self._clock = clock or SystemClock()
        self._options = options
        self._state = ReplicatedState()
        # Starts are rarer than clock ticks, so a wiped directory gets a higher incarnation than any
        # before it.
        self._first_incarnation = self._clock.wall_ms()
        self._driver: Driver[CommandResult] | None = None
        self._is_joining = config.cluster.join
        self._former_peers: dict[NodeId, str] = {}
        self._certificates: CertificateWatch | None = None
        self.status: StoreStatus | None = None
        self.plane: ClusterControlPlane
        """The replicated metadata, once this service has been entered."""
        self.ended: asyncio.Future[str] = asyncio.get_running_loop().create_future()
        self.raft_address = config.cluster.raft_bind
        self.client_address = str(config.cluster.client_bind)
        self.kv_api: ClientApi
        self.company = asyncio.Event()
        """Set once the cluster has or expects other nodes."""

    async def _lifespan(self) -> AsyncIterator[None]:
        """Open the Raft data and listen, without waiting for a leader.

        On exit, a leader first transfers leadership, to avoid an election delay.

        Raises:
            StartError: An address, a certificate or the data directory is unusable.
        """
        data_dir = self._config.node.data_dir
        directory = data_dir / DIRECTORY_NAME
        async with contextlib.AsyncExitStack() as stack:
            context, transport, driver = await self._open_member(stack, directory)
            if not driver.vote_gate.is_voteless:
                self._check_bootstrap(driver.node.configuration)
            await reject_clone(driver, transport)
            self.raft_address = transport.address
            self.company = transport.company
            recorder = MembershipRecorder(driver, data_dir)
            await stack.enter_async_context(
                run_tasks(recorder.run, partial(stop_if_cloned, driver, transport))
            )
            await self._enter_services(stack, driver, transport, context)
            yield
            await self.resign()

    async def _enter_services(
        self,
        stack: contextlib.AsyncExitStack,
        driver: Driver[CommandResult],
        transport: MemberTransport,
        context: ssl.SSLContext | None,
    ) -> None:
        """Enter the services that use the member.

        None of them suspends while it starts, so no client is served before all are ready.
        """
        config = self._config.cluster
        state = self._state
        tls = self.content_tls
        enter = stack.enter_async_context
        extensions = make_extensions()
        settings = ControlPlaneSettings(purge_lag_max_ms=config.purge_lag_max_ms)
        log = await enter(RaftLog(driver, state, lease_ttl_ms=settings.lease_ttl_ms))
        plane = ClusterControlPlane(log, transport, self._content_address, settings=settings)
        self.plane = plane
        table = plane.system
        trust = tls.trust if tls else None
        bind = config.client_bind
        extensions.guard_change = partial(guard_removals, plane)
        extensions.find_problems = self._find_problems
        extensions.list_left = log.list_forgotten
        api = ClientApi(driver, state.keys, extensions, bind=bind, tls=context, trust=trust)
        try:
            self.kv_api = await enter(api)
        except OSError as error:
            raise describe_bind_error(error, bind, "--client-bind") from error
        self.client_address = format_address(*api.address)
        driver.client_port = api.address[1]
        driver.read_regions = lambda: {n: each.region for n, each in plane.read_reports().items()}
        self.status = StoreStatus(driver, state.keys, transport, api, self._clock)
        issuer = await self._enter_tls_services(stack, driver, transport, context, extensions)
        await enter(run_tasks(partial(self._watch_start, driver, self.status)))
        await enter(run_tasks(partial(self._watch_failure, driver)))
        await enter(TickProposer(driver, state.keys, self._clock))
        await enter(plane)
        rotation = SecretRotation(driver, table, issuer)
        await enter(run_tasks(rotation.run))
        extensions.calls.update(rotate=rotation.rotate, secret_names=rotation.list_secrets)
        data_dir = self._config.node.data_dir
        extensions.streams["backup"] = partial(stream_backup, driver, state, data_dir)

    async def _enter_tls_services(
        self,
        stack: contextlib.AsyncExitStack,
        driver: Driver[CommandResult],
        transport: MemberTransport,
        context: ssl.SSLContext | None,
        extensions: Extensions,
    ) -> Issuer | None:
        """Enter the services that need certificates. Return the issuer of a managed CA, if any."""
        tls = self.content_tls
        if tls is None or context is None:
            return None
        config = self._config.cluster
        enter = stack.enter_async_context
        await enter(run_tasks(partial(disconnect_removed_members, driver, tls.trust)))
        others = [tls.trust.reload, transport.channel_factory.reload]
        fix = MANAGED_RENEW_HINT if config.managed_ca else RENEW_HINT
        self._certificates = watch_certificates(tls.files, (context, tls.client), others, fix)
        issuer = None
        if config.managed_ca:
            reload = self._certificates.reload_if_changed
            table = self.plane.system
            joins = JoinService(
                tls.files, tls.trust, driver, transport, table, config, extensions, reload
            )
            await enter(joins)
            issuer = joins.issuer
        await enter(self._certificates)
        return issuer

    async def _open_member(
        self, stack: contextlib.AsyncExitStack, directory: Path
    ) -> tuple[ssl.SSLContext | None, MemberTransport, Driver[CommandResult]]:
        """Start the Raft member. Return the client API's TLS context, the transport and driver."""
        tls = find_tls_files(self._config)
        is_managed = self._config.cluster.managed_ca
        try:
            context = make_server_context(tls) if tls is not None else None
            key_list = load_key_list(tls) if tls and is_managed else None
            disk = RealDisk(directory)
            self._decide_rejoin(disk)
            transport = make_transport(self._settings(disk, tls))
            if key_list is not None:
                transport.channel_factory.accept_keys(key_list)
            driver = self._driver = await self._enter_driver(stack, disk, transport)
            if tls is not None:
                is_member = partial(is_accepted_node, driver, is_managed=is_managed)
                self.content_tls = ContentTls.make(tls, is_member)
                if key_list is not None:
                    self.content_tls.trust.accept_keys(key_list)
        except StartError:
            raise
        except CertificateError as error:
            raise StartError(
                error.message,
                hint=error.hint or "issue the node's certificate with `neurocache ctl ca issue`",
            ) from error
        except DiskFull as error:
            raise StartError(f"cannot write to `{directory}`: {error.message}") from error
        except NeuroCacheError as error:
            raise StartError(
                f"cannot use the Raft data in `{directory}`: {error.message}",
                hint=_suggest_fix(error, directory, self._config),
            ) from error
        return context, transport, driver

    def open_client(self, timeout_ms: int) -> Client:
        """Create a KV client that follows redirects, starting at this member."""
        tls = None if self.content_tls is None else self.content_tls.client
        return Client([self.client_address], timeout_ms=timeout_ms, tls=tls)

    async def resign(self) -> None:
        """Transfer leadership to another voter if this member is the leader."""
        if self._driver is not None and not self.ended.done():
            await _resign(self._driver)

    def describe(self) -> ControlPlane:
        """Return `{"kind": "raft"}`, which names the control plane backend in the node's status."""
        return {"kind": "raft"}

    def describe_certificates(self) -> list[CertificateFile]:
        """Return the expiry status of this member's cluster certificates."""
        return [] if self._certificates is None else self._certificates.describe()

    def find_faults(self) -> Sequence[str]:
        """Return why this node may be missing cluster updates, as codes like `store_no_leader`.

        The result is empty if the Raft member is healthy or has not been started.
        """
        return [] if self.status is None else self.status.find_faults()

    def list_members(self) -> Sequence[int]:
        """Return the IDs of all cluster members, including those that are down."""
        return () if self._driver is None else self._driver.node.configuration.members()

    def describe_listener(self) -> str | None:
        """Return the Raft listen address, or None while there are no other members."""
        return str(self.raft_address) if self.company.is_set() else None

    @property
    def has_peers(self) -> bool:
        """Whether this node has or expects peers, which may have purged while it was down."""
        config = self._config.cluster
        return len(self.list_members()) > 1 or self._is_joining or len(config.peers or ()) > 1

    @property
    def has_had_peers(self) -> bool:
        """Whether another node may follow this log, or may have followed it in the past."""
        driver = self._driver
        return driver is None or self.has_peers or bool(driver.node.configuration.removed)

    def _decide_rejoin(self, disk: Disk) -> None:
        """Join instead of bootstrapping if the log is lost and other members may still run."""
        identity = load_identity(disk)
        initial_members = self._initial_members()
        if _has_log(identity) or initial_members is None:
            return
        peers = find_peers_to_rejoin(self._config, initial_members)
        if peers is not None:
            self._is_joining = True
            self._former_peers = peers
            fix = (
                "if no other member is left, restore a backup with `neurocache ctl cluster restore`"
            )
            _log.warning("raft log missing, rejoining", extra={"peers": sorted(peers), "fix": fix})

    async def _enter_driver(
        self, stack: contextlib.AsyncExitStack, disk: Disk, transport: MemberTransport
    ) -> Driver[CommandResult]:
        config = self._config
        bootstrap = BootstrapOptions(
            config.cluster.name,
            config.node.id,
            self._initial_members(),
            lambda: ReplicatedState().snapshot(),
            self._first_incarnation,
        )
        seeds = {peer.node: _address_of(peer) for peer in config.cluster.peers or ()}
        seeds = self._former_peers | seeds
        seeds.pop(config.node.id, None)
        settings = DriverSettings(
            version=get_supported_version(),
            default_client_port=derive_port(CLIENT_PORT_BASE, config.node.id),
        )
        try:
            driver = await Driver.open(
                disk,
                bootstrap,
                self._state,
                transport,
                options=self._options,
                settings=settings,
                seeds=seeds,
                clock=self._clock,
            )
            return await stack.enter_async_context(driver)
        except OSError as error:
            bind = config.cluster.raft_bind
            if error.filename is None:
                raise describe_bind_error(error, bind, "--raft-bind") from error
            raise StartError(f"cannot access `{error.filename}`: {error.strerror}") from error

    def _initial_members(self) -> Configuration | None:
        """Return the initial configuration, identical on all initial members; None if joining."""
        config = self._config
        if self._is_joining:
            return None
        peers = config.cluster.peers
        if not peers:
            address = format_own_address(config)
            return Configuration(
                voters=(config.node.id,),
                addresses=((config.node.id, address),) if address else (),
                bootstrap_id=make_bootstrap_id(config.cluster.name, (config.node.id,)),
            )
        voters = tuple(peer.node for peer in peers)
        return Configuration(
            voters=voters,
            addresses=tuple((peer.node, _address_of(peer)) for peer in peers),
            bootstrap_id=make_bootstrap_id(config.cluster.name, voters),
        )

    def _check_bootstrap(self, configuration: Configuration) -> None:
        """Reject `--peers` or `--join` on a node that still has the log of a standalone node.

        `standalone_reset` deletes such a log only if it has no user data. Other differences from
        `--peers` are allowed, because the log records the membership.
        """
        config = self._config
        node = config.node.id
        excluded = {node, *configuration.removed}
        others = [peer for peer in config.cluster.peers or () if peer.node not in excluded]
        if not others or configuration.members() != (node,):
            return
        hint = f"to start without that data, add `--data {config.node.data_dir}-new`"
        if not config.cluster.join:
            hint = f"{self._explain_growth(others[0])}; {hint}"
        raise StartError(
            f"node {node} has run standalone and has stored keys, sites or certificates, so it "
            "cannot become part of another cluster; nothing was changed",
            hint=hint,
        )

    def _explain_growth(self, peer: Any) -> str:
        """Return how to keep this node's log, and to add `peer` to it."""
        peers = ",".join(
            f"{each.node}={each.raft}/{each.client.port}"
            for each in self._config.cluster.peers or ()
        )
        add = f"members add {peer.node} {peer.raft} {peer.client} --endpoints {self.client_address}"
        # If the peer has been started with `--peers`, it already has the log of another cluster.
        serve = f"serve --id {peer.node} --join --peers {peers} --data node-{peer.node}-new"
        return (
            "to keep the data, stop the other nodes, start this one without `--peers`, and add "
            f"each of the others with an empty directory: `neurocache ctl {add}`, then "
            f"`neurocache {serve}`"
        )

    def _settings(self, disk: Disk, tls: TlsFiles | None) -> TransportSettings:
        config = self._config
        own = [peer for peer in config.cluster.peers or () if peer.node == config.node.id]
        identity = load_identity(disk)
        # The driver increments the incarnation on open. The lock prevents any other change.
        if identity is not None and identity.is_complete:
            incarnation = identity.incarnation + 1
        else:
            incarnation = self._first_incarnation + 1
        return TransportSettings(
            Member(config.cluster.name, config.node.id, incarnation),
            config.cluster.raft_bind,
            advertise=str(own[0].raft) if own else "",
            tls=tls,
            is_insecure=config.node.insecure,
            protocol=TransportProtocol(config.cluster.transport),
            waits_for_peers=not self._is_joining,
            version=get_supported_version(),
        )

    async def _watch_start(self, driver: Driver[CommandResult], status: StoreStatus) -> None:
        """Mark the member as caught up once a linearizable read succeeds."""
        while not driver.is_over:
            try:
                await driver.read_barrier()
            except NeuroCacheError as error:
                _log.debug("kv store not ready yet", extra={"reason": error.message})
                await asyncio.sleep(CATCH_UP_POLL_S)
                continue
            status.has_caught_up = True
            _log.info("kv store ready", extra={"leader": driver.node.leader})
            return

    async def _watch_failure(self, driver: Driver[CommandResult]) -> None:
        reason = await asyncio.shield(driver.ended)
        self.ended.set_result(reason)
        fields = {"reason": reason, "fix": "fix the cause, then restart the node"}
        _log.error("raft member failed", extra=fields, exc_info=driver.failure)


def _has_log(identity: Identity | None) -> bool:
    """Whether a data directory has a log with which its member has been allowed to vote."""
    if identity is None or not identity.is_complete:
        return False
    return identity.vote_floor > 0 or not identity.is_voteless


def _suggest_fix(error: NeuroCacheError, directory: Path, config: Config) -> str:
    if isinstance(error, WrongMember):
        flags = []
        if error.cluster_id != config.cluster.name:
            flags.append(f"--set cluster.name={error.cluster_id}")
        if error.node != config.node.id:
            flags.append(f"--id {error.node}")
        return f"start it with `{' '.join(flags)}`, or choose another directory with `--data DIR`"
    if error.code not in _DAMAGE:
        return ""
    return (
        f"list all damage with `neurocache ctl cluster verify {directory}`; if the other "
        f"members are "
        "healthy, move the directory away and restart the node to copy the data from them; "
        "restore a standalone node from a backup (`neurocache ctl cluster restore`)"
    )


def format_own_address(config: Config) -> str:
    """Return the address that the log records for this member, or "" if it has no fixed one."""
    for peer in config.cluster.peers or ():
        if peer.node == config.node.id:
            return _address_of(peer)
    raft = config.cluster.raft_bind
    client = config.cluster.client_bind
    return format_member_address(str(raft), str(client)) if raft.port and client.port else ""


def _address_of(peer: Any) -> str:
    return format_member_address(str(peer.raft), str(peer.client))


async def _resign(driver: Driver[CommandResult]) -> None:
    """If leader, transfer leadership to the most up-to-date voter and wait briefly for it."""
    node = driver.node
    if node.leader != node.id or len(node.configuration.members()) == 1:
        return
    node.resign(driver.now_ms)
    driver.wake()
    with contextlib.suppress(NeuroCacheError, TimeoutError):
        async with asyncio.timeout(_TRANSFER_TIMEOUT_S):
            await driver.conditions.add(
                lambda: node.leader not in (NO_NODE, node.id), needs_leadership=False
            )
