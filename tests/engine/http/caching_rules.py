"""Wrappers for the single caching rules that a node calls only as part of a larger decision."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, NamedTuple

from neuro.abi.records import OriginRuleSettings, Request, Response
from neuro.edge.sites.rule_table import RuleTable
from neuro.engine.http.caching import (
    DEFAULT_TARGETS,
    SelectingValues,
)
from neuro.engine.http.headers import Header, Headers
from tests.support import abi
from tests.support.abi import Context, Hop, Invalidation
from tests.support.site_settings import make_cache_policy

if TYPE_CHECKING:
    from neuro.engine.http.proxying import IgnoredCookies

GROUPS_MAX = 64
GROUP_BYTES_MAX = 128


class Storability(NamedTuple):
    storable: bool
    reason: str


def evaluate_storability(
    method: bytes,
    request: Headers,
    status: int,
    response: Headers,
    *,
    allow_set_cookie: bool = False,
    request_no_store: bool = False,
) -> Storability:
    has_authorization = b"authorization" in request
    context = Context(method, has_authorization, request_no_store, allow_set_cookie)
    return Storability(*abi.decide_storability(context, status, response, DEFAULT_TARGETS))


def compute_freshness(
    headers: Headers, now_s: int, *, status: int = 200, delay_s: int = 0, **settings: Any
) -> Freshness:
    """Return the freshness of a response that took `delay_s`. The heuristic is off by default."""
    settings.setdefault("heuristic_percent", 0)
    policy = make_cache_policy(**settings)
    request = Request(b"http://h/", Headers())
    response = Response(status, headers, None, now_s - delay_s, now_s)
    return Freshness(*abi.compute_freshness(request, response, policy))


def parse_groups(headers: Headers) -> tuple[bytes, ...]:
    return abi.parse_groups(headers, b"cache-groups")


def origin_request_fields(request: Headers, hop: Hop) -> Headers:
    return Headers(abi.forward_request(request, hop))


def client_response_fields(response: Headers) -> Headers:
    return Headers(abi.forward_response(response, 1))


def rewrite_locations(response: Headers, origin: str, host: str, public_url: bytes) -> Headers:
    names = (origin.encode(), host.encode(), public_url)
    return Headers(abi.rewrite_locations(response, *names))


def unkeyed_names(names: tuple[bytes, ...], ignored: tuple[bytes, ...] = ()) -> frozenset[bytes]:
    table = RuleTable([], origin=OriginRuleSettings(ignored_headers=[n.decode() for n in ignored]))
    request = [(name, b"") for name in names]
    return frozenset(abi.unkeyed_names(table.site.address, request))


def parse_delta_seconds(value: bytes) -> int | None:
    """Parse one or more digits, saturating at 2**32 - 1. Returns None for anything else."""
    return abi.parse_delta_seconds(value)


def validators_of(stored: Headers, now_s: int) -> list[Header]:
    """Return the preconditions that revalidate a stored response; empty if it has no validator."""
    return list(abi.preconditions(stored, now_s))


def is_not_modified(request: Headers, stored: Headers, now_s: int, received_s: int) -> bool:
    """Whether a GET or HEAD for a stored 2xx gets a 304. `received_s` replaces a missing Date."""
    return abi.is_not_modified(request, stored, now_s, received_s)


def may_update(stored: Headers, response: Headers, now_s: int) -> tuple[bool, str]:
    """Return whether a 304 identifies the stored response, and the reason code."""
    return abi.may_update(stored, response, now_s)


def merge_fields(
    stored: Headers, update: Headers, targets: tuple[bytes, ...] = DEFAULT_TARGETS
) -> Headers:
    """Return the stored headers, updated with those of a newer response."""
    return Headers(abi.merge(stored, update, targets))


def matches_head(stored: Headers, stored_length: int | None, head: Headers) -> bool:
    """Whether a 200 to HEAD describes the stored response, so that it may update it."""
    return abi.matches_head(stored, stored_length, head)


class Freshness(abi.Freshness):
    """The freshness of one response. `source` names the rule that set its lifetime."""

    __slots__ = ()

    @property
    def expires_s(self) -> int:
        """Unix time from which the response is stale."""
        return self.born_s + self.lifetime_s


def with_date(fields: Headers, response_time_s: int) -> Headers:
    """Replace a missing or invalid Date with the time of reception."""
    return Headers(abi.with_date(fields, response_time_s))


def find_invalidation(
    method: bytes, target_uri: bytes, request: Headers, status: int, response: Headers
) -> Invalidation:
    """Return what a response invalidates, which is nothing for a safe method or an error."""
    return abi.find_invalidation(method, target_uri, request, status, response)


def same_origin_uri(base: bytes, reference: bytes) -> bytes | None:
    """Resolve a URI reference against `base`, or return None if it has another origin."""
    return abi.resolve_same_origin(base, reference)


def parse_vary(fields: Headers) -> tuple[bytes, ...] | None:
    """Return the sorted, lowercase names in Vary, or None if it has `*` or a malformed name."""
    return abi.parse_vary(fields)


def is_match(names: tuple[bytes, ...], stored: SelectingValues, request: Headers) -> bool:
    """Whether the request selects the variant that is stored under `stored`."""
    return abi.matches_variant(names, stored, request)


def is_loop(request: Headers, cdn_id: bytes) -> bool:
    """Whether the request has already passed this proxy, or too many others."""
    return abi.is_loop(request, cdn_id)


def remove_hop_by_hop(fields: Headers) -> Headers:
    """Return the end-to-end headers, without those that Connection lists."""
    return Headers(abi.remove_hop_by_hop(fields))


def is_internal(name: bytes) -> bool:
    """Whether a request header is internal to gateways or frameworks, and not sent by clients."""
    return abi.is_internal_header(name)


def is_ignored_header(name: bytes) -> bool:
    """Whether a request header is known not to affect the response, which can then be shared."""
    return abi.is_ignored_header(name)


def best_language(request: Headers) -> bytes | None:
    """Return the lowercase language with the highest weight, unless there is a tie."""
    return abi.preferred_language(request)


def ignores_all(cookies: IgnoredCookies, headers: Headers) -> bool:
    """Whether every cookie in the request headers is ignored, so there is no session cookie."""
    return abi.are_cookies_ignored(cookies.patterns, headers)
