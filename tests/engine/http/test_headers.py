"""Headers: lookups, lists and strict parsing."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from neuro.abi import calls
from neuro.engine.http.caching import response_directives
from neuro.engine.http.headers import Headers, is_token, split_list
from neuro.errors import InvalidHeaderError
from tests.engine.http.caching_rules import (
    GROUP_BYTES_MAX,
    GROUPS_MAX,
    best_language,
    parse_groups,
)
from tests.support.ranges import Span, parse_content_range, parse_range

# Near-valid input. Purely random bytes would never get past the first grammar.
_PIECES = st.sampled_from(
    [
        *(b"max-age", b"no-store", b"=", b"60", b"+", b";", b",", b" ", b'"', b"\\", b"NeuroCache"),
        *(b"sha-256", b":", b"AAAA", b"bytes", b"-", b"/", b"*", b"q", b"0.5", b"en", b"(", b")"),
    ]
)
VALUES = st.lists(st.one_of(_PIECES, st.binary(max_size=3)), max_size=12).map(b"".join)


def test_lookups_ignore_case_and_keep_order_and_spelling() -> None:
    headers = Headers(((b"A", b"1"), (b"b", b"2"), (b"a", b"3")))
    assert b"B" in headers
    assert headers.get(b"a") == b"1"
    assert headers.get_all(b"A") == [b"1", b"3"]
    assert headers.get_single(b"a") is None
    assert headers.get_single(b"B") == b"2"
    assert headers.combined(b"a") == b"1, 3"
    assert headers.combined(b"x") is None
    assert headers.names() == (b"a", b"b", b"a")
    assert next(iter(headers)) == (b"A", b"1")


def test_edits_give_new_headers_and_leave_the_old_ones() -> None:
    headers = Headers(((b"A", b"1"), (b"B", b"2"), (b"a", b"3")))
    assert headers.without(b"a") == Headers(((b"B", b"2"),))
    assert headers.replace(b"a", b"9") == Headers(((b"a", b"9"), (b"B", b"2")))
    assert headers.replace(b"C", b"9").get(b"c") == b"9"
    assert len(headers) == 3


def test_a_block_survives_a_round_trip() -> None:
    block = b"A: 1\r\nB: \r\nA: x, \xff\r\n"
    assert Headers.from_bytes(block).to_bytes() == block


@pytest.mark.parametrize(
    "block",
    [
        b"A: 1", b"A: 1\n", b"A : 1\r\n", b": 1\r\n", b"A: 1\r\n b\r\n", b"A: a\nb\r\n",
        b"A: a\x00\r\n", b"A: a\rb\r\n", b"\r\n", b"A\r\n", b"A: \x7f\r\n",
    ],
)  # fmt: skip
def test_malformed_blocks_are_rejected(block: bytes) -> None:
    with pytest.raises(InvalidHeaderError):
        Headers.from_bytes(block)


@pytest.mark.parametrize(
    ("value", "expected"),
    [
        (b"", []),
        (b" , ,a ,\tb,", [b"a", b"b"]),
        (b'a="x,y", b', [b'a="x,y"', b"b"]),
        (b'a="x\\",y", b', [b'a="x\\",y"', b"b"]),
        (b'"open, b', [b'"open, b']),
        (b'"open\\', [b'"open\\']),
    ],
)
def test_lists_split_at_commas_outside_quotes(value: bytes, expected: list[bytes]) -> None:
    assert split_list(value) == expected


def test_tokens() -> None:
    assert is_token(b"a-b!")
    assert not is_token(b"")
    assert not is_token(b"a b")


# -- Arbitrary header values are either parsed or treated as absent, and never raise.


@given(VALUES)
@pytest.mark.slow
def test_surrogate_control_gives_known_directives_or_nothing(value: bytes) -> None:
    directives = response_directives(Headers([(b"Surrogate-Control", value)]))
    names = {name for name, _ in directives.members}
    assert names <= {b"no-store", b"max-age", b"stale-while-revalidate", b"stale-if-error"}
    assert bool(names) == bool(directives.source)


@given(st.lists(VALUES, max_size=3))
@pytest.mark.slow
def test_cache_groups_stay_within_their_limits(values: list[bytes]) -> None:
    groups = parse_groups(Headers((b"Cache-Groups", value) for value in values))
    assert len(groups) <= GROUPS_MAX
    assert len(set(groups)) == len(groups)
    assert all(len(cluster) <= GROUP_BYTES_MAX for cluster in groups)


@given(VALUES, st.sampled_from([200, 206]))
@pytest.mark.slow
def test_a_digest_header_is_read_or_skipped(value: bytes, status: int) -> None:
    lines = [(b"Content-Digest", value), (b"Repr-Digest", value)]
    found = calls.find_digest(status, lines)
    assert found is None or found[0] in ("sha-256", "sha-512")


@given(VALUES)
@pytest.mark.slow
def test_content_range_is_a_span_within_its_total(value: bytes) -> None:
    parsed = parse_content_range(b"bytes " + value)
    if parsed is not None:
        span, total = parsed
        assert span.length > 0
        assert total is None or span.end <= total


@pytest.mark.slow
@given(VALUES, st.integers(min_value=0, max_value=100))
def test_a_range_lies_within_the_representation(value: bytes, total: int) -> None:
    span = parse_range(b"bytes=" + value, total)
    if isinstance(span, Span):
        assert 0 <= span.offset < span.end <= total


@given(VALUES)
def test_the_best_language_is_one_of_the_header(value: bytes) -> None:
    language = best_language(Headers([(b"Accept-Language", value)]))
    assert language is None or language in value.lower()
