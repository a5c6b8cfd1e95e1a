"""Single-range parser for test origins."""

from __future__ import annotations

from neuro.http.content.ranges import Span, Unsatisfiable, parse_ranges


def parse_range(value: bytes, total: int) -> Span | Unsatisfiable | None:
    """Return the span that a Range value selects from `total` bytes, or None unless there is one."""
    spans = None if b"," in value else parse_ranges(value, total)
    return spans[0] if isinstance(spans, tuple) else spans
