"""Which clients may share a response.

The rules for cookies and credentials are in zig/src/http/caching/sharing.zig. This module wraps
them, and handles requests with headers that are not in the cache key.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, cast

from neuro.cache.entry_meta import EntryMeta
from neuro.cache.http_messages import (
    ANY_COOKIE,
    AUTHORIZED_OK,
    CacheRequest,
    OriginResponse,
    StoredResponse,
)
from neuro.cache.request_outcome_types import Fetch, Freshen, Revalidate, StreamOnly, Write
from neuro.cache.site_cache_settings import SharedCachePolicy
from neuro.cache.variants import selecting_names
from neuro.http.headers import Headers
from neuro.native import call_caching_rule

RULE_FIELD: Final = b"neurocache-control"
"""The internal header in which a TTL rule states a lifetime (zig/src/rules/origin/ttl.zig)."""


def is_for_all(fields: Headers, meta: EntryMeta, lifetime_s: int) -> bool:
    """Whether a response may be served to requests with any cookie."""
    lifetime = (meta.freshness_source.encode(), meta.is_explicit, lifetime_s > 0)
    return cast("bool", call_caching_rule("allows_any_cookie", fields, lifetime))


def includes(request: CacheRequest, stored: StoredResponse) -> bool:
    """Whether the request's credentials and cookies allow it to get a stored response."""
    audience = (bool(stored.flags & AUTHORIZED_OK), bool(stored.flags & ANY_COOKIE))
    client = (b"authorization" in request.fields, request.has_own_cookie)
    return cast("bool", call_caching_rule("audience_includes", audience, *client))


# -- Answers that are for one client, because its request had fields that are not in the key.


def is_for_one(request: CacheRequest, selecting: Iterable[bytes]) -> bool:
    """Whether the answer is for this client alone, if these fields select among the responses."""
    return bool(request.unkeyed) and not request.unkeyed.issubset(selecting)


def keep_from_others(
    request: CacheRequest,
    response: OriginResponse,
    plan: Fetch | Revalidate,
    policy: SharedCachePolicy,
) -> Freshen | StreamOnly | None:
    """What becomes of a response that is for one client; None: it is not."""
    if not request.unkeyed:
        return None
    selecting = set(selecting_names(request.key, response.fields, policy))
    if response.status == 304 and plan.stored is not None:
        selecting.update(plan.stored.meta.vary_names)
    if not is_for_one(request, selecting):
        return None
    if response.status == 304 and isinstance(plan, Revalidate):
        return Freshen(plan.stored, Write.NOTHING, "unkeyed-header", False)
    return StreamOnly("unkeyed-header", is_uncacheable=True)
