"""Schemas of a site's rule tables, such as `[[site.ttl]]` and `[[site.bypass]]`.

`neuro.edge.sites` compiles them and matches requests. Files that a rule references are read once
during validation, so that a missing file is a configuration error instead of a failed request.
"""

# ruff: noqa: RUF009 (option() makes a dataclass field, and is called once for each on purpose)
from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, replace
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Final

from neuro.config.option_declaration import FileUse, option, tables
from neuro.config.sites.conditions import (
    STATUSES,
    Conditions,
    KeyProblem,
    RequestRule,
    ResponseRule,
)
from neuro.config.sites.site_value_types import (
    BODY_TEXT,
    CORS_ORIGIN,
    HEADER_VALUE,
    MEDIA_TYPE,
    TARGET,
    StatusRange,
    array,
    mapping,
)
from neuro.config.sites.wildcard_values import (
    ALLOWED_HEADER_PATTERN,
    CLIENT_ADDRESS_VARIABLE,
    CONSTANT_VALUE,
    COOKIE_PATTERN,
    EXACT_HEADER,
    HEADER_PATTERN,
    PATH_PATTERN,
    find_reference_error,
    find_variable_error,
)
from neuro.config.value_types import BOOLEAN, DURATION, INTEGER, ONE_IN, PATH, choice

DAY_MS = 86_400_000
YEAR_MS = 365 * DAY_MS
ERROR_PAGE_BYTES_MAX = 1 << 20
_HEADERS = array(HEADER_PATTERN, plural="header names")
_HEADER_VALUES = mapping(EXACT_HEADER, CONSTANT_VALUE, plural="headers")
_CORS_NAMES = array(ALLOWED_HEADER_PATTERN, plural="header names")

RESERVED_HEADERS: Final = frozenset(
    (
        *("connection", "content-length", "transfer-encoding", "te", "trailer", "upgrade", "host"),
        *("keep-alive", "proxy-connection", "cdn-loop", "via", "age", "cache-status", "date"),
        *("expect", "x-cache"),
    )
)
"""Framing and routing headers, which no rule may set or remove."""
STORAGE_HEADERS: Final = frozenset(
    (
        *("cache-control", "cdn-cache-control", "surrogate-control", "expires", "pragma", "vary"),
        *("last-modified", "etag", "set-cookie", "set-cookie2", "content-type", "content-range"),
        *("content-encoding", "content-language", "content-location", "surrogate-key"),
        *("cache-tag", "cache-groups", "cache-group-invalidation"),
    )
)
"""Response headers that determine how a response is cached. Rules change these before storage."""


@dataclass(frozen=True, slots=True, kw_only=True)
class OriginRequestRule(RequestRule):
    """Base of the rules that change what is requested from the origin, and thus its response."""

    cache: bool = option(
        BOOLEAN,
        "If `false`, matching requests bypass the cache. This is required if a condition tests "
        "something that is not in the cache key, such as a cookie",
        default=True,
        is_public=True,
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class TtlRule(ResponseRule):
    """TTL rules: how long responses stay fresh.

    The first matching rule applies. Mode `default` sets a TTL if the origin sends neither one nor
    `Pragma: no-cache`. `heuristic` does the same, except that a response with `Last-Modified` keeps
    the TTL that the node derives from that date. `cap` limits the origin's TTL, and `override`
    replaces it, including `no-cache`. These four never cache a response marked `private` or
    `no-store`, except as described for `cache_control`. Mode `force` does, so use it only if every
    matching response is the same for all users. `default`, `heuristic` and `override` never store
    the response to a request with a session cookie or credentials.

    A response that a rule stores is fetched without the client's cookies and headers, except those
    in the cache key or in `Vary`. No mode except `cap` applies to a page whose
    `Content-Security-Policy` has a nonce.

    `stale_while_revalidate` and `stale_if_error` apply whether the rule or the origin sets the TTL,
    also with `s-maxage`. They do not apply to responses with `must-revalidate` or
    `proxy-revalidate`, or with a `no-cache` that the rule does not override.
    """

    status: tuple[StatusRange, ...] = option(
        STATUSES,
        "Response statuses that the rule applies to; 200 includes 206. If empty: 200, 203, 204, "
        "206, 300, 301 and 308; the TTL of a 404, 405, 410, 414 or 501 is then only "
        "shortened",
        default=(),
        is_public=True,
    )
    cache_control: tuple[str, ...] = option(
        array(HEADER_VALUE, plural="header values"),
        "If not empty, the rule applies only if the origin's `Cache-Control` has exactly the "
        "directives of one of these values, such as `public, max-age=0`. An `Expires` in the past "
        "without `Cache-Control` and `Pragma: no-cache` counts as `max-age=0`. With `override`, a "
        "`private` or `must-revalidate` that is listed here is removed from anonymous responses. "
        "With `private`, the cached copy is fetched without the client's address",
        default=(),
        is_public=True,
    )
    ttl_ms: int = option(
        DURATION,
        "TTL, such as `60s` or `7d`",
        is_required=True,
        default=0,
        minimum=0,
        maximum=YEAR_MS,
        is_public=True,
    )
    mode: str = option(
        choice("default", "heuristic", "cap", "override", "force"),
        "How `ttl` is combined with the origin's TTL: as a fallback (`default`, `heuristic`), an "
        "upper limit (`cap`) or a replacement (`override`, `force`)",
        default="default",
        is_public=True,
    )
    stale_while_revalidate_ms: int | None = option(
        DURATION,
        "How long after expiry a stale response is served while it is revalidated in the "
        "background. If unset, the origin's `stale-while-revalidate` applies",
        minimum=0,
        maximum=YEAR_MS,
        is_public=True,
    )
    stale_if_error_ms: int | None = option(
        DURATION,
        "How long after expiry a stale response is served if the origin fails. If unset, the "
        "origin's `stale-if-error` applies",
        minimum=0,
        maximum=YEAR_MS,
        is_public=True,
    )
    check_content_type: bool = option(
        BOOLEAN,
        "Skip the rule if the response's `Content-Type` does not match the file extension of the "
        "path, such as HTML at `/account/x.css`. This protects against web cache deception",
        default=True,
        is_public=True,
    )

    published_only: bool = option(
        BOOLEAN,
        "Give a TTL only to static files and to what the site publishes: the front page, the "
        "sitemap's pages, and the links of cached pages that a crawler would follow. The cached "
        "copy is fetched without the client's address, and a page is not stored if one of its "
        "form fields differs at each request. The recipes set this",
        default=False,
        is_public=True,
    )

    def find_errors(self) -> Iterator[KeyProblem]:
        """Yield (key, message) for each duration that is not a whole number of seconds."""
        for name in ("ttl", "stale_while_revalidate", "stale_if_error"):
            value = getattr(self, f"{name}_ms")
            if value is not None and value % 1_000:
                yield name, f"expected whole seconds, found {value}ms"


@dataclass(frozen=True, slots=True, kw_only=True)
class StaleRule(RequestRule):
    """Staleness budgets for specific paths, overriding `policy.outdated_max`.

    The first matching rule applies. Each rule has a separate budget.
    """

    outdated_max: int = option(
        ONE_IN,
        "Maximum fraction of the page views of these paths, and of their other responses, that may "
        "be outdated because they were served after their TTL, for example `1/1000`",
        is_required=True,
        default=0,
        is_public=True,
    )
    extends_origin_ttl: bool = option(
        BOOLEAN,
        "Also serve a response after a TTL that the origin has set. With `false`, as in the "
        "recipes, that happens only if `policy.outdated_max` is set too",
        default=True,
        is_public=True,
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class BypassRule(RequestRule):
    """Cache bypass: requests that are neither served from the cache nor stored in it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RewriteRule(OriginRequestRule):
    """URL rewrites: change the path that is sent to the origin.

    The first matching rule applies. The cache key still uses the client's path.
    """

    path: str = option(  # type: ignore[assignment]
        PATH_PATTERN, "Path pattern to match", default="", is_required=True, is_public=False
    )
    to: str = option(
        TARGET,
        "New path. `$1` to `$9` are replaced by what each `*` matched. The query string is "
        "preserved",
        default="",
        is_required=True,
        is_public=False,
    )
    reverse: bool = option(
        BOOLEAN,
        "If the rule only replaces a prefix, such as `/app/*` by `/$1`, and has no other "
        "condition, restore that prefix in the origin's `Location`, `Content-Location` and "
        "`Refresh` headers",
        default=True,
        is_public=True,
    )

    def find_errors(self) -> Iterator[KeyProblem]:
        """Yield (key, message) if `to` is not a path or has an invalid `$N` reference."""
        if "#" in self.to:
            yield "to", f"`{self.to}`: an origin request has no fragment; write `%23` for a `#`"
        if self.to.endswith("?"):
            yield "to", f"`{self.to}`: a rewrite cannot drop the query; use `[site.key]` for that"
        if not self.to.startswith("/"):
            yield (
                "to",
                (
                    f"expected a path, found `{self.to}`; a rewrite cannot change the server, "
                    "which "
                    "comes from `origins`"
                ),
            )
        yield from _find_reference_errors(self.path, self.to)


@dataclass(frozen=True, slots=True, kw_only=True)
class RedirectRule(RequestRule):
    """Redirects that the node sends without contacting the origin.

    The first matching rule applies.
    """

    path: str = option(  # type: ignore[assignment]
        PATH_PATTERN, "Path pattern to match", default="", is_required=True, is_public=False
    )
    to: str = option(
        TARGET,
        "Target path or URL. `$1` to `$9` are replaced by what each `*` matched. The query string "
        "is preserved, unless the target ends in `?` or has one directly before its `#`",
        default="",
        is_required=True,
        is_public=False,
    )
    status: int = option(
        INTEGER, "Redirect status: 301, 302, 303, 307 or 308", default=308, is_public=True
    )

    def find_errors(self) -> Iterator[KeyProblem]:
        """Yield (key, message) if `status` is not a redirect or `to` has an invalid reference."""
        if self.status not in (301, 302, 303, 307, 308):
            yield (
                "status",
                f"invalid redirect status `{self.status}`: expected 301, 302, 303, 307 or 308",
            )
        yield from _find_reference_errors(self.path, self.to)


def _find_reference_errors(pattern: str, target: str) -> Iterator[KeyProblem]:
    if (error := find_variable_error(target) or find_reference_error(target)) is not None:
        yield "to", error
    if "*" in target:
        yield "to", f"`{target}`: `*` is not expanded; write `$1`, or `%2A` for a literal `*`"
    stars = pattern.count("*")
    for number in range(1, 10):
        if f"${number}" in target and number > stars:
            yield "to", f"`${number}` refers to a `*` that `{pattern}` does not have"


@dataclass(frozen=True, slots=True, kw_only=True)
class RespondRule(RequestRule):
    """Fixed responses that the node sends without contacting the origin.

    The first matching rule applies. Redirects take precedence.
    """

    status: int = option(
        INTEGER, "Response status", default=200, minimum=200, maximum=599, is_public=True
    )
    body: str = option(
        BODY_TEXT,
        "Response body. Without it, a 4xx or 5xx response has the site's error page, if there is "
        "one for the status",
        default="",
        is_public=False,
    )
    content_type: str = option(
        HEADER_VALUE,
        "`Content-Type` of the body",
        default="text/plain; charset=utf-8",
        is_public=True,
    )
    set: tuple[tuple[str, str], ...] = option(
        _HEADER_VALUES,
        "Additional response headers. `Cache-Control` is `no-store` unless it is set here",
        default=(),
        is_public=False,
    )

    def find_errors(self) -> Iterator[KeyProblem]:
        """Yield (key, message) for a body that the status forbids, or an invalid header."""
        if self.status in (206, 304):
            yield "status", f"{self.status} refers to a stored response and cannot be fixed"
        if self.body and self.status in (204, 205):
            yield "body", f"a {self.status} response has no body; remove it or use status 200"
        yield from _find_header_errors((), self.set, allows_address=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class RequestHeaderRule(OriginRequestRule):
    """Request header rules: remove and then set headers in origin requests.

    Every matching rule applies, in order.
    """

    remove: tuple[str, ...] = option(
        _HEADERS, "Headers to remove; `*` matches any characters", default=(), is_public=True
    )
    remove_cookies: tuple[str, ...] = option(
        array(COOKIE_PATTERN, plural="cookies"),
        "Cookies to remove from the `Cookie` header; `*` matches any characters",
        default=(),
        is_public=True,
    )
    set: tuple[tuple[str, str], ...] = option(
        _HEADER_VALUES,
        "Headers to set, replacing those of the same name. A value is a constant, or "
        f"`{CLIENT_ADDRESS_VARIABLE}` for the client's IP address",
        default=(),
        is_public=False,
    )

    @property
    def covers_cacheable_requests(self) -> bool:
        """Whether every GET and HEAD request matches."""
        return (replace(self, methods=()) if "GET" in self.methods else self).is_unconditional

    def find_errors(self) -> Iterator[KeyProblem]:
        """Yield (key, message) for each framing or routing header, which the proxy manages."""
        yield from _find_header_errors(self.remove, self.set, allows_address=True)


@dataclass(frozen=True, slots=True, kw_only=True)
class ResponseHeaderRule(ResponseRule):
    """Response header rules: remove and then set headers in responses.

    Every matching rule applies, in order. Changes are made when a response is sent, so they apply
    at once to cached responses, and also to the node's own redirects and errors.

    Headers that affect caching, such as `Cache-Control`, `Vary`, `Set-Cookie` and `Content-Type`,
    are instead changed before an origin's response is stored. On errors, temporary redirects,
    personalized responses and responses to methods other than GET and HEAD, such a change applies
    only if it does not extend caching.
    """

    remove: tuple[str, ...] = option(
        _HEADERS, "Headers to remove; `*` matches any characters", default=(), is_public=True
    )
    set: tuple[tuple[str, str], ...] = option(
        _HEADER_VALUES,
        "Headers to set, replacing those of the same name. Values are constants: no variables",
        default=(),
        is_public=False,
    )

    def split(self) -> tuple[ResponseHeaderRule, ResponseHeaderRule]:
        """Return the part of the rule that applies before storage, and the part for delivery."""
        removed = [name for name in self.remove if _names_storage_header(name)]
        lines = [line for line in self.set if _names_storage_header(line[0])]
        return (
            replace(self, remove=tuple(removed), set=tuple(lines)),
            replace(
                self,
                remove=tuple(name for name in self.remove if "*" in name or name not in removed),
                set=tuple(line for line in self.set if line not in lines),
            ),
        )

    @property
    def is_empty(self) -> bool:
        """Whether the rule changes no header."""
        return not self.remove and not self.set

    def find_errors(self) -> Iterator[KeyProblem]:
        """Yield (key, message) for each framing or routing header, which the proxy manages."""
        yield from _find_header_errors(self.remove, self.set, allows_address=False)


def _names_storage_header(pattern: str) -> bool:
    return any(fnmatchcase(name, pattern.lower()) for name in STORAGE_HEADERS)


def _find_header_errors(
    removed: tuple[str, ...], lines: tuple[tuple[str, str], ...], *, allows_address: bool
) -> Iterator[KeyProblem]:
    for key, names in (("remove", removed), ("set", tuple(name for name, _ in lines))):
        for name in names:
            if name.lower() in RESERVED_HEADERS:
                yield key, f"`{name}` is managed by the proxy and cannot be set or removed"
    if not allows_address and any(value == CLIENT_ADDRESS_VARIABLE for _, value in lines):
        yield "set", f"`{CLIENT_ADDRESS_VARIABLE}` is supported only in `[[site.request_headers]]`"


@dataclass(frozen=True, slots=True, kw_only=True)
class CompressionConfig:
    """Compression of uncompressed origin responses with gzip, Brotli or Zstandard.

    Each encoding is cached as a separate variant.
    """

    encodings: tuple[str, ...] = option(
        array(choice("zstd", "br", "gzip"), plural="encodings"),
        "Content encodings to use (`zstd`, `br`, `gzip`), in order of preference. `gzip` is the "
        "last choice even if it is not listed. If empty, the node does not compress",
        default=(),
        is_public=True,
    )
    types: tuple[str, ...] = option(
        array(MEDIA_TYPE, plural="media types"),
        "Media types to compress",
        default=(
            *("text/*", "application/json", "application/javascript", "application/xml"),
            *("application/wasm", "application/manifest+json", "application/ld+json"),
            *("application/rss+xml", "application/atom+xml", "application/xhtml+xml"),
            *("image/svg+xml", "font/ttf", "font/otf", "application/x-javascript"),
            *("application/activity+json", "application/geo+json", "application/vnd.api+json"),
        ),
        is_public=True,
    )
    bytes_min: int = option(
        INTEGER,
        "Minimum body size to compress, in bytes. It applies only if the length is known in "
        "advance",
        default=1_024,
        minimum=0,
        maximum=1 << 30,
        is_public=True,
    )

    @property
    def effective_encodings(self) -> tuple[str, ...]:
        """`encodings` with gzip, because all browsers share the response to a gzip-only client."""
        return tuple(dict.fromkeys((*self.encodings, "gzip"))) if self.encodings else ()


@dataclass(frozen=True, slots=True, kw_only=True)
class CorsConfig:
    """CORS: the node responds to preflight requests and adds CORS headers to responses."""

    origins: tuple[str, ...] = option(
        array(CORS_ORIGIN, plural="web origins"),
        "Web origins that may read responses. `https://*.example.org` allows its subdomains, and "
        "`*` allows all. If empty, the node does not add CORS headers",
        default=(),
        is_public=True,
    )
    methods: tuple[str, ...] = option(
        _CORS_NAMES,
        "Methods allowed in a preflight response; `*` allows all",
        default=("GET", "HEAD", "POST"),
        is_public=True,
    )
    headers: tuple[str, ...] = option(
        _CORS_NAMES,
        "Request headers allowed in a preflight response. `*` matches any characters",
        default=(),
        is_public=True,
    )
    expose: tuple[str, ...] = option(
        _CORS_NAMES,
        "Response headers that scripts may read (`Access-Control-Expose-Headers`). A lone `*` "
        "exposes all, but only without `credentials`",
        default=(),
        is_public=True,
    )
    credentials: bool = option(
        BOOLEAN,
        "Allow cross-origin requests with cookies (`Access-Control-Allow-Credentials`)",
        default=False,
        is_public=True,
    )
    max_age_ms: int = option(
        DURATION,
        "How long browsers may cache a preflight response (`Access-Control-Max-Age`)",
        default=600_000,
        minimum=0,
        maximum=DAY_MS,
        is_public=True,
    )
    when: tuple[Conditions, ...] = tables(Conditions, allows_single=True)
    unless: tuple[Conditions, ...] = tables(Conditions, allows_single=True)

    def find_errors(self) -> Iterator[KeyProblem]:
        """Yield (key, message) for each invalid use of `*`, such as together with `credentials`."""
        if self.credentials and "*" in self.origins:
            yield "credentials", "cannot be combined with the origin `*`; list the allowed origins"
        if "*" in self.origins and len(self.origins) > 1:
            yield "origins", "`*` cannot be combined with other origins; remove one or the other"
        for name in self.expose:
            if "*" in name and (name != "*" or self.credentials):
                yield "expose", f"`{name}`: browsers expand only a lone `*`, without `credentials`"


@dataclass(frozen=True, slots=True, kw_only=True)
class ErrorPage(ResponseRule):
    """Custom error pages, which replace the node's built-in error responses.

    The first matching rule applies.
    """

    status: tuple[StatusRange, ...] = option(
        STATUSES,
        "Statuses that the page is served for (4xx and 5xx)",
        default=(),
        is_required=True,
        is_public=True,
    )
    file: Path = option(
        PATH,
        "File with the page, up to 1 MiB. Its extension determines the `Content-Type`",
        default=Path(),
        is_required=True,
        file=FileUse("rules", is_secret=False),
        is_public=True,
    )
    replace_origin: bool | None = option(
        BOOLEAN,
        "Also replace the origin's own error response with this status",
        default_text="`true` for 502 and 504, which a proxy returns when its application is down; "
        "otherwise `false`",
        is_public=True,
    )

    def replaces(self, status: int) -> bool:
        """Whether the page also replaces an origin's response with this status."""
        return status in (502, 504) if self.replace_origin is None else self.replace_origin

    def find_errors(self) -> Iterator[KeyProblem]:
        """Yield (key, message) if there is no status, or one is below 400."""
        if not self.status:
            yield "status", "the list is empty; add a status such as 404 or `5xx`"
        if any(item.low < 400 for item in self.status):
            yield "status", "a status below 400 cannot have an error page; list only 4xx and 5xx"
