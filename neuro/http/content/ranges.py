"""Byte ranges: the parts of a stored representation that a request asks for.

Owns RFC 9110 section 14 and If-Range. Never reads a body. Several ranges are joined where they
touch, so no byte is sent twice; more of them than anybody needs are answered with the whole.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from neuro.http.caching.conditional_requests import stored_etag, strongly_equal
from neuro.http.caching.freshness import single_date_s
from neuro.http.dates import parse_date_s
from neuro.http.headers import Headers, split_list
from neuro.record_decorator import record

RANGES_MAX: Final = 64
"""Ranges in one request; beyond, the whole is sent. Readers of large documents ask for a dozen."""
_GAP_BYTES_MAX: Final = 80
"""A gap that costs no more than the head of another part (RFC 9110 section 15.3.7.2)."""

_SPEC: Final = re.compile(rb"([0-9]*+)-([0-9]*+)")
_POSITION_DIGITS_MAX: Final = 19  # 2^63 has 19 digits
_CONTENT_RANGE: Final = re.compile(
    rb"bytes ([0-9]{1,19})-([0-9]{1,19})/([0-9]{1,19}|\*)", re.IGNORECASE
)
# Seconds by which Date must be later than Last-Modified for the latter to be strong.
_STRONG_DATE_GAP_S: Final = 1


@record(frozen=True, slots=True)
class Span:
    """`length` bytes from `offset`."""

    offset: int
    length: int

    @property
    def end(self) -> int:
        """The offset of the byte after the last."""
        return self.offset + self.length

    def content_range(self, total: int) -> bytes:
        """The Content-Range of a 206 with this span. Source: RFC 9110 section 14.4."""
        return b"bytes %d-%d/%d" % (self.offset, self.offset + self.length - 1, total)


@record(frozen=True, slots=True)
class Unsatisfiable:
    """The range lies outside the representation: 416."""


def unsatisfied_content_range(total: int) -> bytes:
    """The Content-Range of a 416. Source: RFC 9110 section 14.4."""
    return b"bytes */%d" % total


def range_members(value: bytes) -> list[bytes] | None:
    """The ranges of a Range value, unread; None: of another unit, or more than RANGES_MAX."""
    unit, equals, ranges = value.partition(b"=")
    if not equals or unit.lower() != b"bytes":
        return None
    members = split_list(ranges)
    return members if 0 < len(members) <= RANGES_MAX else None


def positions(member: bytes) -> tuple[int, int | None] | None:
    """The first and the last byte of one range, of which the last may be open; None: it is counted
    from the end, or malformed."""
    match = _SPEC.fullmatch(member)
    if match is None or not match[1] or max(map(len, match.groups())) > _POSITION_DIGITS_MAX:
        return None
    first, last = int(match[1]), int(match[2]) if match[2] else None
    return None if last is not None and last < first else (first, last)


def parse_ranges(value: bytes, total: int) -> tuple[Span, ...] | Unsatisfiable | None:
    """The spans that a Range value asks of `total` bytes, in its order; None: send the whole.

    Spans that overlap, touch or nearly touch are one, at the place of the first; what lies outside
    is left out. One malformed range spoils them all.
    Source: RFC 9110 sections 14.1.2, 14.2 and 15.3.7.2.
    """
    spans: list[Span] = []
    members = range_members(value)
    if members is None:
        return None
    for member in members:
        span = _parse_spec(member, total)
        if span is None:
            return None
        if isinstance(span, Span):
            spans.append(span)
    return _join(spans) if spans else Unsatisfiable()


def _join(spans: list[Span]) -> tuple[Span, ...]:
    """The spans without overlaps and small gaps, each at the place of the first of its parts."""
    joined: list[tuple[int, int, int]] = []  # place, start and end
    for start, end, place in sorted((span.offset, span.end, at) for at, span in enumerate(spans)):
        if joined and start - joined[-1][2] <= _GAP_BYTES_MAX:
            first, begin, reach = joined[-1]
            joined[-1] = min(first, place), begin, max(reach, end)
        else:
            joined.append((place, start, end))
    return tuple(Span(start, end - start) for _, start, end in sorted(joined))


def _parse_spec(member: bytes, total: int) -> Span | Unsatisfiable | None:
    match = _SPEC.fullmatch(member)
    if match is None:
        return None
    first, last = match.groups()
    if len(first) > _POSITION_DIGITS_MAX or len(last) > _POSITION_DIGITS_MAX:
        return None
    if not first:
        return _suffix(last, total)
    start = int(first)
    if last and int(last) < start:
        return None
    if start >= total:
        return Unsatisfiable()
    end = min(int(last), total - 1) if last else total - 1
    return Span(start, end - start + 1)


def _suffix(digits: bytes, total: int) -> Span | Unsatisfiable | None:
    if not digits:
        return None
    if int(digits) == 0:
        return Unsatisfiable()
    # The end of nothing is satisfiable (RFC 9110 section 14.1.2), and no 206 could name it.
    length = min(int(digits), total)
    return Span(total - length, length) if length else None


def if_range_holds(value: bytes | None, stored: Headers, now_s: int) -> bool:
    """Whether If-Range lets the Range apply: absent, or a strong match with the stored validator.

    Source: RFC 9110 section 13.1.5 and 8.8.2.2.
    """
    if value is None:
        return True
    if value.startswith((b'"', b"W/")):
        etag = stored_etag(stored)
        return etag is not None and strongly_equal(value, etag)
    wanted_s = parse_date_s(value, now_s)
    modified_s = single_date_s(stored, b"last-modified", now_s)
    date_s = single_date_s(stored, b"date", now_s)
    if wanted_s is None or modified_s is None or date_s is None:
        return False
    return wanted_s == modified_s and date_s - modified_s >= _STRONG_DATE_GAP_S


def select_span(
    method: bytes, request: Headers, stored: Headers, total: int, now_s: int
) -> Span | Unsatisfiable | None:
    """The one span that the Range of a GET comes to; None: the whole, or several."""
    spans = select_spans(method, request, stored, total, now_s)
    if isinstance(spans, tuple):
        return spans[0] if len(spans) == 1 else None
    return spans


def select_spans(
    method: bytes, request: Headers, stored: Headers, total: int, now_s: int
) -> tuple[Span, ...] | Unsatisfiable | None:
    """What the Range of a GET asks of a stored 200 of `total` bytes; None: the whole.

    Source: RFC 9110 sections 13.2.2 and 14.2 (Range means nothing outside GET).
    """
    values = request.get_all(b"range")
    if method != b"GET" or len(values) != 1:
        return None
    tags = request.get_all(b"if-range")
    if len(tags) > 1 or not if_range_holds(tags[0] if tags else None, stored, now_s):
        return None
    return parse_ranges(values[0], total)


def parse_content_range(value: bytes) -> tuple[Span, int | None] | None:
    """Span and total (None for "*") of a 206's Content-Range; None when malformed.

    Source: RFC 9110 section 14.4.
    """
    match = _CONTENT_RANGE.fullmatch(value)
    if match is None:
        return None
    first, last = int(match[1]), int(match[2])
    total = None if match[3] == b"*" else int(match[3])
    if last < first or (total is not None and last >= total):
        return None
    return Span(first, last - first + 1), total


def is_mislabeled_part(content_range: bytes, body_bytes: int | None, *, has_range: bool) -> bool:
    """Whether a 200 response to GET carries only the part that its Content-Range describes.

    Some origins, such as `rclone serve s3`, send 200 instead of 206. Others misuse the header to
    paginate lists, so without a Range request the body length must confirm it.

    Args:
        body_bytes: The Content-Length, or None if there is none.
        has_range: Whether the request had a Range header.
    """
    if (parsed := parse_content_range(content_range)) is None:
        return False
    span, total = parsed
    if has_range:
        return total is None or (span.length if body_bytes is None else body_bytes) != total
    return body_bytes == span.length != (total or span.end)


# -- Several parts of a representation in one body: multipart/byteranges. The boundary comes from
# the caller: it must be one that nobody who wrote the content could guess.
#
# Source: RFC 9110 sections 14.6 and 15.3.7.2; RFC 2046 section 5.1.


@dataclass(frozen=True, slots=True)
class Frame:
    """What stands before each part and after the last; `length` is that of the whole body."""

    media_type: bytes
    heads: tuple[bytes, ...]
    tail: bytes
    length: int


def make_frame(
    parts: Sequence[tuple[bytes, int]], media_type: bytes | None, boundary: bytes
) -> Frame:
    """The frame around parts, each given by its Content-Range and its length."""
    line = b"" if media_type is None else b"Content-Type: %b\r\n" % media_type
    heads = tuple(
        b"%b--%b\r\n%bContent-Range: %b\r\n\r\n"
        % (b"\r\n" if number else b"", boundary, line, content_range)
        for number, (content_range, _) in enumerate(parts)
    )
    tail = b"\r\n--%b--\r\n" % boundary
    length = sum(map(len, heads)) + sum(length for _, length in parts) + len(tail)
    return Frame(b"multipart/byteranges; boundary=" + boundary, heads, tail, length)
