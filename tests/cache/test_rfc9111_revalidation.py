"""Revalidation and request directives (RFC 9111 sections 4.3 and 5.2.1), one test per requirement."""

from __future__ import annotations

import pytest

from neuro.cache import (
    Fetch,
    Freshen,
    Reject,
    Revalidate,
    Serve,
    SharedCachePolicy,
    StorePlan,
    StreamOnly,
    Write,
    plan_request,
    plan_response,
)
from neuro.http.dates import format_date
from tests.cache.test_rfc9111_reuse import KEY, NOW_S, POLICY, get, respond, store

LISTENING = SharedCachePolicy(respects_request_directives=True)


def test_4_3_1_the_selecting_headers_of_the_request_travel_with_the_validation() -> None:
    request = get(("Abc", "123"))
    stored = store(("Expires", "0"), ("ETag", '"a"'), ("Vary", "Abc"), request=request)
    plan = plan_request(request, stored, NOW_S + 2, POLICY)
    assert isinstance(plan, Revalidate)
    assert plan.fields.get(b"abc") == b"123"


def test_4_3_3_a_304_freshens_and_replaces_headers() -> None:
    stored = store(("Cache-Control", "max-age=2"), ("ETag", '"a"'), ("A", "1"), ("B", "1"))
    plan = plan_request(get(), stored, NOW_S + 5, POLICY)
    assert isinstance(plan, Revalidate)
    response = respond(("Cache-Control", "max-age=60"), ("ETag", '"a"'), ("A", "2"), status=304)
    result = plan_response(get(), response, plan, NOW_S + 5, NOW_S + 6, POLICY)
    assert isinstance(result, Freshen)
    assert (result.write, result.may_share) == (Write.FIELDS, True)
    assert result.stored.fields.get_all(b"a") == [b"2"]
    assert result.stored.fields.get_all(b"b") == [b"1"]
    assert result.stored.fields.get_all(b"date") == [format_date(NOW_S + 6)]
    # The delay of the exchange counts as age (section 4.2.3).
    assert (result.stored.born_s, result.stored.expires_s) == (NOW_S + 5, NOW_S + 65)


def test_4_3_4_a_304_with_the_same_headers_updates_only_timestamps() -> None:
    lines = (("Cache-Control", "max-age=2"), ("ETag", '"a"'), ("Date", format_date(NOW_S).decode()))
    stored = store(*lines)
    plan = plan_request(get(), stored, NOW_S + 2, POLICY)
    assert isinstance(plan, Revalidate)
    result = plan_response(get(), respond(*lines, status=304), plan, NOW_S + 2, NOW_S + 2, POLICY)
    assert isinstance(result, Freshen)
    assert result.write is Write.TIMES


def test_4_3_4_a_304_about_another_strong_validator_updates_nothing() -> None:
    stored = store(("Cache-Control", "max-age=2"), ("ETag", '"a"'))
    plan = plan_request(get(), stored, NOW_S + 2, POLICY)
    assert isinstance(plan, Revalidate)
    response = respond(("Cache-Control", "max-age=60"), ("ETag", '"b"'), status=304)
    result = plan_response(get(), response, plan, NOW_S + 2, NOW_S + 2, POLICY)
    assert result == Freshen(stored, Write.NOTHING, "etag-mismatch", False)


@pytest.mark.parametrize(
    "line", [("Cache-Control", "no-store"), ("Cache-Control", "private"), ("Set-Cookie", "a=b")]
)
def test_4_3_4_a_304_that_forbids_storing_drops_the_stored_response(line: tuple[str, str]) -> None:
    stored = store(("Cache-Control", "max-age=2"), ("ETag", '"a"'))
    plan = plan_request(get(), stored, NOW_S + 2, POLICY)
    assert isinstance(plan, Revalidate)
    result = plan_response(get(), respond(line, status=304), plan, NOW_S + 2, NOW_S + 2, POLICY)
    assert isinstance(result, Freshen)
    assert (result.write, result.delete, result.may_share) == (Write.NOTHING, (KEY,), False)


def test_4_3_3_a_full_response_to_a_validation_replaces_the_stored_one() -> None:
    stored = store(("Cache-Control", "max-age=2"), ("ETag", '"a"'))
    plan = plan_request(get(), stored, NOW_S + 2, POLICY)
    assert isinstance(plan, Revalidate)
    response = respond(("Cache-Control", "max-age=9"), ("ETag", '"b"'))
    result = plan_response(get(), response, plan, NOW_S + 2, NOW_S + 2, POLICY)
    assert isinstance(result, StorePlan)
    assert (result.key, result.fields.get(b"etag")) == (KEY, b'"b"')
    denied = plan_response(
        get(), respond(("Cache-Control", "no-store")), plan, NOW_S, NOW_S, POLICY
    )
    assert denied == StreamOnly("no-store", delete=(KEY,), is_uncacheable=True)


def test_4_3_3_a_server_error_on_validation_is_forwarded_or_hidden_by_stale_if_error() -> None:
    bare = store(("Cache-Control", "max-age=2"), ("ETag", '"a"'))
    covered = store(("Cache-Control", "max-age=2, stale-if-error=60"), ("ETag", '"a"'))
    for stored, expected in ((bare, StreamOnly), (covered, Serve)):
        plan = plan_request(get(), stored, NOW_S + 2, POLICY)
        assert isinstance(plan, Revalidate)
        result = plan_response(get(), respond(status=503), plan, NOW_S + 2, NOW_S + 2, POLICY)
        assert isinstance(result, expected)
        if isinstance(result, StreamOnly):
            assert result.delete == ()


def test_4_3_2_client_preconditions_are_served_from_the_stored_response() -> None:
    stored = store(("Cache-Control", "max-age=60"), ("ETag", '"a"'), ("Content-Type", "text/css"))
    plan = plan_request(get(("If-None-Match", 'W/"a"')), stored, NOW_S + 1, POLICY)
    assert isinstance(plan, Serve)
    assert (plan.reply.status, plan.reply.length) == (304, None)
    assert plan.reply.fields.get(b"etag") == b'"a"'
    assert plan.reply.fields.get(b"age") == b"1"
    assert b"content-type" not in plan.reply.fields


def test_4_3_5_a_head_response_freshens_or_drops_the_stored_get() -> None:
    stored = store(("Cache-Control", "max-age=2"), ("A", "1"))
    request = get(method=b"HEAD")
    plan = plan_request(request, stored, NOW_S + 3, POLICY, is_uncacheable=True)
    assert isinstance(plan, Fetch)
    assert (plan.method, plan.may_collapse) == (b"HEAD", False)
    response = respond(("Cache-Control", "max-age=60"), ("A", "2"))
    result = plan_response(request, response, plan, NOW_S + 3, NOW_S + 3, POLICY)
    assert isinstance(result, Freshen)
    assert result.stored.is_fresh(NOW_S + 60)
    assert result.stored.fields.get(b"a") == b"2"
    other = plan_response(request, respond(("Content-Length", "11")), plan, NOW_S, NOW_S, POLICY)
    assert other == StreamOnly("head-mismatch", delete=(KEY,))
    gone = plan_response(request, respond(status=410), plan, NOW_S, NOW_S, POLICY)
    assert gone == StreamOnly("method")


# -- RFC 9111 section 5.2.1: request directives, if the policy honors them.


@pytest.mark.parametrize(
    ("value", "offset_s", "expected"),
    [
        ("no-cache", 0, Revalidate),
        ("max-age=5", 6, Revalidate),
        ("max-age=5", 5, Serve),
        ("max-age=x", 1, Revalidate),
        ("min-fresh=10", 51, Revalidate),
        ("min-fresh=10", 50, Serve),
        ("max-stale", 99_999, Serve),
        ("max-stale=10", 70, Serve),
        ("max-stale=10", 71, Revalidate),
        ("max-stale=x", 61, Revalidate),
        ("max-age=5, max-stale=99", 70, Revalidate),
    ],
)
def test_5_2_1_request_directives_are_obeyed_if_enabled(
    value: str, offset_s: int, expected: type
) -> None:
    stored = store(("Cache-Control", "max-age=60"), ("ETag", '"a"'))
    request = get(("Cache-Control", value))
    assert isinstance(plan_request(request, stored, NOW_S + offset_s, LISTENING), expected)


def test_5_2_1_request_directives_are_ignored_by_default() -> None:
    stored = store(("Cache-Control", "max-age=60"))
    request = get(("Cache-Control", "no-cache, only-if-cached"), ("Pragma", "no-cache"))
    assert isinstance(plan_request(request, stored, NOW_S, POLICY), Serve)


def test_5_2_1_7_only_if_cached_is_served_with_504_when_nothing_fits() -> None:
    request = get(("Cache-Control", "only-if-cached"))
    assert plan_request(request, None, NOW_S, LISTENING) == Reject(504, "only-if-cached")


def test_5_4_pragma_counts_only_without_cache_control() -> None:
    stored = store(("Cache-Control", "max-age=60"), ("ETag", '"a"'))
    alone = get(("Pragma", "no-cache"))
    assert isinstance(plan_request(alone, stored, NOW_S, LISTENING), Revalidate)
    both = get(("Pragma", "no-cache"), ("Cache-Control", "max-age=60"))
    assert isinstance(plan_request(both, stored, NOW_S, LISTENING), Serve)


def test_5_2_1_4_max_stale_does_not_override_must_revalidate() -> None:
    stored = store(("Cache-Control", "max-age=60, must-revalidate"), ("ETag", '"a"'))
    request = get(("Cache-Control", "max-stale"))
    assert isinstance(plan_request(request, stored, NOW_S + 61, LISTENING), Revalidate)


def test_5_2_1_5_a_no_store_request_neither_stores_nor_makes_others_wait() -> None:
    request = get(("Cache-Control", "no-store"))
    plan = plan_request(request, None, NOW_S, LISTENING)
    assert isinstance(plan, Fetch)
    assert not plan.may_collapse
    result = plan_response(
        request, respond(("Cache-Control", "max-age=9")), plan, NOW_S, NOW_S, LISTENING
    )
    assert isinstance(result, StreamOnly)
