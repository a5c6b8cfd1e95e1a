"""Schemas of the site rules that can reject a request: access control, signatures and limits."""

# ruff: noqa: RUF009 (option() makes a dataclass field, and is called once for each on purpose)
from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from neuro.config.misleading_settings import report_key
from neuro.config.option_declaration import FileUse, option, tables
from neuro.config.secret import Secret, read_secret
from neuro.config.sites.conditions import (
    METHODS,
    NETWORKS,
    PATHS,
    Conditions,
    KeyProblem,
    RequestRule,
)
from neuro.config.sites.site_value_types import RATE, Network, Rate
from neuro.config.value_types import BOOLEAN, DURATION, INTEGER, NAME, PATH, SIZE, choice
from neuro.errors import ConfigError

PAGE_LOAD_BURST = 300
"""Requests that a browser may send at once for a large page, such as a gallery."""
SITE_BURST = 2 * PAGE_LOAD_BURST
"""Requests that a site admits at once by default: two such pages."""
PAGE_LOAD_RATE_PER_S = 5
"""A rule with a lower rate is taken to protect one action, such as a login or a search."""
STRICT_BURST = 5
"""Attempts at such an action that a user needs in quick succession."""
PASSWORD_BYTES_MIN = 8
_PASSWORD_HASH = re.compile(
    r"""
    \$+[\w-]+[$,].*\$                               # crypt: $apr1$, $2y$, $6$, $argon2id$
    | \$[PHS]\$                                     # phpass and Drupal
    | \{[\w.-]+\}.                                  # RFC 2307: {SHA}, {SSHA}, {PLAIN}
    | [./0-9A-Za-z]{12}[.26AEIMQUYcgkosw]:          # DES crypt, followed by a comment
    | _[./0-9A-Za-z]{19}(:|$)                       # extended DES crypt
    | (argon2|bcrypt|pbkdf2|scrypt)[\w:]*\$.*\$     # Django and Werkzeug
    | JDJ[hi5]J[\w+/]{75}                           # bcrypt in Base64, for Caddy
    | [^:]+:[0-9a-f]{32}$                           # htdigest: REALM:MD5
    """,
    re.VERBOSE,
)
"""Matches the start of what other servers have after `NAME:` in their password files.

A DES hash by itself is left out, because 25% of random passwords of 13 characters look like one.
"""
_HOUR_MS = 3_600_000
_APPLIES_TO = choice("all", "misses")


@dataclass(frozen=True, slots=True, kw_only=True)
class AccessRule(RequestRule):
    """Access control: IP allowlist, IP denylist, method allowlist and HTTP basic auth.

    Clients from a network that is not allowed get a 403. `deny` takes precedence over `allow`.
    Every matching rule applies, but only the first password. A site with one rule may write it as
    `[site.access]`.
    """

    allow: tuple[Network, ...] = option(
        NETWORKS,
        "IP addresses and networks that are allowed, up to 250,000. If empty, all are allowed",
        default=(),
        is_public=True,
    )
    deny: tuple[Network, ...] = option(
        NETWORKS,
        "IP addresses and networks that are blocked, up to 250,000",
        default=(),
        is_public=True,
    )
    allow_methods: tuple[str, ...] = option(
        METHODS,
        "Request methods that are allowed; `GET` includes `HEAD`. Others get a 405. If empty, all "
        "are allowed",
        default=(),
        is_public=True,
    )
    password_file: Path | None = option(
        PATH,
        "File with one line `NAME:PASSWORD` that enables basic auth, for example for a staging "
        "site. It has the password itself, not a hash. Requests without these credentials get a "
        "401. The `Authorization` header is not forwarded to the origin",
        file=FileUse("rules", is_secret=True),
        is_public=True,
    )

    def find_errors(self) -> Iterator[KeyProblem]:
        """Yield (key, message) if the rule would admit every request."""
        if not (self.allow or self.deny or self.allow_methods or self.password_file):
            yield from report_key(
                "allow",
                "the rule restricts nothing; list addresses in `allow` or `deny`, or set "
                "`allow_methods` or `password_file`",
            )


def read_password_file(file: Path) -> Secret:
    """Read the line `NAME:PASSWORD` of an access rule.

    Raises:
        ConfigError: The file is unusable, or has a hash, which would itself become the password.
    """
    line = read_secret(file, bytes_min=PASSWORD_BYTES_MIN)
    name, _, password = line.reveal().partition(":")
    if not name or not password:
        reason = f"`{file}` must contain one line `NAME:PASSWORD`"
        raise ConfigError(reason, faults=(reason,))
    if _PASSWORD_HASH.match(password):
        reason = (
            f"`{file}` seems to contain a password hash, as an htpasswd file does; write "
            "`NAME:PASSWORD` with the password itself, and choose one that does not resemble a hash"
        )
        raise ConfigError(reason, faults=(reason,))
    return line


@dataclass(frozen=True, slots=True, kw_only=True)
class ClientRule(RequestRule):
    """Client rules: block or rate limit bots and other clients.

    The first rule whose conditions all match applies. Rules never apply to `GET` or `HEAD` requests
    for `/robots.txt`. Note that any client can forge its `User-Agent`.
    """

    action: str = option(
        choice("deny", "throttle", "allow"),
        "`deny` responds with 403. `throttle` responds with 429 above `rate`. `allow` exempts the "
        "client from the rules that follow",
        default="deny",
        is_public=True,
    )
    rate: Rate | None = option(
        RATE, "Rate limit for `throttle`, shared by all clients that match the rule", is_public=True
    )
    applies_to: str = option(
        _APPLIES_TO,
        "Whether the rule applies to `all` requests or only to cache `misses`",
        default="all",
        is_public=True,
    )

    def find_errors(self) -> Iterator[KeyProblem]:
        """Yield (key, message) if there is no condition or `rate` does not fit `action`."""
        if self.is_unconditional:
            yield (
                "user_agents",
                'the rule has no condition; set `user_agents = ["GPTBot"]` or `networks`',
            )
        if self.action == "throttle" and self.rate is None:
            yield "action", '`throttle` requires a rate; add `rate = "1/s"`'
        if self.action != "throttle" and self.rate is not None:
            yield "rate", 'has no effect with this action; set `action = "throttle"`'


@dataclass(frozen=True, slots=True, kw_only=True)
class ChallengeRule(RequestRule):
    """Proof-of-work challenge: browsers solve a puzzle once, and then have a pass.

    The first matching rule applies. A request without a valid pass gets the challenge page with
    status 403, so exempt feeds and APIs with `unless`. Reading `/robots.txt` is always exempt.
    """

    difficulty: int = option(
        INTEGER,
        "Number of leading zero bits in the SHA-256 of a solution. Each bit doubles the work",
        default=18,
        minimum=8,
        maximum=26,
        is_public=True,
    )
    ttl_ms: int = option(
        DURATION,
        "How long a pass is valid",
        default=12 * _HOUR_MS,
        minimum=60_000,
        maximum=24 * _HOUR_MS,  # A signing key may be discarded after this time.
        is_public=True,
    )
    rate: Rate = option(
        RATE,
        "Rate limit of each pass, however many addresses use it. The burst is as for "
        "`[[site.rate_limit]]`",
        default=Rate(PAGE_LOAD_RATE_PER_S, 1_000),
        is_public=True,
    )
    fallback: bool = option(
        BOOLEAN,
        "Admit clients without JavaScript after a wait of 10 s. Together they may send 1 request "
        f"per second, after a burst of {PAGE_LOAD_BURST}",
        default=True,
        is_public=True,
    )
    applies_to: str = option(
        _APPLIES_TO,
        "Whether the rule applies to `all` requests or only to cache `misses`",
        default="all",
        is_public=True,
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class SigningKey:
    """A key for signed URLs. List several keys to rotate them without downtime."""

    id: str = option(
        NAME,
        "Key ID, which appears in the signed URL",
        default="",
        is_required=True,
        is_public=True,
    )
    file: Path = option(
        PATH,
        "File with the secret, 16 to 4096 characters. It must not be world-readable",
        default=Path(),
        is_required=True,
        file=FileUse("rules", is_secret=True),
        is_public=True,
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class SignedConfig:
    """Signed URLs, which require an unexpired signature; see `neurocache ctl site sign-url`."""

    paths: tuple[str, ...] = option(
        PATHS, "Paths that require a signature", default=(), is_public=False
    )
    when: tuple[Conditions, ...] = tables(Conditions, allows_single=True)
    unless: tuple[Conditions, ...] = tables(Conditions, allows_single=True)
    key: tuple[SigningKey, ...] = tables(SigningKey)

    def find_errors(self) -> Iterator[KeyProblem]:
        """Yield (key, message) if `paths` or a key is missing, or key IDs are not unique."""
        if self.paths and not self.key:
            yield (
                "paths",
                "no signing key is configured; add a `[[site.signed.key]]` with `id` and `file`",
            )
        if (self.key or self.when or self.unless) and not self.paths:
            reason = "required with `key`, `when` or `unless`; write `/*` for all paths"
            yield from report_key("paths", reason)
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
        is_public=True,
    )
    client_burst: int = option(
        INTEGER,
        "Number of requests that one client may send in a burst before `client_rate` applies. "
        "The default admits a page with all of its images and scripts",
        default=PAGE_LOAD_BURST,
        minimum=1,
        maximum=1_000_000,
        is_public=True,
    )
    client_in_flight_max: int | None = option(
        INTEGER,
        "Maximum number of concurrent cache misses per client. A cancelled request counts until "
        "the origin has finished it. If unset, there is no limit",
        minimum=1,
        maximum=1_000_000,
        is_public=True,
    )
    site_rate: Rate | None = option(
        RATE,
        "Rate limit for all clients of the site together. If unset, there is no limit",
        is_public=True,
    )
    site_burst: int = option(
        INTEGER,
        "Number of requests that all clients together may send in a burst before `site_rate` "
        "applies",
        default=SITE_BURST,
        minimum=1,
        maximum=10_000_000,
        is_public=True,
    )
    applies_to: str = option(
        _APPLIES_TO,
        "Whether the limits apply to `all` requests or only to cache `misses`",
        default="all",
        is_public=True,
    )
    exempt: tuple[Network, ...] = option(
        NETWORKS,
        "IP addresses and networks that are exempt from these limits",
        default=(),
        is_public=True,
    )

    def find_errors(self) -> Iterator[KeyProblem]:
        """Yield (key, message) for a burst without a rate, which would limit nothing."""
        if self.client_rate is None and self.client_burst != PAGE_LOAD_BURST:
            yield from report_key(
                "client_burst", 'limits nothing without a rate; add `client_rate = "10/s"`'
            )
        if self.site_rate is None and self.site_burst != SITE_BURST:
            yield from report_key(
                "site_burst", 'limits nothing without a rate; add `site_rate = "100/s"`'
            )


@dataclass(frozen=True, slots=True, kw_only=True)
class RateLimitRule(RequestRule):
    """Rate limits per client for some requests, such as `POST` to a login page.

    Every matching rule applies. Each client has its own allowance, so one client cannot lock out
    others. Requests above the limit get a 429 with `Retry-After`.
    """

    rate: Rate = option(
        RATE,
        "Rate limit per client, for example `5/m`. Clients are counted as for "
        "`site.limits.client_rate`",
        default=Rate(1, 1_000),
        is_required=True,
        is_public=True,
    )
    burst: int | None = option(
        INTEGER,
        "Number of requests that one client may send in a burst before `rate` applies. If unset, "
        f"it is {PAGE_LOAD_BURST} for a rule that covers page loads, and otherwise {STRICT_BURST}. "
        "A rule covers page loads if it can match `GET`, and either matches every URL or has a "
        f"rate of at least `{PAGE_LOAD_RATE_PER_S}/s`",
        minimum=1,
        maximum=1_000_000,
        is_public=True,
    )
    applies_to: str = option(
        _APPLIES_TO,
        "Whether the rule counts `all` requests or only cache `misses`",
        default="all",
        is_public=True,
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class RequestBufferingRule(RequestRule):
    """Buffering of request bodies before the origin is contacted. The first matching rule applies.

    Requests that match no rule use `auto`. A buffered body is sent with `Content-Length`.
    """

    mode: str = option(
        choice("auto", "always", "off"),
        "`always` buffers the body, as nginx does, and `off` forwards it as it arrives. `auto` "
        "forwards resumable uploads and message streams, buffers forms, JSON and XML, and buffers "
        "other bodies until the client pauses. With `always`, a body without a length that cannot "
        "be buffered gets a 413 or 503",
        default="auto",
        is_required=True,
        is_public=True,
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class BodyLimitRule(RequestRule):
    """Limits on the size of request bodies. The first matching rule applies.

    A larger request gets a 413. If its length is not declared, it is cut off at the limit, and the
    origin sees an incomplete request.
    """

    bytes_max: int = option(
        SIZE,
        "Maximum size of the request body, at least 1 byte",
        default=0,
        is_required=True,
        minimum=0,
        is_public=True,
    )

    def find_errors(self) -> Iterator[KeyProblem]:
        """Yield (key, message) for a limit of 0, which means no limit in nginx and Apache."""
        if self.bytes_max == 0:
            yield from report_key(
                "bytes_max",
                '0 would reject every body; for no limit, remove the rule or write `"1TiB"`',
            )
