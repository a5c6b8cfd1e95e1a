"""A site: its host names, its origins, what its cache keys are made of, and its rules.

Owns the schema of `[[site]]`. The objects are frozen and complete: neuro.edge compiles them and
asks nobody else. Never reads a request.
"""

# ruff: noqa: RUF009 (setting() makes a dataclass field, and is called once for each on purpose)
from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path

from neuro.config.kinds import (
    BOOLEAN,
    DURATION,
    HOST_FIELD,
    INTEGER,
    NAME,
    PATH,
    SERVER_NAME,
    SIZE,
    choice,
)
from neuro.config.sites.clients import ClientRule, OverloadConfig
from neuro.config.sites.kinds import HOST_PATTERN, ORIGIN, OriginEntry, array
from neuro.config.sites.origins import (
    BalanceConfig,
    BreakerConfig,
    HealthConfig,
    RetryConfig,
    TimeoutsConfig,
)
from neuro.config.sites.patterns import (
    ALLOWED_COOKIE_PATTERN,
    ALLOWED_HEADER_PATTERN,
    COOKIE_PATTERN,
    EXACT_HEADER,
    PARAMETER_PATTERN,
)
from neuro.config.sites.rules import (
    DAY_MS,
    YEAR_MS,
    AccessConfig,
    BypassRule,
    CompressionConfig,
    CorsConfig,
    ErrorPage,
    Fault,
    HeaderEdit,
    LimitsConfig,
    RedirectRule,
    RewriteRule,
    SignedConfig,
    StaleRule,
    TtlRule,
)
from neuro.config.table import setting, table, tables

DEFAULT_HOST = "*"
_INHERITED = "that of `[cache]`"
SLICE_BYTES_MIN = 65_536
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
)
"""Query parameters that only tell where a visitor came from; no page depends on them."""


@dataclass(frozen=True, slots=True, kw_only=True)
class KeyConfig:
    """What two requests must have in common to get the same stored response.

    The key is scheme, host, path and query. What is left out of the key is also left out of the
    request to the origin, and what is sorted is sent sorted: one key is one request.
    """

    scheme: bool = setting(
        BOOLEAN,
        "Whether http and https have stored responses of their own. They must, where an "
        "application sends its clients from one to the other, or writes its own address into pages",
        default=True,
    )
    query: str = setting(choice("all", "none"), "Whether the query counts at all", default="all")
    query_allow: tuple[str, ...] = setting(
        array(PARAMETER_PATTERN, plural="query parameters"),
        "The only parameters that count; none: all",
        default=(),
    )
    query_deny: tuple[str, ...] = setting(
        array(PARAMETER_PATTERN, plural="query parameters"),
        "Parameters that do not count",
        default=(),
    )
    query_sort: bool = setting(
        BOOLEAN, "Whether the order of differently named parameters does not count", default=False
    )
    ignore_tracking_parameters: bool = setting(
        BOOLEAN,
        "Whether `utm_*`, `gclid`, `fbclid` and their like do not count",
        default=False,
    )
    headers: tuple[str, ...] = setting(
        array(EXACT_HEADER, plural="field names"),
        "Request headers in the key, by exact name",
        default=(),
    )
    ignored_headers: tuple[str, ...] = setting(
        array(ALLOWED_HEADER_PATTERN, plural="field names"),
        "Request headers that affect no response, in addition to the built-in list; `*` matches "
        "any characters. The response to a request with any other unkeyed header is not stored. "
        "`Accept`, `X-Requested-With`, `Content-Type` and `Sec-Purpose` are well-known, but what "
        "scripts, programs and prefetches get by them is kept apart from the page, unless they "
        "stand here",
        default=(),
    )
    cookies: tuple[str, ...] = setting(
        array(COOKIE_PATTERN, plural="cookies"),
        "Cookies whose values are part of the key; `*` matches any characters",
        default=(),
    )
    ignored_cookies: tuple[str, ...] = setting(
        array(ALLOWED_COOKIE_PATTERN, plural="cookies"),
        "Cookies that say nothing about a person, beside the well-known ones; `*` matches any "
        "characters. Who sends another one gets no page that only a guess or "
        "a rule has made cacheable",
        default=(),
    )
    device: bool = setting(
        BOOLEAN,
        "Whether the class of the device counts: `mobile`, `tablet` or `desktop`, which the "
        "origin is told in `X-Device-Class`",
        default=False,
    )

    @property
    def ignored_parameters(self) -> tuple[str, ...]:
        """All that do not count, those of the preset included."""
        preset = TRACKING_PARAMETERS if self.ignore_tracking_parameters else ()
        return (*self.query_deny, *preset)

    def find_faults(self) -> Iterator[Fault]:
        """Keys of the query that contradict each other."""
        if self.query == "none" and (self.query_allow or self.query_deny or self.query_sort):
            yield "query", "`none` leaves nothing for the other keys of the query to choose from"
        for name in ("query_allow", "query_deny"):
            for value in getattr(self, name):
                if "*" in value[:-1] or any(char in value for char in "&=#"):
                    yield name, f"`{value}`: a `*` stands at the end only, and no `&`, `=`, `#`"


@dataclass(frozen=True, slots=True, kw_only=True)
class SiteCacheConfig:
    """What may be stored where the origin leaves a choice."""

    default_ttl_ms: int | None = setting(
        DURATION,
        "Freshness of responses that say nothing about it; whole seconds",
        default_text=_INHERITED,
        minimum=0,
        maximum=YEAR_MS,
    )
    negative_ttl_ms: int | None = setting(
        DURATION,
        "The same for 404, 410 and other errors that may be stored; whole seconds",
        default_text=_INHERITED,
        minimum=0,
        maximum=DAY_MS,
    )
    profile: str | None = setting(
        choice("strict", "permissive"),
        "How far the origins are believed",
        default_text=_INHERITED,
    )
    object_bytes_max: int | None = setting(
        SIZE,
        "Largest body that is stored; larger ones stream through",
        default_text=_INHERITED,
        minimum=1,
    )
    slice_bytes: int = setting(
        SIZE,
        "Size of the slices of what is larger or first asked for in ranges: a seek in a film costs "
        "an origin two of them, and each is one request; 0: no slices",
        default=1 << 20,
        minimum=0,
        maximum=64 << 20,
    )
    check_content_type: bool | None = setting(
        BOOLEAN,
        "Do not store what its path and its `Content-Type` name differently",
        default_text=_INHERITED,
    )
    set_cookie: str | None = setting(
        choice("no-store", "strip", "store"),
        "Responses with Set-Cookie: `no-store` to store them, `strip` the header and store, or "
        "`store` it and send it to every client. With `strip`, a response that is not shared "
        "keeps its cookie",
        default_text="as the profile says: `no-store` or, where it is `permissive`, `store`",
    )
    stale_when_disconnected_ms: int | None = setting(
        DURATION,
        "How long a stale answer stands in for an origin that gives none, unless it forbids that",
        default_text=_INHERITED,
        minimum=0,
        maximum=YEAR_MS,
    )
    variants_max: int = setting(
        INTEGER,
        "Stored responses for one URL; fewer where what they are selected by is more than 48 KiB",
        default=1_024,
        minimum=1,
        maximum=1_024,
    )

    def find_faults(self) -> Iterator[Fault]:
        """Lifetimes count in whole seconds, and slices have a least size."""
        for name in ("default_ttl", "negative_ttl", "stale_when_disconnected"):
            if (getattr(self, f"{name}_ms") or 0) % 1_000:
                yield name, "must be whole seconds"
        if 0 < self.slice_bytes < SLICE_BYTES_MIN:
            yield "slice_bytes", "from `64KiB` on, or 0: each slice is a request to the origin"


@dataclass(frozen=True, slots=True, kw_only=True)
class SiteConfig:
    """One site. Hosts are looked up exact first, then the longest wildcard, then `*`."""

    hosts: tuple[str, ...] = setting(
        array(HOST_PATTERN, plural="hosts"),
        "Host names: `example.org`, `*.example.org` for all names below it, or `*` for every host "
        "that no other site names",
        default=(),
        is_required=True,
    )
    origins: tuple[OriginEntry, ...] = setting(
        array(ORIGIN, plural="origins"),
        "Servers that misses go to, in shares by their weight (0: not asked); a `backup` is asked "
        "only while none of the others can be",
        default=(),
        is_required=True,
    )
    shield: tuple[OriginEntry, ...] = setting(
        array(ORIGIN, plural="nodes"),
        "Other NeuroCache nodes that are asked before the origins, and with the client's own Host "
        "field; while none of them can be, the origins are",
        default=(),
    )
    name: str = setting(NAME, "Name in logs and figures", default="", default_text="the first host")
    origin_host: str | None = setting(
        HOST_FIELD, "Host field of requests to the origins, whatever clients ask for"
    )
    pass_host: bool | None = setting(
        BOOLEAN,
        "Send the client's own Host field to the origins, or else the host of the origin's URL",
        default_text="`true`, but `false` for an origin with a public name such as `example.org`",
    )
    tls_ca_file: Path | None = setting(
        PATH, "Certificate authorities that vouch for `https` origins; none: the system's"
    )
    tls_server_name: str | None = setting(
        SERVER_NAME,
        "Name that `https` origins are called in the handshake, and must have a certificate for",
        default_text="the host of the URL; `origin_host` where that is an address",
    )
    x_cache: bool = setting(
        BOOLEAN,
        "Add `X-Cache: HIT`, `MISS`, ... to every response, beside Cache-Status",
        default=False,
    )
    prediction: bool = setting(
        BOOLEAN,
        "Whether objects may be renewed and fetched before clients ask; see `[prediction]`",
        default=True,
    )
    early_hints: bool = setting(
        BOOLEAN,
        "Tell browsers which styles and scripts a page had last time: while they wait for it "
        "(`103 Early Hints`) and in its own `Link` fields; needs prediction",
        default=False,
    )
    speculation_rules: bool = setting(
        BOOLEAN,
        "Let browsers fetch the page that most visitors go to next as soon as somebody points at "
        "its link (`Speculation-Rules`); needs prediction",
        default=False,
    )
    balance: BalanceConfig = table(BalanceConfig)
    timeouts: TimeoutsConfig = table(TimeoutsConfig)
    retry: RetryConfig = table(RetryConfig)
    health: HealthConfig = table(HealthConfig)
    breaker: BreakerConfig = table(BreakerConfig)
    key: KeyConfig = table(KeyConfig)
    cache: SiteCacheConfig = table(SiteCacheConfig)
    ttl: tuple[TtlRule, ...] = tables(TtlRule)
    stale: tuple[StaleRule, ...] = tables(StaleRule)
    bypass: tuple[BypassRule, ...] = tables(BypassRule)
    rewrite: tuple[RewriteRule, ...] = tables(RewriteRule)
    redirect: tuple[RedirectRule, ...] = tables(RedirectRule)
    request_headers: tuple[HeaderEdit, ...] = tables(HeaderEdit)
    response_headers: tuple[HeaderEdit, ...] = tables(HeaderEdit)
    compression: CompressionConfig = table(CompressionConfig)
    signed: SignedConfig = table(SignedConfig)
    limits: LimitsConfig = table(LimitsConfig)
    cors: CorsConfig = table(CorsConfig)
    access: AccessConfig = table(AccessConfig)
    client: tuple[ClientRule, ...] = tables(ClientRule)
    overload: OverloadConfig = table(OverloadConfig)
    error_page: tuple[ErrorPage, ...] = tables(ErrorPage)

    @property
    def title(self) -> str:
        """What logs and figures call it."""
        return self.name or ("default" if self.hosts[0] == DEFAULT_HOST else self.hosts[0])

    @property
    def is_default(self) -> bool:
        """Whether it answers for hosts that no site names."""
        return DEFAULT_HOST in self.hosts

    def find_faults(self) -> Iterator[Fault]:
        """Keys that do not go together."""
        if not self.hosts:
            yield "hosts", "names no host: write one, or `*` for all"
        if not self.origins:
            yield "origins", "names no server"
        elif not any(origin.weight for origin in self.origins):
            yield "origins", "every weight is 0: nobody could be asked"
        if self.pass_host and self.origin_host is not None:
            yield "origin_host", "not together with `pass_host`"
        if self.tls_ca_file is not None and not self.tls_ca_file.is_file():
            yield "tls_ca_file", f"`{self.tls_ca_file}` is not a file"


def find_site_conflicts(sites: Iterable[SiteConfig]) -> Iterator[tuple[int, str, str]]:
    """Index, key and reason where two sites claim the same host or name."""
    hosts: dict[str, int] = {}
    titles: dict[str, int] = {}
    for index, site in enumerate(sites):
        for host in site.hosts:
            if host in hosts:
                yield index, "hosts", f"`{host}` is a host of site[{hosts[host] + 1}] already"
            hosts.setdefault(host, index)
        if site.title in titles:
            yield index, "name", f"`{site.title}` is the name of site[{titles[site.title] + 1}]"
        titles.setdefault(site.title, index)
