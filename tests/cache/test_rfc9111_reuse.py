"""Response reuse according to RFC 9111 section 4 and RFC 5861, one test per requirement."""

from __future__ import annotations

from dataclasses import replace

import pytest

from neuro.cache import (
    AUTHORIZED_OK,
    NEEDS_PYTHON,
    VARIANTS,
    CacheRequest,
    Fetch,
    OriginResponse,
    Outcome,
    PassThrough,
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
    variant_keys_for,
)
from neuro.cache.http_messages import ANY_COOKIE
from neuro.cache.key import all_keys
from neuro.http.dates import format_date
from neuro.http.headers import Headers

NOW_S = 1_700_000_000
KEY = b"http://h/x"
POLICY = SharedCachePolicy()


def make(*lines: tuple[str, str]) -> Headers:
    return Headers((name.encode(), value.encode()) for name, value in lines)


def get(*lines: tuple[str, str], method: bytes = b"GET", has_body: bool = False) -> CacheRequest:
    headers = make(*lines)
    return CacheRequest(method, KEY, headers, has_body, has_own_cookie=b"cookie" in headers)


def respond(*lines: tuple[str, str], status: int = 200, length: int = 10) -> OriginResponse:
    return OriginResponse(status, make(*lines), length)


def store(
    *lines: tuple[str, str],
    request: CacheRequest | None = None,
    status: int = 200,
    at_s: int = NOW_S,
    policy: SharedCachePolicy = POLICY,
) -> StoredResponse:
    request = request or get()
    plan = plan_request(request, None, at_s, policy)
    assert isinstance(plan, Fetch)
    stored = plan_response(
        request, respond(*lines, status=status), plan, at_s, at_s, policy, nonce=1
    )
    assert isinstance(stored, StorePlan), stored
    return stored.as_stored()


def cache_status(plan: Serve) -> bytes:
    return plan.reply.fields.get_all(b"cache-status")[-1]


def test_4_a_fresh_response_is_reused_with_its_age() -> None:
    stored = store(("Cache-Control", "max-age=60"), ("Age", "5"), ("A", "1"))
    plan = plan_request(get(), stored, NOW_S + 7, POLICY)
    assert isinstance(plan, Serve)
    assert plan.outcome is Outcome.HIT
    assert plan.reply.fields.get_all(b"age") == [b"12"]
    assert plan.reply.fields.get(b"a") == b"1"
    assert cache_status(plan) == b"NeuroCache; hit; ttl=48"


def test_4_the_stored_date_is_not_changed_by_reuse() -> None:
    stored = store(("Cache-Control", "max-age=60"), ("Date", format_date(NOW_S).decode()))
    plan = plan_request(get(), stored, NOW_S + 9, POLICY)
    assert isinstance(plan, Serve)
    assert plan.reply.fields.get_all(b"date") == [format_date(NOW_S)]


def test_9110_6_6_1_a_missing_date_is_appended_before_storing() -> None:
    assert store(("Cache-Control", "max-age=60")).fields.get(b"date") == format_date(NOW_S)


def test_4_a_stale_response_is_validated_before_reuse() -> None:
    stored = store(("Cache-Control", "max-age=2"), ("ETag", '"a"'))
    plan = plan_request(get(("If-Match", "x")), stored, NOW_S + 2, POLICY)
    assert isinstance(plan, PassThrough)
    plan = plan_request(
        get(("If-None-Match", '"z"'), ("Range", "bytes=0-1")), stored, NOW_S + 2, POLICY
    )
    assert isinstance(plan, Revalidate)
    assert plan.fields == make(("If-None-Match", '"a"'))
    assert (plan.forward, plan.may_collapse) == (b"stale", True)


def test_4_a_stale_response_without_validator_is_fetched_again() -> None:
    plan = plan_request(get(), store(("Cache-Control", "max-age=2")), NOW_S + 2, POLICY)
    assert isinstance(plan, Fetch)
    assert plan.forward == b"stale"


def test_5_2_2_4_no_cache_is_stored_but_validated_before_every_reuse() -> None:
    stored = store(
        ("Cache-Control", "no-cache, max-age=60, stale-while-revalidate=60"), ("ETag", '"a"')
    )
    assert stored.expires_s <= NOW_S
    assert isinstance(plan_request(get(), stored, NOW_S, POLICY), Revalidate)


@pytest.mark.parametrize("method", [b"POST", b"PUT", b"DELETE", b"OPTIONS", b"TRACE", b"FOO"])
def test_4_other_methods_are_written_through(method: bytes) -> None:
    plan = plan_request(get(method=method), store(("Cache-Control", "max-age=9")), NOW_S, POLICY)
    assert isinstance(plan, PassThrough)
    assert plan.forward == b"method"


def test_a_get_with_a_body_neither_uses_nor_fills_the_cache() -> None:
    plan = plan_request(get(has_body=True), store(("Cache-Control", "max-age=9")), NOW_S, POLICY)
    assert isinstance(plan, PassThrough)
    response = respond(("Cache-Control", "max-age=9"))
    assert isinstance(
        plan_response(get(has_body=True), response, plan, NOW_S, NOW_S, POLICY), StreamOnly
    )


def test_4_4_a_successful_post_drops_the_target_and_its_locations() -> None:
    request = get(method=b"POST")
    plan = plan_request(request, None, NOW_S, POLICY)
    assert isinstance(plan, PassThrough)
    response = respond(("Location", "/y?z"), ("Content-Location", "w"), status=201)
    result = plan_response(request, response, plan, NOW_S, NOW_S, POLICY)
    assert isinstance(result, StreamOnly)
    # The HTTPS key and the implicit Vary keys refer to the same resource.
    invalidated = {key for uri in (KEY, b"http://h/y?z", b"http://h/w") for key in all_keys(uri)}
    assert {*result.delete} == invalidated
    failed = plan_response(request, respond(status=500), plan, NOW_S, NOW_S, POLICY)
    assert isinstance(failed, StreamOnly)
    assert failed.delete == ()


def test_3_5_a_response_without_permission_is_not_reused_for_authorized_requests() -> None:
    authorized = get(("Authorization", "Basic eA=="))
    stored = store(("Cache-Control", "max-age=60"))
    assert not stored.flags & AUTHORIZED_OK
    plan = plan_request(authorized, stored, NOW_S, POLICY)
    assert isinstance(plan, Fetch)
    assert (plan.forward, plan.may_collapse) == (b"bypass", False)
    public = store(("Cache-Control", "max-age=60, public"), request=authorized)
    assert public.flags & AUTHORIZED_OK
    assert isinstance(plan_request(authorized, public, NOW_S, POLICY), Serve)
    assert isinstance(plan_request(get(), public, NOW_S, POLICY), Serve)


def test_3_5_an_authorized_response_does_not_evict_what_others_use() -> None:
    authorized = get(("Authorization", "Basic eA=="))
    stored = store(("Cache-Control", "max-age=60"))
    plan = plan_request(authorized, stored, NOW_S, POLICY)
    assert isinstance(plan, Fetch)
    result = plan_response(
        authorized, respond(("Cache-Control", "max-age=60")), plan, NOW_S, NOW_S, POLICY
    )
    assert result == StreamOnly("authorization")


def test_4_1_another_selecting_value_is_a_miss() -> None:
    stored = store(("Cache-Control", "max-age=60"), ("Vary", "Foo"), request=get(("Foo", "1")))
    assert isinstance(plan_request(get(("Foo", "1")), stored, NOW_S, POLICY), Serve)
    plan = plan_request(get(("Foo", "2")), stored, NOW_S, POLICY)
    assert isinstance(plan, Fetch)
    assert (plan.forward, plan.stored) == (b"vary-miss", None)


def test_5861_3_stale_while_revalidate_serves_stale_and_refreshes_in_the_background() -> None:
    stored = store(("Cache-Control", "max-age=2, stale-while-revalidate=10"), ("ETag", '"a"'))
    plan = plan_request(get(), stored, NOW_S + 5, POLICY)
    assert isinstance(plan, Serve)
    assert (plan.outcome, plan.reply.fields.get(b"age")) == (Outcome.STALE, b"5")
    assert plan.refresh is not None
    assert plan.refresh.fields.get(b"if-none-match") == b'"a"'
    assert cache_status(plan) == b"NeuroCache; hit; ttl=-3; detail=stale-while-revalidate"
    assert isinstance(plan_request(get(), stored, NOW_S + 12, POLICY), Revalidate)


def test_5861_3_the_background_refresh_of_a_head_is_a_get() -> None:
    stored = store(("Cache-Control", "max-age=2, stale-while-revalidate=10"), ("ETag", '"a"'))
    plan = plan_request(get(method=b"HEAD"), stored, NOW_S + 5, POLICY)
    assert isinstance(plan, Serve)
    assert plan.refresh is not None
    assert plan.refresh.method == b"GET"


@pytest.mark.parametrize(
    ("value", "offset_s", "expected"),
    [
        ("max-age=2, stale-if-error=60", 61, "stale-if-error"),
        ("max-age=2, stale-if-error=60", 62, None),
        ("max-age=2", 3, None),
        ("max-age=2, must-revalidate, stale-if-error=60", 3, None),
        ("s-maxage=2, stale-if-error=60", 3, None),
        ("max-age=2, proxy-revalidate", 3, None),
    ],
)
def test_4_2_4_stale_responses_need_permission(
    value: str, offset_s: int, expected: str | None
) -> None:
    stored = store(("Cache-Control", value), ("ETag", '"a"'))
    patient = SharedCachePolicy(stale_when_disconnected_s=0)
    result = on_origin_failure(get(), stored, NOW_S + offset_s, patient)
    assert (result.reason if isinstance(result, Serve) else None) == expected


def test_4_2_4_a_disconnected_cache_may_serve_stale_where_the_operator_allows_it() -> None:
    policy = SharedCachePolicy(stale_when_disconnected_s=60)
    stored = store(("Cache-Control", "max-age=2"))
    result = on_origin_failure(get(), stored, NOW_S + 5, policy)
    assert isinstance(result, Serve)
    assert (result.outcome, result.reason) == (Outcome.STALE, "disconnected")
    strict = store(("Cache-Control", "max-age=2, must-revalidate"), ("ETag", '"a"'))
    assert on_origin_failure(get(), strict, NOW_S + 5, policy) == Reject(504, "must-revalidate")


def test_9110_15_6_failures_without_anything_stored_are_502_and_504() -> None:
    assert on_origin_failure(get(), None, NOW_S, POLICY) == Reject(502, "origin-failed")
    timeout = on_origin_failure(get(), None, NOW_S, POLICY, is_timeout=True)
    assert timeout == Reject(504, "origin-timeout")


def test_9110_13_2_1_preconditions_do_not_apply_to_stored_errors() -> None:
    stored = store(("Cache-Control", "max-age=60"), ("ETag", '"a"'), status=404)
    plan = plan_request(get(("If-None-Match", "*")), stored, NOW_S, POLICY)
    assert isinstance(plan, Serve)
    assert plan.reply.status == 404


def test_9110_14_ranges_are_cut_from_the_stored_whole() -> None:
    stored = store(("Cache-Control", "max-age=60"), ("A", "1"))
    plan = plan_request(get(("Range", "bytes=2-4")), stored, NOW_S, POLICY)
    assert isinstance(plan, Serve)
    assert (plan.reply.status, plan.reply.offset, plan.reply.length) == (206, 2, 3)
    assert plan.reply.fields.get(b"content-range") == b"bytes 2-4/10"
    assert plan.reply.fields.get(b"a") == b"1"
    plan = plan_request(get(("Range", "bytes=10-")), stored, NOW_S, POLICY)
    assert isinstance(plan, Serve)
    assert (plan.reply.status, plan.reply.length) == (416, 0)
    assert plan.reply.fields.get(b"content-range") == b"bytes */10"


def test_9110_14_4_a_stray_content_range_does_not_survive_in_a_206() -> None:
    stored = store(("Cache-Control", "max-age=60"), ("Content-Range", "bytes 0-1/2"))
    plan = plan_request(get(("Range", "bytes=2-4")), stored, NOW_S, POLICY)
    assert isinstance(plan, Serve)
    assert plan.reply.fields.get_all(b"content-range") == [b"bytes 2-4/10"]


def test_range_miss_is_forwarded_uncollapsed_and_stored_as_partial() -> None:
    request = get(("Range", "bytes=0-1"))
    plan = plan_request(request, None, NOW_S, POLICY)
    assert isinstance(plan, Fetch)
    assert (plan.may_collapse, plan.fields.get(b"range")) == (False, b"bytes=0-1")
    response = respond(("Cache-Control", "max-age=9"), ("Content-Range", "bytes 0-1/9"), status=206)
    result = plan_response(request, replace(response, body_length=2), plan, NOW_S, NOW_S, POLICY)
    assert isinstance(result, StorePlan)
    assert (result.status, result.flags) == (206, NEEDS_PYTHON | ANY_COOKIE)
    assert (result.meta.part_offset, result.meta.complete_length, result.body_length) == (0, 9, 2)


def test_collapsible_miss_fetches_in_full_without_client_conditions() -> None:
    request = get(("If-None-Match", '"a"'), ("If-Modified-Since", "x"), ("A", "1"))
    plan = plan_request(request, None, NOW_S, POLICY)
    assert isinstance(plan, Fetch)
    assert (plan.fields, plan.may_collapse) == (make(("A", "1")), True)


def test_hit_for_miss_keeps_client_conditions_and_does_not_wait() -> None:
    request = get(("If-None-Match", '"a"'))
    plan = plan_request(request, None, NOW_S, POLICY, is_uncacheable=True)
    assert isinstance(plan, Fetch)
    assert (plan.fields, plan.may_collapse) == (request.fields, False)
    result = plan_response(request, respond(status=304), plan, NOW_S, NOW_S, POLICY)
    assert result == StreamOnly("client-precondition")


def test_9110_9_3_2_head_is_served_from_a_stored_get() -> None:
    stored = store(("Cache-Control", "max-age=60"))
    plan = plan_request(get(method=b"HEAD"), stored, NOW_S, POLICY)
    assert isinstance(plan, Serve)
    assert (plan.reply.status, plan.reply.length) == (200, 10)


def test_a_response_without_lifetime_is_kept_only_for_validation() -> None:
    stored = store(("ETag", '"a"'))
    assert isinstance(plan_request(get(), stored, NOW_S, POLICY), Revalidate)
    fetch = plan_request(get(), None, NOW_S, POLICY)
    assert isinstance(fetch, Fetch)
    bare = plan_response(get(), respond(), fetch, NOW_S, NOW_S, POLICY)
    assert bare == StreamOnly("no-freshness-no-validator", is_uncacheable=True)
    with_cookie = get(("Cookie", "a=b"))
    result = plan_response(with_cookie, respond(("ETag", '"a"')), fetch, NOW_S, NOW_S, POLICY)
    assert isinstance(result, StreamOnly)
    assert result.reason == "cookie-without-freshness"


def test_only_a_response_fresh_on_arrival_may_be_shared_with_those_who_wait() -> None:
    fetch = plan_request(get(), None, NOW_S, POLICY)
    assert isinstance(fetch, Fetch)
    for value, expected in (("max-age=60", True), ("no-cache", False), ("max-age=0", False)):
        response = respond(("Cache-Control", value), ("ETag", '"a"'))
        result = plan_response(get(), response, fetch, NOW_S, NOW_S, POLICY)
        assert isinstance(result, StorePlan)
        assert result.may_share is expected


def test_framing_age_and_cache_status_are_never_stored() -> None:
    stored = store(
        ("Cache-Control", "max-age=60"), ("Content-Length", "10"), ("Age", "1"),
        ("Cache-Status", "x; hit"), ("Connection", "close"), ("Transfer-Encoding", "chunked"),
    )  # fmt: skip
    assert stored.fields.names() == (b"cache-control", b"date")


def test_a_body_beyond_the_bound_is_not_stored() -> None:
    fetch = plan_request(get(), None, NOW_S, POLICY)
    assert isinstance(fetch, Fetch)
    response = respond(("Cache-Control", "max-age=60"), length=POLICY.object_bytes_max + 1)
    result = plan_response(get(), response, fetch, NOW_S, NOW_S, POLICY)
    assert result == StreamOnly("too-large", is_uncacheable=True)


def test_errors_do_not_make_a_key_uncacheable() -> None:
    fetch = plan_request(get(), None, NOW_S, POLICY)
    assert isinstance(fetch, Fetch)
    result = plan_response(get(), respond(status=502), fetch, NOW_S, NOW_S, POLICY)
    assert result == StreamOnly("no-explicit-freshness")


def test_times_stay_within_the_slab() -> None:
    stored = store(("Cache-Control", "max-age=99999999999"), at_s=4_294_900_000)
    assert stored.expires_s == 2**32 - 3  # The next value marks a sliced object.


def test_4_1_variants_live_under_a_marker_and_are_found_again() -> None:
    def send_request(value: str) -> CacheRequest:
        return get(("Foo", value))

    fetch = plan_request(send_request("1"), None, NOW_S, POLICY)
    assert isinstance(fetch, Fetch)
    response = respond(("Cache-Control", "max-age=60"), ("Vary", "foo"))
    one = plan_response(send_request("1"), response, fetch, NOW_S, NOW_S, POLICY, nonce=7)
    assert isinstance(one, StorePlan)
    assert one.marker is not None
    assert (one.marker.key, one.marker.flags) == (KEY, NEEDS_PYTHON | VARIANTS)
    marker = replace(one.as_stored(), key=KEY, meta=one.marker.meta, flags=one.marker.flags)
    assert variant_keys_for(send_request("1"), marker) == [one.key]
    assert one.key not in variant_keys_for(send_request("2"), marker)
    miss = plan_request(send_request("2"), marker, NOW_S, POLICY)
    assert isinstance(miss, Fetch)
    assert miss.forward == b"vary-miss"
    again = plan_response(
        send_request("1"), response, fetch, NOW_S, NOW_S, POLICY, marker=marker, nonce=8
    )
    assert isinstance(again, StorePlan)
    assert (again.key, again.marker) == (one.key, None)
