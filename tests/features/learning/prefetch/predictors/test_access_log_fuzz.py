"""Fuzz test: parsing any file as an access log terminates and yields only valid requests."""

from __future__ import annotations

import gzip
import io

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from neuro.features.learning.sessions.access_log_parser import (
    TIME_MAX_S,
    URL_LENGTH_MAX,
    AccessLogReader,
)

GOOD = b'::1 - - [10/Oct/2000:13:55:36 -0700] "GET /a HTTP/1.1" 200 5 "-" "x"'
JSON = b'{"ts":971211336.5,"client":"::1","method":"GET","target":"/a","status":200,"bytes":5}'


@st.composite
def damaged(draw: st.DrawFn) -> bytes:
    """Draw a valid line with a few bytes replaced, removed or repeated."""
    line = bytearray(draw(st.sampled_from([GOOD, JSON])))
    for _ in range(draw(st.integers(0, 4))):
        at = draw(st.integers(0, len(line) - 1))
        line[at : at + draw(st.integers(0, 3))] = draw(
            st.one_of(
                st.binary(max_size=3), st.sampled_from([b"1e999", b"null", b"[]", b"{}", b"-"])
            )
        )
    return bytes(line)


@settings(max_examples=200, deadline=None)
@given(st.lists(st.one_of(damaged(), st.binary(max_size=40)), max_size=5), st.booleans())
@example([b'{"ts":1,"method":"GET","target":"/","status":NaN}'], False)
@example([b'{"ts":1,"method":"GET","target":"/","status":Infinity}'], False)
@pytest.mark.slow
def test_any_bytes_are_read_to_their_end(lines: list[bytes], is_packed: bool) -> None:
    data = b"\n".join([*lines, GOOD])
    reader = AccessLogReader(io.BytesIO(gzip.compress(data, 0) if is_packed else data))
    records = list(reader)
    assert reader.lines == len(records) + reader.bad_lines
    for record in records:
        assert 0 <= record.time_s < TIME_MAX_S
        assert record.url.startswith("/")
        assert len(record.url) <= URL_LENGTH_MAX
        assert record.size_bytes >= 0
    if not data.startswith(b"\x1f\x8b"):
        assert records, "the good line at the end is read whatever stands before it"
