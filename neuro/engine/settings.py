"""What the edge shell can be told: typed values, checked and in one unit each.

Owns: the dataclasses between the configuration and the edge, and the defaults of what is not
configured, and the seam by which those of TLS change while it runs. Never: reading files,
environment or flags (neuro.config does). Why its own types: the edge and its tests must not know
how an operator writes a configuration.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Protocol
from urllib.parse import urlsplit

from neuro.config.schema import EdgeConfig, ObjectsConfig, OriginConfig
from neuro.config.sections.prediction import PatternsConfig, PredictionConfig
from neuro.config.sites.origins import BalanceConfig, BreakerConfig, HealthConfig, RetryConfig
from neuro.config.sites.schema import SiteConfig
from neuro.config.sites.site_value_types import Network
from neuro.http.bearer import Tokens
from neuro.http.host import has_public_name, host_of, is_numeric
from neuro.invariants import check
from neuro.units import Address

if TYPE_CHECKING:
    from pathlib import Path

MIB = 1 << 20
_ORIGIN_DEFAULTS = OriginConfig()


@dataclass(frozen=True, slots=True)
class UpstreamTimeouts:
    """Deadlines of one exchange with an origin, in milliseconds."""

    connect_ms: int = _ORIGIN_DEFAULTS.connect_timeout_ms
    first_byte_ms: int = _ORIGIN_DEFAULTS.first_byte_timeout_ms
    between_bytes_ms: int = _ORIGIN_DEFAULTS.between_bytes_timeout_ms
    idle_ms: int = 55_000  # below the 60 s and 75 s after which common origins close
    total_ms: int = 0  # from the request to the last byte of the response; 0: any
    queue_ms: int = 0  # for a connection to be free; 0: as long as for a new one

    def __post_init__(self) -> None:
        for name in ("connect_ms", "first_byte_ms", "between_bytes_ms", "idle_ms"):
            check(getattr(self, name) > 0, f"{name} must be positive")


@dataclass(frozen=True, slots=True)
class OriginSettings:
    """One origin server: where it is and how it may be loaded."""

    url: str
    host_field: str | None = None  # the Host sent; None: the authority of `url`
    tls_ca_file: str | None = None  # None: the system's certificate authorities
    tls_server_name: str | None = None  # None: see `server_name`
    connections_max: int = _ORIGIN_DEFAULTS.connections_max
    idle_connections_max: int = 64  # saves handshakes without holding an origin's slots
    retries_max: int = 2  # hides a restart of the origin; more would multiply its load
    response_head_bytes_max: int = 49_152  # the engine sends 65,535 with what is added
    response_field_count_max: int = 200
    tolerates_loose_framing: bool = False  # see zig/src/upstream/response_reader.zig
    timeouts: UpstreamTimeouts = field(default_factory=UpstreamTimeouts)
    tls_ca_digest: bytes = b""  # Changes with the CAs, so that a reload replaces the pool.

    def __post_init__(self) -> None:
        check(self.connections_max > 0, "connections_max must be positive")
        if self.socket_path is not None:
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
    def socket_path(self) -> str | None:
        """Where it listens if that is a unix socket, at which it is called `localhost`."""
        return self.url.removeprefix("unix:") if self.url.startswith("unix:") else None

    @property
    def server_name(self) -> str:
        """What it is called in a handshake. Who is reached by address and told a name has that
        name in its certificate."""
        if self.tls_server_name is None and self.host_field is not None and is_numeric(self.host):
            return host_of(self.host_field)
        return self.tls_server_name or self.host

    @property
    def is_tls(self) -> bool:
        """Whether the origin is reached over TLS."""
        return urlsplit(self.url).scheme == "https"

    @property
    def host(self) -> str:
        """Name or numeric address, without brackets."""
        return "localhost" if self.socket_path else urlsplit(self.url).hostname or ""

    @property
    def port(self) -> int:
        """TCP port, the scheme's default when the URL names none."""
        return urlsplit(self.url).port or (443 if self.is_tls else 80)

    def keeps_host(self, *, pass_host: bool | None) -> bool:
        """Whether it gets the client's Host field; None: unless it has a public name of its own.

        An application that is told its own address instead makes links and redirects to it, and
        takes its forms for another site's.
        """
        if pass_host is not None:
            return pass_host
        return self.host_field is None and not has_public_name(self.host)

    @property
    def authority(self) -> bytes:
        """The Host field of forwarded requests that do not keep the client's, and of probes."""
        if self.host_field is not None:
            return self.host_field.encode("ascii")
        host = f"[{self.host}]" if ":" in self.host else self.host
        default = 443 if self.is_tls else 80
        return (host if self.port == default else f"{host}:{self.port}").encode("ascii")


@dataclass(frozen=True, slots=True)
class OriginMember:
    """One origin among those of a site; the lowest tier that may be asked is."""

    origin: OriginSettings
    weight: int = 1
    tier: int = 0
    keeps_host: bool = False  # the Host field is the site's affair, not this origin's
    is_shield: bool = False  # another NeuroCache node


@dataclass(frozen=True, slots=True)
class OriginsSettings:
    """The origins of a site, and what is done when one fails."""

    members: tuple[OriginMember, ...]
    balance: BalanceConfig = field(default_factory=BalanceConfig)
    retry: RetryConfig = field(default_factory=RetryConfig)
    breaker: BreakerConfig = field(default_factory=BreakerConfig)  # Off if `failures` is None.
    health: HealthConfig | None = None
    retry_budget_percent: int = 20  # of requests, beside ten in reserve, one more each second
    probe_failures: int = 3  # Consecutive failed health checks that mark an origin as down.
    probe_successes: int = 2  # Consecutive passed health checks that mark it as up again.

    def is_failure(self, status: int) -> bool:
        """Whether an answer counts as a failure of the origin."""
        statuses = self.retry.statuses
        return bool(statuses) and any(low <= status <= high for low, high in statuses)


@dataclass(frozen=True, slots=True)
class SiteSettings:
    """One site; `hosts` empty: every host that no other site names."""

    origin: OriginSettings
    origins: OriginsSettings | None = None  # None: `origin` alone
    hosts: tuple[str, ...] = ()
    rules: SiteConfig | None = None  # None: no rules beyond RFC 9111; its hosts are the site's
    profile: str = "strict"  # or "permissive": neuro.rules.profiles
    default_ttl_s: int = 0  # docs/development/decisions/0011
    negative_ttl_s: int = 0
    heuristic_percent: int = 10  # of the time since Last-Modified; 0: no guess
    heuristic_max_s: int = 3_600  # a wrong guess is over within the hour
    guesses_by_requests: bool = False  # neuro.http.caching.freshness.guess_by_requests
    outdated_one_in: int = 0  # answers, where no rule says it; 0: none. neuro.stale.budget
    stale_when_disconnected_s: int = 86_400
    checks_content_type: bool = False  # neuro.http.caching.cache_deception
    object_bytes_max: int = 100 * MIB  # larger responses are streamed, not stored
    slice_bytes: int = 0  # of larger responses, and of those asked for in ranges; 0: no slices
    ignore_request_cache_control: bool = True  # a client cannot make the origin work
    redirects_to_https: bool = False
    hsts_s: int = 0  # how long browsers shall use nothing but https
    tasted_as: bytes = b""  # names rules that only this node tries: nothing of them is shared

    @property
    def title(self) -> str:
        """The site's name in logs and metrics."""
        if self.rules is not None:
            return self.rules.title
        return self.hosts[0] if self.hosts and self.hosts[0] != "*" else "default"

    @property
    def all_origins(self) -> OriginsSettings:
        """The origins of the site, also where it has only one."""
        if self.origins is not None:
            return self.origins
        pass_host = None if self.rules is None else self.rules.pass_host
        member = OriginMember(self.origin, keeps_host=self.origin.keeps_host(pass_host=pass_host))
        return OriginsSettings((member,), retry=RetryConfig(attempts_max=self.origin.retries_max))


@dataclass(frozen=True, slots=True)
class ObjectApiSettings:
    """The object API below /cache/."""

    config: ObjectsConfig = field(default_factory=lambda: ObjectsConfig(hosts=()))
    token: str | None = None  # None: only this machine writes, and only where no site is served
    own_token: str | None = None  # of the node itself, always good enough
    object_bytes_max: int = 100 * MIB


@dataclass(frozen=True, slots=True, kw_only=True)
class ListenSettings(EdgeConfig):
    """The `[edge]` section with its effective limits, plus fixed engine options.

    `Engine` in `_core/engine.pyx` reads these attributes by name.
    """

    buffer_bytes_max: int = 4 << 30  # for all connections; a node derives it from its memory limit
    field_count_max: int = 100  # beyond: 431; browsers send about 20
    client_bytes_per_s_min: int = 500  # over each of these, or one could drip for ever
    access_ring_count: int = 65_536
    access_text_bytes: int = 0  # room for the texts of the access log

    @property
    def host(self) -> str:
        """IP address of the main listener."""
        return self.bind.host

    @property
    def port(self) -> int:
        """Port of the main listener; 0 selects a free port."""
        return self.bind.port

    @property
    def thread_count(self) -> int:
        """Number of engine threads."""
        return self.threads


_STANDALONE_LISTENER = ListenSettings(bind=Address("127.0.0.1", 8080), threads=1)


@dataclass(frozen=True, slots=True)
class EdgeLimits:
    """Bounds on what misses may hold at once; hits are bounded by the engine alone."""

    fills_max: int = 512
    collapse_wait_ms: int = 60_000  # as long as an origin may take to answer
    background_max: int = 64


@dataclass(frozen=True, slots=True)
class AheadTerms:
    """On which terms a node fetches ahead; neuro.tuning.core.knobs changes them while it runs."""

    price: float = 0.25  # of a request to an origin, in waits of clients
    refresh_threshold: float = 1.0  # times its price a renewal must be worth; infinite: none is
    prefetch_threshold: float = 1.0  # the same for what may be asked for next
    extra_requests: float = 0.10  # shares, see neuro.prefetch.predictors.prefetch_budget.Budgets
    wasted_bytes: float = 0.15
    requests_per_s_max: float = 100.0
    bytes_per_min_max: float = 1 << 30


@dataclass(frozen=True, slots=True)
class PredictionSettings:
    """What may be fetched before anybody asks."""

    terms: AheadTerms = field(default_factory=AheadTerms)
    config: PredictionConfig = field(default_factory=PredictionConfig)
    patterns: PatternsConfig = field(default_factory=PatternsConfig)
    horizon_s: float = 300.0  # within which somebody must ask for it: a visit goes on in minutes
    models: Path | None = None  # directory of trained models: neuro.prefetch.predictors.model_store


@dataclass(frozen=True, slots=True)
class EdgeSettings:
    """Everything the edge needs to know."""

    listen: ListenSettings = _STANDALONE_LISTENER
    sites: tuple[SiteSettings, ...] = ()
    object_api: ObjectApiSettings = field(default_factory=ObjectApiSettings)
    limits: EdgeLimits = field(default_factory=EdgeLimits)
    trusted_proxies: tuple[Network, ...] = ()  # whose word on their clients counts
    trusts_forwarded_host: bool = False  # whether they also name the host and the path prefix
    speaks_tls: bool = False  # clients may come by https, with certificates that are set later
    asks_certificates: bool = False  # of every client, so that none is served in clear
    purge_tokens: Tokens = field(default_factory=Tokens)
    purge_from: tuple[Network, ...] = ()  # who needs none for the method PURGE
    loop_token: str = "neurocache-1"  # noqa: S105  (in CDN-Loop and Via: this node's alone)
    prediction: PredictionSettings | None = None  # None: nothing is fetched ahead
    access_text_every: int = 0  # one request of so many gets a line in the access log; 0: none


# -- What the engine is given for TLS.


@dataclass(frozen=True, slots=True)
class Certificate:
    """A chain with its key, as text in PEM."""

    names: tuple[str, ...]
    """Host names in lower case, `*.example.org` for all one level below, and numeric addresses."""
    chain_pem: bytes
    """The certificate itself first, then each issuer's, without the root."""
    key_pem: bytes = field(repr=False)
    staple: bytes = field(default=b"", repr=False)
    """What its authority said of it lately, an OCSP response in DER; empty: nothing."""
    kind: bytes = field(default=b"", repr=False)
    """The same for those that OpenSSL takes or refuses together; who gives one has seen that the
    key fits. The engine tries the first of each kind at once, and each that has none."""


@dataclass(frozen=True, slots=True)
class ClientCheck:
    """Which certificates clients have to show."""

    authorities_pem: bytes
    """Who is signed by one of these is let in."""
    is_required: bool
    """Whether who shows none is refused."""


class TlsEngine(Protocol):
    """The engine's side. Each call replaces everything that the one before has set."""

    def set_certificates(
        self, certificates: Sequence[Certificate], clients: ClientCheck | None = None
    ) -> None:
        """From the next handshake on; the first is for names that none has. None: no TLS."""
        ...

    def set_ticket_keys(self, keys: Sequence[bytes]) -> None:
        """48 bytes each: the first encrypts session tickets, all decrypt them."""
        ...

    def set_challenges(self, challenges: Mapping[str, Certificate]) -> None:
        """By name, for handshakes with the protocol `acme-tls/1` alone (RFC 8737)."""
        ...
