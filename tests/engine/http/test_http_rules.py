"""Property tests of the RFC modules with arbitrary bytes: no crashes, invariants and round trips."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from neuro.abi.records import CachePolicy, PlanAction, Response
from neuro.engine.cache import CacheRequest, EntryMalformed, EntryMeta
from neuro.engine.cache.reply import build_reply
from neuro.engine.dry_run import SERVING_ACTIONS
from neuro.engine.http.caching import response_directives, selecting_values
from neuro.engine.http.dates import format_date, parse_date_s
from neuro.engine.http.headers import Headers, is_token, split_list
from neuro.errors import InvalidHeaderError
from tests.engine.cache.decisions import (
    KEY,
    NOW_S,
    decide,
    decide_on_failure,
    evaluate,
    variant_suffix,
)
from tests.engine.http.caching_rules import (
    compute_freshness,
    is_loop,
    is_match,
    origin_request_fields,
    parse_delta_seconds,
    parse_vary,
    same_origin_uri,
)
from tests.engine.http.structured_values import parse_dictionary, parse_list
from tests.support import abi
from tests.support.abi import Hop
from tests.support.ranges import Span, parse_content_range, parse_range
from tests.support.site_settings import make_cache_policy

values = st.one_of(
    st.binary(max_size=40),
    st.sampled_from(
        [
            b"max-age=60", b"no-cache", b"no-store", b"private", b'no-cache="a"', b"s-maxage=9", b"public",
            b"must-revalidate", b"stale-if-error=60, max-age=1", b"stale-while-revalidate=60, max-age=1",
            b"only-if-cached", b"max-stale", b"min-fresh=1", b"0", b"5", b"*", b'"a"', b'W/"a"', b"bytes=0-1",
            b"bytes=-5", b"gzip, br;q=0.5", b"accept-encoding", b"a, b", b"Basic eA==", b"/y",
            format_date(NOW_S), format_date(NOW_S - 99), format_date(NOW_S + 99),
        ]
    ),
)  # fmt: skip
names = st.sampled_from(
    [
        b"Cache-Control", b"CDN-Cache-Control", b"Expires", b"Date", b"Age", b"ETag", b"Last-Modified", b"Vary",
        b"Set-Cookie", b"Authorization", b"Cookie", b"If-None-Match", b"If-Modified-Since", b"If-Match", b"Range",
        b"If-Range", b"Accept-Encoding", b"A", b"B", b"Connection", b"Content-Length", b"Content-Range", b"Pragma",
        b"Location", b"Via", b"CDN-Loop", b"X-Forwarded-For",
    ]
)  # fmt: skip
fields_of = st.lists(st.tuples(names, values), max_size=8).map(Headers)
requests = st.builds(
    CacheRequest,
    st.sampled_from([b"GET", b"GET", b"GET", b"HEAD", b"POST"]),
    st.just(KEY),
    fields_of,
    st.sampled_from([False, False, False, True]),
)
statuses = st.sampled_from([200, 200, 200, 204, 206, 301, 304, 404, 410, 500, 503, 599])
policies = st.builds(
    make_cache_policy,
    default_ttl_s=st.sampled_from([0, 60]),
    heuristic_percent=st.sampled_from([0, 10]),
    request_directives=st.booleans(),
    stale_when_disconnected_s=st.sampled_from([0, 60]),
)


@given(st.integers(0, 253_402_300_799))
def test_a_written_date_is_read_back(moment_s: int) -> None:
    assert parse_date_s(format_date(moment_s), NOW_S) == moment_s


@given(st.binary(max_size=60))
def test_arbitrary_bytes_never_break_the_parsers(data: bytes) -> None:
    headers = Headers(
        ((b"Cache-Control", data), (b"Vary", data), (b"Age", data), (b"Expires", data))
    )
    assert compute_freshness(headers, NOW_S).lifetime_s >= 0
    parse_date_s(data, NOW_S)
    parse_vary(headers)
    parse_content_range(data)
    same_origin_uri(b"http://h/x", data)
    is_loop(Headers(((b"Via", data), (b"CDN-Loop", data))), b"nc")
    parse_dictionary(data)
    parse_list(data)
    try:
        block = Headers.from_bytes(data)
    except InvalidHeaderError:
        return
    assert Headers.from_bytes(block.to_bytes()) == block


@given(st.binary(max_size=60))
def test_members_of_a_list_hold_no_outer_blanks_and_are_not_empty(data: bytes) -> None:
    members = split_list(data)
    assert all(member and member == member.strip(b" \t") for member in members)


@pytest.mark.slow
@given(
    st.dictionaries(
        st.sampled_from([b"max-age", b"s-maxage", b"min-fresh", b"stale-if-error"]),
        st.integers(0, 2**32 - 1),
    )
)
def test_directives_survive_formatting(members: dict[bytes, int]) -> None:
    text = b", ".join(b"%b=%d" % member for member in members.items())
    parsed = response_directives(Headers(((b"Cache-Control", text),)))
    assert dict(parsed.members) == members


@given(st.binary(max_size=30), st.sampled_from([b"no-store", b"private"]), st.binary(max_size=30))
def test_a_restriction_between_commas_is_never_lost(
    before: bytes, name: bytes, after: bytes
) -> None:
    # Unless a complete quoted string holds it, the directive must be seen, whatever surrounds it.
    text = before.replace(b'"', b"'") + b"," + name + b"," + after
    assert name in response_directives(Headers(((b"Cache-Control", text),)))


@given(st.integers(0, 10**30))
def test_delta_seconds_never_exceed_their_bound(number: int) -> None:
    assert parse_delta_seconds(b"%d" % number) == min(number, 2**32 - 1)


@given(st.binary(max_size=20), st.integers(1, 1000))
def test_a_span_lies_within_the_representation(ranges: bytes, total: int) -> None:
    span = parse_range(b"bytes=" + ranges, total)
    if isinstance(span, Span):
        assert span.length >= 1
        assert span.offset >= 0
        assert span.offset + span.length <= total
        assert parse_content_range(span.content_range(total)) == (span, total)


@pytest.mark.slow
@given(fields_of)
def test_equal_requests_always_choose_the_same_variant(request: Headers) -> None:
    chosen = (b"a", b"accept-encoding", b"b")
    assert is_match(chosen, selecting_values(chosen, request), Headers(iter(request)))


@given(st.lists(st.one_of(st.none(), st.binary(max_size=6)), min_size=2, max_size=2, unique=False),
       st.lists(st.one_of(st.none(), st.binary(max_size=6)), min_size=2, max_size=2, unique=False))  # fmt: skip
def test_variant_suffixes_are_injective(one: list[bytes | None], other: list[bytes | None]) -> None:
    pair = (b"a", b"b")
    same = variant_suffix(pair, tuple(one)) == variant_suffix(pair, tuple(other))
    assert same == (one == other)


@given(fields_of)
def test_the_origin_never_sees_two_hosts_or_a_clients_claim(request: Headers) -> None:
    result = origin_request_fields(request, Hop(b"nc", b"192.0.2.1", b"http", b"h"))
    for name, value in (
        (b"host", b"h"),
        (b"x-forwarded-for", b"192.0.2.1"),
        (b"x-forwarded-proto", b"http"),
    ):
        assert result.get_all(name) == [value]
    assert b"connection" not in result


@given(st.binary(max_size=80))
def test_arbitrary_meta_is_rejected_or_read(data: bytes) -> None:
    try:
        meta = EntryMeta.from_bytes(data)
    except EntryMalformed:
        return
    assert EntryMeta.from_bytes(meta.to_bytes()) == meta


def _must_not_be_stored(response: Headers) -> bool:
    """Naive, stricter reference for a few absolute rules. It handles only plain syntax."""
    if b"cdn-cache-control" in response:
        return False
    args = {
        value.strip() for line in response.get_all(b"cache-control") for value in line.split(b",")
    }
    return bool(args & {b"no-store", b"private"})


@given(requests, statuses, fields_of, requests, fields_of, policies, st.integers(0, 200))
@pytest.mark.slow
def test_any_sequence_of_decisions_keeps_the_absolute_rules(
    first: CacheRequest,
    status: int,
    response: Headers,
    second: CacheRequest,
    update: Headers,
    policy: CachePolicy,
    later_s: int,
) -> None:
    assert decide(first, None, 0, policy) not in SERVING_ACTIONS
    stored = evaluate(*response, request=first, status=status, policy=policy)
    if isinstance(stored, str):
        return
    assert not _must_not_be_stored(response)
    assert b"set-cookie" not in stored.fields
    now_s, action = NOW_S + later_s, decide(second, stored, later_s, policy)
    if action in SERVING_ACTIONS or decide_on_failure(stored, later_s, policy)[0]:
        assert stored.is_fresh(now_s) or stored.meta.may_serve_stale
    if action in SERVING_ACTIONS:
        assert second.method in (b"GET", b"HEAD")
        assert not stored.meta.must_validate
        ages = build_reply(second, stored, now_s).fields.get_all(b"age")
        assert ages == [b"%d" % stored.age_s(now_s)]
    elif action is PlanAction.REVALIDATE:
        old = abi.UpdatedResponse(status, stored.fields, b"", ())
        new = Response(304, update, None, now_s, now_s)
        entry = abi.evaluate_update(second.native.message, old, new, policy).entry
        assert Headers(entry.headers).get_all(b"etag") == stored.fields.get_all(b"etag")


def test_names_used_here_are_tokens() -> None:
    assert all(is_token(name) for name in (b"Cache-Control", b"CDN-Loop"))
