"""Byte ranges for tests and test origins. Wraps zig/src/http/caching/range.zig."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

from tests.support import abi

if TYPE_CHECKING:
    from neuro.engine.http.headers import Headers


def parse_range(value: bytes, total: int) -> Span | Unsatisfiable | None:
    """Return the span that a Range value selects from `total` bytes, or None unless there is one."""
    spans = None if b"," in value else parse_ranges(value, total)
    return spans[0] if isinstance(spans, tuple) else spans


@dataclass(frozen=True, slots=True)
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


@dataclass(frozen=True, slots=True)
class Unsatisfiable:
    """The range lies outside the representation: 416."""


def parse_ranges(value: bytes, total: int) -> tuple[Span, ...] | Unsatisfiable | None:
    """Return the coalesced spans that a Range value selects, or None for all `total` bytes."""
    selected = abi.select_ranges(value, total)
    if selected[0] == "spans":
        return tuple(Span(*span) for span in selected[1])
    return Unsatisfiable() if selected[0] == "unsatisfiable" else None


def select_span(
    method: bytes, request: Headers, stored: Headers, total: int, now_s: int
) -> Span | Unsatisfiable | None:
    """Return the span that a GET selects, or None unless there is exactly one."""
    spans = select_spans(method, request, stored, total, now_s)
    if isinstance(spans, tuple):
        return spans[0] if len(spans) == 1 else None
    return spans


def select_spans(
    method: bytes, request: Headers, stored: Headers, total: int, now_s: int
) -> tuple[Span, ...] | Unsatisfiable | None:
    """Return the spans that a GET selects from a stored 200, or None for all `total` bytes.

    Source: RFC 9110 sections 13.2.2 and 14.2 (Range means nothing outside GET).
    """
    if method != b"GET" or b"range" not in request:
        return None
    value = abi.applicable_range(request, stored, now_s)
    return None if value is None else parse_ranges(value, total)


def parse_content_range(value: bytes) -> tuple[Span, int | None] | None:
    """Return the span and total (None for "*") of a Content-Range, or None if it is malformed."""
    parsed = abi.parse_content_range(value)
    return None if parsed is None else (Span(*parsed[0]), parsed[1])
