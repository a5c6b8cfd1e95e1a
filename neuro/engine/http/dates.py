"""HTTP dates (RFC 9110 section 5.6.7). Wraps zig/src/http/date.zig."""

from __future__ import annotations

import functools

from neuro.abi import calls


def parse_date_s(value: bytes, now_s: int) -> int | None:
    """Parse a date to Unix seconds, or return None. `now_s` resolves a two-digit year."""
    return calls.parse_date(value, now_s)


@functools.lru_cache(maxsize=1)  # Most calls pass the current second.
def format_date(time_s: int) -> bytes:
    """Format Unix seconds as an IMF-fixdate, up to year 9999."""
    return calls.format_date(time_s)
