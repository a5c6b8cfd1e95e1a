"""Derivation of the edge's effective settings from the configuration.

Sites inherit unset values from `[cache]` and `[origin]`, and limits are fitted to the host's file
descriptors and memory.
"""

from __future__ import annotations

from dataclasses import fields, replace
from typing import TYPE_CHECKING

from neuro.abi.records import Profile
from neuro.config.cache_sizing import (
    FREE_BYTES_MIN,
    choose_buffer_bytes,
    choose_socket_bytes,
    choose_table_bytes,
    is_memory_backed,
    read_memory_limit_bytes,
)
from neuro.config.directories import (
    Directories,
    collect_directories,
    restrict_socket,
)
from neuro.config.schema import OriginConfig
from neuro.config.sections.https import OFF, REQUIRED, should_redirect_to_https
from neuro.config.sites.bucket import NO_BUCKET
from neuro.config.sites.rules import RespondRule
from neuro.config.sites.schema import DEFAULT_HOST, SiteConfig
from neuro.config.sites.site_value_types import DASHBOARD
from neuro.edge.sites.signed_urls import PARAMETERS as SIGNATURE_PARAMETERS
from neuro.engine.access_log_feed import SAMPLING_RECORDS_MAX
from neuro.engine.settings import (
    BETWEEN_BYTES_MS,
    CONNECT_MS,
    FIRST_BYTE_MS,
    MODELS_DIRECTORY_NAME,
    BackgroundLimits,
    EdgeSettings,
    ListenSettings,
    ObjectApiSettings,
    OriginMember,
    OriginSettings,
    OriginsSettings,
    PredictionSettings,
    SiteSettings,
    UpstreamTimeouts,
)
from neuro.engine.site_options import read_site_options
from neuro.server.auth_token_loader import NodeTokens
from neuro.server.config_file_digests import CaDigests, digest_origin_cas
from neuro.util.fd_limits import (
    ORIGIN_DIVISOR,
    SPILL_DIVISOR,
    cap_clients,
    cap_connections,
    cap_tunnels,
)
from neuro.util.served_directory import CONNECTIONS_MAX as FILE_CONNECTIONS_MAX
from neuro.util.units import Address, to_destination

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from neuro.config import Config
    from neuro.config.sites.origins import OriginsConfig, RetryConfig, TimeoutsConfig
    from neuro.config.sites.site_value_types import OriginEntry

_MS_PER_S = 1_000
_CACHED_RESULTS_MAX = 3
"""Number of cached results: the active settings, the next ones, and one dry run in between."""
BREAKER_FAILURES = 5  # Default for sites with several origins, where failover is possible.
_ORIGIN_CONNECTIONS_DEFAULT = OriginConfig().connections_max
_SPILL_BYTES_DEFAULT = 1 << 30
_ACCESS_RING_COUNT = 16_384
"""Size of the access record ring. It covers one read by neuro.engine.access_log_feed, and is
small enough to stay in the CPU cache while hits are served.
"""
_THREAD_RING_COUNT = 2 * SAMPLING_RECORDS_MAX
"""Smallest part of the ring for one thread."""
_ACCESS_TEXT_BYTES = 4 << 20
"""Each thread's queue for the access log: about 6,000 lines. Untouched pages use no memory, so the
queue is always allocated and the log can be enabled at any time.
"""
_DASHBOARD_CONNECTIONS_MAX = 32
"""Also limits the event streams. The admin port keeps slots for `ctl` and for health checks."""
_DASHBOARD_TIMEOUTS = UpstreamTimeouts(
    first_byte_ms=360_000,  # The edit of a site waits up to 5 minutes for other rollouts.
    idle_ms=10_000,  # Half of the admin port's keep-alive timeout.
)
_UNAVAILABLE_SITE = SiteConfig(
    hosts=(DEFAULT_HOST,),
    respond=(RespondRule(status=503, body="This node has no usable configuration\n"),),
)
_DOWN_RESPONSE = RespondRule(status=503, body="This site is temporarily unavailable\n")


class EdgeSettingsBuilder:
    """Builder of a node's `EdgeSettings` that reuses unchanged sites across reloads.

    Args:
        admin_port: The port that the node has bound, which differs from `admin.bind` if that has 0.
    """

    def __init__(self, name: str, admin_port: int | None = None) -> None:
        self._name = name
        self._admin_port = admin_port
        self._cached: list[tuple[object, EdgeSettings]] = []
        self._cas = CaDigests()
        self._mark: Callable[[EdgeSettings], EdgeSettings] | None = None

    def set_marker(self, mark: Callable[[EdgeSettings], EdgeSettings] | None) -> None:
        """Set or remove the final adjustment of the settings that are activated from now on."""
        self._mark = mark

    def make_marked(self, config: Config) -> EdgeSettings:
        """Like `make`, for settings that are about to be activated."""
        mark, settings = self._mark, self.make(config)
        return settings if mark is None else mark(settings)

    def make(self, config: Config, tokens: NodeTokens | None = None) -> EdgeSettings:
        """Build the edge settings for `config` with `make_edge_settings`. Safe in any thread."""
        if config.lacks_revision:
            config = replace(config, sites=(_UNAVAILABLE_SITE,), down_sites=frozenset())
        if self._admin_port is not None:
            bind = config.admin.bind._replace(port=self._admin_port)
            config = replace(config, admin=replace(config.admin, bind=bind))
        https = (config.https.hsts_ms, should_redirect_to_https(config.https))
        policy = (config.policy.adaptive_ttl, config.policy.outdated_max)
        cas = self._cas = digest_origin_cas(config, self._cas)
        local = (config.node.directories, collect_directories(config))
        common = (config.origin, config.cache, policy, https, cas, local)
        known = [settings for inputs, settings in self._cached if inputs == common]
        sites = (site for settings in known for site in settings.sites)
        settings = make_edge_settings(config, self._name, tokens, sites, cas)
        self._cached = [*self._cached[1 - _CACHED_RESULTS_MAX :], (common, settings)]
        return settings


def make_edge_settings(
    config: Config,
    name: str,
    tokens: NodeTokens | None = None,
    known: Iterable[SiteSettings] = (),
    cas: CaDigests | None = None,
) -> EdgeSettings:
    """Derive the edge's effective settings from a validated configuration.

    Args:
        name: The node's name, which other servers see in `CDN-Loop`.
        tokens: Tokens for writes and purges. None on a reload, which keeps the active tokens.
        known: Sites to reuse. They must have been built from the same node-level sections.
        cas: The result of `digest_origin_cas`.
    """
    tokens = tokens or NodeTokens()
    edge, directories = config.edge, collect_directories(config)
    return EdgeSettings(
        background_limits=BackgroundLimits.from_policy(config.policy),
        lacks_revision=config.lacks_revision,
        listen=_make_listen_settings(config),
        sites=_make_sites(config, known, cas or {}, directories),
        object_api=ObjectApiSettings(
            config.objects,
            token=tokens.write,
            node_token=tokens.own,
            object_bytes_max=config.cache.object_bytes_max,
        ),
        trusted_proxies=edge.trusted_proxies,
        trusts_forwarded_host=edge.trust_forwarded_host,
        is_tls_enabled=config.https.certificates != OFF,
        requires_client_certificates=config.https.client_certificates == REQUIRED,
        purge_tokens=tokens.for_purges,
        purge_from=config.admin.purge_from,
        cdn_id=name,
        geo_file=config.node.geo_file,
        asn_file=config.node.asn_file,
        prediction=PredictionSettings(
            config=config.prediction,
            patterns=config.patterns,
            models=config.node.data_dir / MODELS_DIRECTORY_NAME,
            table_bytes=choose_table_bytes(read_memory_limit_bytes()),
        )
        if config.prediction.enabled
        else None,
        excluded_urls=config.patterns.exclude or (),
        access_text_every=config.log.access_sample if config.log.access else 0,
    )


def make_dashboard_url(admin: Address) -> str:
    """Return the URL that the origin `dashboard` stands for, given the admin port's address."""
    return f"http://{to_destination(admin)}"


def _make_listen_settings(config: Config) -> ListenSettings:
    """Fit the limits of `[edge]` to the available file descriptors and memory."""
    edge, node = config.edge, config.node
    spill_bytes_max = edge.spill_bytes_max
    if spill_bytes_max is None:
        spill_bytes_max = 0 if is_memory_backed(node.data_dir) else _SPILL_BYTES_DEFAULT
    effective = replace(
        edge,
        spill_bytes_max=spill_bytes_max,
        connections_max=cap_clients(edge.connections_max, edge.tunnels_max),
        tunnels_max=cap_tunnels(edge.tunnels_max),
        buffer_bytes_max=edge.buffer_bytes_max
        or choose_buffer_bytes(node.cache_size_bytes, node.memory_bytes, read_memory_limit_bytes()),
    )
    return ListenSettings(
        **{item.name: getattr(effective, item.name) for item in fields(effective)},
        access_ring_count=max(
            _ACCESS_RING_COUNT, _THREAD_RING_COUNT << (effective.threads - 1).bit_length()
        ),
        socket_bytes_max=choose_socket_bytes(),
        spill_directory=node.data_dir,
        spill_files_max=cap_connections(edge.connections_max, SPILL_DIVISOR),
        spill_free_bytes_min=2 * FREE_BYTES_MIN,
        access_text_bytes=_ACCESS_TEXT_BYTES * effective.threads,
    )


def _make_sites(
    config: Config, known: Iterable[SiteSettings], cas: CaDigests, directories: Directories
) -> tuple[SiteSettings, ...]:
    reusable = {id(site.rules): site for site in known}
    return tuple(
        _make_down_site(config, site)
        if site.title in config.down_sites
        else reusable.get(id(site)) or _make_site(config, site, cas, directories)
        for site in config.sites
    )


def _make_down_site(config: Config, site: SiteConfig) -> SiteSettings:
    """Build a site without origins that responds with 503. Purges still find the cached objects."""
    signature = map(bytes.decode, SIGNATURE_PARAMETERS if site.signed.paths else ())
    rules = SiteConfig(
        hosts=site.hosts,
        name=site.name,
        key=replace(site.key, query_deny=(*site.key.query_deny, *signature)),
        images=site.images,
        purge=site.purge,
        prediction=False,
        respond=(_DOWN_RESPONSE,),
    )
    # No peer that serves the site has this hash, so each fetches from the origin instead.
    return replace(_make_site(config, rules, {}, {}), down_site=site, canary_hash=b"down")


def _make_site(
    config: Config, site: SiteConfig, cas: CaDigests, directories: Directories
) -> SiteSettings:
    options = read_site_options(site, config.cache)
    limited = options.cache._replace(
        object_bytes_max=min(options.cache.object_bytes_max, config.cache.object_bytes_max),
        slice_bytes=min(options.cache.slice_bytes, config.cache.object_bytes_max),
    )
    return SiteSettings(
        origins=_make_origins(config, site, site, cas, directories),
        routes=tuple(
            _make_origins(config, site, each, cas, directories) for each in site.origin_sets[1:]
        ),
        hosts=site.hosts,
        rules=site,
        options=options._replace(cache=limited),
        adaptive_ttl=config.policy.adaptive_ttl,
        outdated_one_in=config.policy.outdated_max,
        redirects_to_https=should_redirect_to_https(config.https),
        hsts_s=config.https.hsts_ms // _MS_PER_S,
    )


def _make_origins(
    config: Config, site: SiteConfig, own: OriginsConfig, cas: CaDigests, directories: Directories
) -> OriginsSettings:
    """Build the origin set of `own`, which is the site or one of its routes.

    Shields are in tier 0, origins in 1 and backups in 2.
    """
    entries = [(entry, 0) for entry in site.shield if own is site]
    entries += [(entry, 1 + entry.backup) for entry in own.origins]
    members = tuple(
        OriginMember(
            origin,
            entry.weight,
            tier,
            keeps_host=tier == 0 or origin.keeps_host(pass_host=own.pass_host),
            is_shield=tier == 0,
        )
        for entry, tier in entries
        if entry.weight
        for origin in (
            _make_origin(config, site, own, entry, cas, directories, is_shield=tier == 0),
        )
    )
    breaker = own.breaker
    if breaker.failures is None:
        breaker = replace(breaker, failures=BREAKER_FAILURES if len(members) > 1 else 0)
    health = None if own.health.path is None else own.health
    host = next((each for each in site.hosts if "*" not in each), None) if health else None
    retry = _override(site.retry, own.retry)
    return OriginsSettings(members, own.balance, retry, breaker, health, site_host=host)


def _override[Table: ("RetryConfig", "TimeoutsConfig")](inherited: Table, own: Table) -> Table:
    """Return the table `inherited` with the values that are set in `own`."""
    if own is inherited:
        return own
    values = {item.name: getattr(own, item.name) for item in fields(own)}
    return replace(inherited, **{key: value for key, value in values.items() if value is not None})


def _make_origin(
    config: Config,
    site: SiteConfig,
    own: OriginsConfig,
    entry: OriginEntry,
    cas: CaDigests,
    directories: Directories,
    *,
    is_shield: bool,
) -> OriginSettings:
    if entry.url == DASHBOARD:
        return OriginSettings(
            url=make_dashboard_url(config.admin.bind),
            connections_max=_DASHBOARD_CONNECTIONS_MAX,
            timeouts=_DASHBOARD_TIMEOUTS,
        )
    url, origin, site_value = entry.url, config.origin, _override(site.timeouts, own.timeouts)
    first_byte_ms = site_value.first_byte_ms or FIRST_BYTE_MS
    own_limit = None if is_shield else own.connections_max
    configured_max = own_limit or origin.connections_max
    connections_max = cap_connections(configured_max, ORIGIN_DIVISOR)
    if directory := directories.get((url, entry.fallback)):
        connections_max = min(connections_max, FILE_CONNECTIONS_MAX)
    return OriginSettings(
        url=url,
        directory=directory,
        socket=restrict_socket(config, url),
        host_header=None if is_shield else own.origin_host,
        tls_ca_file=str(own.tls_ca_file) if own.tls_ca_file else None,
        tls_ca_digest=cas.get(own.tls_ca_file, b"") if url.lower().startswith("https:") else b"",
        tls_server_name=None if is_shield else own.tls_server_name,
        bucket=NO_BUCKET if is_shield else own.bucket,
        connections_max=connections_max,
        has_configured_limit=configured_max < _ORIGIN_CONNECTIONS_DEFAULT,
        tolerates_loose_framing=(site.cache.profile or config.cache.profile) == Profile.PERMISSIVE,
        timeouts=UpstreamTimeouts(
            connect_ms=site_value.connect_ms or CONNECT_MS,
            first_byte_ms=first_byte_ms,
            between_bytes_ms=site_value.between_bytes_ms or BETWEEN_BYTES_MS,
            total_ms=site_value.total_ms or 0,
            queue_ms=site_value.queue_ms or first_byte_ms,
        ),
    )
