"""Forwarding headers and Cache-Status, as seen by the origin and the client."""

from __future__ import annotations

import pytest

from neuro.engine.http.headers import Headers
from neuro.engine.http.proxying import is_client_claim
from tests.engine.http.caching_rules import (
    client_response_fields,
    is_loop,
    origin_request_fields,
    rewrite_locations,
    with_date,
)
from tests.support.abi import Hop

HOPS_MAX = 64
HOP = Hop(b"nc-1", b"192.0.2.7", b"https", b"example.org:8443")
SHOP = b"https://shop.example"


def test_client_claims_are_removed_or_overwritten() -> None:
    request = Headers(
        (
            (b"Host", b"evil"),
            (b"X-Forwarded-For", b"127.0.0.1"),
            (b"X_Forwarded_Host", b"evil"),
            (b"X-Forwarded-Proto", b"http"),
            (b"Forwarded", b"for=127.0.0.1"),
            (b"X-Original-URL", b"/admin"),
            (b"X-Rewrite-URL", b"/admin"),
            (b"X-HTTP-Method-Override", b"DELETE"),
            (b"Accept", b"*/*"),
        )
    )
    assert origin_request_fields(request, HOP) == Headers(
        (
            (b"Host", b"example.org:8443"),
            (b"Accept", b"*/*"),
            (b"CDN-Loop", b"nc-1"),
            (b"X-Forwarded-For", b"192.0.2.7"),
            (b"X-Forwarded-Host", b"example.org:8443"),
            (b"X-Forwarded-Proto", b"https"),
        )
    )


def test_connection_cannot_remove_what_this_proxy_writes_or_needs() -> None:
    names = b"X-Forwarded-For, Authorization, CDN-Loop, Via, X"
    request = Headers(((b"Connection", names), (b"Authorization", b"a"), (b"X", b"1")))
    result = origin_request_fields(request, HOP)
    assert result.get(b"authorization") == b"a"
    assert result.get(b"x-forwarded-for") == b"192.0.2.7"
    assert b"x" not in result
    assert b"connection" not in result


def test_chains_of_via_and_cdn_loop_grow_at_the_end() -> None:
    request = Headers(((b"Via", b"1.0 a"), (b"CDN-Loop", b"b; x=1"), (b"Via", b"1.1 c")))
    result = origin_request_fields(request, HOP)
    assert result.get_all(b"via") == []
    uncached = origin_request_fields(request, HOP._replace(is_uncached=True))
    assert uncached.get_all(b"via") == [b"1.0 a", b"1.1 c"]
    assert result.get_all(b"cdn-loop") == [b"b; x=1, nc-1"]


@pytest.mark.parametrize(
    ("name", "value", "expected"),
    [
        (b"CDN-Loop", b"nc-1", True),
        (b"CDN-Loop", b'a; b="x", NC-1 ; c', True),
        (b"CDN-Loop", b'a; b="x, nc-1"', False),
        (b"CDN-Loop", b"nc-10", False),
        (b"Via", b"HTTP/1.1 nc-1 (comment)", False),
        (b"CDN-Loop", b", ".join([b"other"] * HOPS_MAX), False),
        (b"CDN-Loop", b", ".join([b"other"] * (HOPS_MAX + 1)), True),
        (b"Via", b", ".join([b"1.1 other"] * (HOPS_MAX + 1)), False),
    ],
)
def test_a_loop_is_recognised(name: bytes, value: bytes, expected: bool) -> None:
    pass_count = 4 if b"nc-1" in value.lower() else 1
    assert is_loop(Headers(((name, value),) * pass_count), b"nc-1") is expected


def test_request_is_a_loop_after_four_passes() -> None:
    request = Headers()
    for _ in range(4):
        assert not is_loop(request, b"nc-1")
        request = origin_request_fields(request, HOP)
    assert is_loop(request, b"nc-1")


def test_the_origins_host_may_differ_from_the_clients() -> None:
    hop = Hop(b"nc-1", b"192.0.2.7", b"http", b"a", origin_host=b"b:9000")
    result = origin_request_fields(Headers(), hop)
    assert (result.get(b"host"), result.get(b"x-forwarded-host")) == (b"b:9000", b"a")


def test_a_response_gets_via_and_a_date() -> None:
    result = with_date(client_response_fields(Headers(((b"Via", b"1.1 o"),))), 0)
    assert result.get(b"via") == b"1.1 o, 1.1 neurocache"
    assert result.get(b"date") == b"Thu, 01 Jan 1970 00:00:00 GMT"


def test_ordinary_headers_are_no_claims() -> None:
    assert not any(is_client_claim(name) for name in (b"Accept", b"X-Requested-With", b"Cookie"))


# -- Redirect headers point to the public host, never to the origin.


@pytest.mark.parametrize(
    ("origin", "name", "value", "expected"),
    [
        ("http://127.0.0.1:9000", "Location", "http://127.0.0.1:9000/a?b#c", "https://shop.example/a?b#c"),
        ("http://127.0.0.1:9000", "location", "HTTP://127.0.0.1:9000", "https://shop.example"),
        ("http://127.0.0.1:9000", "Location", "//127.0.0.1:9000/a", "//shop.example/a"),
        ("http://127.0.0.1:9000", "Content-Location", "http://127.0.0.1:9000/a", "https://shop.example/a"),
        ("http://127.0.0.1:9000", "Refresh", "5; url=http://127.0.0.1:9000/a", "5; url=https://shop.example/a"),
        ("http://127.0.0.1:9000", "Refresh", '0;URL="http://127.0.0.1:9000/"', '0;URL="https://shop.example/"'),
        ("http://[::1]:9000", "Location", "http://[::1]:9000/a", "https://shop.example/a"),
        ("https://app.example", "Location", "https://APP.example.:443/a", "https://shop.example/a"),
        # The origin received the client's host and appends its own port.
        ("http://127.0.0.1:9000", "Location", "http://shop.example:9000/dir/", "https://shop.example/dir/"),
        # The origin's own host name.
        ("http://127.0.0.1", "Location", "http://own.example/a", "https://shop.example/a"),
        # Any other location is unchanged, especially the same host with the other scheme.
        ("http://app.example", "Location", "https://app.example/a", None),
        ("http://127.0.0.1", "Location", "http://shop.example/a", None),
        ("http://127.0.0.1:9000", "Location", "http://127.0.0.1:9001/a", None),
        ("http://127.0.0.1:9000", "Location", "http://127.0.0.1:9000.evil.example/", None),
        ("http://127.0.0.1:9000", "Location", "http://127.0.0.1:9000@evil.example/", None),
        ("http://127.0.0.1:9000", "Location", "/a?to=http://127.0.0.1:9000/", None),
        ("http://127.0.0.1:9000", "Refresh", "5", None),
        ("http://127.0.0.1:9000", "Link", "<http://127.0.0.1:9000/>", None),
        ("a peer", "Location", "http://127.0.0.1:9000/", None),
    ],
)  # fmt: skip
def test_only_what_names_the_origin_is_changed(
    origin: str, name: str, value: str, expected: str | None
) -> None:
    headers = Headers(((b"Server", b"x"), (name.encode(), value.encode())))
    result = rewrite_locations(headers, origin, "own.example", SHOP)
    assert list(result) == [(b"Server", b"x"), (name.encode(), (expected or value).encode())]
