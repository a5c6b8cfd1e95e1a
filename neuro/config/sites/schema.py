"""Schema of `[[site]]`: host names, origins, cache key and rules.

A `SiteConfig` is immutable. `neuro.edge.sites` compiles it into the rules that are applied to
requests.
"""

# ruff: noqa: RUF009 (option() makes a dataclass field, and is called once for each on purpose)
from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, fields
from fnmatch import fnmatchcase
from functools import cached_property
from glob import escape
from pathlib import Path
from typing import Literal
from urllib.parse import unquote, urlsplit

from neuro.config.option_declaration import (
    CacheEffect,
    collect_file_keys,
    find_files,
    option,
    subtables_of,
    table,
    tables,
)
from neuro.config.sites.access import (
    AccessRule,
    BodyLimitRule,
    ChallengeRule,
    ClientRule,
    LimitsConfig,
    RateLimitRule,
    RequestBufferingRule,
    SignedConfig,
)
from neuro.config.sites.checks import ChecksConfig
from neuro.config.sites.conditions import GEO_SETTINGS, PATHS, Conditions, KeyProblem
from neuro.config.sites.forward_auth import ForwardAuthRule
from neuro.config.sites.images import ImagesConfig
from neuro.config.sites.origins import SHIELDS_MAX, OriginsConfig, RouteRule
from neuro.config.sites.purge import PurgeConfig
from neuro.config.sites.recipes import RECIPES
from neuro.config.sites.rules import (
    DAY_MS,
    YEAR_MS,
    BypassRule,
    CompressionConfig,
    CorsConfig,
    ErrorPage,
    OriginRequestRule,
    RedirectRule,
    RequestHeaderRule,
    RespondRule,
    ResponseHeaderRule,
    RewriteRule,
    StaleRule,
    TtlRule,
)
from neuro.config.sites.site_value_types import (
    DASHBOARD,
    HOST_PATTERN,
    ORIGIN,
    SITE_URL,
    OriginEntry,
    array,
)
from neuro.config.sites.wildcard_values import (
    ALLOWED_COOKIE_PATTERN,
    ALLOWED_HEADER_PATTERN,
    COOKIE_PATTERN,
    EXACT_HEADER,
    PARAMETER_PATTERN,
)
from neuro.config.value_types import (
    BOOLEAN,
    DURATION,
    INTEGER,
    NAME,
    SIZE,
    choice,
    directory_of,
    socket_of,
    switch_or,
)

DEFAULT_HOST = "*"
_INHERITED = "inherited from `[cache]`"
SLICE_BYTES_MIN = 65_536
ADDED_HEADER_BYTES_MAX = (
    32_768  # `added_bytes_max` in zig/src/rules/response_headers.zig is larger.
)
TRACKING_PARAMETERS = (
    *("utm_*", "gclid", "gclsrc", "dclid", "gbraid", "wbraid", "gad_source", "_gl", "_ga"),
    *("fbclid", "msclkid", "twclid", "ttclid", "li_fat_id", "igshid", "yclid", "ysclid"),
    *(
        "mc_cid",
        "mc_eid",
        "mkt_tok",
        "_hsenc",
        "_hsmi",
        "__hssc",
        "__hstc",
        "__hsfp",
        "hsCtaTracking",
    ),
    *("vero_id", "vero_conv", "oly_anon_id", "oly_enc_id", "rb_clickid", "s_cid", "srsltid"),
    *("wickedid", "_openstat", "pk_campaign", "pk_kwd", "mtm_*", "piwik_campaign", "piwik_kwd"),
    *("_kx", "gad_campaignid", "hsa_*"),
)
"""Query parameters that only record where a client came from and do not affect the response."""


@dataclass(frozen=True, slots=True, kw_only=True)
class KeyConfig:
    """Cache key: the parts of a request that select a cached response.

    By default the key consists of scheme, host, path and query string. Query parameters that are
    removed from the key are also removed from the origin request, and sorted parameters are sent
    sorted. One key therefore always corresponds to one origin request.
    """

    scheme: bool = option(
        BOOLEAN,
        "Cache HTTP and HTTPS responses separately. This is required if the application redirects "
        "between the two, or writes its own absolute URL into pages",
        default=True,
        is_public=True,
    )
    query: str = option(
        choice("all", "none"),
        "Whether the query string is part of the cache key (`all`) or ignored (`none`)",
        default="all",
        is_public=True,
    )
    query_allow: tuple[str, ...] = option(
        array(PARAMETER_PATTERN, plural="query parameters"),
        "The only query parameters that are kept in the cache key. `*` matches any "
        "characters. If empty, all are kept",
        default=(),
        is_public=True,
    )
    query_deny: tuple[str, ...] = option(
        array(PARAMETER_PATTERN, plural="query parameters"),
        "Query parameters that are removed from the cache key. `*` matches any characters",
        default=(),
        is_public=True,
    )
    query_sort: bool = option(
        BOOLEAN,
        "Sort query parameters by name, so that their order does not affect the cache key",
        default=False,
        is_public=True,
    )
    ignore_tracking_parameters: bool = option(
        BOOLEAN,
        "Remove tracking parameters such as `utm_*`, `gclid` and `fbclid` from the cache key",
        default=False,
        is_public=True,
    )
    headers: tuple[str, ...] = option(
        array(EXACT_HEADER, plural="header names"),
        "Request headers to add to the cache key, by exact name",
        default=(),
        is_public=True,
    )
    ignored_headers: tuple[str, ...] = option(
        array(ALLOWED_HEADER_PATTERN, plural="header names"),
        "Request headers that do not affect the response, in addition to the built-in list. `*` "
        "matches any characters. The response to a request with any other unkeyed header is not "
        "cached. XHR, JSON and prefetch requests, detected by `Accept`, `X-Requested-With`, "
        "`Content-Type` and `Sec-Purpose`, are cached separately (implicit Vary) unless those "
        "headers are listed here",
        default=(),
        is_public=True,
    )
    cookies: tuple[str, ...] = option(
        array(COOKIE_PATTERN, plural="cookies"),
        "Cookies whose values are added to the cache key. `*` matches any characters",
        default=(),
        is_public=True,
    )
    ignored_cookies: tuple[str, ...] = option(
        array(ALLOWED_COOKIE_PATTERN, plural="cookies"),
        "Cookies that do not affect the response, in addition to the built-in list. `*` matches "
        "any characters. Any other cookie counts as a session cookie: such a request is not "
        "served a page that is cacheable only through a heuristic, a default TTL or a TTL rule. "
        "A response that a rule shares is fetched without the ignored cookies",
        default=(),
        is_public=True,
    )
    ignored_fields: tuple[str, ...] = option(
        array(PARAMETER_PATTERN, plural="field names"),
        "Form fields that visitors may share although they differ at each request, such as a spam "
        "filter's timestamp. `*` matches any characters. Any other such field keeps its page from "
        "being cached by a rule with `published_only`",
        default=(),
        is_public=True,
    )
    device: bool = option(
        BOOLEAN,
        "Add the device class (`mobile`, `tablet` or `desktop`) to the cache key, and send it to "
        "the origin in `X-Device-Class`",
        default=False,
        is_public=True,
    )

    @property
    def ignored_parameters(self) -> tuple[str, ...]:
        """Query parameters removed from the cache key: `query_deny` plus tracking parameters."""
        preset = TRACKING_PARAMETERS if self.ignore_tracking_parameters else ()
        return (*self.query_deny, *preset)

    @property
    def removes_only_tracking(self) -> bool:
        """Whether the key lacks tracking parameters, and has the rest of the query unchanged."""
        has_own_rules = (
            self.query != "all" or self.query_allow or self.query_deny or self.query_sort
        )
        return self.ignore_tracking_parameters and not has_own_rules

    def keeps_parameter(self, pattern: str) -> bool:
        """Whether the key can keep a query parameter whose name matches `pattern`."""
        if self.query == "none" or "*" in pattern:
            return self.query != "none"

        def is_in(names: Iterable[str]) -> bool:
            # Only `*` is a wildcard; names such as `filter[id]` are common.
            globs = ("*".join(escape(unquote(part)) for part in n.split("*")) for n in names)
            return any(fnmatchcase(unquote(pattern), glob) for glob in globs)

        return is_in(self.query_allow or "*") and not is_in(self.ignored_parameters)

    def find_errors(self) -> Iterator[KeyProblem]:
        """Yield (key, message) for contradictory query settings and invalid parameter names."""
        if self.query == "none" and (self.query_allow or self.query_deny or self.query_sort):
            yield (
                "query",
                "`none` cannot be combined with `query_allow`, `query_deny` or `query_sort`",
            )
        for name in ("query_allow", "query_deny"):
            for value in getattr(self, name):
                if any(char in value for char in "&=#"):
                    yield (
                        name,
                        f"invalid parameter name `{value}`: `&`, `=` and `#` are not allowed",
                    )


@dataclass(frozen=True, slots=True, kw_only=True)
class SiteCacheConfig:
    """Cache settings of one site. Most of them override `[cache]`."""

    default_ttl_ms: int | None = option(
        DURATION,
        "TTL for responses without an explicit TTL from the origin, in whole seconds; 0 disables "
        "it",
        default_text=_INHERITED,
        minimum=0,
        maximum=YEAR_MS,
        is_public=True,
    )
    negative_ttl_ms: int | None = option(
        DURATION,
        "Negative caching: TTL for 404, 410 and other cacheable errors without an explicit TTL, "
        "in whole seconds; 0 disables it",
        default_text=_INHERITED,
        minimum=0,
        maximum=DAY_MS,
        is_public=True,
    )
    profile: str | None = option(
        choice("strict", "permissive"),
        "Strictness of the cacheability checks; see `cache.profile`",
        default_text=_INHERITED,
        is_public=True,
    )
    object_bytes_max: int | None = option(
        SIZE,
        "Maximum size of a body that is cached as one object; it cannot exceed "
        "`cache.object_bytes_max`. Larger responses are cached in slices if the origin supports "
        "range requests, and are otherwise proxied without caching",
        default_text=_INHERITED,
        minimum=1,
        is_public=True,
    )
    slice_bytes: int = option(
        SIZE,
        "Slice size for responses that exceed `object_bytes_max` or are first requested with a "
        "range request. The origin gets ranges that are rounded to whole slices. The "
        "minimum is `64KiB`; 0 disables slicing",
        default=1 << 20,
        minimum=0,
        maximum=64 << 20,
        is_public=True,
    )
    check_content_type: bool | None = option(
        BOOLEAN,
        "Protect against web cache deception: do not cache a response whose `Content-Type` does "
        "not match the file extension of its path",
        default_text=_INHERITED,
        is_public=True,
    )
    set_cookie: str | None = option(
        choice("no-store", "strip", "store"),
        "Handling of responses with `Set-Cookie`. `no-store` does not cache them, unless they set "
        "only cookies that are in the key or ignored, which are then removed. `strip` removes any "
        "cookie and caches the response; a response that is not shared keeps its cookie. "
        "`store` caches the header and sends it to every client",
        default_text="`no-store`, or `store` with the `permissive` profile",
        is_public=True,
    )
    stale_when_disconnected_ms: int | None = option(
        DURATION,
        "How long after expiry a stale response is served while the origin is unreachable, in "
        "whole seconds. It does not apply if the response forbids serving stale",
        default_text=_INHERITED,
        minimum=0,
        maximum=YEAR_MS,
        is_public=True,
    )
    variants_max: int = option(
        INTEGER,
        "Maximum number of cached variants (`Vary`) per URL. The limit is lower if the header "
        "values that select them exceed 48 KiB in total",
        default=1_024,
        minimum=1,
        maximum=1_024,
        is_public=True,
    )

    def find_errors(self) -> Iterator[KeyProblem]:
        """Yield (key, message) if a duration is not in whole seconds or slices are too small."""
        for name in ("default_ttl", "negative_ttl", "stale_when_disconnected"):
            if (getattr(self, f"{name}_ms") or 0) % 1_000:
                yield name, f"expected whole seconds, found {getattr(self, name + '_ms')}ms"
        if 0 < self.slice_bytes < SLICE_BYTES_MIN:
            yield (
                "slice_bytes",
                (
                    f"{self.slice_bytes} bytes is too small, because each slice is one origin "
                    "request; expected at least `64KiB`, or 0 to disable slicing"
                ),
            )


class _CachesProperties:
    """Base class that gives a dataclass with slots the dictionary for `cached_property`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SiteConfig(OriginsConfig, _CachesProperties):
    """A site (virtual host): host names, origins and rules.

    A request's host is matched exactly first, then against the longest wildcard, then against `*`.
    """

    hosts: tuple[str, ...] = option(
        array(HOST_PATTERN, plural="hosts"),
        "Host names of the site: `example.org`, `*.example.org` for all its subdomains, or `*` "
        "for every host that no other site matches",
        default=(),
        is_required=True,
        effect=CacheEffect.NONE,
        is_public=True,
    )
    shield: tuple[OriginEntry, ...] = option(
        array(ORIGIN, plural="nodes", items_max=SHIELDS_MAX),
        "Origin shield: other NeuroCache nodes that receive misses instead of the origins, with "
        "the client's `Host` header. If no shield is available, the origins are used. Routes do "
        "not use the shield",
        default=(),
        effect=CacheEffect.ORIGIN_CONNECTION,
        is_public=True,
    )
    name: str = option(
        NAME,
        "Site name in logs and metrics",
        default="",
        default_text="the first host",
        effect=CacheEffect.NONE,
        is_public=True,
    )
    public_url: str = option(
        SITE_URL,
        "Scheme and host under which the site is published, such as `https://www.example.org`. "
        "Background checks request it. If the site also serves `localhost`, a request for that "
        "from a loopback or private address is handled as one for this URL, so that you can try "
        "the site on the node's host. This never bypasses a rule that depends on the scheme",
        default="",
        effect=CacheEffect.NONE,
        is_public=True,
    )
    # These two have no effect of their own: `recipe_merge` turns them into other members.
    recipe: str | None = option(
        choice(*RECIPES),
        "Built-in rules for an application, which upgrades keep current. The site's own settings "
        "take precedence, but the recipe's bypass rules always apply",
        effect=CacheEffect.NONE,
        is_public=True,
    )
    public_paths: tuple[str, ...] = option(
        PATHS,
        "Paths that are the same for all users, such as stylesheets. `GET` requests for them reach "
        "the origin without cookies, and are exempt from the recipe's bypass for logged-in users",
        default=(),
        effect=CacheEffect.NONE,
        is_public=False,
    )
    x_cache: bool = option(
        BOOLEAN,
        "Add an `X-Cache` header (`HIT`, `MISS`, ...) to every response, in addition to "
        "`Cache-Status`",
        default=False,
        effect=CacheEffect.NONE,
        is_public=True,
    )
    prediction: bool = option(
        BOOLEAN,
        "Allow refresh-ahead and prefetch for this site; see `[prediction]`",
        default=True,
        effect=CacheEffect.NONE,
        is_public=True,
    )
    peer_scope: str = option(
        choice("near", "cluster"),
        "The nodes that share one origin request per object. `near` uses only peers that add "
        "little latency, so each region fetches an object once. `cluster` uses all nodes, even if "
        "that makes misses slower",
        default="near",
        effect=CacheEffect.NONE,
        is_public=True,
    )
    redirect_downloads: bool = option(
        BOOLEAN,
        "Redirect a public download of more than 100 MiB to the `sharing.public_url` of the node "
        "that has the file, instead of proxying it, if the request, the response and the site's "
        "rules are known to work under that URL",
        default=False,
        effect=CacheEffect.NONE,
        is_public=True,
    )
    predictive_delivery: bool | Literal["prerender"] = option(
        switch_or("prerender"),
        "Let browsers load the likely next pages and their main images from the cache. With "
        "`prerender`, they also render those pages, and run their scripts. Requires prediction",
        default=False,
        effect=CacheEffect.NONE,
        is_public=True,
    )
    key: KeyConfig = table(KeyConfig, CacheEffect.STORED_RESPONSE)
    cache: SiteCacheConfig = table(SiteCacheConfig, CacheEffect.STORED_RESPONSE)
    purge: PurgeConfig = table(PurgeConfig, CacheEffect.STORED_RESPONSE)
    checks: ChecksConfig = table(ChecksConfig, CacheEffect.NONE)
    ttl: tuple[TtlRule, ...] = tables(TtlRule, CacheEffect.STORED_RESPONSE)
    stale: tuple[StaleRule, ...] = tables(StaleRule, CacheEffect.NONE)
    bypass: tuple[BypassRule, ...] = tables(BypassRule, CacheEffect.CACHEABILITY)
    rewrite: tuple[RewriteRule, ...] = tables(RewriteRule, CacheEffect.ORIGIN_REQUEST)
    route: tuple[RouteRule, ...] = tables(RouteRule, CacheEffect.ORIGIN_REQUEST)
    redirect: tuple[RedirectRule, ...] = tables(RedirectRule, CacheEffect.NONE)
    respond: tuple[RespondRule, ...] = tables(RespondRule, CacheEffect.NONE)
    request_headers: tuple[RequestHeaderRule, ...] = tables(
        RequestHeaderRule, CacheEffect.ORIGIN_REQUEST
    )
    response_headers: tuple[ResponseHeaderRule, ...] = tables(
        ResponseHeaderRule, CacheEffect.STORED_RESPONSE
    )
    compression: CompressionConfig = table(CompressionConfig, CacheEffect.STORED_RESPONSE)
    images: ImagesConfig = table(ImagesConfig, CacheEffect.STORED_RESPONSE)
    signed: SignedConfig = table(SignedConfig, CacheEffect.NONE)
    limits: LimitsConfig = table(LimitsConfig, CacheEffect.NONE)
    cors: CorsConfig = table(CorsConfig, CacheEffect.STORED_RESPONSE)
    rate_limit: tuple[RateLimitRule, ...] = tables(RateLimitRule, CacheEffect.NONE)
    body_limit: tuple[BodyLimitRule, ...] = tables(BodyLimitRule, CacheEffect.NONE)
    request_buffering: tuple[RequestBufferingRule, ...] = tables(
        RequestBufferingRule, CacheEffect.NONE
    )
    access: tuple[AccessRule, ...] = tables(AccessRule, CacheEffect.NONE, allows_single=True)
    client: tuple[ClientRule, ...] = tables(ClientRule, CacheEffect.NONE)
    challenge: tuple[ChallengeRule, ...] = tables(ChallengeRule, CacheEffect.NONE)
    forward_auth: tuple[ForwardAuthRule, ...] = tables(ForwardAuthRule, CacheEffect.CACHEABILITY)
    error_page: tuple[ErrorPage, ...] = tables(ErrorPage, CacheEffect.STORED_RESPONSE)

    @property
    def title(self) -> str:
        """The site's name in logs and metrics: `name`, or the first host (`default` for `*`)."""
        return self.name or ("default" if self.hosts[0] == DEFAULT_HOST else self.hosts[0])

    @property
    def is_default(self) -> bool:
        """Whether the site serves every host that no other site matches."""
        return DEFAULT_HOST in self.hosts

    @property
    def serves_dashboard(self) -> bool:
        """Whether the site's origin is the node's own dashboard."""
        return any(each.url == DASHBOARD for each in self.origins)

    @property
    def has_checks(self) -> bool:
        """Whether background checks keep the site's pages cached and current."""
        return self.checks.origin_percent > 0

    @property
    def sends_speculation_rules(self) -> bool:
        """Whether predictive delivery is in effect."""
        return self.prediction and bool(self.predictive_delivery)

    @cached_property
    def files(self) -> tuple[tuple[str, str, Path], ...]:
        """The key in `SITE_FILE_KEYS`, the setting and the path of each of the site's files."""
        return tuple((key, *found) for key in SITE_FILE_KEYS for found in find_files(self, key))

    @cached_property
    def has_local_origins(self) -> bool:
        """Whether an origin or a shield is a directory or a Unix socket."""
        entries = (*self.shield, *(entry for each in (self, *self.route) for entry in each.origins))
        return any(directory_of(entry.url) or socket_of(entry.url) for entry in entries)

    @property
    def origin_sets(self) -> tuple[OriginsConfig, ...]:
        """The site's own origins, which may be none, then each route and authentication server."""
        return (self, *self.route, *(rule.server for rule in self.forward_auth))

    def find_errors(self) -> Iterator[KeyProblem]:
        """Yield (key, message) for conflicting keys, and missing hosts or origins."""
        if not self.hosts:
            yield "hosts", "the list is empty; add a host, or `*` for all hosts"
        if self.origins:
            yield from self.find_origin_errors()
        else:
            yield from self._find_errors_without_origins()
        if any(directory_of(each.url) for each in self.shield):
            yield "shield", "expected other nodes, found a directory; move it to `origins`"
        if any(each.url == DASHBOARD for each in self.shield):
            yield "shield", "expected other nodes, found `dashboard`; move it to `origins`"
        if self.serves_dashboard:
            yield from self._find_dashboard_errors()
        yield from self.checks.find_host_errors(self.hosts)
        if self.public_url and self.hosts:
            host = re.sub(r":\d+$", "", urlsplit(self.public_url).netloc)
            if not any(host == each or fnmatchcase(host, each) for each in self.hosts):
                yield "public_url", f"`{host}` is not in the site's `hosts`; add it there"
        yield from self._find_unkeyed_conditions()
        if (size := self._count_added_header_bytes()) > ADDED_HEADER_BYTES_MAX:
            text = f"the rules add up to {size} bytes of headers to a response, and the limit is"
            yield "response_headers", f"{text} {ADDED_HEADER_BYTES_MAX}"

    def _find_errors_without_origins(self) -> Iterator[KeyProblem]:
        """Reject a site that can serve nothing, and settings for the origins that it lacks."""
        if not (self.route or self.redirect or self.respond):
            text = "add at least one origin, `[[site.route]]`, `[[site.redirect]]` or"
            yield "origins", f"the site has nothing to serve; {text} `[[site.respond]]`"
            return
        if self.forward_auth and not self.route:
            yield "forward_auth", "protects only the responses of origins, and the site has none"
        inherited = ("timeouts", "retry") if self.route else ()
        for name in ("shield", *(item.name for item in fields(OriginsConfig))):
            if name not in inherited and getattr(self, name) != getattr(SiteConfig(), name):
                yield name, "applies only to the site's own `origins`, and it has none; remove it"

    def _find_dashboard_errors(self) -> Iterator[KeyProblem]:
        """Reject settings that could send the requests of a session to another server."""
        if len(self.origins) > 1:
            yield "origins", "`dashboard` must be the site's only origin"
        if any("*" in host for host in self.hosts):
            yield "hosts", "the origin `dashboard` does not support `*`; name each host"
        if self.public_url.startswith("http:"):
            yield "public_url", "the origin `dashboard` requires HTTPS; use `https://`"
        for name in ("shield", "recipe", *(item.name for item in fields(OriginsConfig))):
            if name != "origins" and getattr(self, name) != getattr(SiteConfig(), name):
                yield name, "does not apply to the origin `dashboard`; remove it"

    def _find_unkeyed_conditions(self) -> Iterator[KeyProblem]:
        """Reject conditions through which one client could change what others are served."""
        for name, (_, is_array) in subtables_of(SiteConfig).items():
            for index, rule in enumerate(getattr(self, name) if is_array else ()):
                if (fix := _describe_shared_effect(rule)) is not None:
                    text = "this condition tests something that is not in the cache key, but "
                    for key in rule.find_unkeyed(self.key):
                        yield f"{name}.{index}.{key}", text + fix
        for index, rule in enumerate(self.forward_auth):
            text = "with `cache = true`, any client could use this condition to read the cached"
            for key in rule.find_unkeyed(self.key) if rule.cache else ():
                if not key.endswith(("networks", *GEO_SETTINGS)):
                    yield f"forward_auth.{index}.{key}", f"{text} responses; remove one of them"

    def _count_added_header_bytes(self) -> int:
        """Return the most bytes that header rules, a fixed response and CORS add together."""
        longest: dict[str, int] = {}
        for lines in [rule.set for rule in self.response_headers] + [r.set for r in self.respond]:
            for name, value in lines:
                longest[name.lower()] = max(longest.get(name.lower(), 0), len(name + value) + 4)
        return sum(longest.values()) + sum(len(name) + 2 for name in self.cors.expose)


SITE_FILE_KEYS = collect_file_keys(SiteConfig)
"""The keys of a site that name a file, such as `route.tls_ca_file`."""


def _describe_shared_effect(rule: Conditions) -> str | None:
    """Say how `rule` affects responses that clients share, and the fix; None if it does not."""
    if isinstance(rule, OriginRequestRule) and rule.cache:
        return "the rule changes the origin request; add `cache = false`, or remove the condition"
    if isinstance(rule, TtlRule | StaleRule):
        return "the rule applies to cached responses; remove it, or use `[[site.bypass]]`"
    if isinstance(rule, ResponseHeaderRule) and not rule.split()[0].is_empty:
        return "the rule changes a header that affects caching; remove the condition or that header"
    if isinstance(rule, ErrorPage) and any(
        rule.replaces(status) for item in rule.status for status in range(item.low, item.high + 1)
    ):
        return "the page may be cached in place of the origin's; set `replace_origin = false`"
    return None


def find_site_conflicts(sites: Iterable[SiteConfig]) -> Iterator[tuple[int, str, str]]:
    """Yield (site index, key, message) for each host or name that an earlier site already uses."""
    hosts: dict[str, int] = {}
    titles: dict[str, int] = {}
    for index, site in enumerate(sites):
        for host in site.hosts:
            if host in hosts:
                yield (
                    index,
                    "hosts",
                    f"duplicate host `{host}`: already used by site[{hosts[host] + 1}]",
                )
            hosts.setdefault(host, index)
        if site.title in titles:
            yield (
                index,
                "name",
                f"duplicate name `{site.title}`: already used by site[{titles[site.title] + 1}]",
            )
        titles.setdefault(site.title, index)
