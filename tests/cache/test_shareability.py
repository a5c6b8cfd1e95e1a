"""Unit tests of which clients may share a stored response."""

from __future__ import annotations

from dataclasses import replace

import pytest

from neuro.cache import (
    CacheRequest,
    OriginResponse,
    SharedCachePolicy,
    StoredResponse,
    StorePlan,
    StreamOnly,
    plan_request,
    plan_response,
)
from neuro.cache.cookie_sharing_rules import RULE_FIELD
from neuro.cache.http_messages import ANY_COOKIE
from neuro.http.headers import Headers

NOW_S = 1_700_000_000
KEY = b"http://h/x"
POLICY = SharedCachePolicy(default_ttl_s=60, targets=(RULE_FIELD, *SharedCachePolicy().targets))
BOB = CacheRequest(b"GET", KEY, Headers([(b"Cookie", b"session=1")]), has_own_cookie=True)
ALL = CacheRequest(b"GET", KEY, Headers())


def store(*lines: tuple[bytes, bytes], request: CacheRequest = ALL) -> StoredResponse:
    plan = plan_request(request, None, NOW_S, POLICY)
    response = OriginResponse(200, Headers(lines), 10)
    stored = plan_response(request, response, plan, NOW_S, NOW_S, POLICY)  # type: ignore[arg-type]
    assert isinstance(stored, StorePlan)
    return stored.as_stored()


@pytest.mark.parametrize(
    ("lines", "is_for_all"),
    [
        ((), False),
        (((b"Content-Type", b"text/html"),), False),
        (((b"Cache-Control", b"public"),), False),
        (((RULE_FIELD, b"max-age=60"),), False),
        (((RULE_FIELD, b"max-age=60"), (b"Cache-Control", b"max-age=5")), False),
        (((RULE_FIELD, b"max-age=60, any-cookie"),), True),
        (((b"Cache-Control", b"max-age=5"),), True),
        (((b"Cache-Control", b"no-cache"), (b"ETag", b'"1"')), False),
        (((b"Cache-Control", b"max-age=0"), (b"ETag", b'"1"')), False),
        (((b"Expires", b"0"), (b"ETag", b'"1"')), False),
        (((b"Cache-Control", b"max-age=0, stale-while-revalidate=9"),), False),
        (((b"Vary", b"Cookie"),), False),
        (((b"Content-Type", b"text/css, text/html"),), False),
        (((b"Content-Type", b"image/png"), (b"Content-Type", b"text/html")), False),
        (((b"Content-Type", b"IMAGE/svg+xml"),), True),
        (((b"Content-Type", b"text/css;charset=utf-8"),), True),
    ],
)
def test_shareability_of_a_response_stored_for_an_anonymous_request(
    lines: tuple[tuple[bytes, bytes], ...], is_for_all: bool
) -> None:
    assert bool(store(*lines).flags & ANY_COOKIE) is is_for_all


@pytest.mark.parametrize("request_", [BOB, ALL], ids=["bob", "all"])
def test_private_head_response_does_not_invalidate_the_shared_response(
    request_: CacheRequest,
) -> None:
    stored = store((b"Cache-Control", b"max-age=5"))
    head = replace(request_, method=b"HEAD")
    later_s = NOW_S + 10
    plan = plan_request(head, stored, later_s, POLICY, is_uncacheable=True)
    response = OriginResponse(200, Headers([(b"Content-Length", b"99")]), 99)
    result = plan_response(head, response, plan, later_s, later_s, POLICY)  # type: ignore[arg-type]
    assert isinstance(result, StreamOnly)
    assert result.delete == (() if request_ is BOB else (KEY,))
