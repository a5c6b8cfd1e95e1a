"""Slices and spans against naive references: each byte once, in order, with no key collisions."""

from __future__ import annotations

from itertools import pairwise

import pytest
from hypothesis import given
from hypothesis import strategies as st

from neuro.cache import (
    CacheRequest,
    Fetch,
    OriginResponse,
    SharedCachePolicy,
    StoredResponse,
    plan_request,
)
from neuro.cache.entry_meta import EntryMeta
from neuro.cache.key import primary_of
from neuro.cache.slices.slice_layout import (
    SliceCheck,
    UnsliceableKeys,
    check_slice,
    first_number,
    pieces_of,
    read_first_slices,
    slice_fields,
    slice_key,
    slice_plan,
    slice_span,
    wanted_number,
)
from neuro.http.content.ranges import Span, Unsatisfiable, make_frame, parse_ranges
from neuro.http.headers import Headers
from neuro.native import KEY_BYTES_MAX, slice_nonce

NOW_S = 1_800_000_000
SIZES = st.integers(1, 50)
TOTALS = st.integers(1, 400)


def manifest(
    total: int,
    slice_bytes: int,
    *,
    nonce: int = 7,
    key: bytes = b"http://a/x",
    etag: bytes = b'"a"',
) -> StoredResponse:
    meta = EntryMeta(
        complete_length=total, slice_bytes=slice_bytes, slice_nonce=nonce, tags=(b"t",)
    )
    headers = Headers(((b"ETag", etag),))
    return StoredResponse(key, 200, headers, 0, NOW_S, NOW_S + 60, 0, 0, 1, meta)


def request(value: bytes | None = None) -> CacheRequest:
    lines = () if value is None else ((b"Range", value),)
    return CacheRequest(b"GET", b"http://a/x", Headers(lines))


@given(SIZES, st.integers(0, 400), st.integers(0, 400))
def test_pieces_make_up_their_span_in_order(size: int, offset: int, length: int) -> None:
    at = offset
    for piece in pieces_of(Span(offset, length), size):
        assert piece.number * size + piece.offset == at
        assert 0 < piece.length <= size - piece.offset
        at += piece.length
    assert at == offset + length


@given(SIZES, TOTALS)
def test_slices_cover_a_representation_without_gap_or_overlap(size: int, total: int) -> None:
    at = 0
    for number in range((total + size - 1) // size):
        span = slice_span(number, size, total)
        assert (span.offset, 0 < span.length <= size) == (at, True)
        at = span.end
    assert at == total


@given(
    st.binary(max_size=40).filter(lambda key: not key.startswith(b"vary:")),
    st.integers(0, 2**62),
    st.integers(0, 10**6),
    st.integers(0, 10**6),
)
def test_keys_of_slices_are_distinct_and_purges_find_them(
    rest: bytes, nonce: int, one: int, other: int
) -> None:
    stored = manifest(10**9, 100, nonce=nonce, key=b"http://a/" + rest)
    key = slice_key(stored, one)
    assert key is not None
    assert primary_of(key) == stored.key
    assert (key == slice_key(stored, other)) is (one == other)
    assert key != slice_key(manifest(10**9, 100, nonce=nonce + 1, key=stored.key), one)


def test_slice_keys_keep_the_format_of_existing_cache_files() -> None:
    expected = b"vary:7:6::slice2:1210:http://a/x"
    assert slice_key(manifest(10**9, 100), 12) == expected
    assert slice_key(manifest(10**9, 100, key=b"vary:3:1:a-10:http://a/x"), 12) == expected
    assert (slice_nonce(expected), slice_nonce(b"vary:3:1:a-10:http://a/x")) == (7, None)
    assert slice_key(manifest(10**9, 100, key=b"a" * KEY_BYTES_MAX), 0) is None


@given(SIZES, TOTALS, st.integers(0, 20))
def test_a_slice_is_stored_as_long_as_it_is(size: int, total: int, number: int) -> None:
    if number * size >= total:
        return
    plan = slice_plan(manifest(total, size), number)
    assert plan is not None
    assert plan.body_length == slice_span(number, size, total).length
    assert plan.meta.tags == (b"t",)


@given(SIZES, TOTALS, st.integers(0, 400), st.integers(0, 400))
def test_first_requested_slice_holds_the_first_wanted_byte(
    size: int, total: int, one: int, other: int
) -> None:
    first, last = sorted((one, other))
    client_request = request(b"bytes=%d-%d" % (first, last))
    assert first_number(client_request, size) == first // size
    assert first_number(request(b"bytes=-%d" % first), size) is None
    if first < total:
        assert wanted_number(client_request, manifest(total, size), NOW_S) == first // size


@pytest.mark.parametrize(
    ("requested", "wanted"),
    [
        (b"bytes=250-", b"bytes=200-"),
        (b"bytes=0-9223372036854775807", b"bytes=0-"),
        (b"bytes=250-260", b"bytes=200-299"),
        (b"bytes=250-999", b"bytes=200-299"),
        (b"bytes=-5", b"bytes=-5"),
    ],
)
def test_open_ended_range_stays_open_ended(requested: bytes, wanted: bytes) -> None:
    plan = plan_request(request(requested), None, NOW_S, SharedCachePolicy(slice_bytes=100))
    assert isinstance(plan, Fetch)
    assert plan.fields.get_all(b"range") == [wanted]


@given(SIZES, st.integers(0, 20), st.integers(1, 400), TOTALS)
def test_only_whole_slices_begin_a_file(size: int, number: int, length: int, total: int) -> None:
    span = Span(number * size, length)
    lines = [(b"Content-Range", span.content_range(total)), (b"ETag", b'"a"')]
    response = OriginResponse(206, Headers(lines), length)
    came = read_first_slices(response, number, NOW_S, SharedCachePolicy(slice_bytes=size))
    ends_well = span.end == total or (span.end < total and span.end % size == 0)
    assert (came is not None) is ends_well
    if came is not None:
        assert (came.first, came.last, came.total) == (number, (span.end - 1) // size, total)


@given(
    SIZES,
    TOTALS,
    st.sampled_from([b'"a"', b'"b"', b'W/"a"', None]),
    st.sampled_from([200, 206, 206, 206, 404, 416, 500]),
    st.integers(0, 60),
    st.integers(0, 60),
    TOTALS,
)
def test_only_the_same_bytes_of_the_same_version_are_a_slice(
    size: int,
    total: int,
    etag: bytes | None,
    status: int,
    offset: int,
    length: int,
    told_total: int,
) -> None:
    wanted = slice_span(0, size, total)
    told = Span(offset, max(1, length))
    lines = [(b"Content-Range", told.content_range(told_total))]
    lines += [] if etag is None else [(b"ETag", etag)]
    response = OriginResponse(status, Headers(lines), told.length)
    result = check_slice(manifest(total, size), wanted, response, NOW_S)
    is_right = (status, etag, told, told_total) == (206, b'"a"', wanted, total)
    assert (result is SliceCheck.IS_SLICE) is is_right
    if status == 500:
        assert result is SliceCheck.FAILED


def test_slice_request_pins_the_version() -> None:
    client = Headers(((b"Range", b"bytes=1-2"), (b"If-None-Match", b'"z"'), (b"Accept", b"*/*")))
    requested = slice_fields(client, manifest(1_000, 100), Span(100, 100), NOW_S)
    assert requested.get_all(b"range") == [b"bytes=100-199"]
    assert requested.get_all(b"if-range") == [b'"a"']
    assert b"if-none-match" not in requested
    assert requested.get(b"accept") == b"*/*"


@given(
    st.lists(st.tuples(st.integers(0, 900), st.integers(0, 900)), min_size=1, max_size=20),
    st.integers(1, 800),
)
def test_joined_ranges_hold_what_was_requested_once(
    pairs: list[tuple[int, int]], total: int
) -> None:
    requested = [tuple(sorted(pair)) for pair in pairs]
    value = b"bytes=" + b",".join(b"%d-%d" % (first, last) for first, last in requested)
    spans = parse_ranges(value, total)
    wanted = {at for first, last in requested for at in range(first, min(last + 1, total))}
    if not wanted:
        assert isinstance(spans, Unsatisfiable)
        return
    assert isinstance(spans, tuple)
    sent = [at for span in spans for at in range(span.offset, span.end)]
    assert len(sent) == len(set(sent))
    assert wanted <= set(sent) <= set(range(total))
    ends = sorted((span.offset, span.end) for span in spans)
    assert all(later[0] - earlier[1] > 80 for earlier, later in pairwise(ends))


@given(st.lists(st.tuples(st.binary(max_size=30), st.integers(0, 99)), min_size=1, max_size=8))
def test_a_frame_is_as_long_as_it_says(parts: list[tuple[bytes, int]]) -> None:
    frame = make_frame(parts, b"text/plain", b"boundary")
    body = b"".join(
        head + b"x" * length for head, (_, length) in zip(frame.heads, parts, strict=True)
    )
    assert len(body + frame.tail) == frame.length
    assert body.startswith(b"--boundary\r\n")
    assert frame.tail.endswith(b"\r\n--boundary--\r\n")


def test_slice_rejections_are_bounded_and_expire() -> None:
    rejections = UnsliceableKeys(keys_max=2, ttl_ms=10)
    for number in range(3):
        rejections.add(b"%d" % number, number)
    assert [rejections.holds(b"%d" % number, 5) for number in range(3)] == [False, True, True]
    assert not rejections.holds(b"1", 11)
    assert rejections.holds(b"2", 11)
