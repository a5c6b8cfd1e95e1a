"""HTTPS service of a node: coordinates certificates, session ticket keys and the ACME issuer.

The active configuration decides which of them run. A reload is applied completely or not at all.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from functools import partial
from typing import TYPE_CHECKING, Final

from neuro.cluster.system.local_table import LocalTable
from neuro.cluster.system.mirrored_table import MirroredTable
from neuro.cluster.system.table import is_cluster_traffic_private
from neuro.config.revision import make_config_error
from neuro.config.sections.https import ACME, select_acme_names
from neuro.edge.feature import Feature
from neuro.errors import StartError
from neuro.features.tls.acme_challenges import ChallengeResponses, DnsChallenges
from neuro.features.tls.certificate_cleanup import CertificateCleanup, is_newer_certificate
from neuro.features.tls.certificate_store import (
    CertificateStore,
    PreparedCertificates,
    create_ca_early,
    preload_certificates,
)
from neuro.features.tls.public_url import find_public_url_problem
from neuro.features.tls.session_tickets import TicketKeys
from neuro.features.tls.status import CertificateLoads, Https, TlsFields
from neuro.telemetry.alerts import Row, make_alerts, make_expiry_alert
from neuro.util.deadlines import scale_deadline
from neuro.util.service import Commit, cancel_tasks, run_tasks
from neuro.util.unpacked_program import is_unpacked

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Iterator, Sequence

    from neuro.cluster.lifecycle.membership_admin import Control
    from neuro.cluster.system.table import SystemTable
    from neuro.config import Config
    from neuro.config.site_dependencies import SiteFault
    from neuro.edge.service import EdgeService
    from neuro.features.tls.acme_issuer import AcmeIssuer
    from neuro.telemetry.schemas.status import Alert
    from neuro.telemetry.stat_declarations import Stats

CLUSTER_WAIT_S: Final = scale_deadline(5.0)
"""Startup wait for the cluster's certificates. Enough for a joining node; bootstrapping a cluster
may take longer.
"""
_log = logging.getLogger("neuro.server")


class TlsFeature(Feature):
    """Manager of a node's TLS state.

    Args:
        control: The node's control plane, or None if it is standalone.
        preloaded: The result of `preload`.
        dns: The name server that publishes DNS-01 challenge responses, if the node has one.

    Raises:
        StartError: The node's local secrets cannot be read.
    """

    schema_fields = {"Status": TlsFields}

    def __init__(
        self,
        config: Config,
        edge: EdgeService,
        control: Control | None,
        preloaded: PreparedCertificates | None,
        *,
        dns: DnsChallenges | None,
    ) -> None:
        self._config, self._edge, self._control, self._dns = config, edge, control, dns
        self._preloaded = preloaded
        self._certificates = CertificateStore(edge.engine, config.node.data_dir)
        self._cleanup = CertificateCleanup()
        self._own = _open_local_table(config)
        self._stack = contextlib.AsyncExitStack()
        self._acme: AcmeIssuer | None = None
        self._acme_settings: object = None  # What that issuer was created for.
        self._acme_stack = contextlib.AsyncExitStack()
        self._acme_lock = asyncio.Lock()  # The start, a revision and the exit may race.
        self._may_order = False
        self._order: asyncio.Task[None] | None = None  # Left by an issuer that a reload replaced.

    @classmethod
    def list_lazy_modules(cls, config: Config) -> Iterator[str]:
        if config.https.certificates == ACME or config.cluster.managed_ca:
            yield "neuro.features.tls.acme_issuer"
            # A revision may enable ACME later. Only the single binary keeps its files until then.
            if config.https.certificates == ACME or not is_unpacked():
                yield from (
                    "neuro.features.tls.acme_client",
                    "netrc",
                )  # Its HTTP client imports the latter.

    @classmethod
    def preload(cls, config: Config, *, has_data_directory: bool) -> PreparedCertificates | None:
        if has_data_directory:
            create_ca_early(config)
        prepared = preload_certificates(config)
        if prepared and not prepared.certificates and not has_data_directory:
            # The previous process can continue, whereas this one could serve no site over HTTPS.
            raise make_config_error(*prepared.errors)
        return prepared

    async def _lifespan(self) -> AsyncIterator[None]:
        edge, config, enter = self._edge, self._config, self._stack.enter_async_context
        tickets = TicketKeys(self._own, edge.engine, edge.set_cookie_keys)
        tickets.install_initial()
        self._install(config, self._preloaded or await self._certificates.prepare(config))
        self._preloaded = None
        async with self._stack:
            self._table = await self._open_table()
            self._challenges = ChallengeResponses(
                self._table, edge.engine, self._dns, edge.router.serve_acme_challenges
            )
            self._stack.callback(self._challenges.close)
            cluster = None if self._control is None else self._control.plane.system
            await enter(tickets.rotate(self._table, cluster))
            await enter(self._certificates)
            yield
            self._may_order = False
            async with self._acme_lock:
                await self._retire_issuer()
            await cancel_tasks(self._order)

    async def _open_table(self) -> SystemTable:
        if (control := self._control) is None:
            return self._own
        company, enter = control.company, self._stack.enter_async_context
        if not is_cluster_traffic_private(self._config):
            await enter(run_tasks(partial(_warn_about_plaintext, company)))
            company = asyncio.Event()  # Never set, so each node keeps its secrets locally.
        table = MirroredTable(
            self._own,
            control.plane.system,
            company,
            self._cleanup.is_obsolete,
            is_newer=is_newer_certificate,
            on_write_back=partial(control.plane.rewind_alert.report, "certificates"),
        )
        return await enter(table)

    async def finish_start(self, *, is_first_worker: bool) -> None:  # noqa: ARG002
        """Start ACME, and wait up to `CLUSTER_WAIT_S` if this node has no valid certificates."""
        await self._stack.enter_async_context(run_tasks(partial(self._cleanup.run, self._table)))
        self._may_order = True
        await self.settle()
        if self._acme is not None and not self._certificates.has_acme:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(CLUSTER_WAIT_S):
                    await self._table.wait_current()

    async def find_site_faults(self, config: Config, /) -> list[SiteFault]:
        return await asyncio.to_thread(self._certificates.find_site_faults, config)

    async def prepare(self, config: Config) -> Commit:
        return partial(self._install, config, await self._certificates.prepare(config))

    def _install(self, config: Config, prepared: PreparedCertificates) -> None:
        self._certificates.install(prepared)
        self._cleanup.configure(config)
        names = prepared.names if prepared.source == ACME else ()
        self._config, self._names = config, select_acme_names(names, config.https.acme_directory)

    async def settle(self) -> None:
        """Start, replace or stop the ACME issuer to match the active configuration."""
        async with self._acme_lock:
            config, names = self._config, self._names
            settings = (config.https, config.zone.name, names)
            if not self._may_order or settings == self._acme_settings:
                return
            await self._retire_issuer()
            if names:
                issuer = self._make_issuer(config, names)
                self._acme = await self._acme_stack.enter_async_context(issuer)
            self._acme_settings = settings

    def _make_issuer(self, config: Config, names: Sequence[str]) -> AcmeIssuer:
        from neuro.features.tls.acme_issuer import AcmeIssuer  # noqa: PLC0415 (only ACME needs it)

        return AcmeIssuer(
            config.https,
            names,
            self._table,
            self._challenges,
            self._certificates.set_acme_certificates,
            self._order,
            config.zone.name,
            config.acme_dns if config.acme_dns.is_enabled else None,
        )

    async def _retire_issuer(self) -> None:
        await self._acme_stack.aclose()
        if self._acme is not None:
            self._order = self._acme.order
        self._acme = self._acme_settings = None

    def find_public_url_problem(self) -> str:
        """Return why clients might fail to connect to `sharing.public_url`, or an empty string."""
        return find_public_url_problem(self._config, self._certificates)

    def describe_status(self) -> TlsFields:
        return {"https": self._describe()}

    def read_metrics(self) -> Iterator[Stats]:
        yield Https, self._describe()
        yield CertificateLoads, {"parsed": self._certificates.parsed_count}

    def list_alerts(self, status: TlsFields) -> list[Alert]:
        rows = list(_check_https(https)) if (https := status["https"]) else []
        if replaced := self._certificates.replaced_ca:
            text = (
                "the built-in CA has a new certificate, because the one that your clients trust "
                f"expires soon: install the new `ca.pem` there, then delete `{replaced}` and reload"
            )
            rows.append(("warning", text, "neurocache ctl config reload"))
        return make_alerts("configuration", rows)

    def find_warnings(self) -> list[str]:
        return ["public_url_unusable"] if self.find_public_url_problem() else []

    def _describe(self) -> Https:
        return {
            **self._certificates.describe(),
            "acme": None if self._acme is None else self._acme.describe(),
            "public_url_error": self.find_public_url_problem() or None,
        }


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


def _check_https(https: Https) -> Iterator[Row]:
    if https["error"]:
        yield "error", f"certificates: {https['error']}", "neurocache ctl config reload --dry-run"
    if reason := https.get("http3_error"):
        yield (
            "warning",
            f"HTTP/3 is off, because its UDP port cannot be opened: {reason}",
            "ss -uanp",
        )
    if reason := https.get("public_url_error"):
        text = f"peers do not redirect clients to `sharing.public_url`: {reason}"
        yield "warning", text, "neurocache doctor"
    for order in https.get("acme") or ():
        if order["failures"] and not order["has_certificate"]:
            text = f"{order['name']} has no publicly trusted certificate: {order['reason']}"
            yield "error", text, "neurocache ctl status -o json"
        elif order["failures"]:
            text = f"the certificate for {order['name']} cannot be renewed: {order['reason']}"
            yield "warning", text, "neurocache ctl status -o json"
    for certificate in https["certificates"]:
        if certificate["expiring_soon"]:
            subject = f"the certificate for {', '.join(certificate['names'])}"
            yield make_expiry_alert(
                subject, certificate["days_left"], "neurocache ctl status -o json"
            )
