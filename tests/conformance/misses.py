"""Why each test of the suite that does not pass does not: one reason a test, for people.

Owns the reasons. A test compares this list with a run both ways: nothing may fail without a reason,
no reason may outlive its failure.
"""

from __future__ import annotations

from typing import Final

_CUT = (
    "cannot be passed: the origin closes the connection without an answer, and the test wants the "
    "answer to carry a count that only this origin could have written. A retry is closed in the same "
    "way, and a closed client connection fails too: none of the caches whose results the suite "
    "publishes passes. Here the client gets 504, as RFC 9111 section 5.2.2.2 asks"
)
_PART = (
    "the test's own 206 announces six bytes (`Content-Range: bytes 4-9/10`) and has five; a part at "
    "odds with itself is not stored (RFC 9110 section 14.4). Well-formed parts are stored and reused: "
    "`tests/slices/test_parts.py`"
)
_COOKIE = (
    "a response with `Set-Cookie` is shared with nobody unless the operator says so "
    "(decision 0011): one user's session would become everybody's"
)

_AGE = (
    "this edition wants a malformed or repeated `Age` to make the response stale; RFC 9111 section "
    "5.1 says to use the first member and to ignore what is invalid, and so does the suite since"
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
        "the stored response has no `Last-Modified` and a `Date` later than `If-Modified-Since`, so "
        "RFC 9111 section 4.3.2 gives no ground for a 304: the client's copy is older"
    ),
}
"""Missed under every profile."""

CAREFUL: Final = ALWAYS | {
    "headers-store-Set-Cookie": _COOKIE,
    "304-etag-update-response-Set-Cookie": _COOKIE,
    "other-set-cookie": _COOKIE,
    "headers-store-Content-Length": (
        "the origin sends more bytes than it announces; the client gets the announced ones, and "
        "nothing is stored: two readers of that connection would not agree (decision 0050)"
    ),
    "304-etag-update-response-Content-Length": (
        "as `headers-store-Content-Length`: what is to be updated was not stored"
    ),
    "304-etag-update-response-ETag": (
        "the 304 names another strong validator than the stored one: RFC 9111 section 4.3.4 forbids "
        "to update from it, so the stored response stays stale"
    ),
    "status-400-fresh": (
        "a 400 may blame fields of one request that are not in the key; stored, it would shut out "
        "everybody (cache-poisoned denial of service)"
    ),
    "status-400-stale": "counted only where `status-400-fresh` passes",
    "partial-store-partial-complete": (
        "the test's part has no validator, so nothing may be joined with it (RFC 9110 section "
        "15.3.7.3) and the whole is fetched. With a strong validator the rest alone is"
    ),
}
"""Missed under the default profile."""

MISSES: Final = {"strict": CAREFUL, "permissive": ALWAYS}
