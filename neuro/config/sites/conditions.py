"""Conditions that select the requests and responses to which a site rule applies.

Every kind of rule takes the same conditions. `neuro.edge.sites.compiler` encodes them for the
engine, which evaluates them in zig/src/rules/condition.zig.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from typing import ClassVar, Final, Protocol

from neuro.config.option_declaration import keys_of, option, subtables_of, tables
from neuro.config.sites.site_value_types import (
    ASN,
    COUNTRY,
    MEDIA_TYPE,
    METHOD,
    NETWORK,
    STATUS,
    Network,
    StatusRange,
    array,
)
from neuro.config.sites.wildcard_values import (
    AGENT_PATTERN,
    COOKIE_CONDITION,
    HEADER_CONDITION,
    PATH_PATTERN,
    QUERY_CONDITION,
)
from neuro.config.value_types import BOOLEAN, choice

KeyProblem = tuple[str, str]
"""A key of a table, such as `ttl` or `unless.0.path`, and an error message about it."""

EXCEPTIONS_MAX: Final = 8
ALL_PATHS: Final = ("/*",)
PATHS: Final = array(PATH_PATTERN, plural="path patterns")
STATUSES: Final = array(STATUS, plural="statuses")
METHODS: Final = array(METHOD, plural="methods")
NETWORKS: Final = array(NETWORK, plural="networks", items_max=250_000)
_PATH_HELP: Final = "Paths that match. `*` matches any characters, including `/`"
GEO_SETTINGS: Final = {"countries": "node.geo_file", "asns": "node.asn_file"}
"""The conditions that need a database, each with the setting that names its file."""
_CLIENT_KEYS: Final = ("headers", "cookies", "user_agents", "networks", "signed_in", *GEO_SETTINGS)


class CacheKey(Protocol):
    """What conditions need to know about `[site.key]`."""

    @property
    def scheme(self) -> bool:
        """Whether the scheme is part of the key."""

    def keeps_parameter(self, pattern: str) -> bool:
        """Whether the key can keep a query parameter whose name matches `pattern`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Conditions:
    """Conditions on a request. All of them must match; a list matches if one of its items does."""

    KEY_HINTS: ClassVar[dict[str, str]] = dict.fromkeys(
        ("status", "content_types"), "this rule applies before there is a response to test"
    )

    path: tuple[str, ...] = option(
        PATHS, _PATH_HELP, default=(), default_text="all", is_public=False
    )
    methods: tuple[str, ...] = option(
        METHODS, "Request methods that match. `GET` includes `HEAD`", default=(), is_public=True
    )
    query: tuple[str, ...] = option(
        array(QUERY_CONDITION, plural="query parameters"),
        "Query parameters that match, each `name` or `name=value`, compared after "
        "decoding `%XX` and `+`. `*` matches any characters",
        default=(),
        is_public=False,
    )
    headers: tuple[str, ...] = option(
        array(HEADER_CONDITION, plural="headers"),
        "Request headers that match, each `Name` or `Name: value`, ignoring case. `*` matches any "
        "characters",
        default=(),
        is_public=False,
    )
    cookies: tuple[str, ...] = option(
        array(COOKIE_CONDITION, plural="cookies"),
        "Cookies that match, each `name` or `name=value`. `*` matches any characters",
        default=(),
        is_public=False,
    )
    user_agents: tuple[str, ...] = option(
        array(AGENT_PATTERN, plural="strings"),
        "Strings that match if the `User-Agent` contains one, ignoring case. `*` matches any "
        "characters",
        default=(),
        is_public=False,
    )
    networks: tuple[Network, ...] = option(
        NETWORKS,
        "Client IP addresses and networks that match, up to 250,000",
        default=(),
        is_public=True,
    )
    countries: tuple[str, ...] = option(
        array(COUNTRY, plural="countries"),
        "Countries of the client's address that match, as ISO 3166-1 codes. Requires "
        "`node.geo_file`",
        default=(),
        is_public=True,
    )
    asns: tuple[int, ...] = option(
        array(ASN, plural="AS numbers"),
        "Autonomous systems of the client's address that match. Requires `node.asn_file`",
        default=(),
        is_public=True,
    )
    scheme: str | None = option(
        choice("http", "https"), "The scheme that the client used", is_public=True
    )
    signed_in: bool = option(
        BOOLEAN,
        "Match only requests with a session cookie: any cookie that is not on the built-in ignore "
        "list or listed in `[site.key]`",
        default=False,
        is_public=True,
    )

    def find_condition_errors(self) -> Iterator[KeyProblem]:
        """Yield (key, message) for each condition that could never tell requests apart."""
        if "" in self.user_agents:
            yield (
                "user_agents",
                "an empty string would match every client; use a part of the `User-Agent`",
            )
        if not self.path and hasattr(self, "unless"):
            yield "path", "the list is empty; add a path, or omit `path` to match all paths"
        exceptions: tuple[Conditions, ...] = getattr(self, "unless", ())
        if len(exceptions) > EXCEPTIONS_MAX:
            yield "unless", f"found {len(exceptions)} tables, expected at most {EXCEPTIONS_MAX}"
        if any(exception == type(exception)() for exception in exceptions):
            yield "unless", "has no condition, so the rule would never apply; add one or remove it"

    def find_unkeyed(self, key: CacheKey) -> Iterator[str]:
        """Yield the key of each condition that tests something outside the site's cache key.

        Two requests with the same cache key may differ in such a condition. A rule that has one
        must not influence a response that they share.
        """
        yield from (name for name in _CLIENT_KEYS if getattr(self, name))
        if self.scheme is not None and not key.scheme:
            yield "scheme"
        if not all(key.keeps_parameter(item.partition("=")[0]) for item in self.query):
            yield "query"
        is_exception = not hasattr(self, "unless")
        has_get = "GET" in self.methods
        if self.methods and (has_get if is_exception else not has_get):
            yield "methods"  # The rule would apply to other methods, but not to the cached GET.
        elif "HEAD" in self.methods and not has_get:
            yield "methods"
        for index, exception in enumerate(getattr(self, "unless", ())):
            yield from (f"unless.{index}.{name}" for name in exception.find_unkeyed(key))

    @property
    def path_patterns(self) -> tuple[str, ...]:
        """`path` as a tuple. Redirects and rewrites have a single pattern."""
        path: str | tuple[str, ...] = getattr(self, "path")  # noqa: B009 (subclasses change the type)
        return (path,) if isinstance(path, str) else path

    @property
    def is_unconditional(self) -> bool:
        """Whether every request matches. Conditions on the response are not considered."""
        others = (name for name in keys_of(Conditions) if name != "path")
        has_others = any(getattr(self, name, None) for name in (*others, "unless"))
        return not has_others and not {"*", "/*"}.isdisjoint(self.path_patterns or ALL_PATHS)


@dataclass(frozen=True, slots=True, kw_only=True)
class ResponseConditions(Conditions):
    """Conditions on a request and its response."""

    status: tuple[StatusRange, ...] = option(
        STATUSES, "Response statuses that match", default=(), is_public=True
    )
    content_types: tuple[str, ...] = option(
        array(MEDIA_TYPE, plural="media types"),
        "Media types of the response that match, such as `text/html` or `image/*`",
        default=(),
        is_public=True,
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class RequestRule(Conditions):
    """Base of the rules that apply to requests. The rule is skipped if an `unless` matches."""

    path: tuple[str, ...] = option(PATHS, _PATH_HELP, default=ALL_PATHS, is_public=False)
    unless: tuple[Conditions, ...] = tables(Conditions, allows_single=True)


@dataclass(frozen=True, slots=True, kw_only=True)
class ResponseRule(ResponseConditions):
    """Base of the rules that apply to responses. The rule is skipped if an `unless` matches."""

    path: tuple[str, ...] = option(PATHS, _PATH_HELP, default=ALL_PATHS, is_public=False)
    unless: tuple[ResponseConditions, ...] = tables(ResponseConditions, allows_single=True)


def find_geo_conditions(table: object) -> set[str]:
    """Return the keys of `GEO_SETTINGS` that a site or a rule tests, at any depth."""
    found = {key for key in GEO_SETTINGS if getattr(table, key, ())}
    for name, (_, is_array) in subtables_of(type(table)).items():
        value = getattr(table, name)
        found.update(*map(find_geo_conditions, value if is_array else (value,)))
    return found
