"""The options that select the members of the key-value store: endpoints and certificates."""

from dataclasses import dataclass
from typing import TYPE_CHECKING, Annotated, Any

import typer

from neuro.cli.ctl.options import (
    CONNECTION,
    DEFAULT_TIMEOUT_MS,
    ConfigOption,
    NodeIdOption,
    TimeoutOption,
)
from neuro.cli.ctl.target_node import (
    DEFAULT_ENDPOINT,
    find_tls_files,
    read_configuration,
)
from neuro.cli.option_value_parsers import parse_destination, parser_for
from neuro.cli.typer_extensions import Shared, fail
from neuro.util.node_ids import CLIENT_PORT_BASE, derive_port
from neuro.util.units import Address, to_destination

if TYPE_CHECKING:
    from neuro.kvstore.client.blocking import BlockingClient


def _parse_endpoints(text: str) -> list[Address]:
    """Parse addresses or URLs. The scheme is ignored: the TLS options decide about TLS."""
    return [parse_destination(item.removeprefix("https://")) for item in text.split(",")]


def _tls_option(name: str, what: str) -> Any:
    return typer.Option(
        f"--tls-{name}",
        metavar="FILE",
        help=f"{what} Default: `NEUROCACHE_TLS_{name.upper()}`, or from the configuration.",
        rich_help_panel=CONNECTION,
    )


EndpointsOption = Annotated[
    Any,  # list[Address] | None; typer would take a list for a repeatable option
    typer.Option(
        "--endpoints",
        metavar="HOST:PORT,...",
        parser=parser_for(_parse_endpoints),
        envvar="NEUROCACHE_ENDPOINTS",
        help="Client addresses of cluster members. "
        f"Default: from the configuration, or {DEFAULT_ENDPOINT}.",
        rich_help_panel=CONNECTION,
    ),
]
CaOption = Annotated[str | None, _tls_option("ca", "Certificate of the cluster's CA.")]
CertificateOption = Annotated[str | None, _tls_option("cert", "Client certificate.")]
KeyOption = Annotated[str | None, _tls_option("key", "Private key of the client certificate.")]
TlsOption = Annotated[
    str | None,
    typer.Option(
        "--tls",
        metavar="CA,CERT,KEY",
        envvar="NEUROCACHE_TLS",
        help="CA certificate, client certificate and private key in one option.",
        rich_help_panel=CONNECTION,
    ),
]


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterOptions:
    """The options as given. The configuration file is read only when a connection is made."""

    endpoints: EndpointsOption = None
    config_file: ConfigOption = None
    tls_ca: CaOption = None
    tls_certificate: CertificateOption = None
    tls_key: KeyOption = None
    tls: TlsOption = None
    timeout_ms: TimeoutOption = DEFAULT_TIMEOUT_MS

    def connect(self) -> BlockingClient:
        """Return a client for the selected members."""
        # `ctl health` and `--help` do not need asyncio or the native library.
        from neuro.kvstore.client.blocking import BlockingClient  # noqa: PLC0415

        values = self._read_configuration()
        own = to_destination(values.get("cluster.client_bind", DEFAULT_ENDPOINT))
        files = find_tls_files((self.tls_ca, self.tls_certificate, self.tls_key), self.tls, values)
        context = None
        if files:
            from neuro.kvstore.mtls.certificates import TlsFiles, make_client_context  # noqa: PLC0415 (imports cryptography)

            context = make_client_context(TlsFiles(*files))
        return BlockingClient(self.endpoints or [own], self.timeout_ms, context)

    def find_own_admin_address(self) -> Address | None:
        """Return the admin address in the configuration file, if a file is used."""
        values = self._read_configuration()
        return to_destination(values["admin.bind"]) if values else None

    def _read_configuration(self) -> dict[str, Any]:
        is_explicit = self.endpoints and not self.config_file
        return {} if is_explicit else read_configuration(self.config_file)


@dataclass(frozen=True, slots=True, kw_only=True)
class StoreOptions(ClusterOptions):
    """`ClusterOptions` with `--node`, for the commands that have no `--node` of their own."""

    node_id: NodeIdOption = None

    def __post_init__(self) -> None:
        if self.node_id is None:
            return
        if self.endpoints:
            fail("`--node` cannot be combined with `--endpoints` or $NEUROCACHE_ENDPOINTS")
        port = derive_port(CLIENT_PORT_BASE, self.node_id)
        object.__setattr__(self, "endpoints", [Address(DEFAULT_ENDPOINT.host, port)])


Cluster = Annotated[ClusterOptions, Shared(ClusterOptions)]
Store = Annotated[ClusterOptions, Shared(StoreOptions)]
