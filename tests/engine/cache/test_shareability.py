"""Unit tests of which clients may share a stored response."""

from __future__ import annotations

import pytest

from neuro.engine.cache.http_messages import ANY_COOKIE
from neuro.engine.http.caching import RULE_FIELD
from tests.engine.cache.decisions import store
from tests.support.site_settings import make_cache_policy

POLICY = make_cache_policy(default_ttl_s=60, targets=(RULE_FIELD, *make_cache_policy().targets))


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
    assert bool(store(*lines, policy=POLICY).flags & ANY_COOKIE) is is_for_all
