"""Memoized caching rules depend only on the headers in their memoization key.

Each rule is evaluated twice: memoized with those headers, and unmemoized with all headers.
"""

from __future__ import annotations

from typing import Any

from hypothesis import given
from hypothesis import strategies as st

from neuro.cache.cookie_sharing_rules import RULE_FIELD
from neuro.http.caching import cache_control, freshness, storability
from neuro.http.caching.cache_control import DEFAULT_TARGETS, spoken_fields
from neuro.http.headers import Headers

VALUES = {
    b"Cache-Control": (
        *(b"max-age=60", b"no-store", b"private", b'private="x"', b"public", b"s-maxage=5"),
        *(b'no-cache="set-cookie"', b"must-understand, no-store", b"max-age=60, max-age=5", b'"'),
    ),
    b"CDN-Cache-Control": (b"max-age=9", b"no-store", b"", b"((", b"stale-if-error=7"),
    b"Surrogate-Control": (b"max-age=8+2", b"no-store", b"content=x"),
    RULE_FIELD: (b"max-age=1", b"public, s-maxage=2"),
    b"Vary": (b"*", b"Accept", b"a, b"),
    b"Set-Cookie": (b"a=b",),
    b"Expires": (b"0", b"Sun, 06 Nov 1994 08:49:37 GMT"),
    b"Pragma": (b"no-cache",),
    b"Age": (b"5",),
    b"Date": (b"Sun, 06 Nov 1994 08:49:37 GMT",),
    b"Last-Modified": (b"Sun, 06 Nov 1994 08:49:37 GMT",),
    b"Content-Type": (b"text/css",),
}
LINES = [(name, value) for name, values in VALUES.items() for value in values]
RESPONSES = st.lists(st.sampled_from(LINES), max_size=6).map(Headers)
TARGETS = st.sampled_from([DEFAULT_TARGETS, (RULE_FIELD, *DEFAULT_TARGETS), ()])


def unmemoized(function: Any) -> Any:
    """Return the function that an `lru_cache` wraps."""
    return function.__wrapped__


@given(RESPONSES, TARGETS, st.booleans())
def test_memoized_directives_match_unmemoized(
    response: Headers, targets: tuple[bytes, ...], forbids_stale: bool
) -> None:
    spoken = spoken_fields(response, targets)
    for rule, *more in (
        (cache_control._find_directives,),
        (freshness._read_directives, forbids_stale),
        (storability._listed_names,),
        (storability._is_for_authorized,),
    ):
        assert rule(spoken, targets, *more) == unmemoized(rule)(response, targets, *more)


@given(
    RESPONSES,
    TARGETS,
    st.sampled_from([200, 206, 302, 304, 400, 404, 429, 500, 599]),
    st.tuples(*[st.booleans()] * 5),
)
def test_memoized_storability_matches_unmemoized(
    response: Headers, targets: tuple[bytes, ...], status: int, choices: tuple[bool, ...]
) -> None:
    is_authorized, *allowed = choices
    request = Headers([(b"Authorization", b"x")] if is_authorized else [])
    names = ("allow_set_cookie", "request_no_store", "allow_bad_request", "allow_part")
    result = storability.evaluate_storability(
        b"GET",
        request,
        status,
        response,
        targets=targets,
        **dict(zip(names, allowed, strict=True)),
    )
    marks = response.names()
    expected = unmemoized(storability._evaluate)(
        b"GET", is_authorized, status, response, marks, targets, *allowed
    )
    assert result == expected
