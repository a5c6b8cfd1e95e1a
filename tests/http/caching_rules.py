"""Wrappers for the single caching rules that a node calls only as part of a larger decision."""

from __future__ import annotations

from typing import Any, NamedTuple, cast

from neuro.cache import SharedCachePolicy
from neuro.http.caching.cache_control import DEFAULT_TARGETS
from neuro.http.caching.freshness import Freshness
from neuro.http.headers import Headers
from neuro.http.proxying.forwarding_headers import Hop
from neuro.native import call_caching_rule
from neuro.rules.rule_table import OriginSettings, RuleTable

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
    context = (method, has_authorization, request_no_store, allow_set_cookie, False, False)
    return Storability(
        *call_caching_rule("decide_storability", context, status, response, DEFAULT_TARGETS)
    )


def compute_freshness(
    headers: Headers, now_s: int, *, status: int = 200, delay_s: int = 0, **settings: Any
) -> Freshness:
    """Return the freshness of a response that took `delay_s`. The heuristic is off by default."""
    policy = SharedCachePolicy(**{"heuristic": None, **settings})
    request = (b"http://h/", Headers(), False, False, 0.0)
    response = (status, headers, None, now_s - delay_s, now_s)
    return Freshness(*call_caching_rule("compute_freshness", request, response, policy.native))


def parse_groups(headers: Headers) -> tuple[bytes, ...]:
    return cast("tuple[bytes, ...]", call_caching_rule("parse_groups", headers, b"cache-groups"))


def is_deceptive(target_uri: bytes, content_type: bytes | None) -> bool:
    return cast("bool", call_caching_rule("is_deceptive", target_uri, content_type))


def origin_request_fields(request: Headers, hop: Hop) -> Headers:
    return cast("Headers", call_caching_rule("forward_request", request, hop))


def client_response_fields(response: Headers, cdn_id: bytes) -> Headers:
    return cast("Headers", call_caching_rule("forward_response", response, cdn_id, 1))


def rewrite_locations(response: Headers, origin: str, host: str, public_url: bytes) -> Headers:
    names = (origin.encode(), host.encode(), public_url)
    return cast("Headers", call_caching_rule("rewrite_locations", response, *names))


def select_headers(table: RuleTable, request: Headers) -> Headers:
    return cast("Headers", call_caching_rule("select_headers", table.site.address, request))


def unkeyed_names(names: tuple[bytes, ...], ignored: tuple[bytes, ...] = ()) -> frozenset[bytes]:
    table = RuleTable([], origin=OriginSettings(ignored_headers=[n.decode() for n in ignored]))
    request = [(name, b"") for name in names]
    return frozenset(call_caching_rule("unkeyed_names", table.site.address, request))
