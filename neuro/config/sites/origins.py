"""Schemas of a site's origins and routes, with load balancing, timeouts and failure handling."""

# ruff: noqa: RUF009 (option() makes a dataclass field, and is called once for each on purpose)
from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from neuro.config.option_declaration import CacheEffect, FileUse, option, table
from neuro.config.sites.bucket import BucketConfig
from neuro.config.sites.conditions import KeyProblem
from neuro.config.sites.rules import OriginRequestRule
from neuro.config.sites.site_value_types import (
    BASE_PATH,
    DASHBOARD,
    ORIGIN,
    STATUS,
    TARGET,
    OriginEntry,
    StatusRange,
    array,
)
from neuro.config.value_types import (
    BOOLEAN,
    DURATION,
    HOST_HEADER,
    INTEGER,
    PATH,
    SERVER_NAME,
    choice,
    directory_of,
)

RETRIES_DEFAULT = 2
ORIGINS_MAX, SHIELDS_MAX = 56, 8  # Their sum is the engine's NC_MEMBERS_MAX.
_HOUR_MS = 3_600_000
_STATUSES = array(STATUS, plural="statuses")


@dataclass(frozen=True, slots=True, kw_only=True)
class BalanceConfig:
    """Load balancing across the origins of a site.

    Origins that fail their health check or have an open circuit breaker are skipped.
    """

    method: str = option(
        choice("round-robin", "least-connections", "consistent-hash"),
        "`round-robin` uses the origins in rotation. `least-connections` selects the origin with "
        "the fewest in-flight requests. `consistent-hash` always sends a URL to the same origin. "
        "All methods respect the weights",
        default="round-robin",
        is_public=True,
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class TimeoutsConfig:
    """Timeouts for requests to the origins of a site."""

    connect_ms: int | None = option(
        DURATION,
        "Time limit for connecting to an origin, including the TLS handshake",
        default_text="`5s`",
        minimum=10,
        maximum=_HOUR_MS,
        is_public=True,
    )
    queue_ms: int | None = option(
        DURATION,
        "Time limit for waiting for a connection while `connections_max` are in use. On timeout "
        "the client gets a stale response if that is allowed, or else a 503",
        default_text="the same as `first_byte`",
        minimum=10,
        maximum=_HOUR_MS,
        is_public=True,
    )
    first_byte_ms: int | None = option(
        DURATION,
        "Time limit from the end of the request to the origin's response headers. On timeout the "
        "client gets a 504",
        default_text="`1m`",
        minimum=10,
        maximum=_HOUR_MS,
        is_public=True,
    )
    between_bytes_ms: int | None = option(
        DURATION,
        "Maximum time without receiving any data of a response body. A response without "
        "`Content-Length` then continues as a stream within `edge.tunnel_idle_timeout`",
        default_text="`30s`",
        minimum=10,
        maximum=_HOUR_MS,
        is_public=True,
    )
    total_ms: int | None = option(
        DURATION,
        "Time limit from the start of the request to the last byte of the response. If unset, "
        "there is no limit",
        minimum=10,
        maximum=24 * _HOUR_MS,
        is_public=True,
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class RetryConfig:
    """Retries of failed origin requests, on another origin if there is one.

    A request is retried only if it is idempotent and has no body, or if it was never sent because
    the connection attempt failed.
    """

    attempts_max: int | None = option(
        INTEGER,
        "Maximum number of retries after the first attempt; 0 disables retries",
        default_text=f"`{RETRIES_DEFAULT}`",
        minimum=0,
        maximum=10,
        is_public=True,
    )
    statuses: tuple[StatusRange, ...] | None = option(
        _STATUSES,
        "Response statuses that also count as failures, for example 502 or `5xx`",
        is_public=True,
    )

    def find_errors(self) -> Iterator[tuple[str, str]]:
        """Yield (key, message) if a status below 400 is listed as a failure."""
        if any(item.low < 400 for item in self.statuses or ()):
            yield "statuses", "a status below 400 cannot count as a failure; list only 4xx and 5xx"


@dataclass(frozen=True, slots=True, kw_only=True)
class HealthConfig:
    """Active health checks of the origins.

    An origin is taken out of rotation after 3 consecutive failures, and returns after 2 successes.
    If all origins are unhealthy, the results are ignored and all origins are used.
    """

    path: str | None = option(
        TARGET,
        "Path that the health check requests with `GET`. If unset, health checks are disabled",
        is_public=False,
    )
    host: str | None = option(
        HOST_HEADER,
        "`Host` header of health checks. If unset, it is the same as for other origin requests. "
        "If those have the client's `Host`, it is the site's first host without a wildcard, or "
        "else the origin's address",
        is_public=True,
    )
    interval_ms: int = option(
        DURATION,
        "Time between two health checks",
        default=5_000,
        minimum=100,
        maximum=_HOUR_MS,
        is_public=True,
    )
    timeout_ms: int = option(
        DURATION,
        "Time limit for the complete health check response",
        default=2_000,
        minimum=10,
        maximum=60_000,
        is_public=True,
    )
    statuses: tuple[StatusRange, ...] = option(
        _STATUSES,
        "Response statuses that count as healthy",
        default=(StatusRange(200, 299), StatusRange(300, 399)),
        is_public=True,
    )

    def find_errors(self) -> Iterator[tuple[str, str]]:
        """Yield (key, message) if `path` is a URL instead of a path, or `statuses` is empty."""
        if self.path is not None and not self.path.startswith("/"):
            yield (
                "path",
                (
                    f"expected a path like `/healthz`, found `{self.path}`; the servers come from "
                    "`origins`"
                ),
            )
        if not self.statuses:
            yield (
                "statuses",
                "the list is empty, so every health check would fail; add at least one status",
            )


@dataclass(frozen=True, slots=True, kw_only=True)
class BreakerConfig:
    """Circuit breaker (passive health check) for the origins.

    After consecutive failures the breaker opens, and the origin receives no requests for a while.
    One trial request then decides whether the breaker closes. If the breakers of several origins
    are all open, the origins that accept connections stay in use.
    """

    failures: int | None = option(
        INTEGER,
        "Number of consecutive failures that open the circuit breaker; 0 disables it",
        default_text="5 if there are several origins, otherwise 0",
        minimum=0,
        maximum=10_000,
        is_public=True,
    )
    open_ms: int = option(
        DURATION,
        "How long the circuit breaker stays open. Each failed trial doubles the time, up to 8 "
        "times this value",
        default=5_000,
        minimum=10,
        maximum=_HOUR_MS,
        is_public=True,
    )


@dataclass(frozen=True, kw_only=True)
class OriginsConfig:
    """The settings that a site and a route have in common: origins, and how to reach them."""

    __slots__ = ()  # Subclasses add the slots, because only one base class may have any.

    origins: tuple[OriginEntry, ...] = option(
        array(ORIGIN, plural="origins", items_max=ORIGINS_MAX),
        "Origin (upstream) servers, each a URL or `{ url = ..., weight = ..., backup = ... }`. "
        "Requests are distributed by `weight`; 0 disables an origin. A `backup` origin is used "
        "for failover, only while no other origin is available. `file:///PATH` serves a "
        "directory that `node.directories` permits; its table accepts `fallback`, the file for "
        "missing pages of a single-page application. `dashboard`, as a site's only origin, "
        "publishes the node's dashboard over HTTPS",
        default=(),
        default_text="required, except in a site with a route, a redirect or a fixed response",
        effect=CacheEffect.ORIGIN_CONNECTION,
        is_public=True,
    )
    origin_host: str | None = option(
        HOST_HEADER,
        "Fixed `Host` header for origin requests",
        effect=CacheEffect.ORIGIN_REQUEST,
        is_public=True,
    )
    pass_host: bool | None = option(
        BOOLEAN,
        "Forward the client's `Host` header to the origins. If `false`, the host of the origin's "
        "URL is sent",
        default_text="`false` for an origin with a public host name such as `example.org`, "
        "otherwise `true`",
        effect=CacheEffect.ORIGIN_REQUEST,
        is_public=True,
    )
    tls_ca_file: Path | None = option(
        PATH,
        "CA certificates for verifying HTTPS origins, or the origins' own certificates. If unset, "
        "the system trust store is used",
        file=FileUse("reload", is_secret=False),
        effect=CacheEffect.ORIGIN_CONNECTION,
        is_public=True,
    )
    tls_server_name: str | None = option(
        SERVER_NAME,
        "Server name (SNI) sent to HTTPS origins and verified against their certificates",
        default_text="the host of the origin's URL, or `origin_host` if that host is an IP address",
        effect=CacheEffect.ORIGIN_CONNECTION,
        is_public=True,
    )
    connections_max: int | None = option(
        INTEGER,
        "Maximum number of concurrent connections from a node to each of these origins. Further "
        "requests wait in a fair queue for up to `timeouts.queue`",
        default_text="`origin.connections_max`",
        minimum=1,
        maximum=16_384,
        effect=CacheEffect.ORIGIN_CONNECTION,
        is_public=True,
    )
    balance: BalanceConfig = table(BalanceConfig, CacheEffect.ORIGIN_CONNECTION)
    timeouts: TimeoutsConfig = table(TimeoutsConfig, CacheEffect.ORIGIN_CONNECTION)
    retry: RetryConfig = table(RetryConfig, CacheEffect.ORIGIN_CONNECTION)
    health: HealthConfig = table(HealthConfig, CacheEffect.ORIGIN_CONNECTION)
    breaker: BreakerConfig = table(BreakerConfig, CacheEffect.ORIGIN_CONNECTION)
    bucket: BucketConfig = table(BucketConfig, CacheEffect.ORIGIN_REQUEST)

    def find_origin_errors(self) -> Iterator[KeyProblem]:
        """Yield (key, message) for conflicting keys, and for missing origins."""
        if not self.origins:
            yield "origins", "no origin is listed; add at least one"
        elif not any(origin.weight for origin in self.origins):
            yield "origins", "every weight is 0; give at least one origin a positive weight"
        if self.pass_host and self.origin_host is not None:
            yield "origin_host", "cannot be combined with `pass_host = true`; remove one of them"
        if self.pass_host and self.bucket.is_enabled:
            yield "pass_host", "would let clients select another bucket; remove it"
        if self.bucket.is_enabled and any(directory_of(each.url) for each in self.origins):
            yield "bucket", "cannot be combined with a `file://` origin; remove one of them"


@dataclass(frozen=True, slots=True, kw_only=True)
class RouteRule(OriginsConfig, OriginRequestRule):
    """Routes: send matching requests to other origins than the site's.

    The first matching rule applies. Conditions test the client's path, before any rewrite.

    A route takes the same tables as a site for its origins: `[site.route.balance]`,
    `[site.route.timeouts]`, `[site.route.retry]`, `[site.route.health]`, `[site.route.breaker]` and
    `[site.route.bucket]`. It inherits only unset timeouts and retry settings from the site.
    """

    base_path: str = option(
        BASE_PATH,
        "Prefix that is added to the path of origin requests, after any rewrite, and removed from "
        "the origin's redirects",
        default="",
        is_public=False,
    )

    def find_errors(self) -> Iterator[KeyProblem]:
        """Yield (key, message) for each invalid origin setting."""
        yield from self.find_origin_errors()
        if any(each.url == DASHBOARD for each in self.origins):
            text = "the scripts of the site's other pages could use the session"
            yield "origins", f"`dashboard` needs its own site, because {text}"
        if self.base_path and self.bucket.is_enabled:
            yield "base_path", "cannot be combined with a bucket; use `bucket.prefix`"
