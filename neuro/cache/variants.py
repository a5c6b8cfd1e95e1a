"""Variants: where the responses of one URL go that differ by Vary.

Owns the marker at the primary key, the names it selects by, and the cap on variants. The marker's
nonce is part of every variant's key: without the marker no variant can be found, so that one delete
invalidates them all. The cap bounds what a flood of field values costs: who came first keeps the
first half of the places, and in the other half the oldest goes.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Sequence
from dataclasses import replace
from itertools import accumulate
from typing import cast

from neuro.cache.entry_meta import EntryMeta
from neuro.cache.http_messages import NEEDS_PYTHON, VARIANTS, CacheRequest, StoredResponse
from neuro.cache.key import has_implicit_vary, variant_key, variant_suffix
from neuro.cache.request_outcome_types import MarkerPlan
from neuro.cache.site_cache_settings import SharedCachePolicy
from neuro.http.caching.conditional_requests import stored_etag
from neuro.http.caching.vary import SelectingValues, fitting_values, kept_values
from neuro.http.headers import Headers
from neuro.http.proxying.forwarding_headers import is_rewritten
from neuro.native import call_caching_rule
from neuro.record_decorator import record

# The suffixes of a marker's variants are part of its meta, whose size is bounded.
_SUFFIX_BYTES_MAX = 2048
_LIST_BYTES_MAX = 48 * 1024
_FRAME_BYTES = 3  # of a suffix in msgpack


@record(frozen=True, slots=True)
class VariantPlacement:
    """The key for a response, its meta, the marker to write and the keys to drop."""

    key: bytes
    meta: EntryMeta
    marker: MarkerPlan | None = None
    delete: tuple[bytes, ...] = ()


def selecting_names(key: bytes, fields: Headers, policy: SharedCachePolicy) -> tuple[bytes, ...]:
    """The names by which a response with these fields is selected, sorted; `*` counts as none.

    Args:
        key: the primary key of the request: not every way of asking gets the page.
    """
    names = call_caching_rule("selecting_names", fields, has_implicit_vary(key), policy.native)
    return cast("tuple[bytes, ...]", names)


def needs_wider_selection(
    key: bytes,
    response: Headers,
    variants: Sequence[StoredResponse],
    now_s: int,
    policy: SharedCachePolicy,
) -> bool:
    """Whether a fresh variant still depends on a request header that `response` does not vary by.

    Some origins list a header in `Vary` only if the request has it, so one response with a shorter
    list does not retire the header. A variant does not count if the origin has also sent the same
    representation with the shorter list: a 304 keeps the old list, and can keep it fresh forever.

    Args:
        key: The primary key.
        variants: Stored responses of that key.
    """
    names = set(selecting_names(key, response, policy))
    narrow, wide = {_identify(response)}, set()
    for variant in variants:
        needed = set(selecting_names(key, variant.fields, policy))
        if needed.intersection(variant.meta.vary_names) <= names:
            narrow.add(_identify(variant.fields))
        elif variant.is_fresh(now_s):
            wide.add(_identify(variant.fields))
    return None in wide or not wide <= narrow


def _identify(fields: Headers) -> tuple[bytes, bytes | None] | None:
    """Return what identifies a representation, or None if it has no validator."""
    validator = stored_etag(fields) or fields.get(b"last-modified")
    # Object stores send the same validator with and without CORS headers.
    return (validator, fields.get(b"access-control-allow-origin")) if validator else None


def place_variant(
    request: CacheRequest,
    meta: EntryMeta,
    marker: StoredResponse | None,
    nonce: int,
    now_s: int,
    policy: SharedCachePolicy,
    fields: Headers,
) -> VariantPlacement | str:
    """Where a response with `fields` and the Vary names of `meta` is stored, or why not.

    A marker that exists keeps its nonce as long as it selects by all names; when a response brings
    a new name, the old variants become unreachable and a new marker starts. To drop a name, the
    caller passes no marker (see `needs_wider_selection`).
    Source: RFC 9111 section 4.1.
    """
    if not meta.vary_names:
        return VariantPlacement(request.key, meta)
    names_max = policy.vary_names_max
    if has_implicit_vary(request.key):
        names_max += len(policy.implicit_vary_names)
    if len(meta.vary_names) > names_max:
        return "vary-names"
    known = marker.meta if marker is not None and marker.meta.is_marker else None
    names = meta.vary_names
    if known is not None:
        union = tuple(sorted({*known.vary_names, *names}))
        names = union if len(union) <= names_max else names
    if known is None or known.vary_names != names:
        known = None
    values = kept_values(names, request.fields, fields)
    suffix = variant_suffix(names, values)
    tag = nonce if known is None else known.nonce
    key = variant_key(request.key, tag, suffix)
    if key is None or len(suffix) > _SUFFIX_BYTES_MAX:
        return "vary-values"
    own = replace(meta, vary_names=names, vary_values=values, nonce=tag)
    hiding = () if known is None else _find_hiding(request, known, values)
    if known is not None and suffix in known.variants:
        return VariantPlacement(key, own, delete=hiding)
    variants = (*(known.variants if known is not None else ()), suffix)
    first, end = _find_surplus(variants, policy.variants_max)
    plan = MarkerPlan(
        key=request.key,
        flags=NEEDS_PYTHON | VARIANTS,
        born_s=now_s,
        meta=EntryMeta(
            is_marker=True,
            nonce=tag,
            response_time_s=now_s,
            vary_names=names,
            variants=variants[:first] + variants[end:],
        ),
        is_native=not any(name in policy.edited_names or is_rewritten(name) for name in names),
    )
    gone = (variant_key(request.key, tag, old) for old in variants[first:end])
    return VariantPlacement(key, own, plan, (*hiding, *(key for key in gone if key is not None)))


def _find_hiding(
    request: CacheRequest, marker: EntryMeta, values: SelectingValues
) -> tuple[bytes, ...]:
    """The keys of older copies in a better coding: the request would find them, not the new one."""
    fitting = fitting_values(marker.vary_names, request.fields)
    keys = (
        variant_key(request.key, marker.nonce, variant_suffix(marker.vary_names, better))
        for better in fitting[: fitting.index(values)]
    )
    return tuple(key for key in keys if key is not None)


def _find_surplus(variants: tuple[bytes, ...], count_max: int) -> tuple[int, int]:
    """From where to where variants go, so that the rest fits a marker in number and in bytes.

    The first half of either stays: made-up values push out each other.
    """
    starts = list(accumulate((len(suffix) + _FRAME_BYTES for suffix in variants), initial=0))
    first = min(count_max // 2, bisect_right(starts, _LIST_BYTES_MAX // 2) - 1)
    by_bytes = bisect_left(starts, starts[first] + starts[-1] - _LIST_BYTES_MAX)
    return first, max(first, first + len(variants) - count_max, by_bytes)
