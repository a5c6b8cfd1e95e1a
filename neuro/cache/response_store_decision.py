"""What to do with an origin's response: store it, stream it, or freshen what is stored.

Owns the second half of the life of a request. Never touches the slab: a StorePlan says exactly what
to put there.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from neuro.cache.cookie_sharing_rules import includes, keep_from_others
from neuro.cache.http_messages import (
    NEEDS_PYTHON,
    SOFT_PURGED,
    TIME_MAX_S,
    CacheRequest,
    OriginResponse,
    StoredResponse,
)
from neuro.cache.key import target_uri_keys, url_of
from neuro.cache.request_decision import on_origin_failure
from neuro.cache.request_outcome_types import (
    Fetch,
    Freshen,
    PassThrough,
    Refetch,
    ResponsePlan,
    Revalidate,
    Serve,
    StorePlan,
    StreamOnly,
    Write,
)
from neuro.cache.response_cacheability import clamp_s, evaluate, evaluate_update, with_ancient_age
from neuro.cache.site_cache_settings import SharedCachePolicy
from neuro.cache.slices import partial_content
from neuro.cache.slices.slice_layout import is_manifest
from neuro.cache.slices.slicing_decision import plan_slices
from neuro.cache.variants import place_variant
from neuro.http.caching.conditional_requests import matches_head, may_update
from neuro.http.caching.freshness import single_date_s
from neuro.http.caching.invalidation import (
    Invalidation,
    find_invalidation,
    origin_of,
    same_origin_uri,
)
from neuro.http.methods_and_statuses import SERVER_ERROR_STATUSES
from neuro.http.proxying.implicit_vary import needs_implicit_vary
from neuro.native import call_caching_rule
from neuro.record_decorator import record

# Describe the content of a request, which a GET has not.
_OF_BODY: Final = (b"content-type", b"content-encoding", b"content-length", b"content-language")


def plan_response(
    request: CacheRequest,
    response: OriginResponse,
    plan: Fetch | Revalidate | PassThrough,
    request_time_s: int,
    response_time_s: int,
    policy: SharedCachePolicy,
    *,
    marker: StoredResponse | None = None,
    nonce: int = 0,
) -> ResponsePlan:
    """What to do with the final head of an origin's response to `plan`.

    Args:
        request_time_s: when the request was sent; with `response_time_s` it corrects the age.
        marker: the Vary marker that is at the primary key now, if any.
        nonce: a number that was never used before (0 to 2^63), for a marker to be made.

    Source: RFC 9111 sections 3, 4.3 and 4.4.
    """
    times = (request_time_s, response_time_s)
    if isinstance(plan, PassThrough):
        invalidation = find_invalidation(
            plan.method, request.key, request.fields, response.status, response.fields
        )
        keys = _invalidated_keys(request, invalidation)
        groups = tuple((origin_of(request.key), name) for name in invalidation.groups)
        stored = _store_post_response(request, response, plan, times, policy, marker, nonce)
        if stored is None:
            return StreamOnly(plan.reason, delete=keys, delete_groups=groups)
        return replace(stored, delete=(*keys, *stored.delete), delete_groups=groups)
    if response.status in SERVER_ERROR_STATUSES and plan.stored is not None:
        fallback = on_origin_failure(
            request, plan.stored, response_time_s, policy, status=response.status
        )
        if isinstance(fallback, Serve):
            return fallback
    revalidation = Revalidation(request, response, times, policy, marker, nonce)
    own = keep_from_others(request, response, plan, policy)
    if own is not None:
        return own
    if response.status == 304:
        if isinstance(plan, Revalidate):
            return renew_by_304(revalidation, plan.stored)
        return StreamOnly("client-precondition")
    if plan.method == b"HEAD":
        if plan.stored is None:
            evaluation = evaluate(request, response, times, policy)
            return (
                StreamOnly(evaluation) if isinstance(evaluation, str) else StreamOnly("head-miss")
            )
        return renew_by_head(revalidation, plan.stored)
    sliced = plan_slices(
        request,
        response,
        plan,
        times[1],
        policy,
        nonce,
        lambda whole, rules: _store_or_stream(request, whole, plan, times, rules, marker, nonce),
    )
    if sliced is not None:
        return sliced
    if response.status == 206 and b"range" not in request.fields:
        if b"range" not in plan.fields:
            return StreamOnly("range-unrequested")
        # Our own question for the rest was answered with something that does not fit.
        if not partial_content.completes(plan.stored, response, times[1], policy):
            return _refetch(plan)
    return _store_or_stream(request, response, plan, times, policy, marker, nonce)


def _invalidated_keys(request: CacheRequest, invalidation: Invalidation) -> tuple[bytes, ...]:
    # Site keys are target URIs themselves; the object API invalidates by its own rules.
    keys = tuple(key for uri in invalidation.uris for key in target_uri_keys(uri))
    if invalidation.is_redirected:
        return tuple(key for key in keys if url_of(key) == url_of(request.key))
    return keys


def _store_post_response(
    request: CacheRequest,
    response: OriginResponse,
    plan: PassThrough,
    times: tuple[int, int],
    policy: SharedCachePolicy,
    marker: StoredResponse | None,
    nonce: int,
) -> StorePlan | None:
    """The answer to a POST that represents the target itself: later GETs may have it.

    Source: RFC 9110 section 9.3.3: explicit freshness, and a Content-Location equal to the target.
    """
    if plan.method != b"POST" or not 200 <= response.status < 300 or response.status == 206:
        return None
    location = response.fields.get_single(b"content-location")
    if location is None or same_origin_uri(request.key, location) != request.key:
        return None
    requested = replace(
        request, method=b"GET", has_body=False, fields=request.fields.without(*_OF_BODY)
    )
    fetch = Fetch(b"GET", requested.fields, plan.forward, "post", False)
    # The origin has seen the name of an app, too, which a GET for the page does not tell it.
    if b"x-requested-with" in requested.fields or needs_implicit_vary(requested.fields):
        return None
    if keep_from_others(requested, response, fetch, policy):
        return None
    stored = _store_or_stream(requested, response, fetch, times, policy, marker, nonce)
    return stored if isinstance(stored, StorePlan) and stored.meta.is_explicit else None


def _refetch(plan: Fetch | Revalidate) -> Refetch:
    fields = plan.fields.without(b"range", b"if-range")
    again = Fetch(plan.method, fields, plan.forward, "range-unusable", plan.may_collapse)
    again = again.as_sliceable() if plan.may_slice else again
    return Refetch(again, delete=() if plan.stored is None else (plan.stored.key,))


def _store_or_stream(
    request: CacheRequest,
    response: OriginResponse,
    plan: Fetch | Revalidate,
    times: tuple[int, int],
    policy: SharedCachePolicy,
    marker: StoredResponse | None,
    nonce: int,
) -> StorePlan | StreamOnly:
    evaluation = evaluate(request, response, times, policy)
    if isinstance(evaluation, str):
        return _rejection_reason(evaluation, request, response, plan)
    fields, freshness, meta = evaluation.fields, evaluation.freshness, evaluation.meta
    part = None
    if response.status == 206:
        part = partial_content.take_part(plan.stored, response, fields, times[1], policy)
    if isinstance(part, str):
        return _rejection_reason(part, request, response, plan)
    status, body_length = response.status, response.body_length
    if part is not None:
        meta = replace(meta, part_offset=part.span.offset, complete_length=part.total)
        status, fields, body_length = part.status, part.fields, part.span.length
    if freshness.born_s < 0:
        fields = with_ancient_age(fields, freshness.born_s, times[1])
    place = place_variant(request, meta, marker, nonce, times[1], policy, fields)
    if isinstance(place, str):
        return _rejection_reason(place, request, response, plan)
    modified_s = single_date_s(fields, b"last-modified", times[1])
    return StorePlan(
        key=place.key,
        status=status,
        fields=fields,
        body_length=0 if status == 204 else body_length,
        born_s=min(freshness.born_s, TIME_MAX_S),
        expires_s=clamp_s(freshness.expires_s),
        stale_while_revalidate_s=freshness.stale_while_revalidate_s,
        stale_if_error_s=freshness.stale_if_error_s,
        last_modified_s=0 if modified_s is None else clamp_s(modified_s),
        flags=evaluation.flags_for(status),
        meta=place.meta,
        reason=evaluation.reason,
        may_share=freshness.expires_s > times[1],
        marker=place.marker,
        delete=place.delete,
        join=None if part is None else part.join,
    )


def _rejection_reason(
    reason: str, request: CacheRequest, response: OriginResponse, plan: Fetch | Revalidate
) -> StreamOnly:
    is_definite = reason != "request-no-store" and call_caching_rule(
        "describes_resource", response.status, plan.forward == b"request"
    )
    is_ours = b"authorization" not in request.fields and b"range" not in plan.fields
    if plan.stored is not None and is_definite and is_ours and not request.is_personal:
        return StreamOnly(reason, delete=(plan.stored.key,), is_uncacheable=True)
    return StreamOnly(reason, is_uncacheable=is_definite and is_ours)


# -- Renewing what is stored: what a 304, or a 200 to HEAD, changes in it.


@record(frozen=True, slots=True)
class Revalidation:
    """An answer that speaks of `stored`: `times` are when its request was sent and it was received,
    `marker` and `nonce` are as for `plan_response`."""

    request: CacheRequest
    response: OriginResponse
    times: tuple[int, int]
    policy: SharedCachePolicy
    marker: StoredResponse | None
    nonce: int


def renew_by_304(revalidation: Revalidation, stored: StoredResponse) -> Freshen:
    """What a 304 makes of the response whose validators were sent."""
    is_selected, reason = may_update(
        stored.fields, revalidation.response.fields, revalidation.times[1]
    )
    if not is_selected and not revalidation.policy.revalidates_on_other_etag:
        # The origin confirmed the validator that was sent, so this one reuse is right; to update
        # from a 304 that speaks of another representation is not (RFC 9111 section 4.3.4).
        return Freshen(stored, Write.NOTHING, reason, False)
    return _renew(revalidation, stored, reason)


def renew_by_head(
    revalidation: Revalidation, stored: StoredResponse | None
) -> Freshen | StreamOnly:
    """What the answer to a HEAD makes of the stored response to GET."""
    if stored is None or stored.status != 200 or revalidation.response.status != 200:
        return StreamOnly("method")
    if not includes(revalidation.request, stored):
        return StreamOnly("bypass")
    if not matches_head(stored.fields, stored.whole_length, revalidation.response.fields):
        delete = () if revalidation.request.is_personal else (stored.key,)
        return StreamOnly("head-mismatch", delete=delete)
    return _renew(revalidation, stored, "head")


def _renew(revalidation: Revalidation, stored: StoredResponse, reason: str) -> Freshen:
    """The stored response under the fields of a 304, or of a 200 to HEAD.

    Source: RFC 9111 sections 3.2, 4.3.4 and 4.3.5.
    """
    request, times, policy = revalidation.request, revalidation.times, revalidation.policy
    is_storable, evaluation = evaluate_update(request, stored, revalidation.response, times, policy)
    freshness, names = evaluation.freshness, evaluation.meta.vary_names
    fresh = replace(
        stored,
        fields=with_ancient_age(evaluation.fields, freshness.born_s, times[1]),
        born_s=min(freshness.born_s, TIME_MAX_S),
        expires_s=clamp_s(freshness.expires_s),
        stale_while_revalidate_s=freshness.stale_while_revalidate_s,
        stale_if_error_s=freshness.stale_if_error_s,
        flags=evaluation.flags_for(stored.status) | (NEEDS_PYTHON if is_manifest(stored) else 0),
        meta=replace(evaluation.meta, vary_names=stored.meta.vary_names),
    )
    if not is_storable:
        # A 304 describes the stored representation itself, whichever client it is sent to.
        delete = () if evaluation.reason == "request-no-store" else (stored.key,)
        return Freshen(fresh, Write.NOTHING, evaluation.reason, False, delete=delete)
    may_share = freshness.expires_s > times[1]
    if not set(names).issubset(stored.meta.vary_names):
        return _move(revalidation, fresh, names, reason, may_share=may_share)
    write = Write.TIMES if _is_same(stored, fresh) else Write.FIELDS
    return Freshen(fresh, write, reason, may_share)


def _move(
    revalidation: Revalidation,
    fresh: StoredResponse,
    names: tuple[bytes, ...],
    reason: str,
    *,
    may_share: bool,
) -> Freshen:
    """The response has turned out to be one of several: it is right for this request, and is kept
    for those that are like it."""
    meta = replace(fresh.meta, vary_names=names)
    request, now_s, policy = revalidation.request, revalidation.times[1], revalidation.policy
    place = place_variant(
        request, meta, revalidation.marker, revalidation.nonce, now_s, policy, fresh.fields
    )
    if isinstance(place, str):
        return Freshen(fresh, Write.NOTHING, place, False, delete=(fresh.key,))
    moved = replace(fresh, key=place.key, meta=place.meta)
    return Freshen(moved, Write.FIELDS, reason, may_share, place.delete, place.marker)


def _is_same(stored: StoredResponse, fresh: StoredResponse) -> bool:
    """Whether nothing but its times has changed."""
    heads = stored.fields.to_bytes(), fresh.fields.to_bytes()
    return (
        fresh.born_s >= 0
        and call_caching_rule("may_keep_head", *heads, stored.body_length or 0, fresh.born_s)
        and fresh.flags == stored.flags & ~SOFT_PURGED
        and fresh.meta.tags == stored.meta.tags
        and fresh.meta.must_validate == stored.meta.must_validate
        and fresh.meta.may_serve_stale == stored.meta.may_serve_stale
        and fresh.meta.surrogate_control == stored.meta.surrogate_control
    )
