"""What becomes of a response that may be kept in slices.

Owns the step from an origin's head to a SlicePlan, or to the question that is asked instead. Never:
the arithmetic (slice_layout.py), whether the response may be stored at all
(response_store_decision.py judges it as the whole response that it stands for).
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Final

from neuro.cache.cookie_sharing_rules import is_for_one
from neuro.cache.http_messages import NEEDS_PYTHON, CacheRequest, OriginResponse
from neuro.cache.request_outcome_types import (
    Fetch,
    Refetch,
    Revalidate,
    SlicePlan,
    StorePlan,
    StreamOnly,
)
from neuro.cache.site_cache_settings import SharedCachePolicy
from neuro.cache.slices.partial_content import read_part
from neuro.cache.slices.slice_layout import continues, read_first_slices
from neuro.http.content.ranges import Unsatisfiable, parse_ranges, select_span
from neuro.http.headers import Headers

_OF_MESSAGE: Final = (b"content-range", b"content-length", b"content-digest", b"content-md5")
# Judges and places a response: all that response_store_decision.py knows, for the response given.
Place = Callable[[OriginResponse, SharedCachePolicy], StorePlan | StreamOnly]


def plan_slices(
    request: CacheRequest,
    response: OriginResponse,
    plan: Fetch | Revalidate,
    now_s: int,
    policy: SharedCachePolicy,
    nonce: int,
    place: Place,
) -> SlicePlan | Refetch | StorePlan | None:
    """Slices, where the response is one to keep so; None: it is an ordinary one.

    A StorePlan: all of it came as the first slice. A Refetch: what came answers a question that
    nobody but us has asked, so the client's own is asked.
    """
    if not plan.may_slice:
        return None
    number = plan.slice_number
    if response.status == 200 and b"if-range" in plan.fields:
        number = None  # the client has another version, and gets all of this one
    came = read_first_slices(response, number, now_s, policy)
    if came is None and response.status != 206:
        return None
    client_request = _client_request(request, plan)
    part = read_part(response) if response.status == 206 else None
    # A digest of the content speaks of this message, not of the others made from slices.
    plain = response.fields.without(*_OF_MESSAGE)
    is_small = part is not None and part[0].length == part[1] <= policy.slice_bytes
    if plan.slice_number is not None and part is not None and is_small:
        all_of_it = place(OriginResponse(200, plain, part[1]), policy)
        return all_of_it if isinstance(all_of_it, StorePlan) else client_request
    stored: StorePlan | StreamOnly | None = None
    if came is not None:
        whole = OriginResponse(200, plain, came.total)
        stored = place(whole, replace(policy, object_bytes_max=came.total))
    if came is None or not isinstance(stored, StorePlan):
        if (
            response.status != 206
            or plan.slice_number is None
            or _is_client_range(request, response, now_s)
        ):
            return None
        return client_request
    known = plan.stored
    if known is not None and continues(known, plain, came.total, policy.slice_bytes, now_s):
        nonce = known.meta.slice_nonce
    manifest = replace(
        stored,
        body_length=0,
        flags=stored.flags | NEEDS_PYTHON,
        meta=replace(
            stored.meta,
            complete_length=came.total,
            slice_bytes=policy.slice_bytes,
            slice_nonce=nonce,
        ),
    )
    otherwise: Refetch | StreamOnly = StreamOnly("slab-full")
    if response.status == 206:
        otherwise = client_request
    return SlicePlan(manifest, came.first, came.last, otherwise)


def refuses_slices(plan: Fetch | Revalidate, status: int, outcome: object) -> bool:
    """Whether an origin's answer shows that this URL is not to be asked for in slices again."""
    if plan.slice_number is None or status not in (200, 206) or b"if-range" in plan.fields:
        return False
    if isinstance(outcome, Refetch | StreamOnly):
        return True
    return status == 200 and isinstance(outcome, StorePlan)


def plan_refetch(
    request: CacheRequest, response: OriginResponse, plan: Fetch | Revalidate
) -> Refetch | None:
    """The client's own question, where a response that is not stored answers only ours.

    Nobody gets a part who asked for the whole, nor another part than the one asked for.
    """
    requested, own = plan.fields.get_all(b"range"), request.fields.get_all(b"range")
    if response.status == 206:
        is_response = bool(own) and requested == own
    elif response.status == 416:
        is_response = requested == own or _is_outside(request.fields, response)
    else:
        is_response = response.status != 200 or not own or bool(requested)
    return None if is_response else _client_request(request, plan)


def _is_outside(request: Headers, response: OriginResponse) -> bool:
    """Whether a client's range, too, lies outside of what a 416 speaks of."""
    told = (response.fields.get(b"content-range") or b"").rpartition(b"/")[2]
    if b"if-range" in request or not told.isdigit():
        return False
    return isinstance(parse_ranges(request.get(b"range") or b"", int(told)), Unsatisfiable)


def _client_request(request: CacheRequest, plan: Fetch | Revalidate) -> Refetch:
    """As the client put it, and without slices."""
    fields: Headers = request.fields
    again = Fetch(plan.method, fields, plan.forward, "no-slices", may_collapse=False)
    if (
        plan.stored is None
        or request.is_personal
        or is_for_one(request, plan.stored.meta.vary_names)
    ):
        return Refetch(again, delete=())
    return Refetch(again, delete=(plan.stored.key,))


def _is_client_range(request: CacheRequest, response: OriginResponse, now_s: int) -> bool:
    """Whether a part is just what the client asked for, although we asked for another."""
    part = read_part(response)
    if part is None:
        return False
    span = select_span(request.method, request.fields, response.fields, part[1], now_s)
    return span == part[0]
