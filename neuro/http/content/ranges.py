"""Byte ranges (RFC 9110 section 14). Wraps zig/src/http/caching/range.zig, and frames multipart
bodies.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import cast

from neuro.http.headers import Headers
from neuro.native import call_caching_rule
from neuro.record_decorator import record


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


def first_range(value: bytes) -> tuple[int, int | None] | None:
    """Return the first and last position of the first range in a Range value.

    The last position is None if it is open. The result is None for a suffix range or invalid value.
    """
    kind, positions = call_caching_rule("first_range", value) or (None, None)
    return positions if kind == "from" else None


def parse_ranges(value: bytes, total: int) -> tuple[Span, ...] | Unsatisfiable | None:
    """Return the coalesced spans that a Range value selects, or None for all `total` bytes."""
    kind, spans = call_caching_rule("select_ranges", value, total)
    if kind == "spans":
        return tuple(Span(*span) for span in spans)
    return Unsatisfiable() if kind == "unsatisfiable" else None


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
    if method != b"GET" or b"range" not in request:
        return None
    value = call_caching_rule("applicable_range", request, stored, now_s)
    return None if value is None else parse_ranges(value, total)


def parse_content_range(value: bytes) -> tuple[Span, int | None] | None:
    """Return the span and total (None for "*") of a Content-Range, or None if it is malformed."""
    parsed = call_caching_rule("parse_content_range", value)
    return None if parsed is None else (Span(*parsed[0]), parsed[1])


def is_mislabeled_part(content_range: bytes, body_bytes: int | None, *, has_range: bool) -> bool:
    """Whether a 200 response to GET carries only the part that its Content-Range describes."""
    return cast(
        "bool", call_caching_rule("is_mislabeled_part", content_range, body_bytes, has_range)
    )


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
