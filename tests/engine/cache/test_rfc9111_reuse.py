"""Response reuse according to RFC 9111 section 4 and RFC 5861, one test per requirement.

test_rfc9111_exchanges.py has the requirements that need a client and an origin.
"""

from __future__ import annotations

from dataclasses import replace

import pytest

from neuro.abi.records import Forward, Plan, PlanAction, Reason
from neuro.engine.cache import AUTHORIZED_OK
from neuro.engine.cache.reply import build_reply
from neuro.engine.http.dates import format_date
from tests.engine.cache.decisions import (
    NOW_S,
    POLICY,
    decide,
    decide_on_failure,
    evaluate,
    get,
    make,
    store,
)
from tests.engine.cache.request_plan import list_validators, plan_request
from tests.support.site_settings import make_cache_policy

FRESH = ("Cache-Control", "max-age=60")
ETAG = ("ETag", '"a"')
WITH_DIRECTIVES = make_cache_policy(request_directives=True)


def test_4_a_fresh_response_is_reused_with_its_age() -> None:
    stored = store(FRESH, ("Age", "5"), ("A", "1"))
    assert decide(get(), stored, 7) is PlanAction.SERVE_FRESH
    reply = build_reply(get(), stored, NOW_S + 7)
    assert (reply.fields.get_all(b"age"), reply.fields.get(b"a")) == ([b"12"], b"1")


def test_4_the_stored_date_is_not_changed_by_reuse() -> None:
    stored = store(FRESH, (b"Date", format_date(NOW_S)))
    assert build_reply(get(), stored, NOW_S + 9).fields.get_all(b"date") == [format_date(NOW_S)]


def test_9110_6_6_1_a_missing_date_is_appended_before_storing() -> None:
    assert store(FRESH).fields.get(b"date") == format_date(NOW_S)


def test_4_a_stale_response_is_validated_before_reuse() -> None:
    stored = store(FRESH, ETAG)
    plan = plan_request(get(), stored, NOW_S + 60, POLICY)
    assert plan == Plan(PlanAction.REVALIDATE, Forward.STALE, Reason.STALE, may_collapse=True)
    assert list_validators(stored, NOW_S) == make(("If-None-Match", '"a"'))


def test_4_a_stale_response_without_validator_is_fetched_again() -> None:
    assert decide(get(), store(FRESH), 60) is PlanAction.REVALIDATE
    assert list_validators(store(FRESH), NOW_S) == make()


def test_5_2_2_4_no_cache_is_stored_but_validated_before_every_reuse() -> None:
    stored = store(("Cache-Control", "no-cache, max-age=60, stale-while-revalidate=60"), ETAG)
    assert stored.expires_s <= NOW_S
    assert decide(get(), stored) is PlanAction.REVALIDATE


@pytest.mark.parametrize("method", [b"POST", b"PUT", b"DELETE", b"OPTIONS", b"TRACE", b"FOO"])
def test_4_other_methods_are_written_through(method: bytes) -> None:
    plan = plan_request(get(method=method), store(FRESH), NOW_S, POLICY)
    assert (plan.action, plan.forward) == (PlanAction.FETCH, "method")


def test_3_5_a_response_without_permission_is_not_reused_for_authorized_requests() -> None:
    authorized = get(("Authorization", "Basic eA=="))
    stored = store(FRESH)
    assert not stored.flags & AUTHORIZED_OK
    plan = plan_request(authorized, stored, NOW_S, POLICY)
    assert plan == Plan(PlanAction.FETCH, Forward.BYPASS, Reason.BYPASS, may_collapse=False)
    public = store(("Cache-Control", "max-age=60, public"), request=authorized)
    assert decide(authorized, public) is decide(get(), public) is PlanAction.SERVE_FRESH


def test_5861_3_stale_while_revalidate_applies_only_within_its_window() -> None:
    stored = store(("Cache-Control", "max-age=2, stale-while-revalidate=10"), ETAG)
    assert decide(get(), stored, 11) is PlanAction.SERVE_AND_REVALIDATE
    assert decide(get(), stored, 12) is PlanAction.REVALIDATE


@pytest.mark.parametrize(
    ("value", "after_s", "expected"),
    [
        ("max-age=2, stale-if-error=60", 61, "stale-if-error"),
        ("max-age=2, stale-if-error=60", 62, None),
        ("max-age=2", 1, "origin-failed"),
        ("max-age=2", 2, None),
        ("max-age=2", 3, None),
        ("max-age=2, must-revalidate, stale-if-error=60", 3, None),
        ("s-maxage=2, stale-if-error=60", 3, None),
        ("max-age=2, proxy-revalidate", 3, None),
    ],
)
def test_4_2_4_stale_responses_need_permission(
    value: str, after_s: int, expected: str | None
) -> None:
    policy = make_cache_policy(stale_when_disconnected_s=0)
    is_served, reason = decide_on_failure(store(("Cache-Control", value), ETAG), after_s, policy)
    assert (reason if is_served else None) == expected


def test_4_2_4_a_disconnected_cache_may_serve_stale_if_the_operator_allows_it() -> None:
    policy = make_cache_policy(stale_when_disconnected_s=60)
    assert decide_on_failure(store(FRESH), 65, policy) == (True, "disconnected")
    strict = store(("Cache-Control", "max-age=2, must-revalidate"), ETAG)
    assert decide_on_failure(strict, 5, policy) == (False, "must-revalidate")


def test_4_3_2_client_preconditions_are_served_from_the_stored_response() -> None:
    stored = store(FRESH, ETAG, ("Content-Type", "text/css"))
    reply = build_reply(get(("If-None-Match", 'W/"a"')), stored, NOW_S + 1)
    assert (reply.status, reply.length) == (304, 0)
    assert (reply.fields.get(b"etag"), reply.fields.get(b"age")) == (b'"a"', b"1")
    assert b"content-type" not in reply.fields


def test_9110_13_2_1_preconditions_do_not_apply_to_stored_errors() -> None:
    stored = store(FRESH, ETAG, status=404)
    assert build_reply(get(("If-None-Match", "*")), stored, NOW_S).status == 404


def test_9110_14_ranges_are_cut_from_the_stored_response() -> None:
    stored = store(FRESH, ("A", "1"))
    reply = build_reply(get(("Range", "bytes=2-4")), stored, NOW_S)
    assert (reply.status, reply.offset, reply.length) == (206, 2, 3)
    assert (reply.fields.get(b"content-range"), reply.fields.get(b"a")) == (b"bytes 2-4/10", b"1")
    reply = build_reply(get(("Range", "bytes=10-")), stored, NOW_S)
    assert (reply.status, reply.length) == (416, 0)
    assert reply.fields.get(b"content-range") == b"bytes */10"


def test_9110_14_4_a_stray_content_range_does_not_survive_in_a_206() -> None:
    stored = store(FRESH, ("Content-Range", "bytes 0-1/2"))
    reply = build_reply(get(("Range", "bytes=2-4")), stored, NOW_S)
    assert reply.fields.get_all(b"content-range") == [b"bytes 2-4/10"]


def test_9110_9_3_2_head_is_served_from_a_stored_get() -> None:
    request = get(("Range", "bytes=2-4"), method=b"HEAD")
    assert decide(request, store(FRESH)) is PlanAction.SERVE_FRESH
    reply = build_reply(request, store(FRESH), NOW_S)
    assert (reply.status, reply.length) == (200, 10)


def test_a_response_without_lifetime_is_stored_only_for_validation() -> None:
    assert decide(get(), store(ETAG)) is PlanAction.REVALIDATE
    assert evaluate() == "no-freshness-no-validator"
    assert evaluate(ETAG, request=get(("Cookie", "a=b"))) == "cookie-without-freshness"


def test_framing_age_and_cache_status_are_never_stored() -> None:
    stored = store(
        FRESH, ("Content-Length", "10"), ("Age", "1"),
        ("Cache-Status", "x; hit"), ("Connection", "close"), ("Transfer-Encoding", "chunked"),
    )  # fmt: skip
    assert stored.fields.names() == (b"cache-control", b"date")


def test_a_body_beyond_the_limit_is_not_stored() -> None:
    assert evaluate(FRESH, length=POLICY.options.cache.object_bytes_max + 1) == "too-large"


def test_a_fresh_response_is_revalidated_if_a_purge_may_have_been_missed() -> None:
    plan = plan_request(get(), replace(store(FRESH), needs_revalidation=True), NOW_S, POLICY)
    assert (plan.action, plan.reason) == (PlanAction.REVALIDATE, "purge-lag")


# -- Stored responses after a change of the site rules.


def test_response_of_older_rules_is_served_until_stale_and_then_refetched() -> None:
    stored, changed = store(FRESH, ETAG), b"changed"
    assert plan_request(get(), stored, NOW_S + 1, POLICY, changed).action is PlanAction.SERVE_FRESH
    assert plan_request(get(), stored, NOW_S + 60, POLICY, changed).action is PlanAction.REVALIDATE
    assert list_validators(stored, NOW_S, changed) == make()


def test_response_without_a_new_selecting_header_is_a_miss() -> None:
    changed = POLICY._replace(selecting_names=(b"x-tenant",))
    plan = plan_request(get(), store(FRESH), NOW_S, changed, rules_digest=b"changed")
    assert (plan.action, plan.forward) == (PlanAction.FETCH, "vary-miss")


# -- Section 5.2.1: request directives, if the policy honors them.


@pytest.mark.parametrize(
    ("value", "after_s", "expected"),
    [
        ("no-cache", 0, PlanAction.REVALIDATE),
        ("max-age=5", 6, PlanAction.REVALIDATE),
        ("max-age=5", 5, PlanAction.SERVE_FRESH),
        ("max-age=x", 1, PlanAction.REVALIDATE),
        ("min-fresh=10", 51, PlanAction.REVALIDATE),
        ("min-fresh=10", 50, PlanAction.SERVE_FRESH),
        ("max-stale", 99_999, PlanAction.SERVE_STALE),
        ("max-stale=10", 70, PlanAction.SERVE_STALE),
        ("max-stale=10", 71, PlanAction.REVALIDATE),
        ("max-stale=x", 61, PlanAction.REVALIDATE),
        ("max-age=5, max-stale=99", 70, PlanAction.REVALIDATE),
        ("only-if-cached", 59, PlanAction.SERVE_FRESH),
        ("only-if-cached", 60, PlanAction.REJECT),
    ],
)
def test_5_2_1_request_directives_are_obeyed_if_enabled(
    value: str, after_s: int, expected: PlanAction
) -> None:
    request = get(("Cache-Control", value))
    assert decide(request, store(FRESH, ETAG), after_s, WITH_DIRECTIVES) is expected


def test_5_2_1_request_directives_are_ignored_by_default() -> None:
    request = get(("Cache-Control", "no-cache, only-if-cached"), ("Pragma", "no-cache"))
    assert decide(request, store(FRESH)) is PlanAction.SERVE_FRESH
    assert decide(request, None) is PlanAction.FETCH


def test_5_4_pragma_counts_only_without_cache_control() -> None:
    stored, pragma = store(FRESH, ETAG), ("Pragma", "no-cache")
    assert decide(get(pragma), stored, 0, WITH_DIRECTIVES) is PlanAction.REVALIDATE
    assert decide(get(pragma, FRESH), stored, 0, WITH_DIRECTIVES) is PlanAction.SERVE_FRESH


def test_5_2_1_4_max_stale_does_not_override_must_revalidate() -> None:
    stored = store(("Cache-Control", "max-age=60, must-revalidate"), ETAG)
    request = get(("Cache-Control", "max-stale"))
    assert decide(request, stored, 61, WITH_DIRECTIVES) is PlanAction.REVALIDATE


def test_5_2_1_5_a_no_store_request_neither_stores_nor_makes_others_wait() -> None:
    request = get(("Cache-Control", "no-store"))
    assert not plan_request(request, None, NOW_S, WITH_DIRECTIVES).may_collapse
    assert evaluate(FRESH, request=request, policy=WITH_DIRECTIVES) == "request-no-store"
