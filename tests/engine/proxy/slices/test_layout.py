"""The keys of slices, and the coalescing of ranges."""

from __future__ import annotations

from itertools import pairwise

import pytest
from hypothesis import given
from hypothesis import strategies as st

from neuro.engine.cache.key import primary_of
from neuro.native import KEY_BYTES_MAX, slice_key, slice_nonce
from tests.support.ranges import Unsatisfiable, parse_ranges


@given(st.binary(max_size=40), st.integers(0, 2**62), st.integers(0, 10**6), st.integers(0, 10**6))
def test_keys_of_slices_are_distinct_and_purges_find_them(
    path: bytes, nonce: int, one: int, other: int
) -> None:
    primary = b"http://a/" + path
    key = slice_key(primary, nonce, one)
    assert key is not None
    assert primary_of(key) == primary
    assert (key == slice_key(primary, nonce, other)) is (one == other)
    assert key != slice_key(primary, nonce + 1, one)


def test_slice_keys_keep_the_format_of_existing_cache_files() -> None:
    expected = b"vary:7:6::slice2:1210:http://a/x"
    assert slice_key(b"http://a/x", 7, 12) == expected
    assert slice_key(b"vary:3:1:a-10:http://a/x", 7, 12) == expected
    assert (slice_nonce(expected), slice_nonce(b"vary:3:1:a-10:http://a/x")) == (7, None)
    assert slice_key(b"a" * KEY_BYTES_MAX, 7, 0) is None


@given(
    st.lists(st.tuples(st.integers(0, 900), st.integers(0, 900)), min_size=1, max_size=20),
    st.integers(1, 800),
)
@pytest.mark.slow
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
