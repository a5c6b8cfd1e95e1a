"""HTTPS service of a node: coordinates certificates, session ticket keys and the ACME issuer.

The active configuration decides which of them run. A reload is applied completely or not at all.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from functools import partial
from typing import TYPE_CHECKING, Final, Protocol

from neuro.cluster.system.local_table import LocalTable
from neuro.cluster.system.mirrored_table import MirroredTable
from neuro.cluster.system.table import is_cluster_traffic_private
from neuro.config.sections.https import ACME, certificate_names
from neuro.errors import StartError
from neuro.tls.acme_challenges import ChallengeResponses, DnsChallenges
from neuro.tls.certificate_cleanup import CertificateCleanup
from neuro.tls.certificate_store import CertificateStore, PreparedCertificates
from neuro.tls.public_url import find_public_url_problem
from neuro.tls.session_tickets import TicketKeys
from neuro.util.service import run_tasks

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from neuro.cluster.coordination.control_plane import ClusterControlPlane
    from neuro.cluster.system.table import SystemTable
    from neuro.config import Config
    from neuro.engine.settings import TlsEngine
    from neuro.tls.acme_issuer import AcmeIssuer
    from neuro.tls.status import Https

CLUSTER_WAIT_S: Final = 5.0
"""Startup wait for the cluster's certificates. Enough for a joining node; bootstrapping a cluster
may take longer.
"""
_log = logging.getLogger("neuro.server")


class TlsEdge(Protocol):
    """The parts of the edge service that receive certificates, keys and ACME responses."""

    @property
    def tls(self) -> TlsEngine: ...

    def set_cookie_keys(self, keys: Sequence[bytes]) -> None: ...

    def serve_acme_challenges(self, by_token: Mapping[bytes, bytes]) -> None: ...


class Control(Protocol):
    """The parts of a control plane needed to share TLS secrets within the cluster."""

    @property
    def plane(self) -> ClusterControlPlane | None: ...

    @property
    def company(self) -> asyncio.Event | None: ...


class HttpsService:
    """Manager of a node's TLS state. Call `prepare`, `install`, `start`, and finally `close`.

    Raises:
        StartError: The node's local secrets cannot be read.
    """

    def __init__(self, edge: TlsEdge, config: Config) -> None:
        self._edge = edge
        self._config = config
        self._certificates = CertificateStore(edge.tls, config.node.data_dir)
        self._table: SystemTable | None = None
        self._stack = contextlib.AsyncExitStack()
        self._cleanup = CertificateCleanup()
        self._notice: asyncio.Task[None] | None = None
        self._challenges: ChallengeResponses | None = None
        self._own = _open_local_table(config)
        self._tickets = TicketKeys(self._own, edge.tls, edge.set_cookie_keys)
        self._tickets.install_initial()
        self._acme: AcmeIssuer | None = None
        self._order: asyncio.Task[None] | None = None  # Left by an issuer that a reload replaced.
        self._acme_lock = asyncio.Lock()  # Startup and a revision may race.

    @property
    def parsed_count(self) -> int:
        """Number of server certificates that have been parsed from files."""
        return self._certificates.parsed_count

    def find_public_url_problem(self) -> str:
        """Return why clients might fail to connect to `sharing.public_url`, or an empty string."""
        return find_public_url_problem(self._config, self._certificates)

    async def prepare(self, config: Config) -> PreparedCertificates:
        """Load and validate the configured certificates, without serving them yet.

        Raises:
            ConfigError: They are unusable. The error lists each problem with its fix.
        """
        return await self._certificates.prepare(config)

    async def install(self, config: Config, prepared: PreparedCertificates) -> None:
        """Serve the prepared certificates, and restart the ACME issuer if its settings changed.

        Raises:
            ConfigError: The engine rejected a certificate. The old ones stay in use.
        """
        self._certificates.install(prepared)
        self._cleanup.configure(config)
        before, self._config = self._config, config
        is_same = (before.https, before.zone.name) == (config.https, config.zone.name)
        if not is_same or _names_of(before) != prepared.names:
            await self._run_acme()

    async def start(self, control: Control | None, dns: DnsChallenges | None = None) -> None:
        """Start certificate reloading, ticket key rotation and, if configured, ACME issuance.

        Args:
            control: The node's control plane, or None if it is standalone.
            dns: The DNS service that publishes DNS-01 challenge responses.
        """
        self._table = await self._open_table(control)
        await self._stack.enter_async_context(run_tasks(partial(self._cleanup.run, self._table)))
        self._challenges = ChallengeResponses(
            self._table, self._edge.tls, dns, self._edge.serve_acme_challenges
        )
        plane = None if control is None else control.plane
        self._tickets.start(self._table, None if plane is None else plane.system)
        self._certificates.start()
        await self._run_acme()

    async def wait_for_cluster(self) -> None:
        """Wait up to `CLUSTER_WAIT_S` for the cluster's ACME certificates to be replicated here.

        Returns immediately if ACME is off, or if this node already has valid ones.
        """
        is_missing = self._config.https.certificates == ACME and not self._certificates.has_acme
        if is_missing and self._table is not None:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(CLUSTER_WAIT_S):
                    await self._table.wait_current()

    async def _open_table(self, control: Control | None) -> SystemTable:
        if control is None or control.plane is None:
            return self._own
        company = control.company
        if not is_cluster_traffic_private(self._config):
            self._notice = asyncio.create_task(_warn_about_plaintext(company))
            company = asyncio.Event()  # Never set, so each node keeps its secrets locally.
        table = MirroredTable(self._own, control.plane.system, company, self._cleanup.is_obsolete)
        return await self._stack.enter_async_context(table)

    async def close(self) -> None:
        """Stop all background tasks, and cancel any ACME order in progress."""
        async with self._acme_lock:
            for part in (self._acme, self._tickets, self._certificates):
                if part is not None:
                    await part.close()
        await self._stack.aclose()
        for task in (self._order, self._notice):
            if task is not None:
                task.cancel()
        if self._challenges is not None:
            self._challenges.close()

    def describe(self) -> Https:
        """Return the `https` section of the status document."""
        return {
            **self._certificates.describe(),
            "acme": None if self._acme is None else self._acme.describe(),
            "public_url_error": self.find_public_url_problem() or None,
        }

    async def _run_acme(self) -> None:
        """Restart or stop the ACME issuer to match the active configuration."""
        async with self._acme_lock:
            await self._replace_acme()

    async def _replace_acme(self) -> None:
        if self._acme is not None:
            self._order = await self._acme.retire()
            self._acme = None
        https, table, challenges = self._config.https, self._table, self._challenges
        if https.certificates != ACME or table is None or challenges is None:
            return
        if not _names_of(self._config):
            return
        # Imported lazily, because only ACME needs it.
        from neuro.tls.acme_issuer import AcmeIssuer  # noqa: PLC0415

        names, deliver = _names_of(self._config), self._certificates.set_acme_certificates
        zone = self._config.zone.name
        external_dns = self._config.acme_dns if self._config.acme_dns.is_enabled else None
        self._acme = AcmeIssuer(
            https, names, table, challenges, deliver, self._order, zone, external_dns
        )
        self._order = None
        await self._acme.preload()
        self._acme.start()


def _open_local_table(config: Config) -> LocalTable:
    try:
        return LocalTable(config.node.data_dir)
    except OSError as error:
        raise StartError(
            f"cannot read the HTTPS secrets in `{error.filename}`: {error.strerror}",
            hint="give the node's user read access, or move the files away to generate new ones",
        ) from error


async def _warn_about_plaintext(company: asyncio.Event | None) -> None:
    """Warn that secrets are not shared over plaintext, once the cluster has other nodes."""
    if company is not None:
        await company.wait()
    _log.warning(
        "certificates and ticket keys not shared",
        extra={
            "reason": "cluster traffic is not encrypted, so private keys are not replicated",
            "fix": "set up cluster TLS with `neurocache ctl ca`",
        },
    )


def _names_of(config: Config) -> tuple[str, ...]:
    return certificate_names(config.https.names, config.sites)
