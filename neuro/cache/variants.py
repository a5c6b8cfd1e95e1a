"""Placement of the responses of one URL that differ by Vary.

zig/src/http/caching/variant_placement.zig has the rules and describes the Vary marker.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import cast

from neuro.cache.entry_meta import EntryMeta
from neuro.cache.http_messages import NEEDS_PYTHON, VARIANTS, CacheRequest, StoredResponse
from neuro.cache.key import KEY_BYTES_MAX, has_implicit_vary
from neuro.cache.request_outcome_types import MarkerPlan
from neuro.cache.site_cache_settings import SharedCachePolicy
from neuro.http.caching.conditional_requests import stored_etag
from neuro.http.headers import Headers
from neuro.http.proxying.forwarding_headers import is_rewritten
from neuro.native import call_caching_rule
from neuro.record_decorator import record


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
    """Return where to store a response with the Vary names of `meta`, or a reason code.

    To drop a name from the URL's marker, pass no marker (see `needs_wider_selection`).
    """
    if not meta.vary_names:
        return VariantPlacement(request.key, meta)
    names_max = policy.vary_names_max
    if has_implicit_vary(request.key):
        names_max += len(policy.implicit_vary_names)
    known = None
    if marker is not None and marker.meta.is_marker:
        known = (marker.meta.nonce, marker.meta.vary_names, marker.meta.variants)
    limits = (names_max, policy.variants_max, KEY_BYTES_MAX)
    kind, result = call_caching_rule(
        "place_variant",
        (request.key, request.fields, fields, meta.vary_names, known, nonce, *limits),
    )
    if kind == "rejected":
        return str(result)
    key, values, (nonce, names, variants), is_marker_changed, obsolete_keys = result
    own = replace(meta, vary_names=names, vary_values=values, nonce=nonce)
    if not is_marker_changed:
        return VariantPlacement(key, own, delete=obsolete_keys)
    plan = MarkerPlan(
        key=request.key,
        flags=NEEDS_PYTHON | VARIANTS,
        born_s=now_s,
        meta=EntryMeta(
            is_marker=True, nonce=nonce, response_time_s=now_s, vary_names=names, variants=variants
        ),
        is_native=not any(name in policy.edited_names or is_rewritten(name) for name in names),
    )
    return VariantPlacement(key, own, plan, obsolete_keys)
