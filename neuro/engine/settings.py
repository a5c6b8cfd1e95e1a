"""Effective settings of the edge: configuration sections plus the values derived from them.

`neuro.server.edge_settings` builds these objects from a `Config`. It resolves inheritance between
the node and its sites, and fits limits to the host. Limits that are not configurable have their
defaults here. The module also defines the interface for replacing TLS certificates at run time.
"""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Final, Protocol
from urllib.parse import urlsplit

from neuro.config.schema import EdgeConfig, ObjectsConfig, OriginConfig
from neuro.config.sections.policy import ORIGIN_COST_PRESETS, PolicyConfig
from neuro.config.sections.prediction import PatternsConfig, PredictionConfig
from neuro.config.sites.bucket import NO_BUCKET, BucketConfig
from neuro.config.sites.origins import (
    RETRIES_DEFAULT,
    BalanceConfig,
    BreakerConfig,
    HealthConfig,
    RetryConfig,
)
from neuro.engine.http.bearer_auth import Tokens
from neuro.engine.http.hostname_classification import has_public_name, host_of, is_numeric
from neuro.util.invariants import check
from neuro.util.units import Address

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence
    from pathlib import Path

    from neuro.abi.records import SiteOptions
    from neuro.config.sites.schema import SiteConfig
    from neuro.config.sites.site_value_types import Network
    from neuro.util.served_directory import ServedDirectory, ServedSocket

MIB = 1 << 20
CONNECT_MS = 5_000
"""Default of `site.timeouts.connect`, which tolerates two lost SYN packets."""
FIRST_BYTE_MS = 60_000
"""Default of `site.timeouts.first_byte`. Clients rarely wait longer."""
BETWEEN_BYTES_MS = 30_000
"""Default of `site.timeouts.between_bytes`. A stalled origin must not block waiting clients."""
_ORIGIN_DEFAULTS = OriginConfig()


MODELS_DIRECTORY_NAME: Final = "models"
"""The directory of `PredictionSettings.models` within the data directory."""


@dataclass(frozen=True, slots=True)
class UpstreamTimeouts:
    """Timeouts for one request to an origin, in milliseconds."""

    connect_ms: int = CONNECT_MS
    first_byte_ms: int = FIRST_BYTE_MS
    between_bytes_ms: int = BETWEEN_BYTES_MS
    idle_ms: int = 55_000  # Below the common origin keep-alive timeouts of 60 s and 75 s.
    total_ms: int = 0  # From the request to the last response byte; 0 means no limit.
    queue_ms: int = 0  # Wait for a free connection; 0 means the same as `connect_ms`.

    def __post_init__(self) -> None:
        for name in ("connect_ms", "first_byte_ms", "between_bytes_ms", "idle_ms"):
            check(getattr(self, name) > 0, f"{name} must be positive")


@dataclass(frozen=True, slots=True)
class OriginSettings:
    """Address, TLS settings, connection limits and timeouts of one origin server."""

    url: str
    host_header: str | None = None  # Fixed `Host` header; None uses the authority of `url`.
    tls_ca_file: str | None = None  # None uses the system trust store.
    tls_server_name: str | None = None  # If None, it is derived by `server_name`.
    connections_max: int = _ORIGIN_DEFAULTS.connections_max
    has_configured_limit: bool = False  # If True, aborted requests keep their connection slots.
    idle_connections_max: int = 64  # Saves handshakes without occupying many origin slots.
    retries_max: int = 2  # Hides an origin restart; more retries would multiply its load.
    response_head_bytes_max: int = 49_152  # The engine's limit is 65,535, with added headers.
    response_header_count_max: int = 200
    tolerates_loose_framing: bool = False  # See zig/src/upstream/response_reader.zig.
    timeouts: UpstreamTimeouts = field(default_factory=UpstreamTimeouts)
    tls_ca_digest: bytes = b""  # Changes with the CAs, so that a reload replaces the pool.
    bucket: BucketConfig = NO_BUCKET
    directory: ServedDirectory | None = None  # Set for a `file://` URL.
    socket: ServedSocket | None = None  # Set for a `unix:` URL.

    def __post_init__(self) -> None:
        check(self.connections_max > 0, "connections_max must be positive")
        if not self.uses_tcp:
            return
        parts = urlsplit(self.url)
        check(
            parts.scheme in ("http", "https"),
            f"invalid origin `{self.url}`: expected http:// or https://",
        )
        check(bool(parts.hostname), f"invalid origin `{self.url}`: the host is missing")
        check(
            parts.path in ("", "/") and not parts.query,
            f"invalid origin `{self.url}`: a path or query is not allowed",
        )
        check(parts.username is None, f"invalid origin `{self.url}`: a username is not allowed")

    @property
    def uses_tcp(self) -> bool:
        """Whether the origin has a network address, unlike a Unix socket or a directory."""
        return not self.url.startswith(("unix:", "file:"))

    @property
    def server_name(self) -> str:
        """Server name for the TLS handshake (SNI) and for certificate verification.

        If the URL has an IP address and a `Host` header is configured, the certificate is expected
        to be for that host. A trailing dot is removed (RFC 6066 section 3).
        """
        if self.tls_server_name is None and self.host_header is not None and is_numeric(self.host):
            return host_of(self.host_header).removesuffix(".")
        return (self.tls_server_name or self.host).removesuffix(".")

    @property
    def is_tls(self) -> bool:
        """Whether the origin is reached over TLS."""
        return urlsplit(self.url).scheme == "https"

    @property
    def host(self) -> str:
        """Host name or IP address without brackets; `localhost` for an origin without TCP."""
        return (urlsplit(self.url).hostname or "") if self.uses_tcp else "localhost"

    @property
    def port(self) -> int:
        """TCP port of the URL, or the default port of its scheme."""
        return urlsplit(self.url).port or (443 if self.is_tls else 80)

    def without_limit(self) -> OriginSettings:
        """Return the settings with defaults for the connection limit and the queue timeout."""
        return replace(
            self,
            connections_max=_ORIGIN_DEFAULTS.connections_max,
            has_configured_limit=False,
            timeouts=replace(self.timeouts, queue_ms=0),
        )

    def keeps_host(self, *, pass_host: bool | None) -> bool:
        """Whether the client's `Host` header is forwarded to this origin.

        If `pass_host` is None, it is forwarded unless the origin has a fixed `Host` header or a
        public host name. An application that received its internal address instead would use it in
        links and redirects, and would treat its own forms as cross-site requests.
        """
        if pass_host is not None:
            return pass_host
        return self.host_header is None and not has_public_name(self.host)

    @property
    def authority(self) -> bytes:
        """`Host` header for requests that do not forward the client's."""
        if self.host_header is not None:
            return self.host_header.encode("ascii")
        host = f"[{self.host}]" if ":" in self.host else self.host.removesuffix(".")
        default = 443 if self.is_tls else 80
        return (host if self.port == default else f"{host}:{self.port}").encode("ascii")


@dataclass(frozen=True, slots=True)
class OriginMember:
    """One of a site's origins, with its load balancing weight and failover tier.

    Requests go to the lowest tier that has an available origin.
    """

    origin: OriginSettings
    weight: int = 1
    tier: int = 0
    keeps_host: bool = False  # If True, the request's `Host` header is forwarded unchanged.
    is_shield: bool = False  # True for another NeuroCache node that acts as an origin shield.


@dataclass(frozen=True, slots=True)
class OriginsSettings:
    """The origins of a site or route, with load balancing, retries and health checks."""

    members: tuple[OriginMember, ...]
    balance: BalanceConfig = field(default_factory=BalanceConfig)
    retry: RetryConfig = field(default_factory=RetryConfig)
    breaker: BreakerConfig = field(default_factory=BreakerConfig)  # Off if `failures` is None.
    health: HealthConfig | None = None
    retry_budget_percent: int = 20  # Of all requests, plus a reserve of 10 that refills at 1/s.
    probe_failures: int = 3  # Consecutive failed health checks that mark an origin as down.
    probe_successes: int = 2  # Consecutive passed health checks that mark it as up again.
    site_host: str | None = None  # `Host` of health checks for members that keep the client's.

    @property
    def retries_max(self) -> int:
        """Maximum number of attempts after the first."""
        return RETRIES_DEFAULT if self.retry.attempts_max is None else self.retry.attempts_max


@dataclass(frozen=True, slots=True)
class SiteSettings:
    """Effective settings of one site, after inheriting from the node's sections."""

    origins: OriginsSettings | OriginSettings  # The site's own: a set, which may be empty, or one.
    options: SiteOptions  # The settings that the engine reads as they are configured.
    routes: tuple[OriginsSettings, ...] = ()  # The rest of `rules.origin_sets`.
    hosts: tuple[str, ...] = ()
    rules: SiteConfig | None = None  # None applies only RFC 9111. Its hosts replace `hosts`.
    adaptive_ttl: bool = False  # Derive the heuristic TTL from the request rate.
    outdated_one_in: int = 0  # Default staleness budget, as 1 in N responses; 0 disables it.
    redirects_to_https: bool = False
    hsts_s: int = 0  # `max-age` of the HSTS header; 0 omits it.
    # Replaces the rules hash on a canary node, so its objects are not shared.
    canary_hash: bytes = b""
    down_site: SiteConfig | None = None  # The configured site, if `rules` only responds with 503.

    @property
    def title(self) -> str:
        """The site's name in logs and metrics."""
        if self.rules is not None:
            return self.rules.title
        return self.hosts[0] if self.hosts and self.hosts[0] != "*" else "default"

    @property
    def origin_sets(self) -> tuple[OriginsSettings, ...]:
        """The site's own origins, followed by those of each route; see `SiteRules.find_route`."""
        own = self.origins
        if isinstance(own, OriginSettings):
            pass_host = None if self.rules is None else self.rules.pass_host
            member = OriginMember(own, keeps_host=own.keeps_host(pass_host=pass_host))
            own = OriginsSettings((member,), retry=RetryConfig(attempts_max=own.retries_max))
        return (own, *self.routes)

    def list_origins(self) -> list[OriginSettings]:
        """Return every origin of the site and of its routes."""
        return [member.origin for each in self.origin_sets for member in each.members]


@dataclass(frozen=True, slots=True)
class ObjectApiSettings:
    """Settings and tokens of the object API under `/cache/`."""

    config: ObjectsConfig = field(default_factory=lambda: ObjectsConfig(hosts=()))
    token: str | None = None  # If None, local clients may write unless the node serves a site.
    node_token: str | None = None  # The node's own token, which is always accepted.
    object_bytes_max: int = 100 * MIB


@dataclass(frozen=True, slots=True, kw_only=True)
class ListenSettings(EdgeConfig):
    """The `[edge]` section with its effective limits, plus fixed engine options.

    `Engine` in `_core/engine.pyx` reads these attributes by name.
    """

    buffer_bytes_max: int = 4 << 30  # For all connections; a node derives it from its memory limit.
    socket_bytes_max: int = 4 << 30  # For their kernel queues; a node derives it from `tcp_mem`.
    spill_bytes_max: int = 1 << 30
    spill_directory: Path | None = None  # None disables buffering on disk.
    spill_files_max: int = 1_024
    spill_free_bytes_min: int = 0  # Free space that buffering leaves on the file system.
    field_count_max: int = 100  # Requests with more headers get a 431. Browsers send about 20.
    client_bytes_per_s_min: int = 500  # Minimum data rate per timeout period, against slow clients.
    access_ring_count: int = 65_536
    access_text_bytes: int = 0  # Buffer size for the text of access log records.

    @property
    def host(self) -> str:
        """IP address of the main listener."""
        return self.bind.host

    @property
    def port(self) -> int:
        """Port of the main listener; 0 selects a free port."""
        return self.bind.port

    @property
    def request_line_bytes_max(self) -> int:
        """Limit on the request line: 8 KiB by default, as RFC 9112 section 3 recommends."""
        return min(self.header_bytes_max // 4, 65_536)

    @property
    def thread_count(self) -> int:
        """Number of engine threads."""
        return self.threads


_STANDALONE_LISTENER = ListenSettings(bind=Address("127.0.0.1", 8080), threads=1)


@dataclass(frozen=True, slots=True)
class EdgeLimits:
    """Limits on concurrent cache fills and background requests. They do not apply to hits."""

    fills_max: int = 512
    collapse_wait_ms: int = 60_000  # Equals the default timeout for the origin's response.
    background_max: int = 256  # Revalidations for 1,000 stale responses per second, at 250 ms.


@dataclass(frozen=True, slots=True)
class BackgroundLimits:
    """A node's limits on all checks, prefetches and warming. A reload can change them."""

    requests_per_s_max: int = 6_400
    bytes_per_min_max: int = 1 << 30

    @classmethod
    def from_policy(cls, policy: PolicyConfig) -> BackgroundLimits:
        """Read the limits from `[policy]`."""
        if policy.prefetch_bytes_max is None:
            return cls()
        return cls(bytes_per_min_max=policy.prefetch_bytes_max)


@dataclass(frozen=True, slots=True)
class PrefetchParameters:
    """The price of prefetch and refresh-ahead. A reload can change it."""

    origin_cost: float = 0.25  # Cost of one origin request, relative to one client wait.
    disabled: tuple[str, ...] = ()  # `refresh` or `prefetch`, to measure the other one alone.

    @classmethod
    def from_policy(cls, policy: PolicyConfig) -> PrefetchParameters:
        """Read the cost from `[policy]`."""
        return cls(ORIGIN_COST_PRESETS.get(policy.origin_cost) or float(policy.origin_cost))


@dataclass(frozen=True, slots=True)
class PredictionSettings:
    """Settings for prefetch and refresh-ahead."""

    parameters: PrefetchParameters = field(default_factory=PrefetchParameters)
    config: PredictionConfig = field(default_factory=PredictionConfig)
    patterns: PatternsConfig = field(default_factory=PatternsConfig)
    horizon_s: float = 300.0  # A predicted request must arrive within this time.
    models: Path | None = None  # Directory of trained models.
    table_bytes: int = 32 << 20  # Limit on the memory of the sessions and counts.


@dataclass(frozen=True, slots=True)
class EdgeSettings:
    """All settings of the edge: listener, sites, object API, purge access and prediction."""

    listen: ListenSettings = _STANDALONE_LISTENER
    sites: tuple[SiteSettings, ...] = ()
    background_limits: BackgroundLimits = field(default_factory=BackgroundLimits)
    lacks_revision: bool = False  # Whether `sites` is a placeholder that responds with 503.
    object_api: ObjectApiSettings = field(default_factory=ObjectApiSettings)
    limits: EdgeLimits = field(default_factory=EdgeLimits)
    trusted_proxies: tuple[Network, ...] = ()  # Their forwarded headers are trusted.
    trusts_forwarded_host: bool = False  # Whether they may also set the host and the path prefix.
    is_tls_enabled: bool = False  # Whether HTTPS is enabled. Certificates are installed later.
    requires_client_certificates: bool = (
        False  # Whether clients need a certificate, which rules out HTTP.
    )
    purge_tokens: Tokens = field(default_factory=Tokens)
    purge_from: tuple[Network, ...] = ()  # Networks that may send `PURGE` without a token.
    cdn_id: str = "neurocache-1"  # Identifies this node in CDN-Loop (RFC 8586).
    prediction: PredictionSettings | None = None  # None disables prefetch and refresh-ahead.
    excluded_urls: tuple[str, ...] = ()  # `patterns.exclude`, also if prediction is disabled.
    geo_file: Path | None = None
    asn_file: Path | None = None
    access_text_every: int = 0  # The access log records 1 in N requests; 0 disables it.


# -- TLS configuration of the engine.


@dataclass(frozen=True, slots=True)
class Certificate:
    """A TLS certificate chain and its private key, in PEM format."""

    names: tuple[str, ...]
    """Lowercase host names and IP addresses. `*.example.org` matches exactly one more label."""
    chain_pem: bytes
    """The leaf certificate followed by the intermediates, without the root."""
    key_pem: bytes = field(repr=False)
    kind: bytes = field(default=b"", repr=False)
    """Identifier shared by certificates that the engine all accepts or all rejects. A caller
    that sets it must have verified that the key matches. The engine immediately test-loads only the
    first certificate of each kind, and every certificate without a kind.
    """


@dataclass(frozen=True, slots=True)
class ClientVerification:
    """Settings for verifying client certificates (mutual TLS)."""

    ca_pem: bytes
    """CA certificates. A client certificate must be signed by one of them."""
    is_required: bool
    """Whether clients without a certificate are rejected."""


class TlsEngine(Protocol):
    """Interface for updating the engine's TLS state. Each call replaces the previous values."""

    def set_certificates(
        self, certificates: Sequence[Certificate], clients: ClientVerification | None = None
    ) -> None:
        """Install the certificates for subsequent handshakes.

        The first one is the default for unmatched names. An empty sequence disables TLS.
        """
        ...

    def accepts_certificates(
        self, certificates: Sequence[Certificate], clients: ClientVerification | None = None
    ) -> bool:
        """Whether `set_certificates` would succeed. Changes nothing."""

    def open_http3(self) -> None:
        """Open the UDP port if `set_certificates` could not, or raise `OSError`."""
        ...

    def set_ticket_keys(self, keys: Sequence[bytes]) -> None:
        """Set the 48-byte session ticket keys. The first encrypts new tickets; all can decrypt."""
        ...

    def set_challenges(self, challenges: Mapping[str, Certificate]) -> None:
        """Set the certificates for `acme-tls/1` challenge handshakes, by host name (RFC 8737)."""
        ...
