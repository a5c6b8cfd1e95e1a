"""Evaluation of origin responses.

This wraps zig/src/http/caching/evaluation.zig, and converts its result to the form that the slab
stores. `times` are the Unix seconds at which the request was sent and the response was received.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Any, NamedTuple

from neuro.cache.entry_meta import EntryMeta
from neuro.cache.http_messages import (
    ANY_COOKIE,
    AUTHORIZED_OK,
    BODILESS,
    NEEDS_PYTHON,
    TIME_MAX_S,
    CacheRequest,
    OriginResponse,
    StoredResponse,
)
from neuro.cache.key import has_implicit_vary
from neuro.cache.site_cache_settings import SharedCachePolicy
from neuro.http.caching.freshness import Freshness
from neuro.http.headers import Headers
from neuro.native import call_caching_rule


class Evaluation(NamedTuple):
    """What to store for a response. `reason` is the code of the rule that decided."""

    reason: str
    fields: Headers
    freshness: Freshness
    audience_flags: int
    meta: EntryMeta

    def flags_for(self, status: int) -> int:
        """Return the flags of the object, if it is stored with this status."""
        needs_python = status == 206 or self.freshness.born_s < 0
        return self.audience_flags | BODILESS * (status == 204) | NEEDS_PYTHON * needs_python


def evaluate(
    request: CacheRequest,
    response: OriginResponse,
    times: tuple[int, int],
    policy: SharedCachePolicy,
) -> Evaluation | str:
    """Return what to store for the response to a GET, or the reason code for not storing it."""
    kind, result = call_caching_rule(
        "evaluate", _pack_request(request, policy), _pack_response(response, times), policy.native
    )
    if kind == "pass":
        return str(result)
    reason, entry = result
    return _to_evaluation(reason, entry, times, EntryMeta(rules_digest=policy.rules_digest))


def evaluate_update(
    request: CacheRequest,
    stored: StoredResponse,
    update: OriginResponse,
    times: tuple[int, int],
    policy: SharedCachePolicy,
) -> tuple[bool, Evaluation]:
    """Apply a 304 or a 200 to HEAD. Returns whether the result may be stored, and the result."""
    (is_storable, reason), entry = call_caching_rule(
        "evaluate_update",
        _pack_request(request, policy),
        (stored.status, stored.fields, stored.meta.surrogate_control, stored.meta.tags),
        _pack_response(update, times),
        policy.native,
    )
    return is_storable, _to_evaluation(reason, entry, times, stored.meta)


def with_ancient_age(fields: Headers, born_s: int, response_time_s: int) -> Headers:
    """Add an Age header if `born_s` is before 1970, which the slab cannot represent."""
    return fields if born_s >= 0 else fields.append(b"Age", b"%d" % (response_time_s - born_s))


def clamp_s(time_s: int) -> int:
    """Limit a Unix time to the slab's range. The largest value is reserved for slices."""
    return min(max(0, time_s), TIME_MAX_S - 1)


def _pack_request(request: CacheRequest, policy: SharedCachePolicy) -> tuple[object, ...]:
    key = request.key
    rate = 0.0 if policy.find_rate is None else float(policy.find_rate(key))
    return key, request.fields, request.has_own_cookie, has_implicit_vary(key), rate


def _pack_response(response: OriginResponse, times: tuple[int, int]) -> tuple[object, ...]:
    return response.status, response.fields, response.body_length, *times


def _to_evaluation(reason: str, entry: Any, times: tuple[int, int], base: EntryMeta) -> Evaluation:
    fields, computed, audience, provenance, vary_names, surrogate_control, tags, groups = entry
    freshness = Freshness(*computed)
    meta = replace(
        base,
        request_time_s=times[0],
        response_time_s=times[1],
        freshness_source=provenance.decode("ascii"),
        is_explicit=freshness.is_explicit,
        may_serve_stale=freshness.may_serve_stale,
        must_validate=freshness.source == "no-cache",
        vary_names=vary_names,
        surrogate_control=surrogate_control,
        tags=tags,
        groups=groups,
    )
    flags = AUTHORIZED_OK * audience[0] | ANY_COOKIE * audience[1]
    return Evaluation(reason, fields, freshness, flags, meta)
