"""HTTPS service of a node: coordinates certificates, session ticket keys and the ACME issuer.

The active configuration decides which of them run. A reload is applied completely or not at all.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from typing import TYPE_CHECKING, Any, Final, Protocol

from neuro.cluster.secrets.local_store import FileVault
from neuro.cluster.secrets.replicated_store import CommonVault
from neuro.config.sections.https import ACME, find_names
from neuro.errors import StartError
from neuro.tls.acme_challenges import Proofs
from neuro.tls.certificate_store import CertificateKeeper, Prepared
from neuro.tls.session_tickets import TicketKeys

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from neuro.cluster.control_plane.control_plane import GroupPlane
    from neuro.cluster.secrets.local_store import Vault
    from neuro.config import Config
    from neuro.dns.service import DnsService
    from neuro.engine.settings import TlsEngine
    from neuro.overload.admission_registry import Lines
    from neuro.tls.acme_issuer import AcmeKeeper

GROUP_WAIT_S: Final = 5.0
"""Startup wait for the cluster's certificates. Enough for a joining node; bootstrapping a cluster
may take longer.
"""
_log = logging.getLogger("neuro.server")


class TlsEdge(Protocol):
    """The parts of the edge service that receive certificates, keys and ACME responses."""

    @property
    def tls(self) -> TlsEngine: ...

    @property
    def lines(self) -> Lines: ...

    def answer_authorities(self, find_proof: Callable[[bytes], bytes | None]) -> None: ...


class Control(Protocol):
    """The parts of a control plane needed to share TLS secrets within the cluster."""

    @property
    def plane(self) -> GroupPlane | None: ...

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
        self._keeper = CertificateKeeper(edge.tls, config.node.data_dir)
        self._vault: Vault | None = None
        self._common: CommonVault | None = None  # The same store, if in a cluster.
        self._notice: asyncio.Task[None] | None = None
        self._proofs: Proofs | None = None
        self._own = _open_own_vault(config)
        self._tickets = TicketKeys(self._own, edge.tls, edge.lines.visitors.tickets.set_keys)
        self._tickets.give_first()
        self._acme: AcmeKeeper | None = None
        self._order: asyncio.Task[None] | None = None  # Left by an issuer that a reload replaced.
        self._acme_turn = asyncio.Lock()  # Startup and a revision may race.

    async def prepare(self, config: Config) -> Prepared:
        """Load and validate the configured certificates, without serving them yet.

        Raises:
            ConfigError: They are unusable. The error lists each problem with its fix.
        """
        return await self._keeper.prepare(config)

    async def install(self, config: Config, prepared: Prepared) -> None:
        """Serve the prepared certificates, and restart the ACME issuer if its settings changed.

        Raises:
            ConfigError: The engine rejected a certificate. The old ones stay in use.
        """
        self._keeper.install(prepared)
        before, self._config = self._config, config
        is_same = (before.https, before.zone.name) == (config.https, config.zone.name)
        if not is_same or _names_of(before) != prepared.names:
            await self._run_acme()

    async def start(self, control: Control | None, dns: DnsService | None = None) -> None:
        """Start certificate reloading, ticket key rotation and, if configured, ACME issuance.

        Args:
            control: The node's control plane, or None if it is standalone.
            dns: The DNS service that publishes DNS-01 challenge responses.
        """
        self._vault = self._open_vault(control)
        self._proofs = Proofs(self._vault, self._edge.tls, dns)
        self._edge.answer_authorities(self._proofs.find)
        self._tickets.start(self._vault)
        self._keeper.start()
        await self._run_acme()

    async def wait_for_group(self) -> None:
        """Wait up to `CLUSTER_WAIT_S` for the cluster's ACME certificates to be replicated here.

        Returns immediately if ACME is off, or if this node already has valid ones.
        """
        is_missing = self._config.https.certificates == ACME and not self._keeper.has_acme
        if is_missing and self._vault is not None:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(GROUP_WAIT_S):
                    await self._vault.wait_current()

    def _open_vault(self, control: Control | None) -> Vault:
        if control is None or control.plane is None:
            return self._own
        company = control.company
        if not is_way_private(self._config):
            self._notice = asyncio.create_task(_tell_of_clear_ways(company))
            company = asyncio.Event()  # Never set, so each node keeps its secrets locally.
        self._common = CommonVault(self._own, control.plane.secrets, company)
        self._common.start()
        return self._common

    async def close(self) -> None:
        """Stop all background tasks, and cancel any ACME order in progress."""
        async with self._acme_turn:
            for part in (self._acme, self._tickets, self._common, self._keeper):
                if part is not None:
                    await part.close()
        for task in (self._order, self._notice):
            if task is not None:
                task.cancel()
        if self._proofs is not None:
            self._proofs.close()

    def describe(self) -> Mapping[str, Any]:
        """Return the `https` section of the status document."""
        return {
            **self._keeper.describe(),
            "acme": None if self._acme is None else self._acme.describe(),
        }

    async def _run_acme(self) -> None:
        """Restart or stop the ACME issuer to match the active configuration."""
        async with self._acme_turn:
            await self._replace_acme()

    async def _replace_acme(self) -> None:
        if self._acme is not None:
            self._order = await self._acme.retire()
            self._acme = None
        https, vault, proofs = self._config.https, self._vault, self._proofs
        if https.certificates != ACME or vault is None or proofs is None:
            return
        # Imported lazily, because only ACME needs these packages.
        from neuro.tls.acme_issuer import AcmeKeeper  # noqa: PLC0415

        names, deliver = _names_of(self._config), self._keeper.take_acme
        zone = self._config.zone.name
        self._acme = AcmeKeeper(https, names, vault, proofs, deliver, self._order, zone)
        self._order = None
        await self._acme.read_ahead()
        self._acme.start()


def _open_own_vault(config: Config) -> FileVault:
    try:
        return FileVault(config.node.data_dir)
    except OSError as error:
        raise StartError(
            f"cannot read the HTTPS secrets in `{error.filename}`: {error.strerror}",
            hint="give the node's user read access, or move the files away to generate new ones",
        ) from error


async def _tell_of_clear_ways(company: asyncio.Event | None) -> None:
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


def is_way_private(config: Config) -> bool:
    """Whether control plane traffic uses TLS or only loopback, so that it can carry secrets."""
    cluster = config.cluster
    if cluster.control_plane:
        is_near = all(endpoint.is_loopback for endpoint in cluster.control_plane)
        return is_near or config.etcd.tls_ca_file is not None
    # Without TLS, any client that reaches the KV store can copy its state.
    is_near = cluster.raft_bind.is_loopback and cluster.client_bind.is_loopback
    return is_near or cluster.tls_certificate_file is not None


def _names_of(config: Config) -> tuple[str, ...]:
    return find_names(config.https.names, config.sites)
