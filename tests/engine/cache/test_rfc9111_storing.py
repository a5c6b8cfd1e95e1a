"""What a shared cache may store (RFC 9111 sections 3 and 5.2.2), one test per requirement."""

from __future__ import annotations

import pytest

from neuro.engine.http.headers import Headers
from tests.engine.cache.decisions import store
from tests.engine.http.caching_rules import Storability, evaluate_storability, remove_hop_by_hop


def check(
    *lines: tuple[str, str],
    method: bytes = b"GET",
    status: int = 200,
    request: tuple[tuple[bytes, bytes], ...] = (),
    allow_set_cookie: bool = False,
    request_no_store: bool = False,
) -> Storability:
    response = Headers((name.encode(), value.encode()) for name, value in lines)
    return evaluate_storability(
        method,
        Headers(request),
        status,
        response,
        allow_set_cookie=allow_set_cookie,
        request_no_store=request_no_store,
    )


def stored_names(*lines: tuple[bytes, bytes]) -> tuple[bytes, ...]:
    return store(CACHEABLE, *lines).fields.without(b"cache-control", b"date").names()


CACHEABLE = ("Cache-Control", "max-age=60")
AUTHORIZED = ((b"Authorization", b"Basic eA=="),)


def test_3_the_request_method_must_be_understood() -> None:
    assert check(CACHEABLE).storable
    for method in (b"POST", b"PUT", b"M-SEARCH", b"get", b"HEAD"):
        assert check(CACHEABLE, method=method).reason == "method"


def test_3_the_response_must_be_final() -> None:
    assert not check(CACHEABLE, status=103).storable


@pytest.mark.parametrize("status", [206, 304])
def test_3_partial_and_not_modified_are_not_stored_as_complete(status: int) -> None:
    assert not check(CACHEABLE, status=status).storable


@pytest.mark.parametrize("status", [200, 203, 204, 299, 301, 302, 404, 410, 499, 500, 503, 599])
def test_3_any_final_status_with_explicit_freshness_may_be_stored(status: int) -> None:
    assert check(CACHEABLE, status=status).storable


@pytest.mark.parametrize("status", [428, 429, 431, 511])
def test_6585_these_statuses_must_not_be_stored(status: int) -> None:
    assert check(CACHEABLE, status=status).reason == "status-never-stored"


@pytest.mark.parametrize("status", [400, 408, 413, 421])
def test_request_specific_errors_are_not_stored(status: int) -> None:
    assert check(CACHEABLE, status=status).reason == "status-never-stored"


@pytest.mark.parametrize("value", ["no-store", "No-StOrE", "max-age=60, no-store", "no-store=x"])
def test_5_2_2_5_no_store_must_not_be_stored(value: str) -> None:
    assert check(("Cache-Control", value)).reason == "no-store"


@pytest.mark.parametrize("value", ['x="a, no-store', "no-store ; a", '"no-store"'])
def test_5_2_2_5_no_store_in_broken_syntax_still_forbids(value: str) -> None:
    assert check(("Cache-Control", value), CACHEABLE).reason == "no-store"


@pytest.mark.parametrize("value", ["private", "PRIVATE, max-age=60", 'private=""', 'private="a b"'])
def test_5_2_2_7_unqualified_or_broken_private_must_not_be_stored(value: str) -> None:
    assert check(("Cache-Control", value)).reason == "private"


def test_5_2_2_7_qualified_private_limits_only_the_listed_headers() -> None:
    assert check(
        ("Cache-Control", 'private="set-cookie", max-age=60'), ("Set-Cookie", "a=b")
    ).storable
    assert check(("Cache-Control", 'private="x"'), ("Cache-Control", "private")).reason == "private"


def test_5_2_2_3_must_understand_overrides_no_store_for_understood_statuses() -> None:
    value = ("Cache-Control", "must-understand, no-store, max-age=60")
    assert check(value).storable
    assert check(value, status=599).reason == "must-understand"


def test_3_5_authorized_responses_need_permission() -> None:
    assert check(CACHEABLE, request=AUTHORIZED).reason == "authorization"


@pytest.mark.parametrize("directive", ["public", "s-maxage=60", "must-revalidate"])
def test_3_5_these_directives_permit_reuse_of_authorized_responses(directive: str) -> None:
    assert check(("Cache-Control", f"max-age=60, {directive}"), request=AUTHORIZED).storable


def test_3_permission_comes_from_public_lifetime_expires_or_status() -> None:
    assert check(status=200).reason == "status"
    assert check(status=302).reason == "no-explicit-freshness"
    assert check(("Cache-Control", "public"), status=302).reason == "public"
    assert check(("Expires", "0"), status=302).reason == "expires"


def test_9213_2_2_expires_gives_no_permission_under_a_target() -> None:
    assert not check(("CDN-Cache-Control", "foo"), ("Expires", "0"), status=302).storable


@pytest.mark.parametrize("value", ["no-store", "private", "no-store=1", "max-age=9, no-store"])
def test_9213_2_2_a_target_can_forbid(value: str) -> None:
    assert not check(("CDN-Cache-Control", value), CACHEABLE).storable


def test_9213_2_2_a_target_ignores_no_store_of_cache_control() -> None:
    assert check(("Cache-Control", "no-store"), ("CDN-Cache-Control", "max-age=9")).storable


def test_set_cookie_is_not_stored_unless_the_operator_says_so() -> None:
    assert check(CACHEABLE, ("Set-Cookie", "a=b")).reason == "set-cookie"
    assert check(CACHEABLE, ("Set-Cookie", "a=b"), allow_set_cookie=True).storable
    assert check(CACHEABLE, ("Set-Cookie2", "a=b")).storable, "no client knows it (RFC 6265)"


@pytest.mark.parametrize(
    "values", [["*"], ["*, *"], [", *"], ["", "*"], ["*, Foo"], ["Foo", "*"], ["a b"]]
)
def test_4_1_vary_star_never_matches_and_is_not_stored(values: list[str]) -> None:
    assert check(CACHEABLE, *(("Vary", value) for value in values)).reason == "vary-star"


def test_5_2_1_5_request_no_store_applies_if_directives_are_enabled() -> None:
    assert check(CACHEABLE, request_no_store=True).reason == "request-no-store"


def test_3_1_connection_and_the_headers_it_lists_are_not_stored() -> None:
    headers = Headers.from_bytes(
        b"Connection: a, B, close\r\na: 1\r\nb: 2\r\nc: 3\r\nKeep-Alive: x\r\nTE: x\r\n"
        b"Transfer-Encoding: chunked\r\nUpgrade: x\r\nProxy-Connection: x\r\nTrailer: x\r\n"
    )
    assert remove_hop_by_hop(headers) == Headers(((b"c", b"3"),))


def test_3_1_headers_specific_to_the_proxy_are_not_stored() -> None:
    lines = [(b"Proxy-Authenticate", b"x"), (b"Proxy-Authentication-Info", b"x")]
    lines += [(b"Proxy-Authorization", b"x"), (b"ETag", b'"a"')]
    assert stored_names(*lines) == (b"etag",)


def test_5_2_2_4_headers_named_by_no_cache_are_not_stored() -> None:
    lines = ((b"Cache-Control", b'no-cache="a"'), (b"A", b"1"), (b"B", b"2"))
    assert stored_names(*lines) == (b"b",)


@pytest.mark.parametrize(
    "name", [b"Authorization", b"X-Forwarded-For", b"Cache-Control", b"Via", b"CDN-Loop", b"Vary"]
)
def test_9110_7_6_1_connection_cannot_drop_what_we_depend_on(name: bytes) -> None:
    headers = Headers(((b"Connection", name), (name, b"kept")))
    assert remove_hop_by_hop(headers).get(name) == b"kept"
