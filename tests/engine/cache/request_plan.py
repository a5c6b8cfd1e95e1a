"""Calls zig/src/http/caching/request_plan.zig with a response that a test has made up."""

from __future__ import annotations

from typing import TYPE_CHECKING

from neuro.engine.cache.http_messages import ANY_COOKIE, AUTHORIZED_OK
from neuro.engine.dry_run import Action, Plan
from neuro.engine.http.headers import Headers
from neuro.native import call_caching_rule

if TYPE_CHECKING:
    from neuro.engine.cache.http_messages import CacheRequest, StoredResponse
    from neuro.engine.cache.site_cache_settings import SharedCachePolicy


def plan_request(
    request: CacheRequest, stored: StoredResponse | None, now_s: int, policy: SharedCachePolicy
) -> Plan:
    """Decide what to do with a request, given the response that it selects.

    A Vary marker as `stored` means that the URL is known but this variant is not.
    """
    bypass = (request.method, request.fields, request.has_body)
    if (reason := call_caching_rule("find_bypass_reason", *bypass)) is not None:
        return Plan(Action.FETCH, "method" if reason == "method" else "bypass", reason, False)
    has_marker = stored is not None and stored.meta.is_marker
    packed = None if stored is None or has_marker else _pack_stored(stored)
    action, forward, reason, may_collapse = call_caching_rule(
        "plan_request",
        (request.message, request.is_image, packed, has_marker, policy.rules_digest, now_s),
        policy.native,
    )
    return Plan(Action(action), forward, reason, may_collapse)


def list_validators(stored: StoredResponse, now_s: int, policy: SharedCachePolicy) -> Headers:
    """Return the preconditions with which the engine would revalidate a stored response."""
    if not call_caching_rule("may_send_validators", stored.meta.native, policy.rules_digest):
        return Headers()
    return Headers(call_caching_rule("preconditions", stored.fields, now_s))


def _pack_stored(stored: StoredResponse) -> tuple[object, ...]:
    audience = (bool(stored.flags & AUTHORIZED_OK), bool(stored.flags & ANY_COOKIE))
    head = stored.fields.to_bytes()
    is_outdated = False
    return (
        head,
        stored.meta.native,
        stored.freshness,
        audience,
        stored.needs_revalidation,
        is_outdated,
    )
