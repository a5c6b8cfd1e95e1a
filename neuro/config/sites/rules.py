"""Schemas of a site's rule tables, such as `[[site.ttl]]` and `[[site.bypass]]`.

`neuro.rules` compiles them and matches requests. Files that a rule references are read once during
validation, so that a missing file is a configuration error instead of a failed request.
"""

# ruff: noqa: RUF009 (option() makes a dataclass field, and is called once for each on purpose)
from __future__ import annotations

import stat
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from neuro.config.option_declaration import option, tables
from neuro.config.secret import read_secret
from neuro.config.sites.overload_and_client_rules import check_password_file
from neuro.config.sites.site_value_types import (
    CORS_ORIGIN,
    MEDIA_TYPE,
    NETWORK,
    RATE,
    STATUS,
    TARGET,
    Network,
    Rate,
    StatusRange,
    array,
    mapping,
)
from neuro.config.sites.wildcard_values import (
    ALLOWED_HEADER_PATTERN,
    CONSTANT_VALUE,
    COOKIE_PATTERN,
    EXACT_HEADER,
    HEADER_PATTERN,
    PATH_PATTERN,
    find_reference_error,
    find_variable_error,
)
from neuro.config.value_types import BOOLEAN, DURATION, INTEGER, NAME, ONE_IN, PATH, choice
from neuro.errors import ConfigError

KeyProblem = tuple[str, str]
DAY_MS = 86_400_000
YEAR_MS = 365 * DAY_MS
ERROR_PAGE_BYTES_MAX = 1 << 20
_PATHS = array(PATH_PATTERN, plural="path patterns")
_HEADERS = array(HEADER_PATTERN, plural="header names")
_ACCESS_LIST = array(NETWORK, plural="networks", items_max=250_000)
_CORS_NAMES = array(ALLOWED_HEADER_PATTERN, plural="header names")


@dataclass(frozen=True, slots=True, kw_only=True)
class TtlRule:
    """TTL rules: how long responses stay fresh.

    The first rule that matches both path and status applies. Mode `default` sets a TTL if the
    origin does not send one, `cap` limits the origin's TTL, and `override` replaces it, including
    `no-cache`. These three never cache a response marked `private` or `no-store`. Mode `force`
    does, so use it only if every matching response is the same for all users. For requests with a
    session cookie, `default` and `override` apply only to static files.

    `stale_while_revalidate` and `stale_if_error` apply whether the rule or the origin sets the TTL,
    also with `s-maxage`. They do not apply to responses with `must-revalidate` or
    `proxy-revalidate`, or with a `no-cache` that the rule does not override.
    """

    path: tuple[str, ...] = option(_PATHS, "Paths that the rule applies to", default=("/*",))
    status: tuple[StatusRange, ...] = option(
        array(STATUS, plural="statuses"),
        "Response statuses that the rule applies to. If empty: 200, 203, 204, 206, 300, 301 and "
        "308; the TTL of a 404, 405, 410, 414 or 501 is then only shortened",
        default=(),
    )
    ttl_ms: int = option(
        DURATION, "TTL, in whole seconds", is_required=True, default=0, minimum=0, maximum=YEAR_MS
    )
    mode: str = option(
        choice("default", "cap", "override", "force"),
        "How `ttl` is combined with the origin's TTL: as a fallback (`default`), an upper limit "
        "(`cap`) or a replacement (`override`, `force`)",
        default="default",
    )
    stale_while_revalidate_ms: int | None = option(
        DURATION,
        "How long after expiry a stale response is served while it is revalidated in the "
        "background. If unset, the origin's `stale-while-revalidate` applies",
        minimum=0,
        maximum=YEAR_MS,
    )
    stale_if_error_ms: int | None = option(
        DURATION,
        "How long after expiry a stale response is served if the origin fails. If unset, the "
        "origin's `stale-if-error` applies",
        minimum=0,
        maximum=YEAR_MS,
    )
    check_content_type: bool = option(
        BOOLEAN,
        "Skip the rule if the response's `Content-Type` does not match the file extension of the "
        "path, such as HTML at `/account/x.css`. This protects against web cache deception",
        default=True,
    )

    def find_errors(self) -> Iterator[KeyProblem]:
        """Yield (key, message) for each duration that is not a whole number of seconds."""
        for name in ("ttl", "stale_while_revalidate", "stale_if_error"):
            value = getattr(self, f"{name}_ms")
            if value is not None and value % 1_000:
                yield name, f"expected whole seconds, found {value}ms"


@dataclass(frozen=True, slots=True, kw_only=True)
class StaleRule:
    """Staleness budgets for specific paths, overriding `policy.outdated_max`.

    The first rule whose path matches applies. Each rule has a separate budget.
    """

    path: tuple[str, ...] = option(_PATHS, "Paths that the rule applies to", default=("/*",))
    outdated_max: int = option(
        ONE_IN,
        "Maximum fraction of the responses for these paths that may be outdated, for example "
        "`1/1000`",
        is_required=True,
        default=0,
    )

    def find_errors(self) -> Iterator[KeyProblem]:
        """Yield (key, message) if `path` is empty, which would select the site-wide budget."""
        if not self.path:
            yield "path", "the list is empty; add a path, or omit `path` to match all paths"


@dataclass(frozen=True, slots=True, kw_only=True)
class BypassRule:
    """Cache bypass: requests that are neither served from the cache nor stored in it.

    A rule matches if all of its conditions match.
    """

    path: tuple[str, ...] = option(_PATHS, "Paths that the rule applies to", default=("/*",))
    except_path: tuple[str, ...] = option(_PATHS, "Paths that are excluded from `path`", default=())
    signed_in: bool = option(
        BOOLEAN,
        "Match requests with a session cookie: any cookie that is not on the built-in ignore list "
        "or listed in `[site.key]`",
        default=False,
    )
    cookies: tuple[str, ...] = option(
        array(COOKIE_PATTERN, plural="cookies"),
        "Match requests with one of these cookies. `*` matches any characters",
        default=(),
    )
    headers: tuple[str, ...] = option(
        _HEADERS, "Match requests with one of these headers. `*` matches any characters", default=()
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class RewriteRule:
    """URL rewrites: change the path that is sent to the origin.

    The first matching rule applies. The cache key still uses the client's path.
    """

    path: str = option(PATH_PATTERN, "Path pattern to match", default="", is_required=True)
    to: str = option(
        TARGET,
        "New path. `$1` to `$9` are replaced by what each `*` matched. The query string is "
        "preserved",
        default="",
        is_required=True,
    )

    def find_errors(self) -> Iterator[KeyProblem]:
        """Yield (key, message) if `to` is not a path or has an invalid `$N` reference."""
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
class RedirectRule:
    """Redirects that the node sends without contacting the origin.

    The first matching rule applies.
    """

    path: str = option(PATH_PATTERN, "Path pattern to match", default="", is_required=True)
    to: str = option(
        TARGET,
        "Target path or URL. `$1` to `$9` are replaced by what each `*` matched. The query string "
        "is preserved",
        default="",
        is_required=True,
    )
    status: int = option(INTEGER, "Redirect status: 301, 302, 303, 307 or 308", default=308)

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
class HeaderRule:
    """Header rules: remove and then set headers in origin requests or in responses.

    On errors, temporary redirects, personalized responses and responses to methods other than GET
    and HEAD, a change to a caching header applies only if it does not extend caching.
    """

    path: tuple[str, ...] = option(_PATHS, "Paths that the rule applies to", default=("/*",))
    remove: tuple[str, ...] = option(
        _HEADERS, "Headers to remove; `*` matches any characters", default=()
    )
    set: tuple[tuple[str, str], ...] = option(
        mapping(EXACT_HEADER, CONSTANT_VALUE, plural="headers"),
        "Headers to set, replacing those of the same name. Values are constants: no variables",
        default=(),
    )

    def find_errors(self) -> Iterator[KeyProblem]:
        """Yield (key, message) for each framing or routing header, which the proxy manages."""
        for key, names in (("remove", self.remove), ("set", tuple(name for name, _ in self.set))):
            for name in names:
                if name.lower() in RESERVED_HEADERS:
                    yield key, f"`{name}` is managed by the proxy and cannot be set or removed"


RESERVED_HEADERS = frozenset(
    (
        *("connection", "content-length", "transfer-encoding", "te", "trailer", "upgrade", "host"),
        *("keep-alive", "proxy-connection", "cdn-loop", "via", "age", "cache-status", "date"),
        *("expect", "x-cache"),
    )
)


@dataclass(frozen=True, slots=True, kw_only=True)
class CompressionConfig:
    """Compression of uncompressed origin responses with gzip, Brotli or Zstandard.

    Each encoding is cached as a separate variant.
    """

    encodings: tuple[str, ...] = option(
        array(choice("zstd", "br", "gzip"), plural="encodings"),
        "Content encodings to use (`zstd`, `br`, `gzip`), in order of preference. If empty, "
        "compression is disabled",
        default=(),
    )
    types: tuple[str, ...] = option(
        array(MEDIA_TYPE, plural="media types"),
        "Media types to compress",
        default=(
            *("text/*", "application/json", "application/javascript", "application/xml"),
            *("application/wasm", "application/manifest+json", "application/ld+json"),
            *("application/rss+xml", "application/atom+xml", "application/xhtml+xml"),
            *("image/svg+xml", "font/ttf", "font/otf"),
        ),
    )
    bytes_min: int = option(
        INTEGER,
        "Minimum body size to compress, in bytes. It applies only if the length is known in "
        "advance",
        default=1_024,
        minimum=0,
        maximum=1 << 30,
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class SigningKey:
    """A key for signed URLs. List several keys to rotate them without downtime."""

    id: str = option(NAME, "Key ID, which appears in the signed URL", default="", is_required=True)
    file: Path = option(
        PATH,
        "File with the secret, 16 to 4096 characters. It must not be world-readable",
        default=Path(),
        is_required=True,
    )

    def find_errors(self) -> Iterator[KeyProblem]:
        """Yield (key, message) if the key file is invalid, unreadable or world-readable."""
        try:
            read_secret(self.file)
            mode = self.file.stat().st_mode
        except ConfigError as error:
            yield "file", error.message
        except OSError as error:
            yield "file", f"`{self.file}` cannot be read: {error.strerror}"
        else:
            if mode & stat.S_IROTH:
                yield (
                    "file",
                    f"`{self.file}` is world-readable; run `chmod 600 {self.file}`",
                )


@dataclass(frozen=True, slots=True, kw_only=True)
class SignedConfig:
    """Signed URLs, which require an unexpired signature; see `neurocache ctl sign-url`."""

    paths: tuple[str, ...] = option(_PATHS, "Paths that require a signature", default=())
    key: tuple[SigningKey, ...] = tables(SigningKey)

    def find_errors(self) -> Iterator[KeyProblem]:
        """Yield (key, message) if `paths` is set without a key, or key IDs are not unique."""
        if self.paths and not self.key:
            yield (
                "paths",
                "no signing key is configured; add a `[[site.signed.key]]` with `id` and `file`",
            )
        names = [key.id for key in self.key]
        if len(set(names)) != len(names):
            yield "key", "two keys have the same `id`; give each key a unique one"


@dataclass(frozen=True, slots=True, kw_only=True)
class LimitsConfig:
    """Rate limiting. Requests above a limit get a 429 with `Retry-After`."""

    client_rate: Rate | None = option(
        RATE,
        "Rate limit per client, for example `10/s`. A client is one IPv4 address or one IPv6 /64. "
        "An IPv6 /56 is also limited to 4 times this rate in total, and a /48 to 16 times. If "
        "unset, there is no limit",
    )
    client_burst: int = option(
        INTEGER,
        "Number of requests that one client may send in a burst before `client_rate` applies",
        default=20,
        minimum=1,
        maximum=1_000_000,
    )
    client_in_flight_max: int | None = option(
        INTEGER,
        "Maximum number of concurrent requests per client. A cancelled request counts until the "
        "origin has finished it. If unset, there is no limit",
        minimum=1,
        maximum=1_000_000,
    )
    site_rate: Rate | None = option(
        RATE, "Rate limit for all clients of the site together. If unset, there is no limit"
    )
    site_burst: int = option(
        INTEGER,
        "Number of requests that all clients together may send in a burst before `site_rate` "
        "applies",
        default=200,
        minimum=1,
        maximum=10_000_000,
    )
    applies_to: str = option(
        choice("all", "misses"),
        "Whether the limits apply to `all` requests or only to cache `misses`. With `all`, every "
        "request for the site takes the slow path, including hits",
        default="all",
    )
    exempt: tuple[Network, ...] = option(
        array(NETWORK, plural="networks"),
        "IP addresses and networks that are exempt from these limits",
        default=(),
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class CorsConfig:
    """CORS: the node responds to preflight requests and adds CORS headers to responses."""

    origins: tuple[str, ...] = option(
        array(CORS_ORIGIN, plural="web origins"),
        "Web origins that may read responses; `*` allows all. If empty, the node does not add "
        "CORS headers",
        default=(),
    )
    methods: tuple[str, ...] = option(
        _CORS_NAMES,
        "Methods allowed in a preflight response; `*` allows all",
        default=("GET", "HEAD", "POST"),
    )
    headers: tuple[str, ...] = option(
        _CORS_NAMES,
        "Request headers allowed in a preflight response. `*` matches any characters",
        default=(),
    )
    expose: tuple[str, ...] = option(
        _CORS_NAMES,
        "Response headers that scripts may read (`Access-Control-Expose-Headers`). A lone `*` "
        "exposes all, but only without `credentials`",
        default=(),
    )
    credentials: bool = option(
        BOOLEAN,
        "Allow cross-origin requests with cookies (`Access-Control-Allow-Credentials`)",
        default=False,
    )
    max_age_ms: int = option(
        DURATION,
        "How long browsers may cache a preflight response (`Access-Control-Max-Age`)",
        default=600_000,
        minimum=0,
        maximum=DAY_MS,
    )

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
class ErrorPage:
    """Custom error pages, which replace the node's built-in error responses."""

    status: tuple[StatusRange, ...] = option(
        array(STATUS, plural="statuses"),
        "Statuses that the page is served for (4xx and 5xx)",
        default=(),
        is_required=True,
    )
    file: Path = option(
        PATH,
        "File with the page, up to 1 MiB. Its extension determines the `Content-Type`",
        default=Path(),
        is_required=True,
    )
    replace_origin: bool | None = option(
        BOOLEAN,
        "Also replace the origin's own error response with this status",
        default_text="`true` for 502 and 504, which a proxy returns when its application is down; "
        "otherwise `false`",
    )

    def find_errors(self) -> Iterator[KeyProblem]:
        """Yield (key, message) if a status is below 400, or the file is unreadable or too large."""
        if any(item.low < 400 for item in self.status):
            yield "status", "a status below 400 cannot have an error page; list only 4xx and 5xx"
        try:
            with self.file.open("rb") as stream:
                if len(stream.read(ERROR_PAGE_BYTES_MAX + 1)) > ERROR_PAGE_BYTES_MAX:
                    yield "file", f"`{self.file}` is larger than 1 MiB"
        except OSError as error:
            yield "file", f"`{self.file}` cannot be read: {error.strerror}"


@dataclass(frozen=True, slots=True, kw_only=True)
class AccessConfig:
    """Access control: IP allowlist, IP denylist and HTTP basic auth.

    Clients from a network that is not allowed get a 403. `deny` takes precedence over `allow`.
    """

    allow: tuple[Network, ...] = option(
        _ACCESS_LIST,
        "IP addresses and networks that are allowed, up to 250,000. If empty, all are allowed",
        default=(),
    )
    deny: tuple[Network, ...] = option(
        _ACCESS_LIST, "IP addresses and networks that are blocked, up to 250,000", default=()
    )
    password_file: Path | None = option(
        PATH,
        "File with one line `NAME:PASSWORD` that enables basic auth, for example for a staging "
        "site. Requests without these credentials get a 401. The `Authorization` header is not "
        "forwarded to the origin",
    )

    def find_errors(self) -> Iterator[KeyProblem]:
        """Yield (key, message) if the password file is invalid, unreadable or world-readable."""
        if self.password_file is not None and (error := check_password_file(self.password_file)):
            yield "password_file", error
