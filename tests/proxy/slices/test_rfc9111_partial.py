"""Partial responses (RFC 9111 sections 3.3 and 3.4, RFC 9110 sections 14 and 15.3.7)."""

from __future__ import annotations

from dataclasses import replace

import pytest

from neuro.cache import (
    CacheRequest,
    Fetch,
    OriginResponse,
    PassThrough,
    Refetch,
    Reject,
    Revalidate,
    Serve,
    SharedCachePolicy,
    StoredResponse,
    StorePlan,
    StreamOnly,
    on_origin_failure,
    plan_request,
    plan_response,
)
from neuro.cache.slices.partial_content import plan_join
from neuro.cache.slices.slicing_decision import plan_refetch
from neuro.http.content.ranges import Span
from neuro.http.dates import format_date
from neuro.http.headers import Headers

NOW_S = 1_700_000_000
KEY = b"http://h/x"
POLICY = SharedCachePolicy()
FRESH = ("Cache-Control", "max-age=60")
ETAG = ("ETag", '"a"')


def make(*lines: tuple[str, str]) -> Headers:
    return Headers((name.encode(), value.encode()) for name, value in lines)


def get(*lines: tuple[str, str], method: bytes = b"GET") -> CacheRequest:
    headers = make(*lines)
    return CacheRequest(method, KEY, headers, has_own_cookie=b"cookie" in headers)


def ranged(value: str, *lines: tuple[str, str]) -> CacheRequest:
    return get(("Range", f"bytes={value}"), *lines)


def part(first: int, last: int, *lines: tuple[str, str], total: int | str = 10) -> OriginResponse:
    field = ("Content-Range", f"bytes {first}-{last}/{total}")
    return OriginResponse(206, make(field, *lines), last - first + 1)


def plan_for(
    request: CacheRequest,
    response: OriginResponse,
    stored: StoredResponse | None = None,
    policy: SharedCachePolicy = POLICY,
) -> object:
    plan = plan_request(request, stored, NOW_S, policy)
    assert isinstance(plan, Fetch | Revalidate)
    return plan_response(request, response, plan, NOW_S, NOW_S, policy)


def store(first: int, last: int, *lines: tuple[str, str]) -> StoredResponse:
    plan = plan_for(ranged(f"{first}-{last}"), part(first, last, *lines))
    assert isinstance(plan, StorePlan)
    return plan.as_stored()


@pytest.mark.parametrize(
    "response",
    [
        OriginResponse(206, make(FRESH, ETAG), 4),
        OriginResponse(206, make(FRESH, ETAG, ("Content-Range", "items 0-3/10")), 4),
        OriginResponse(206, make(FRESH, ETAG, ("Content-Range", "bytes 0-3/*")), 4),
        OriginResponse(206, make(FRESH, ETAG, ("Content-Range", "bytes 0-3/3")), 4),
        OriginResponse(206, make(FRESH, ETAG, ("Content-Range", "bytes 0-4/10")), 4),
        OriginResponse(206, make(FRESH, ETAG, ("Content-Range", "bytes 0-3/10")), None),
        OriginResponse(206, make(FRESH, ("Content-Type", "multipart/byteranges; boundary=x")), 4),
    ],
)
def test_3_3_a_part_that_is_not_understood_must_not_be_stored(response: OriginResponse) -> None:
    assert isinstance(plan_for(ranged("0-3"), response), StreamOnly)


@pytest.mark.parametrize(("value", "body"), [("2-5", (0, 4)), ("3-4", (1, 2)), ("-5", None)])
def test_3_3_only_a_request_wholly_within_the_part_is_served(
    value: str, body: tuple[int, int] | None
) -> None:
    plan = plan_request(ranged(value), store(2, 5, FRESH, ETAG), NOW_S, POLICY)
    if body is None:
        assert isinstance(plan, Fetch)
        assert plan.fields.get(b"range") == f"bytes={value}".encode()
    else:
        assert isinstance(plan, Serve)
        assert (plan.reply.offset, plan.reply.length) == body


def test_3_3_a_partial_response_is_marked_206_and_says_which_part() -> None:
    plan = plan_request(ranged("3-4"), store(2, 5, FRESH, ETAG), NOW_S, POLICY)
    assert isinstance(plan, Serve)
    assert plan.reply.status == 206
    assert plan.reply.fields.get(b"content-range") == b"bytes 3-4/10"


def test_14_4_a_range_beyond_the_representation_is_416_from_a_part_too() -> None:
    plan = plan_request(ranged("10-"), store(2, 5, FRESH, ETAG), NOW_S, POLICY)
    assert isinstance(plan, Serve)
    assert plan.reply.status == 416
    assert plan.reply.fields.get(b"content-range") == b"bytes */10"


@pytest.mark.parametrize("method", [b"GET", b"HEAD"])
def test_3_3_a_request_for_the_whole_is_never_served_from_a_part(method: bytes) -> None:
    plan = plan_request(get(method=method), store(0, 4, FRESH, ETAG), NOW_S, POLICY)
    assert isinstance(plan, Fetch)


@pytest.mark.parametrize(
    ("span", "wanted"), [((0, 4), b"bytes=5-"), ((5, 9), b"bytes=0-4"), ((2, 5), None)]
)
def test_3_3_a_part_at_one_end_is_completed_by_a_range_request(
    span: tuple[int, int], wanted: bytes | None
) -> None:
    plan = plan_request(get(), store(*span, FRESH, ETAG), NOW_S, POLICY)
    assert isinstance(plan, Fetch)
    assert plan.forward == b"partial"
    assert plan.fields.get(b"range") == wanted
    assert plan.fields.get(b"if-range") == (b'"a"' if wanted else None)


@pytest.mark.parametrize(
    "lines",
    [
        (FRESH,),
        (FRESH, ("ETag", 'W/"a"')),
        (FRESH, ("Last-Modified", format_date(NOW_S).decode())),
    ],
)
def test_15_3_7_3_without_a_strong_validator_the_whole_is_requested(
    lines: tuple[tuple[str, str], ...],
) -> None:
    plan = plan_request(get(), store(0, 4, *lines), NOW_S, POLICY)
    assert isinstance(plan, Fetch)
    assert b"range" not in plan.fields


def test_8_8_2_2_a_date_older_than_the_response_is_a_strong_validator() -> None:
    modified = format_date(NOW_S - 90).decode()
    plan = plan_request(get(), store(0, 4, FRESH, ("Last-Modified", modified)), NOW_S, POLICY)
    assert isinstance(plan, Fetch)
    assert plan.fields.get(b"if-range") == modified.encode()


@pytest.mark.parametrize("span", [(0, 4), (5, 9)])
def test_3_3_the_rest_of_what_is_too_large_to_be_stored_is_not_requested(
    span: tuple[int, int],
) -> None:
    small = replace(POLICY, object_bytes_max=9)
    plan = plan_request(get(), store(*span, FRESH, ETAG), NOW_S, small)
    assert isinstance(plan, Fetch)
    assert b"range" not in plan.fields


def test_3_4_parts_that_are_too_large_together_are_not_combined() -> None:
    small = replace(POLICY, object_bytes_max=6)
    plan = plan_for(ranged("3-6"), part(3, 6, FRESH, ETAG), store(0, 2, FRESH, ETAG), small)
    assert isinstance(plan, StorePlan)
    assert (plan.meta.part_offset, plan.body_length) == (3, 4)


def test_3_4_the_rest_and_the_part_make_the_whole() -> None:
    stored = store(0, 4, FRESH, ETAG, ("A", "1"), ("B", "1"))
    plan = plan_for(get(), part(5, 9, FRESH, ETAG, ("A", "2")), stored)
    assert isinstance(plan, StorePlan)
    assert (plan.status, plan.body_length) == (200, 10)
    assert plan.join is not None
    assert (plan.join.before, plan.join.after) == (Span(0, 5), Span(5, 0))
    # Newer headers take precedence, and headers missing from the newer response are kept.
    assert (plan.fields.get(b"a"), plan.fields.get(b"b")) == (b"2", b"1")
    assert b"content-range" not in plan.fields
    assert plan.as_stored().flags & 1 == 0, "the engine may serve it by itself"


def test_3_4_parts_that_touch_become_a_longer_part() -> None:
    stored = store(0, 2, FRESH, ETAG)
    plan = plan_for(ranged("3-6"), part(3, 6, FRESH, ETAG), stored)
    assert isinstance(plan, StorePlan)
    assert (plan.status, plan.meta.part_offset, plan.body_length) == (206, 0, 7)


@pytest.mark.parametrize("etag", ['"b"', 'W/"a"'])
def test_3_4_parts_of_different_representations_are_not_combined(etag: str) -> None:
    stored = store(0, 2, FRESH, ETAG)
    plan = plan_for(ranged("3-6"), part(3, 6, FRESH, ("ETag", etag)), stored)
    assert isinstance(plan, StorePlan)
    assert (plan.meta.part_offset, plan.body_length) == (3, 4)


def test_3_4_parts_of_different_lengths_are_not_combined() -> None:
    plan = plan_for(ranged("3-6"), part(3, 6, FRESH, ETAG, total=99), store(0, 2, FRESH, ETAG))
    assert isinstance(plan, StorePlan)
    assert (plan.meta.part_offset, plan.meta.complete_length) == (3, 99)


@pytest.mark.parametrize(
    "response",
    [part(5, 9, FRESH, ("ETag", '"b"')), part(5, 8, FRESH, ETAG), part(7, 9, FRESH, ETAG)],
)
def test_incomplete_remainder_causes_a_full_fetch(
    response: OriginResponse,
) -> None:
    result = plan_for(get(), response, store(0, 4, FRESH, ETAG))
    assert isinstance(result, Refetch)
    assert b"range" not in result.plan.fields
    assert result.delete == (KEY,)


def test_13_1_5_a_200_to_the_request_for_the_rest_replaces_the_part() -> None:
    whole = OriginResponse(200, make(FRESH, ("ETag", '"b"')), 7)
    plan = plan_for(get(), whole, store(0, 4, FRESH, ETAG))
    assert isinstance(plan, StorePlan)
    assert (plan.status, plan.body_length, plan.join) == (200, 7, None)


def test_unsolicited_206_is_not_stored() -> None:
    assert plan_for(get(), part(0, 4, FRESH, ETAG)) == StreamOnly("range-unrequested")


def test_3_a_part_needs_the_same_permission_as_the_whole() -> None:
    result = plan_for(ranged("0-4"), part(0, 4, ("Cache-Control", "no-store"), ETAG))
    assert isinstance(result, StreamOnly)
    assert result.reason == "no-store"


def test_4_3_1_a_stale_part_is_validated() -> None:
    stored = store(0, 4, FRESH, ETAG)
    plan = plan_request(ranged("0-3"), stored, NOW_S + 60, POLICY)
    assert isinstance(plan, Revalidate)
    assert plan.fields.get(b"if-none-match") == b'"a"'
    assert b"range" not in plan.fields


def test_4_2_4_a_stale_part_stands_in_only_for_what_it_covers() -> None:
    stored = store(0, 4, FRESH, ETAG)
    covered = on_origin_failure(ranged("0-3"), stored, NOW_S + 61, POLICY)
    assert isinstance(covered, Serve)
    assert covered.reply.status == 206
    assert isinstance(on_origin_failure(get(), stored, NOW_S + 61, POLICY), Reject)


@pytest.mark.parametrize(
    ("held", "came", "result"),
    [
        ((0, 4), (5, 9), (0, 10)),
        ((5, 9), (0, 4), (0, 10)),
        ((0, 4), (2, 6), (0, 7)),
        ((2, 6), (0, 9), (0, 10)),
        ((0, 9), (3, 5), (0, 10)),
        ((0, 1), (5, 9), (5, 5)),
    ],
)
def test_plan_join_uses_every_byte_once(
    held: tuple[int, int], came: tuple[int, int], result: tuple[int, int]
) -> None:
    stored = store(*held, FRESH, ETAG)
    span, join = plan_join(stored, Span(came[0], came[1] - came[0] + 1))
    assert (span.offset, span.length) == result
    whole = bytes(range(10))
    body = whole[held[0] : held[1] + 1]
    arrived = whole[came[0] : came[1] + 1]
    made = body[join.before.offset : join.before.end] + arrived
    made += body[join.after.offset : join.after.end]
    assert made == whole[span.offset : span.end]


@pytest.mark.parametrize(
    ("requested", "own", "response", "is_response"),
    [
        (None, None, OriginResponse(200, make(), 10), True),
        ("5-", None, OriginResponse(200, make(), 10), True),
        ("5-", None, part(5, 9), False),
        (None, None, part(5, 9), False),
        ("5-", "5-", part(5, 9), True),
        ("0-9", "5-7", part(0, 9), False),
        (None, "5-7", OriginResponse(200, make(), 10), False),
        ("0-9", "5-7", OriginResponse(200, make(), 10), True),
        ("10-19", "12-", OriginResponse(416, make(("Content-Range", "bytes */10"))), True),
        ("10-19", "-3", OriginResponse(416, make(("Content-Range", "bytes */10"))), False),
        ("10-19", "12-,0-1", OriginResponse(416, make(("Content-Range", "bytes */10"))), False),
        ("10-19", "12-", OriginResponse(416, make()), False),
        ("5-", None, OriginResponse(404, make(), 4), True),
    ],
)
def test_15_3_7_client_without_a_range_never_gets_our_partial_response(
    requested: str | None, own: str | None, response: OriginResponse, is_response: bool
) -> None:
    request = get() if own is None else ranged(own)
    ours = get() if requested is None else ranged(requested)
    plan = Fetch(b"GET", ours.fields, b"partial", "partial", True)
    instead = plan_refetch(request, response, plan)
    assert (instead is None) is is_response
    assert instead is None or instead.plan.fields == request.fields


# ------------------------------------------------------------------ responses to POST


def post(*lines: tuple[str, str], status: int = 200) -> object:
    request = replace(get(("Content-Type", "text/plain")), method=b"POST", has_body=True)
    plan = plan_request(request, None, NOW_S, POLICY)
    assert isinstance(plan, PassThrough)
    return plan_response(
        request, OriginResponse(status, make(*lines), 4), plan, NOW_S, NOW_S, POLICY
    )


@pytest.mark.parametrize("location", ["http://h/x", "/x", "x", ""])
def test_9110_9_3_3_a_post_response_that_names_the_target_may_be_stored(location: str) -> None:
    result = post(FRESH, ("Content-Location", location))
    if location == "":  # no reference at all
        assert isinstance(result, StreamOnly)
        return
    assert isinstance(result, StorePlan)
    assert result.key == KEY
    assert KEY in result.delete


@pytest.mark.parametrize(
    "lines",
    [
        (FRESH,),
        (FRESH, ("Content-Location", "/y")),
        (FRESH, ("Content-Location", "http://other/x")),
        (FRESH, ("Content-Location", "/x"), ("Content-Location", "/x")),
        (("Content-Location", "/x"), ("ETag", '"a"')),
        (("Content-Location", "/x"), ("Cache-Control", "no-store")),
        (("Content-Location", "/x"), FRESH, ("Set-Cookie", "a=b")),
    ],
)
def test_9110_9_3_3_other_responses_to_post_are_not_stored(
    lines: tuple[tuple[str, str], ...],
) -> None:
    result = post(*lines)
    assert isinstance(result, StreamOnly)
    assert result.delete[0] == KEY


def test_9110_9_3_3_errors_are_not_stored_for_get() -> None:
    assert isinstance(post(FRESH, ("Content-Location", "/x"), status=404), StreamOnly)


# ------------------------------------------------------------------ heuristics and cookies


def lifetime_s(*lines: tuple[str, str], request: CacheRequest) -> int:
    plan = plan_for(request, OriginResponse(200, make(*lines), 4))
    return plan.expires_s - NOW_S if isinstance(plan, StorePlan) else 0


MODIFIED = ("Last-Modified", format_date(NOW_S - 1000).decode())


def test_4_2_2_request_with_a_cookie_gets_no_heuristic_freshness() -> None:
    assert lifetime_s(MODIFIED, request=get()) == 100
    assert lifetime_s(MODIFIED, request=get(("Cookie", "session=1"))) == 0


def test_5_4_pragma_no_cache_in_a_response_forbids_guessing_and_nothing_else() -> None:
    pragma = ("Pragma", "No-Cache")
    assert lifetime_s(MODIFIED, pragma, request=get()) == 0
    assert lifetime_s(FRESH, pragma, request=get()) == 60


def test_4_2_2_heuristic_freshness_is_at_most_an_hour() -> None:
    old = ("Last-Modified", format_date(NOW_S - 10**8).decode())
    assert lifetime_s(old, request=get()) == 3600
