"""Encodes the conditions of a rule as the clauses of zig/src/rules/condition.zig."""

from __future__ import annotations

import enum
from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence

    from neuro.config.sites.conditions import Conditions
    from neuro.config.sites.site_value_types import Network

_Encodable = tuple[Any, ...]
ANY_PATH: Final = frozenset(("*", "/*"))
_ROBOTS_TXT: Final[_Encodable] = (
    [("target", "/robots.txt"), ("methods", ["GET", "HEAD"], "all")],
    [],
    [],
)


class PathMode(enum.StrEnum):
    """How a rule treats a path that servers interpret differently.

    See `Mode` in zig/src/rules/path_pattern.zig.
    """

    BROAD = "broad"
    DECODED = "decoded"
    NORMALIZED = "normalized"
    LITERAL = "literal"
    STRICT = "strict"


_MODE_OF_EXCEPTIONS: Final = {
    PathMode.BROAD: PathMode.STRICT,
    PathMode.DECODED: PathMode.STRICT,
    PathMode.NORMALIZED: PathMode.LITERAL,
    PathMode.STRICT: PathMode.BROAD,
}
"""An exception errs on the opposite side of its rule, so that together they err on the rule's."""
_METHOD_MODES: Final = {PathMode.BROAD: ("any", "all"), PathMode.STRICT: ("all", "any")}
"""How a rule and its exceptions treat method overrides; see method_condition.zig."""
_PARAMETER_MODES: Final = {PathMode.BROAD: "broad", PathMode.STRICT: "strict"}
"""How queries and cookies are read; see zig/src/rules/conditions/parameters.zig."""


def encode_clauses(
    parts: Sequence[Conditions],
    mode: PathMode,
    *,
    exception_mode: PathMode | None,
    is_shared: bool,
    exempts_robots_txt: bool,
) -> _Encodable:
    """Return `Rule.when` and `Rule.unless` for a rule that applies if all `parts` match.

    Args:
        exception_mode: The mode of `unless`; None for the opposite of `mode`.
        is_shared: Test the query as the cache key has it, instead of as the client sent it.
        exempts_robots_txt: Add an exception for reading `/robots.txt`.
    """
    # An override is not in the cache key, so it must not select the rules for a shared response.
    sees_overrides = mode in _METHOD_MODES and not is_shared
    methods, excepted_methods = _METHOD_MODES[mode] if sees_overrides else ("real", "real")
    exception_mode = exception_mode or _MODE_OF_EXCEPTIONS[mode]
    exceptions = [
        _encode_clause([exception], exception_mode, excepted_methods, is_shared)
        for part in parts
        for exception in getattr(part, "unless", ())
    ]
    when = _encode_clause(parts, mode, methods, is_shared)
    return when, exceptions + [_ROBOTS_TXT] * exempts_robots_txt


def expand_plus(patterns: Sequence[str]) -> list[str]:
    """Return query patterns, and for each that has a `+` also one with a space in its place."""
    return [*patterns, *(pattern.replace("+", " ") for pattern in patterns if "+" in pattern)]


def encode_networks(networks: Iterable[Network]) -> list[bytes]:
    """Encode networks as zig/src/net/network_set.zig reads them."""
    return [bytes((item.prefixlen,)) + item.network_address.packed for item in networks]


def _encode_clause(
    parts: Sequence[Conditions], mode: PathMode, method_mode: str, is_shared: bool
) -> _Encodable:
    request = [
        item for part in parts for item in _encode_request(part, mode, method_mode, is_shared)
    ]
    # `status` is not a condition of redirects and fixed responses.
    responses: list[Any] = [part for part in parts if hasattr(part, "content_types")]
    statuses = [tuple(item) for part in responses for item in part.status]
    return request, statuses, [name for part in responses for name in part.content_types]


def _encode_request(
    rule: Conditions, mode: PathMode, method_mode: str, is_shared: bool
) -> Iterator[_Encodable]:
    """Yield the conditions on the request, the cheapest first."""
    if rule.scheme is not None:
        yield "scheme", rule.scheme
    if rule.signed_in:
        yield ("signed_in",)
    if rule.methods:
        names = [*rule.methods, *(["HEAD"] if "GET" in rule.methods else [])]
        yield "methods", names, method_mode
    paths = list(rule.path_patterns)
    if paths and ANY_PATH.isdisjoint(paths):
        yield "path", mode, paths
    if rule.networks:
        yield "networks", encode_networks(rule.networks)
    if rule.countries:
        yield "location", "country", [int.from_bytes(code.encode()) for code in rule.countries]
    if rule.asns:
        yield "location", "asn", list(rule.asns)
    if rule.user_agents:
        yield "user_agents", [f"*{text.lower()}*" for text in rule.user_agents]
    pair_mode = _PARAMETER_MODES.get(mode, "decoded")
    if rule.query:
        pairs = _split_pairs(expand_plus(rule.query), "=")
        yield "key_query" if is_shared else "query", pair_mode, pairs
    if rule.headers:
        yield "headers", _split_pairs((item.lower() for item in rule.headers), ":")
    if rule.cookies:
        # The engine decodes patterns, but a cookie must also match as it is sent.
        spellings = {*rule.cookies, *(item.replace("%", "%25") for item in rule.cookies)}
        yield "cookies", pair_mode, _split_pairs(sorted(spellings), "=")


def _split_pairs(items: Iterable[str], separator: str) -> list[tuple[str, str]]:
    """Split each item into patterns for a name and a value. A name alone takes any value."""
    parts = (item.partition(separator) for item in items)
    return [(name, value if mark else "*") for name, mark, value in parts]
