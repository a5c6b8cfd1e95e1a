"""The rule tables of a site: which requests they concern, and what they say.

Owns the schema of `[[site.ttl]]`, `[[site.bypass]]` and their fellows as frozen dataclasses that
the edge compiles. Never matches a request and never opens a socket; files that rules name are read
here once, so that a missing one is a fault of the configuration and not of a request.
"""

# ruff: noqa: RUF009 (setting() makes a dataclass field, and is called once for each on purpose)
from __future__ import annotations

import stat
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from neuro.config.kinds import BOOLEAN, DURATION, INTEGER, NAME, ONE_IN, PATH, choice
from neuro.config.secret import read_secret
from neuro.config.sites.clients import find_password_fault
from neuro.config.sites.kinds import (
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
from neuro.config.sites.patterns import (
    ALLOWED_HEADER_PATTERN,
    CONSTANT_VALUE,
    COOKIE_PATTERN,
    EXACT_HEADER,
    HEADER_PATTERN,
    PATH_PATTERN,
    find_reference_error,
    find_variable_error,
)
from neuro.config.table import setting, tables
from neuro.errors import ConfigError

Fault = tuple[str, str]
DAY_MS = 86_400_000
YEAR_MS = 365 * DAY_MS
PAGE_BYTES_MAX = 1 << 20
_PATHS = array(PATH_PATTERN, plural="path patterns")
_FIELDS = array(HEADER_PATTERN, plural="field names")
_CORS_NAMES = array(ALLOWED_HEADER_PATTERN, plural="field names")


@dataclass(frozen=True, slots=True, kw_only=True)
class TtlRule:
    """How long responses stay fresh. The first rule whose path and status match is applied.

    `default` speaks where the origin says nothing, `cap` shortens what it says, `override` replaces
    it, `no-cache` included, and none of them stores what the origin marks `private` or `no-store`.
    `force` does: whoever writes it says that every response it matches is the same for everybody.
    Of what `default` and `override` keep, requests with a cookie that may mean a login get only
    static files.

    The two `stale_` times hold whoever gives the lifetime, also beside `s-maxage`; not where the
    origin says `must-revalidate` or `proxy-revalidate`, nor under a `no-cache` that stands.
    """

    path: tuple[str, ...] = setting(_PATHS, "Paths it is for", default=("/*",))
    status: tuple[StatusRange, ...] = setting(
        array(STATUS, plural="statuses"),
        "Statuses it is for. If empty: 200, 203, 204, 206, 300, 301 and 308; the TTL of a 404, "
        "405, 410, 414 or 501 is then only shortened",
        default=(),
    )
    ttl_ms: int = setting(
        DURATION, "Lifetime; whole seconds", is_required=True, default=0, minimum=0, maximum=YEAR_MS
    )
    mode: str = setting(
        choice("default", "cap", "override", "force"),
        "What the lifetime does to the origin's own",
        default="default",
    )
    stale_while_revalidate_ms: int | None = setting(
        DURATION,
        "How long a stale answer is given while it is renewed; none: as the origin says",
        minimum=0,
        maximum=YEAR_MS,
    )
    stale_if_error_ms: int | None = setting(
        DURATION,
        "How long a stale answer stands in for an origin that fails; none: as the origin says",
        minimum=0,
        maximum=YEAR_MS,
    )
    check_content_type: bool = setting(
        BOOLEAN,
        "Leave a response alone whose media type does not fit the extension of its path, like "
        "HTML below `/account/x.css`",
        default=True,
    )

    def find_faults(self) -> Iterator[Fault]:
        """Lifetimes count in whole seconds."""
        for name in ("ttl", "stale_while_revalidate", "stale_if_error"):
            value = getattr(self, f"{name}_ms")
            if value is not None and value % 1_000:
                yield name, "must be whole seconds"


@dataclass(frozen=True, slots=True, kw_only=True)
class StaleRule:
    """A budget of outdated answers in the place of `policy.outdated_max`. The first rule whose path
    matches is applied, and each has an account of its own."""

    path: tuple[str, ...] = setting(_PATHS, "Paths it is for", default=("/*",))
    outdated_max: int = setting(
        ONE_IN, "How many of their answers may be outdated", is_required=True, default=0
    )

    def find_faults(self) -> Iterator[Fault]:
        """Without paths it would have the account of the whole site."""
        if not self.path:
            yield "path", "names no path: write one, or leave `path` out for all"


@dataclass(frozen=True, slots=True, kw_only=True)
class BypassRule:
    """Requests that neither read nor write the cache. All conditions of one rule must hold."""

    path: tuple[str, ...] = setting(_PATHS, "Paths it is for", default=("/*",))
    except_path: tuple[str, ...] = setting(
        _PATHS, "Paths among them that it is not for", default=()
    )
    signed_in: bool = setting(
        BOOLEAN,
        "Requests with a cookie that may mean a login: any but the well-known harmless ones and "
        "those of `[site.key]`",
        default=False,
    )
    cookies: tuple[str, ...] = setting(
        array(COOKIE_PATTERN, plural="cookies"),
        "Requests with one of these cookies; `*` matches any characters",
        default=(),
    )
    headers: tuple[str, ...] = setting(
        _FIELDS, "Requests with one of these headers; `*` matches any characters", default=()
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class RewriteRule:
    """The path that the origin is asked for. The first that matches is applied; the key stays."""

    path: str = setting(PATH_PATTERN, "Paths it is for", default="", is_required=True)
    to: str = setting(
        TARGET,
        "The new path; `$1` is what the first `*` stood for; the query is kept",
        default="",
        is_required=True,
    )

    def find_faults(self) -> Iterator[Fault]:
        """A rewrite stays on its origin and refers to stars that are there."""
        if not self.to.startswith("/"):
            yield "to", "a rewrite gives a path; the server behind it is named in `origins`"
        yield from _find_reference_faults(self.path, self.to)


@dataclass(frozen=True, slots=True, kw_only=True)
class RedirectRule:
    """Requests that are sent elsewhere without asking an origin. The first that matches counts."""

    path: str = setting(PATH_PATTERN, "Paths it is for", default="", is_required=True)
    to: str = setting(
        TARGET,
        "Where to; `$1` is what the first `*` stood for; the query is kept",
        default="",
        is_required=True,
    )
    status: int = setting(INTEGER, "301, 302, 303, 307 or 308", default=308)

    def find_faults(self) -> Iterator[Fault]:
        """A redirect has a status that redirects."""
        if self.status not in (301, 302, 303, 307, 308):
            yield "status", f"`{self.status}` does not redirect: write 301, 302, 303, 307 or 308"
        yield from _find_reference_faults(self.path, self.to)


def _find_reference_faults(pattern: str, target: str) -> Iterator[Fault]:
    if (error := find_variable_error(target) or find_reference_error(target)) is not None:
        yield "to", error
    if "*" in target:
        yield "to", f"`{target}`: `*` is not expanded; write `$1`, or `%2A` for a literal `*`"
    stars = pattern.count("*")
    for number in range(1, 10):
        if f"${number}" in target and number > stars:
            yield "to", f"`${number}` refers to a `*` that `{pattern}` does not have"


@dataclass(frozen=True, slots=True, kw_only=True)
class HeaderEdit:
    """Fields that are removed, then set, in requests to the origin or in its responses.

    On errors, temporary redirects, personal responses and responses to methods other than GET and
    HEAD, an edit of a caching header applies only if it does not extend caching.
    """

    path: tuple[str, ...] = setting(_PATHS, "Paths it is for", default=("/*",))
    remove: tuple[str, ...] = setting(
        _FIELDS, "Headers to remove; `*` matches any characters", default=()
    )
    set: tuple[tuple[str, str], ...] = setting(
        mapping(EXACT_HEADER, CONSTANT_VALUE, plural="fields"),
        "Headers to set, replacing those of the same name. Values are constants: no variables",
        default=(),
    )

    def find_faults(self) -> Iterator[Fault]:
        """Framing and routing belong to the proxy."""
        for key, names in (("remove", self.remove), ("set", tuple(name for name, _ in self.set))):
            for name in names:
                if name.lower() in RESERVED_FIELDS:
                    yield key, f"`{name}` belongs to the proxy itself"


RESERVED_FIELDS = frozenset(
    (
        *("connection", "content-length", "transfer-encoding", "te", "trailer", "upgrade", "host"),
        *("keep-alive", "proxy-connection", "cdn-loop", "via", "age", "cache-status", "date"),
        *("expect", "x-cache"),
    )
)


@dataclass(frozen=True, slots=True, kw_only=True)
class CompressionConfig:
    """Compression of what the origin sends plain; each coding is stored as a variant of its own."""

    encodings: tuple[str, ...] = setting(
        array(choice("zstd", "br", "gzip"), plural="codings"),
        "Codings to use, the preferred one first; none: no compression",
        default=(),
    )
    types: tuple[str, ...] = setting(
        array(MEDIA_TYPE, plural="media types"),
        "Media types worth it",
        default=(
            *("text/*", "application/json", "application/javascript", "application/xml"),
            *("application/wasm", "application/manifest+json", "application/ld+json"),
            *("application/rss+xml", "application/atom+xml", "application/xhtml+xml"),
            *("image/svg+xml", "font/ttf", "font/otf"),
        ),
    )
    bytes_min: int = setting(
        INTEGER,
        "Smallest body that is compressed, in bytes, where its length is told",
        default=1_024,
        minimum=0,
        maximum=1 << 30,
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class SigningKey:
    """One secret that URLs may be signed with; several at once allow a change without a gap."""

    id: str = setting(NAME, "Its name, which stands in the URL", default="", is_required=True)
    file: Path = setting(
        PATH,
        "File with the secret, 16 to 4096 characters",
        default=Path(),
        is_required=True,
    )

    def find_faults(self) -> Iterator[Fault]:
        """The secret can be read now, and not by everybody."""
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
                    f"`{self.file}` can be read by everybody; run `chmod 600 {self.file}`",
                )


@dataclass(frozen=True, slots=True, kw_only=True)
class SignedConfig:
    """URLs that only work with a signature that has not expired; see `neurocache ctl sign-url`."""

    paths: tuple[str, ...] = setting(_PATHS, "Paths that need a signature", default=())
    key: tuple[SigningKey, ...] = tables(SigningKey)

    def find_faults(self) -> Iterator[Fault]:
        """Paths need keys, and keys differ."""
        if self.paths and not self.key:
            yield "paths", "nothing can be signed: add a `[[site.signed.key]]` with `id` and `file`"
        names = [key.id for key in self.key]
        if len(set(names)) != len(names):
            yield "key", "two keys have the same `id`"


@dataclass(frozen=True, slots=True, kw_only=True)
class LimitsConfig:
    """How much one client may ask. Beyond: 429 with Retry-After."""

    client_rate: Rate | None = setting(
        RATE,
        "Requests of one client: an IPv4 address, or an IPv6 /64; all of a /56 together have 4 "
        "times as much, all of a /48 16 times",
    )
    client_burst: int = setting(
        INTEGER,
        "Requests that may come at once before the rate counts",
        default=20,
        minimum=1,
        maximum=1_000_000,
    )
    client_in_flight_max: int | None = setting(
        INTEGER,
        "Requests of one client that wait for an answer, or on which an origin still works when "
        "the client has taken them back",
        minimum=1,
        maximum=1_000_000,
    )
    site_rate: Rate | None = setting(RATE, "Requests of all clients of this site together")
    site_burst: int = setting(
        INTEGER,
        "Requests of all clients that may come at once before the rate counts",
        default=200,
        minimum=1,
        maximum=10_000_000,
    )
    applies_to: str = setting(
        choice("all", "misses"),
        "`all` requests, or only those that are not answered from the cache; `all` takes every "
        "request of the site off the native path",
        default="all",
    )
    exempt: tuple[Network, ...] = setting(
        array(NETWORK, plural="networks"), "Clients that are never limited", default=()
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class CorsConfig:
    """Cross-origin access: preflights are answered here, the fields are added to responses."""

    origins: tuple[str, ...] = setting(
        array(CORS_ORIGIN, plural="web origins"),
        "Web origins whose pages may read responses; `*` is every one; none: no CORS fields",
        default=(),
    )
    methods: tuple[str, ...] = setting(
        _CORS_NAMES, "Methods that a preflight allows; `*` is any", default=("GET", "HEAD", "POST")
    )
    headers: tuple[str, ...] = setting(
        _CORS_NAMES, "Headers that a preflight allows; `*` matches any characters", default=()
    )
    expose: tuple[str, ...] = setting(
        _CORS_NAMES,
        "Headers that pages may read; `*` alone is all, but only without `credentials`",
        default=(),
    )
    credentials: bool = setting(BOOLEAN, "Whether cookies may be sent along", default=False)
    max_age_ms: int = setting(
        DURATION, "How long a browser keeps a preflight", default=600_000, minimum=0, maximum=DAY_MS
    )

    def find_faults(self) -> Iterator[Fault]:
        """Every page in the world must not read with a user's cookies."""
        if self.credentials and "*" in self.origins:
            yield "credentials", "not together with the origin `*`: name the origins"
        if "*" in self.origins and len(self.origins) > 1:
            yield "origins", "`*` stands alone"
        for name in self.expose:
            if "*" in name and (name != "*" or self.credentials):
                yield "expose", f"`{name}`: browsers expand only a lone `*`, without `credentials`"


@dataclass(frozen=True, slots=True, kw_only=True)
class ErrorPage:
    """A page in the place of the short text that says what went wrong."""

    status: tuple[StatusRange, ...] = setting(
        array(STATUS, plural="statuses"), "Statuses it is for", default=(), is_required=True
    )
    file: Path = setting(
        PATH,
        "File with the page, up to 1 MiB; its extension says the media type",
        default=Path(),
        is_required=True,
    )
    replace_origin: bool | None = setting(
        BOOLEAN,
        "Also in the place of the origin's own page of that status",
        default_text="for 502 and 504, by which a proxy says that its application is gone",
    )

    def find_faults(self) -> Iterator[Fault]:
        """The page can be read now; errors are 4xx and 5xx."""
        if any(item.low < 400 for item in self.status):
            yield "status", "an error page is for 4xx and 5xx"
        try:
            with self.file.open("rb") as stream:
                if len(stream.read(PAGE_BYTES_MAX + 1)) > PAGE_BYTES_MAX:
                    yield "file", f"`{self.file}` is larger than 1 MiB"
        except OSError as error:
            yield "file", f"`{self.file}` cannot be read: {error.strerror}"


@dataclass(frozen=True, slots=True, kw_only=True)
class AccessConfig:
    """Which client networks may ask at all; others get 403. `deny` wins over `allow`."""

    allow: tuple[Network, ...] = setting(
        array(NETWORK, plural="networks"), "Networks that may; none: all", default=()
    )
    deny: tuple[Network, ...] = setting(
        array(NETWORK, plural="networks"), "Networks that may not", default=()
    )
    password_file: Path | None = setting(
        PATH,
        "File with one line `NAME:PASSWORD`, which browsers ask for (401): for a site that is not "
        "public yet. The origin gets no `Authorization` then",
    )

    def find_faults(self) -> Iterator[Fault]:
        """The password can be read now, and not by everybody."""
        if self.password_file is not None and (fault := find_password_fault(self.password_file)):
            yield "password_file", fault
