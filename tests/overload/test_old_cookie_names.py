"""Queue cookies that an older node issued must not make a request uncacheable."""

from __future__ import annotations

from neuro.http.headers import Headers
from neuro.http.proxying.forwarding_headers import Hop
from neuro.http.proxying.ignored_cookies import IgnoredCookies
from tests.http.caching_rules import origin_request_fields


def test_former_queue_cookies_are_ignored_and_not_forwarded() -> None:
    cookies = b"neurocache_line=1.2.3; neurocache_line_run=4"  # dialect: ok
    headers = Headers([(b"Cookie", cookies)])
    assert IgnoredCookies().covers_all(headers)
    assert b"cookie" not in origin_request_fields(headers, Hop(b"nc", b"192.0.2.1", b"http", b"h"))
