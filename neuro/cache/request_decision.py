"""The life of a request: from what is stored to what must be done.

Owns the order of the questions. The native engine answers fresh plain hits by itself; everything
else is asked here, and what it answers must be what this file would have answered.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from neuro.cache.cached_reply_builder import build_reply
from neuro.cache.cookie_sharing_rules import includes, is_for_one
from neuro.cache.http_messages import NEEDS_PYTHON, SOFT_PURGED, CacheRequest, StoredResponse
from neuro.cache.key import variant_key, variant_suffix
from neuro.cache.request_outcome_types import (
    Fetch,
    Outcome,
    PassThrough,
    Plan,
    Reject,
    Revalidate,
    Serve,
)
from neuro.cache.site_cache_settings import SharedCachePolicy
from neuro.cache.slices import partial_content, slice_layout
from neuro.cache.variants import selecting_names
from neuro.http.caching.cache_control import Directives, request_directives, response_directives
from neuro.http.caching.cache_status import CacheStatus
from neuro.http.caching.conditional_requests import validators_of
from neuro.http.caching.surrogate_headers import SURROGATE_CONTROL
from neuro.http.caching.vary import fitting_values, is_language_match, is_match
from neuro.http.headers import Header, Headers
from neuro.http.methods_and_statuses import CACHEABLE_METHODS
from neuro.native import call_caching_rule

CLIENT_CONDITIONALS: Final = frozenset(
    (
        *(b"if-none-match", b"if-modified-since", b"if-match", b"if-unmodified-since"),
        *(b"range", b"if-range"),
    )
)
_NO_DIRECTIVES: Final = Directives()
_NEVER_STALE: Final = (
    b"must-revalidate",
    b"proxy-revalidate",
    b"no-cache",
    b"no-store",
    b"private",
)
BY_BUDGET: Final = "stale-by-budget"
_PURGE_LAG: Final = "purge-lag"


def variant_keys_for(request: CacheRequest, marker: StoredResponse) -> list[bytes]:
    """The keys under which a variant for the request may be, given the Vary marker of its URL.

    The first that is there counts. Source: RFC 9111 section 4.1.
    """
    meta = marker.meta
    keys = (
        variant_key(request.key, meta.nonce, variant_suffix(meta.vary_names, values))
        for values in fitting_values(meta.vary_names, request.fields)
    )
    return [key for key in keys if key is not None]


def plan_request(
    request: CacheRequest,
    stored: StoredResponse | None,
    now_s: int,
    policy: SharedCachePolicy,
    *,
    is_uncacheable: bool = False,
    refuses_slices: bool = False,
) -> Plan:
    """What to do with a request, given the stored response for its key (or its variant's key).

    A marker as `stored` means that the URL is known but this variant is not.

    Args:
        is_uncacheable: the key is remembered as uncacheable, so nobody waits for anybody.
        refuses_slices: the key is remembered as one that cannot be kept in slices.
    Source: RFC 9111 section 4.
    """
    bypass = _reason_to_bypass(request)
    if bypass is not None:
        return bypass
    directives = _NO_DIRECTIVES
    if policy.respects_request_directives:
        directives = request_directives(request.fields)
    # A response that the client wants nobody to keep is of no use to those who would wait for it.
    is_uncacheable = is_uncacheable or b"no-store" in directives
    selecting = policy.selecting_names if stored is None else stored.meta.vary_names
    may_slice = bool(policy.slice_bytes) and not refuses_slices and not request.is_image
    may_slice = may_slice and _may_collapse(request, is_uncacheable)
    may_slice = may_slice and not is_for_one(request, selecting)
    forward: bytes | None = None
    if refuses_slices and stored is not None and slice_layout.is_manifest(stored):
        stored = None
    if stored is not None:
        stored, forward = _usable(request, stored, policy)
    if stored is not None and forward is None:
        request = request.for_coding_of(stored.meta)
    plan: Plan
    if stored is None or forward is not None:
        is_new = may_slice and stored is None
        plan = _fetch(request, stored, forward or b"uri-miss", is_uncacheable, may_slice=is_new)
        if is_new and b"range" in request.fields:
            plan = slice_layout.as_sliced(plan, request, policy)
    elif partial_content.is_part(stored) and not partial_content.covers(request, stored, now_s):
        plan = _fetch_rest(request, stored, now_s, policy, is_uncacheable)
        if may_slice:
            plan = slice_layout.as_sliced(plan, request, policy)
    else:
        plan = _plan_reuse(request, stored, now_s, is_uncacheable, policy)
        if may_slice and isinstance(plan, Revalidate):
            plan = slice_layout.as_sliced_again(plan, request, now_s)
    if b"only-if-cached" in directives and not isinstance(plan, Serve):
        return Reject(504, "only-if-cached")
    return plan


def _reason_to_bypass(request: CacheRequest) -> PassThrough | None:
    reason = call_caching_rule(
        "find_bypass_reason", request.method, request.fields, request.has_body
    )
    if reason is None:
        return None
    forward = b"method" if reason == "method" else b"bypass"
    return PassThrough(request.method, request.fields, forward, reason)


def _usable(
    request: CacheRequest, stored: StoredResponse | None, policy: SharedCachePolicy
) -> tuple[StoredResponse | None, bytes | None]:
    """The stored response if its selecting fields and credentials fit, else the `fwd` reason."""
    if stored is None:
        return None, None
    meta = stored.meta
    if meta.is_marker or not _is_selected(request, stored, policy):
        return None, b"vary-miss"
    # After a reload, headers may select that did not when the response was stored.
    needed = policy.selecting_names
    if meta.rules_digest != policy.rules_digest:
        needed = selecting_names(request.key, stored.fields, policy)
    if request.is_image:
        needed = (*needed, b"accept")
    if not set(needed).issubset(meta.vary_names):
        return None, b"vary-miss"
    return stored, None if includes(request, stored) else b"bypass"


def _is_selected(request: CacheRequest, stored: StoredResponse, policy: SharedCachePolicy) -> bool:
    names, values = stored.meta.vary_names, stored.meta.vary_values
    if is_match(names, values, request.fields):
        return True
    language = stored.fields.get_single(b"content-language")
    return policy.selects_language and is_language_match(names, values, request.fields, language)


def _plan_reuse(
    request: CacheRequest,
    stored: StoredResponse,
    now_s: int,
    is_uncacheable: bool,
    policy: SharedCachePolicy,
) -> Plan:
    may_serve, reason = call_caching_rule(
        "decide_reuse", request.fields, _pack_freshness(stored), now_s, policy.native
    )
    if may_serve and stored.needs_revalidation:
        may_serve, reason = False, _PURGE_LAG
    if not may_serve:
        forward = b"stale" if reason in ("stale", _PURGE_LAG) else b"request"
        validators = _validators(stored, now_s, policy)
        return _revalidate(request, stored, forward, reason, validators, is_uncacheable)
    refresh = None
    if reason == "stale-while-revalidate":
        refresh = _background(request, stored, now_s, policy)
    outcome = Outcome.HIT if reason == "fresh" else Outcome.STALE
    return serve(request, stored, now_s, outcome, reason, refresh)


def _pack_freshness(stored: StoredResponse) -> tuple[object, ...]:
    """Return `Stored` of zig/src/http/caching/reuse.zig."""
    return (
        stored.born_s,
        stored.expires_s,
        stored.stale_while_revalidate_s,
        stored.stale_if_error_s,
        stored.meta.must_validate,
        stored.meta.may_serve_stale,
        stored.meta.freshness_source.encode(),
    )


def serve(
    request: CacheRequest,
    stored: StoredResponse,
    now_s: int,
    outcome: Outcome,
    reason: str,
    refresh: Revalidate | None = None,
) -> Serve:
    """An answer from the stored response that counts as a hit in Cache-Status."""
    detail = None if reason == "fresh" else reason.encode("ascii")
    if outcome is Outcome.STALE and stored.flags & SOFT_PURGED:
        detail = b"soft-purged"
    status = CacheStatus(is_hit=True, ttl_s=stored.ttl_s(now_s), detail=detail)
    return Serve(stored, build_reply(request, stored, now_s, status), outcome, reason, refresh)


def _revalidate(
    request: CacheRequest,
    stored: StoredResponse,
    forward: bytes,
    reason: str,
    validators: list[Header],
    is_uncacheable: bool,
) -> Plan:
    if not validators:
        return _fetch(request, stored, forward, is_uncacheable, reason)
    fields = request.fields.without_set(CLIENT_CONDITIONALS).extend(validators)
    may_collapse = _may_collapse(request, is_uncacheable)
    method = _method(request, is_whole=may_collapse)
    return Revalidate(stored, method, fields, forward, reason, may_collapse)


def _validators(stored: StoredResponse, now_s: int, policy: SharedCachePolicy) -> list[Header]:
    """By what the origin may confirm it; nothing where the site's rules have changed since: what
    the old ones made of it would stay for as long as the origin has nothing new. Large files
    may."""
    is_former = stored.meta.rules_digest != policy.rules_digest and not slice_layout.is_manifest(
        stored
    )
    return [] if is_former else validators_of(stored.fields, now_s)


def _background(
    request: CacheRequest, stored: StoredResponse, now_s: int, policy: SharedCachePolicy
) -> Revalidate:
    # Always a GET for the whole response: it renews what is stored, whoever noticed the need.
    fields = request.for_all(stored.meta.vary_names).fields.without_set(CLIENT_CONDITIONALS)
    fields = fields.extend(_validators(stored, now_s, policy))
    plan = Revalidate(stored, b"GET", fields, b"stale", "stale-while-revalidate", True)
    return slice_layout.with_slice(plan, 0) if slice_layout.is_manifest(stored) else plan


def plan_refresh_ahead(
    request: CacheRequest,
    stored: StoredResponse,
    now_s: int,
    reason: str,
    policy: SharedCachePolicy,
) -> Revalidate | None:
    """Asks for a response that is still fresh, so that nobody has to wait when it is not any more.

    None: its origin wants to be asked each time, or it is kept in slices. A cache may validate what
    it holds whenever it likes; nothing of RFC 9111 section 4 depends on who noticed the need.
    """
    if stored.meta.must_validate or not stored.is_fresh(now_s) or slice_layout.is_manifest(stored):
        return None
    return replace(_background(request, stored, now_s, policy), reason=reason)


def may_use_stale_budget(stored: StoredResponse, policy: SharedCachePolicy) -> bool:
    """Whether an operator's budget of outdated answers is for this response: a whole page that had
    a lifetime, and whose origin forbids nothing. Beside s-maxage it takes the grace of a rule.

    Source: RFC 9111 section 4.2.4 allows stale answers by configuration.
    """
    meta, fields = stored.meta, stored.fields
    if stored.status != 200 or stored.flags & (SOFT_PURGED | NEEDS_PYTHON) or meta.is_marker:
        return False
    if stored.expires_s <= stored.born_s or meta.rules_digest != policy.rules_digest:
        return False
    if not meta.may_serve_stale:
        return False
    if meta.surrogate_control:
        fields = fields.append(SURROGATE_CONTROL, meta.surrogate_control)
    directives = response_directives(fields)
    return not any(name in directives for name in _NEVER_STALE)


def may_borrow(request: CacheRequest) -> bool:
    """Whether it is for this client: not if he may have a page of his own, or reloads."""
    return not request.is_personal and request_directives(request.fields).is_empty


def plan_stale_hit(
    request: CacheRequest, plan: Fetch | Revalidate, now_s: int, policy: SharedCachePolicy
) -> Serve | None:
    """A stale answer by that budget, and its renewal, in the place of a plan to wait for that."""
    stored = plan.stored
    if stored is None or plan.forward != b"stale" or not plan.may_collapse:
        return None
    if stored.needs_revalidation or not may_borrow(request):
        return None
    request = request.for_coding_of(stored.meta)
    refresh = replace(_background(request, stored, now_s, policy), reason=BY_BUDGET)
    return serve(request, stored, now_s, Outcome.STALE, BY_BUDGET, refresh)


def _fetch(
    request: CacheRequest,
    stored: StoredResponse | None,
    forward: bytes,
    is_uncacheable: bool,
    reason: str = "",
    *,
    may_slice: bool = False,
) -> Fetch:
    needs_whole = request.is_image or b"range" not in request.fields
    may_collapse = _may_collapse(request, is_uncacheable) and needs_whole
    fields: Headers = request.fields
    if may_collapse:
        # Others wait for this answer and it is to be stored: ask for the whole response.
        fields = fields.without_set(CLIENT_CONDITIONALS)
    reason = reason or forward.decode("ascii")
    # A part is asked for in slices or as it is (slices.as_sliced); all of it may become slices.
    may_slice = may_slice and b"range" not in request.fields
    method = _method(request, is_whole=may_collapse)
    return Fetch(method, fields, forward, reason, may_collapse, stored, None, may_slice)


def _fetch_rest(
    request: CacheRequest,
    stored: StoredResponse,
    now_s: int,
    policy: SharedCachePolicy,
    is_uncacheable: bool,
) -> Fetch:
    """Asks for what a stored part lacks, where one range can complete it and the whole can be kept.

    Source: RFC 9111 section 3.3.
    """
    plan = _fetch(request, stored, b"partial", is_uncacheable)
    if not plan.may_collapse or is_for_one(request, stored.meta.vary_names):
        return plan
    if not stored.is_fresh(now_s) or stored.meta.must_validate:
        return plan
    if stored.meta.complete_length > policy.object_bytes_max:
        return plan
    lines = partial_content.completion_lines(stored, now_s, policy)
    return plan if lines is None else replace(plan, fields=plan.fields.extend(lines))


def _may_collapse(request: CacheRequest, is_uncacheable: bool) -> bool:
    return not is_uncacheable and b"authorization" not in request.fields


def _method(request: CacheRequest, *, is_whole: bool) -> bytes:
    """Return GET if the response is to be stored. `Site` may send a HEAD first."""
    return b"GET" if is_whole else request.method


def plan_for_hung_origin(
    request: CacheRequest, plan: Fetch | Revalidate, now_s: int, policy: SharedCachePolicy
) -> Serve | None:
    """Plan to serve now what a timeout would serve later, and to revalidate in the background.

    Returns None if the client has to wait for the origin.
    """
    if plan.stored is None or plan.forward != b"stale" or not plan.may_collapse:
        return None
    fallback = on_origin_failure(request, plan.stored, now_s, policy, is_timeout=True)
    if not isinstance(fallback, Serve):
        return None
    refresh = _background(request.for_coding_of(plan.stored.meta), plan.stored, now_s, policy)
    return replace(fallback, refresh=replace(refresh, reason=fallback.reason))


def on_origin_failure(
    request: CacheRequest,
    stored: StoredResponse | None,
    now_s: int,
    policy: SharedCachePolicy,
    *,
    status: int | None = None,
    is_timeout: bool = False,
) -> Serve | Reject:
    """What to answer when the origin gave an error `status` (500, 502 to 504) or nothing at all.

    `decideOnFailure` in zig/src/http/caching/reuse.zig decides whether `stored` may be served.
    """
    rejection = Reject(
        504 if is_timeout else 502, "origin-timeout" if is_timeout else "origin-failed"
    )
    if stored is None or request.method not in CACHEABLE_METHODS or request.has_body:
        return rejection
    usable, objection = _usable(request, stored, policy)
    if usable is None or objection is not None:
        return rejection
    if partial_content.is_part(usable) and not partial_content.covers(request, usable, now_s):
        return rejection
    usable_until_s = usable.expires_s + usable.stale_while_revalidate_s
    if usable.needs_revalidation and now_s < usable_until_s and not usable.meta.must_validate:
        # The origin allows this response without revalidation, even with `must-revalidate`.
        return serve(request, usable, now_s, Outcome.STALE, _PURGE_LAG)
    may_serve, reason = call_caching_rule(
        "decide_on_failure", _pack_freshness(usable), status, now_s, policy.native
    )
    if not may_serve:
        return Reject(504, reason) if reason == "must-revalidate" else rejection
    outcome = Outcome.HIT if reason == "origin-failed" else Outcome.STALE
    return serve(request, usable, now_s, outcome, reason)
