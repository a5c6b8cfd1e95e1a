"""Encodes the conditions of a rule as the clauses of zig/src/rules/condition.zig."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from neuro.abi.records import (
    Clause,
    CookieCondition,
    CookiePair,
    GeoKind,
    HeaderPattern,
    MethodCondition,
    MethodConditionMode,
    ParameterMode,
    PathCondition,
    PathMode,
    QueryCondition,
    QueryPair,
    RequestCondition,
    RequestConditionLocation,
    Scheme,
    StatusSpan,
)

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence

    from neuro.config.sites.conditions import Conditions
    from neuro.config.sites.site_value_types import Network

ANY_PATH: Final = frozenset(("*", "/*"))
_ROBOTS_TXT: Final = Clause(
    request=[
        ("target", "/robots.txt"),
        ("methods", MethodCondition(["GET", "HEAD"], MethodConditionMode.ALL)),
    ],
    statuses=[],
    content_types=[],
)


_MODE_OF_EXCEPTIONS: Final = {
    PathMode.BROAD: PathMode.STRICT,
    PathMode.DECODED: PathMode.STRICT,
    PathMode.NORMALIZED: PathMode.LITERAL,
    PathMode.STRICT: PathMode.BROAD,
}
"""An exception errs on the opposite side of its rule, so that together they err on the rule's."""
_METHOD_MODES: Final = {
    PathMode.BROAD: (MethodConditionMode.ANY, MethodConditionMode.ALL),
    PathMode.STRICT: (MethodConditionMode.ALL, MethodConditionMode.ANY),
}
"""How a rule and its exceptions treat method overrides; see method_condition.zig."""
_PARAMETER_MODES: Final = {
    PathMode.BROAD: ParameterMode.BROAD,
    PathMode.STRICT: ParameterMode.STRICT,
}
"""How queries and cookies are read; see zig/src/rules/conditions/parameters.zig."""


def encode_clauses(
    parts: Sequence[Conditions],
    mode: PathMode,
    *,
    exception_mode: PathMode | None,
    is_shared: bool,
    exempts_robots_txt: bool,
) -> tuple[Clause, list[Clause]]:
    """Return `Rule.when` and `Rule.unless` for a rule that applies if all `parts` match.

    Args:
        exception_mode: The mode of `unless`; None for the opposite of `mode`.
        is_shared: Test the query as the cache key has it, instead of as the client sent it.
        exempts_robots_txt: Add an exception for reading `/robots.txt`.
    """
    # An override is not in the cache key, so it must not select the rules for a shared response.
    sees_overrides = mode in _METHOD_MODES and not is_shared
    methods, excepted_methods = (
        _METHOD_MODES[mode]
        if sees_overrides
        else (MethodConditionMode.REAL, MethodConditionMode.REAL)
    )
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
    parts: Sequence[Conditions], mode: PathMode, method_mode: MethodConditionMode, is_shared: bool
) -> Clause:
    request = [
        item for part in parts for item in _encode_request(part, mode, method_mode, is_shared)
    ]
    # `status` is not a condition of redirects and fixed responses.
    responses: list[Any] = [part for part in parts if hasattr(part, "content_types")]
    statuses = [StatusSpan(*item) for part in responses for item in part.status]
    return Clause(request, statuses, [name for part in responses for name in part.content_types])


def _encode_request(
    rule: Conditions, mode: PathMode, method_mode: MethodConditionMode, is_shared: bool
) -> Iterator[RequestCondition]:
    """Yield the conditions on the request, the cheapest first."""
    if rule.scheme is not None:
        yield "scheme", Scheme(rule.scheme)
    if rule.signed_in:
        yield "signed-in", None
    if rule.methods:
        names = [*rule.methods, *(["HEAD"] if "GET" in rule.methods else [])]
        yield "methods", MethodCondition(names, method_mode)
    paths = list(rule.path_patterns)
    if paths and ANY_PATH.isdisjoint(paths):
        yield "path", PathCondition(mode, paths)
    if rule.networks:
        yield "networks", encode_networks(rule.networks)
    if rule.countries:
        codes = [int.from_bytes(code.encode()) for code in rule.countries]
        yield "location", RequestConditionLocation(GeoKind.COUNTRY, codes)
    if rule.asns:
        yield "location", RequestConditionLocation(GeoKind.ASN, rule.asns)
    if rule.user_agents:
        yield "user-agents", [f"*{text.lower()}*" for text in rule.user_agents]
    pair_mode = _PARAMETER_MODES.get(mode, ParameterMode.DECODED)
    if rule.query:
        pairs = _split_pairs(expand_plus(rule.query), "=")
        query = QueryCondition(pair_mode, [QueryPair(*pair) for pair in pairs])
        if is_shared:
            yield "key-query", query
        else:
            yield "query", query
    if rule.headers:
        pairs = _split_pairs((item.lower() for item in rule.headers), ":")
        yield "headers", [HeaderPattern(*pair) for pair in pairs]
    if rule.cookies:
        # The engine decodes patterns, but a cookie must also match as it is sent.
        spellings = {*rule.cookies, *(item.replace("%", "%25") for item in rule.cookies)}
        pairs = _split_pairs(sorted(spellings), "=")
        yield "cookies", CookieCondition(pair_mode, [CookiePair(*pair) for pair in pairs])


def _split_pairs(items: Iterable[str], separator: str) -> list[tuple[str, str]]:
    """Split each item into patterns for a name and a value. A name alone takes any value."""
    parts = (item.partition(separator) for item in items)
    return [(name, value if mark else "*") for name, mark, value in parts]
