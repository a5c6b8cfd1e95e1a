"""Known failures of http-cache-tests, each with its reason.

A test compares this list with a run in both directions: every failure needs a reason, and every
reason needs a failure.
"""

from __future__ import annotations

from typing import Final

_CUT = (
    "Cannot be passed. The origin closes the connection without responding, but the test "
    "expects a counter in the response that only the origin can set. A retry is closed in the"
    " same way, and closing the client connection also fails the test. No cache in the "
    "suite's published results passes. NeuroCache returns 504, as RFC 9111 section 5.2.2.2 "
    "specifies."
)
_PART = (
    "The test's 206 response declares 6 bytes (`Content-Range: bytes 4-9/10`) but contains 5."
    " Inconsistent partial responses are not stored (RFC 9110 section 14.4). Well-formed ones"
    " are stored and reused; see `tests/engine/proxy/slices/test_partial_content.py`."
)
_COOKIE = (
    "Responses with `Set-Cookie` are not shared unless the operator enables it (decision "
    "0011), because one user's session would leak to other users."
)

_AGE = (
    "This version of the suite expects a malformed or repeated `Age` to make the response "
    "stale. RFC 9111 section 5.1 says to use the first member and ignore invalid values, and "
    "later versions of the suite agree."
)

ALWAYS: Final = {
    "age-parse-nonnumeric": _AGE,
    "age-parse-negative": _AGE,
    "age-parse-float": _AGE,
    "age-parse-prefix-twoline": _AGE,
    "age-parse-dup-0": _AGE,
    "age-parse-dup-0-twoline": _AGE,
    "age-parse-dup-old": _AGE,
    "age-parse-parameter": _AGE,
    "age-parse-numeric-parameter": _AGE,
    "stale-close-must-revalidate": _CUT,
    "stale-close-proxy-revalidate": _CUT,
    "stale-close-no-cache": _CUT,
    "stale-close-s-maxage=2": _CUT,
    "partial-store-partial-reuse-partial": _PART,
    "partial-store-partial-reuse-partial-byterange": _PART,
    "partial-store-partial-reuse-partial-absent": _PART,
    "partial-store-partial-reuse-partial-suffix": _PART,
    "conditional-lm-fresh-no-lm": (
        "The stored response has no `Last-Modified`, and its `Date` is later than "
        "`If-Modified-Since`. The client's copy is older, so RFC 9111 section 4.3.2 does not "
        "justify a 304."
    ),
}
"""Failures under every profile."""

CAREFUL: Final = ALWAYS | {
    "headers-store-Set-Cookie": _COOKIE,
    "304-etag-update-response-Set-Cookie": _COOKIE,
    "other-set-cookie": _COOKIE,
    "headers-store-Content-Length": (
        "The origin sends more bytes than it declares. The client receives the declared bytes and"
        " nothing is stored, because two parsers could disagree about the framing (decision "
        "0050)."
    ),
    "304-etag-update-response-Content-Length": (
        "The response to update was not stored; see `headers-store-Content-Length`."
    ),
    "304-etag-update-response-ETag": (
        "The 304 has a different strong validator than the stored response. RFC 9111 section "
        "4.3.4 forbids the update, so the stored response stays stale."
    ),
    "status-400-fresh": (
        "A 400 can be caused by request headers that are not part of the cache key. Storing it "
        "would lock out all clients (cache-poisoned denial of service)."
    ),
    "status-400-stale": "Only counts if `status-400-fresh` passes.",
    "partial-store-partial-complete": (
        "The test's partial response has no validator, so it cannot be combined with other ranges"
        " (RFC 9110 section 15.3.7.3), and the complete object is fetched. With a strong "
        "validator, only the missing range is fetched."
    ),
}
"""Failures under the default profile."""

MISSES: Final = {"strict": CAREFUL, "permissive": ALWAYS}
