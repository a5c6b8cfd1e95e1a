"""Runs a node's control plane on an external etcd, without a local Raft member.

It has the same interface as `raft_control_plane`. If etcd is unreachable, even at startup, the node
keeps serving as it would without a quorum.
"""

from __future__ import annotations

import asyncio
import contextlib
import ssl
import time
from functools import partial
from typing import TYPE_CHECKING, Final

from neuro.cluster.backends.etcd.client import EtcdAccess, EtcdClient
from neuro.cluster.backends.etcd.kv_proxy import EtcdKvProxy
from neuro.cluster.backends.etcd.replicated_log import EtcdLog
from neuro.cluster.backends.etcd.snapshots import EtcdMaintenance
from neuro.cluster.coordination.control_plane import ClusterControlPlane
from neuro.cluster.coordination.node_registration import ControlPlaneSettings
from neuro.cluster.metadata.limits import NODE_COUNT_MAX
from neuro.cluster.pki.peer_tls_contexts import (
    CertificateWatch,
    ContentTls,
    find_tls_files,
    watch_certificates,
)
from neuro.config.secret import read_secret
from neuro.errors import StartError
from neuro.kvstore.mtls.certificates import CertificateError, check_readable, make_server_context
from neuro.kvstore.transport import (
    Member,
    MemberTransport,
    TransportLimits,
    TransportProtocol,
    TransportSettings,
    make_transport,
)
from neuro.util.listener import describe_bind_error
from neuro.util.service import Service
from neuro.util.units import format_address

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable, Sequence

    from neuro.cluster.lifecycle.status import StoreStatus
    from neuro.config import Config
    from neuro.config.sections.cluster import EtcdConfig
    from neuro.telemetry.schemas.status import CertificateFile, ControlPlane

_MS_PER_S: Final = 1_000
TRANSPORT_LIMITS: Final = TransportLimits(
    inbound_count_max=NODE_COUNT_MAX, members_seen_max=2 * NODE_COUNT_MAX
)


class EtcdControlPlane(Service):
    """A node's etcd-backed control plane.

    Peers fetch objects from this node at `content_address`, unless it is empty.
    """

    has_peers = has_had_peers = True
    """Always True, because other nodes can join and purge without contacting this one."""
    company = None

    def __init__(
        self,
        config: Config,
        content_address: str = "",
        *,
        find_problems: Callable[[], list[str]] = list,
    ) -> None:
        self._config = config
        self._content_address = content_address
        self._find_problems = find_problems
        self._client: EtcdClient | None = None
        self._log: EtcdLog | None = None
        self._transport: MemberTransport | None = None
        self._certificates: list[CertificateWatch] = []
        self._maintenance: EtcdMaintenance | None = None
        self.content_tls: ContentTls | None = None
        self.status: StoreStatus | None = None
        self.plane: ClusterControlPlane
        """The replicated metadata, once this service has been entered."""
        self.ended: asyncio.Future[str] = asyncio.get_running_loop().create_future()
        self.client_address = ""
        self.kv_api: EtcdKvProxy

    def describe_listener(self) -> None:
        """Return None, because a node that uses etcd has no Raft listener."""

    async def _lifespan(self) -> AsyncIterator[None]:
        """Run the control plane without waiting for etcd to respond. The exit ends the lease.

        Raises:
            StartError: An address or a certificate is unusable.
            ConfigError: The password file contains no password.
        """
        cluster = self._config.cluster
        node = self._config.node.id
        settings = ControlPlaneSettings(purge_lag_max_ms=cluster.purge_lag_max_ms)
        history_s = self._config.etcd.history_ms / _MS_PER_S
        async with contextlib.AsyncExitStack() as stack:
            context = await self._load_certificates(stack)
            access = await self._make_access(stack)
            client = self._client = EtcdClient(access)
            log = self._log = EtcdLog(
                client, cluster.name, node, lease_ttl_ms=settings.lease_ttl_ms
            )
            self._maintenance = EtcdMaintenance(client, log, history_s=history_s)
            transport = await self._open_transport(stack)
            self.plane = ClusterControlPlane(
                log, transport, self._content_address, settings=settings
            )
            await self._serve_kv_clients(stack, access, context)
            async with log, self._maintenance, self.plane:
                yield

    async def _open_transport(self, stack: contextlib.AsyncExitStack) -> MemberTransport:
        """Listen on the cluster port, where the other members send their calls."""
        cluster = self._config.cluster
        node = self._config.node
        settings = TransportSettings(
            Member(cluster.name, node.id, incarnation=time.time_ns()),
            cluster.raft_bind,
            tls=find_tls_files(self._config),
            is_insecure=node.insecure,
            protocol=TransportProtocol(cluster.transport),
            limits=TRANSPORT_LIMITS,
        )
        transport = make_transport(settings)
        try:
            await stack.enter_async_context(transport.serve(None))
        except OSError as error:
            raise describe_bind_error(error, cluster.raft_bind, "--raft-bind") from error
        self._transport = transport
        return transport

    def _reload_transport(self) -> None:
        if self._transport is not None:
            self._transport.channel_factory.reload()

    async def _load_certificates(self, stack: contextlib.AsyncExitStack) -> ssl.SSLContext | None:
        """Load the node's certificates, and return the TLS context of the KV port."""
        files = find_tls_files(self._config)
        if files is None:
            return None
        try:
            context = make_server_context(files)
            tls = self.content_tls = ContentTls.make(files)
        except CertificateError as error:
            raise StartError(
                error.message,
                hint=error.hint or "issue the node's certificate with `neurocache ctl ca issue`",
            ) from error
        watch = watch_certificates(
            files, (context, tls.client), [tls.trust.reload, self._reload_transport]
        )
        await stack.enter_async_context(watch)
        self._certificates.append(watch)
        return context

    async def _serve_kv_clients(
        self, stack: contextlib.AsyncExitStack, access: EtcdAccess, context: ssl.SSLContext | None
    ) -> None:
        # With its own client, a failed KV request does not mark the log's connection as unhealthy.
        client = stack.enter_context(contextlib.closing(EtcdClient(access)))
        config = self._config
        bind = self._config.cluster.client_bind
        trust = self.content_tls.trust if self.content_tls else None
        api = self.kv_api = EtcdKvProxy(
            client, config.cluster.name, config.node.id, bind=bind, tls=context, trust=trust
        )
        api.extensions.find_problems = self._find_problems
        try:
            await stack.enter_async_context(api)
        except OSError as error:
            raise describe_bind_error(error, bind, "--client-bind") from error
        self.client_address = format_address(*api.address)

    async def _make_access(self, stack: contextlib.AsyncExitStack) -> EtcdAccess:
        config = self._config.etcd
        context = None
        if config.tls_ca_file is not None:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            load = partial(_load_etcd_files, context, config)
            try:
                load()
            except CertificateError as error:
                raise StartError(
                    error.message,
                    hint=error.hint
                    or "check the files given with `etcd.tls_ca_file`, "
                    "`etcd.tls_certificate_file` and `etcd.tls_key_file`",
                ) from error
            files = (config.tls_ca_file, config.tls_certificate_file, config.tls_key_file)
            watch = CertificateWatch([file for file in files if file is not None], [load])
            await stack.enter_async_context(watch)
            self._certificates.append(watch)
        password = None
        if config.password_file is not None:
            password = read_secret(config.password_file, bytes_min=1)
        endpoints = self._config.cluster.control_plane
        return EtcdAccess(endpoints, context, config.user or "", password)

    def describe_certificates(self) -> list[CertificateFile]:
        """Return the expiry status of the certificates used for peers and for etcd."""
        return [row for watch in self._certificates for row in watch.describe()]

    def list_members(self) -> Sequence[int]:
        """Return the IDs of the live nodes, since the etcd backend has no fixed membership."""
        return [node.id for node in self.plane.nodes()]

    def find_faults(self) -> Sequence[str]:
        """Return `etcd_unreachable` or `etcd_read_only` if this node gets no updates from etcd."""
        if self._log is None or self._log.last_error:
            return ["etcd_unreachable"]
        return ["etcd_read_only"] if self._log.write_error else []

    def describe(self) -> ControlPlane:
        """Return the state of the etcd connection, for the status document and metrics."""
        client = self._client
        log = self._log
        maintenance = self._maintenance
        if client is None or log is None or maintenance is None:
            return {"kind": "etcd"}
        return {
            "kind": "etcd",
            "endpoint": client.endpoint,
            "following": not log.last_error,
            "writable": not log.write_error,
            "error": log.last_error or log.write_error,
            "revision": log.revision,
            "log_bytes": log.log_bytes,
            "requests": client.request_count,
            "failures": client.failure_count,
            "restores": log.restore_count,
            "states_stored": maintenance.stored_count,
        }


def _load_etcd_files(context: ssl.SSLContext, config: EtcdConfig) -> None:
    """Reload the etcd TLS files into `context`, for new connections.

    Raises:
        CertificateError: A file cannot be loaded.
    """
    files = (config.tls_ca_file, config.tls_certificate_file, config.tls_key_file)
    try:
        check_readable(*filter(None, files))
        context.load_verify_locations(config.tls_ca_file)
        if config.tls_certificate_file is not None:
            context.load_cert_chain(config.tls_certificate_file, config.tls_key_file)
    except (OSError, ValueError) as error:
        raise CertificateError(f"cannot load the TLS certificates for etcd: {error}") from error
