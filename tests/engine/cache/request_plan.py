"""Calls zig/src/http/caching/request_plan.zig with a response that a test has made up."""

from __future__ import annotations

from typing import TYPE_CHECKING

from neuro.abi.records import CachePolicy, Forward, Plan, PlanAction, Reason
from neuro.engine.cache.http_messages import ANY_COOKIE, AUTHORIZED_OK
from neuro.engine.http.headers import Headers
from tests.support import abi
from tests.support.abi import Audience, PlanCandidate, PlanInput, StoredFreshness

if TYPE_CHECKING:
    from neuro.engine.cache.http_messages import CacheRequest, StoredResponse


def plan_request(
    request: CacheRequest,
    stored: StoredResponse | None,
    now_s: int,
    policy: CachePolicy,
    rules_digest: bytes = b"",
) -> Plan:
    """Decide what to do with a request, given the response that it selects.

    A Vary marker as `stored` means that the URL is known but this variant is not.
    """
    bypass = (request.method, request.fields, request.has_body)
    if (reason := abi.find_bypass_reason(*bypass)) is not None:
        forward = Forward.METHOD if reason is Reason.METHOD else Forward.BYPASS
        return Plan(PlanAction.FETCH, forward, reason, may_collapse=False)
    has_marker = stored is not None and stored.meta.is_marker
    packed = None if stored is None or has_marker else _pack_stored(stored)
    message = request.native.message
    given = PlanInput(message, request.is_image, packed, has_marker, rules_digest, now_s)
    return abi.plan_request(given, policy)


def list_validators(stored: StoredResponse, now_s: int, rules_digest: bytes = b"") -> Headers:
    """Return the preconditions with which the engine would revalidate a stored response."""
    if not abi.may_send_validators(stored.meta, rules_digest):
        return Headers()
    return Headers(abi.preconditions(stored.fields, now_s))


def describe_freshness(stored: StoredResponse) -> StoredFreshness:
    return StoredFreshness(
        born_s=stored.born_s,
        expires_s=stored.expires_s,
        stale_while_revalidate_s=stored.stale_while_revalidate_s,
        stale_if_error_s=stored.stale_if_error_s,
        must_validate=stored.meta.must_validate,
        may_serve_stale=stored.meta.may_serve_stale,
        provenance=stored.meta.freshness_source,
    )


def _pack_stored(stored: StoredResponse) -> PlanCandidate:
    return PlanCandidate(
        head=stored.fields.to_bytes(),
        meta=stored.meta,
        freshness=describe_freshness(stored),
        audience=Audience(bool(stored.flags & AUTHORIZED_OK), bool(stored.flags & ANY_COOKIE)),
        needs_revalidation=stored.needs_revalidation,
        is_outdated=False,
    )
