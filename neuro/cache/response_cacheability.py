"""What a response says of itself when it is received: lifetime, storability, facts to remember.

Owns the step from its fields, or from those that a validation has merged, to what is stored. Never
decides what becomes of it: response_store_decision.py does.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Any, Final

from neuro.cache.cookie_sharing_rules import FOR_ALL, GRACE_FIELD, RULE_FIELD, is_for_all, may_guess
from neuro.cache.entry_meta import EntryMeta
from neuro.cache.http_messages import (
    ANY_COOKIE,
    AUTHORIZED_OK,
    BODILESS,
    NEEDS_PYTHON,
    TIME_MAX_S,
    CacheRequest,
)
from neuro.cache.site_cache_settings import SharedCachePolicy
from neuro.http.caching.cache_control import parse_targeted, request_directives
from neuro.http.caching.freshness import (
    HEURISTIC,
    WINDOWS,
    Freshness,
    Terms,
    apply_terms,
    describe_terms,
    guess_by_requests,
    parse_age_s,
    read_moments,
    with_date,
)
from neuro.http.caching.invalidation import parse_groups
from neuro.http.caching.storability import (
    BY_RULE,
    Storability,
    evaluate_storability,
    is_for_authorized,
    listed_names,
)
from neuro.http.caching.surrogate_headers import SURROGATE_CONTROL, TAG_FIELDS, parse_tags
from neuro.http.headers import Headers
from neuro.http.proxying.hop_by_hop import remove_unstorable

# Written anew on every answer, or by whoever frames the message; never stored.
_WRITTEN_ANEW: Final = frozenset((b"age", b"cache-status", b"content-length"))
# For this CDN alone: a client never sees them (neuro.http.caching.surrogate_headers,
# neuro.rules.ttl).
_OURS_ALONE: Final = frozenset((SURROGATE_CONTROL, RULE_FIELD, GRACE_FIELD, *TAG_FIELDS))
_NEVER_STORED: Final = _WRITTEN_ANEW | _OURS_ALONE


def measure_terms(
    request: CacheRequest,
    status: int,
    fields: Headers,
    now_s: int,
    policy: SharedCachePolicy,
    *,
    is_public: bool = False,
) -> Terms:
    """On which terms it is fresh; `is_public`: strangers have it already."""
    guesses = is_public or may_guess(request, fields)
    return describe_terms(
        status,
        fields,
        now_s,
        default_ttl_s=policy.negative_ttl_s if status >= 400 else policy.default_ttl_s,
        heuristic=policy.heuristic if guesses else None,
        targets=policy.targets,
        s_maxage_forbids_stale=policy.s_maxage_forbids_stale and not any(_find_grace(fields)),
    )


def _find_grace(fields: Headers) -> tuple[int | None, ...]:
    """The two windows that an operator gives; empty: he gives none."""
    grace = parse_targeted(fields, GRACE_FIELD) if GRACE_FIELD in fields else None
    return () if grace is None else tuple(map(grace.seconds, WINDOWS))


def measure_freshness(
    request: CacheRequest,
    status: int,
    fields: Headers,
    times: tuple[int, int],
    policy: SharedCachePolicy,
    *,
    is_public: bool = False,
) -> Freshness:
    """Lifetime and birth, on those terms."""
    terms = measure_terms(request, status, fields, times[1], policy, is_public=is_public)
    freshness = apply_terms(terms, read_moments(fields, *times))
    if freshness.may_serve_stale and (windows := _find_grace(fields)):
        freshness = _with_grace(freshness, request, *windows)
    if freshness.source == HEURISTIC and policy.heuristic and policy.find_rate is not None:
        rate = policy.find_rate(request.key)
        freshness = guess_by_requests(freshness, fields, times[1], policy.heuristic, rate)
    if _is_spent_by_making(freshness, fields, times):
        return replace(freshness, born_s=times[1])
    return freshness


def _is_spent_by_making(freshness: Freshness, fields: Headers, times: tuple[int, int]) -> bool:
    """Whether a response that was made for this request has lost half of its lifetime, or more, to
    the time that this took. It is born at its arrival then: else the slower an origin gets, the
    less of it is cached. Source: docs/development/decisions/0349.
    """
    age_s = times[1] - freshness.born_s
    if age_s == 0 or 2 * age_s < freshness.lifetime_s:
        return False
    # Apache dates a response by its request, and a Date is rounded down.
    return freshness.born_s >= times[0] - 1 and parse_age_s(fields) == 0


def _with_grace(
    freshness: Freshness, request: CacheRequest, renewing_s: int | None, failing_s: int | None
) -> Freshness:
    """With the windows that an operator gives in the place of the origin's.

    What a person was given for no time at all gets none: nobody has said that others may have it.
    """
    if not freshness.lifetime_s and request.is_personal:
        renewing_s = failing_s = 0
    if renewing_s is not None:
        freshness = replace(freshness, stale_while_revalidate_s=renewing_s)
    return freshness if failing_s is None else replace(freshness, stale_if_error_s=failing_s)


def evaluate(
    request: CacheRequest, status: int, fields: Headers, policy: SharedCachePolicy
) -> Storability:
    no_store = policy.respects_request_directives and (
        b"no-store" in request_directives(request.fields)
    )
    decision = evaluate_storability(
        b"GET",
        request.fields,
        status,
        fields,
        targets=policy.targets,
        allow_set_cookie=policy.stores_set_cookie,
        request_no_store=no_store,
        allow_bad_request=policy.stores_bad_request,
        allow_part=True,
    )
    return Storability(True, BY_RULE) if decision.storable and RULE_FIELD in fields else decision


def storable_fields(fields: Headers, response_time_s: int, policy: SharedCachePolicy) -> Headers:
    named = listed_names(fields, policy.targets)
    kept = remove_unstorable(fields, named).without_set(_NEVER_STORED)
    return with_date(kept, response_time_s)


def with_ancient_age(fields: Headers, born_s: int, response_time_s: int) -> Headers:
    """Keeps the age of what was born before 1970, a moment that the slab cannot hold."""
    return fields if born_s >= 0 else fields.append(b"Age", b"%d" % (response_time_s - born_s))


def clamp_s(moment_s: int) -> int:
    return min(max(0, moment_s), TIME_MAX_S - 1)  # the last moment means slices: never stale


def facts_of(fields: Headers, freshness: Freshness, times: tuple[int, int]) -> dict[str, Any]:
    """What an EntryMeta says of a response that was just received."""
    source = freshness.provenance
    if FOR_ALL in (fields.get(RULE_FIELD) or b""):
        source += f", {FOR_ALL.decode('ascii')}"
    return {
        "surrogate_control": fields.combined(SURROGATE_CONTROL) or b"",
        "groups": parse_groups(fields),
        "tags": parse_tags(fields),
        "request_time_s": times[0],
        "response_time_s": times[1],
        "freshness_source": source,
        "is_explicit": freshness.is_explicit,
        "may_serve_stale": freshness.may_serve_stale,
        "must_validate": freshness.source == "no-cache",
    }


def flags_of(
    status: int, fields: Headers, policy: SharedCachePolicy, freshness: Freshness, meta: EntryMeta
) -> int:
    flags = AUTHORIZED_OK if is_for_authorized(fields, policy.targets) else 0
    if is_for_all(fields, meta, freshness.lifetime_s):
        flags |= ANY_COOKIE
    if status == 204:
        flags |= BODILESS
    if status == 206 or freshness.born_s < 0:
        flags |= NEEDS_PYTHON
    return flags
