"""Date and Expires of a stored response that was confirmed since it was stored.

Owns their move to the moment from which the response counts its age. Most 304s change these two and
nothing else, and to write the head anew would copy the body. So a large response keeps its bytes,
gets new times, and its dates follow from those whenever it is read. The twin of
zig/src/proxy/date_rebase.zig. Never moves a date back, or one of another form than servers send.

Source: RFC 9111 sections 3.2 and 4.3.4; RFC 9110 sections 5.6.7 and 6.6.1;
docs/development/decisions/0349-clock-skew.md.
"""

from __future__ import annotations

from typing import Final

from neuro.http.dates import format_date, parse_date_s
from neuro.http.headers import Headers

MOVED_BODY_BYTES: Final = 16_384
"""Only heads of longer bodies are moved: the engine copies shorter ones with their head."""
KEPT_BODY_BYTES: Final = 65_536
"""Only longer bodies are worth keeping where they are: a copy of others costs less than a page."""

_DATES: Final = (b"date", b"expires")


def moved_fields(fields: Headers, body_length: int | None, born_s: int) -> Headers:
    """The fields of a stored response as they are sent."""
    if body_length is None or body_length <= MOVED_BODY_BYTES:
        return fields
    date_s = _moment_s(fields, b"date", born_s)
    if date_s is None or born_s <= date_s:
        return fields
    expires_s = _moment_s(fields, b"expires", born_s)
    lines = []
    for name, value in fields:
        lowered = name.lower()
        if lowered == b"date":
            lines.append((name, format_date(born_s)))
        elif lowered == b"expires" and expires_s is not None:
            lines.append((name, format_date(expires_s + born_s - date_s)))
        else:
            lines.append((name, value))
    return Headers(lines)


def are_only_later(stored: Headers, confirmed: Headers, born_s: int) -> bool:
    """Whether the new fields are what `moved_fields` makes of the stored ones, give or take the
    time that the answer took."""
    if stored.without(*_DATES) != confirmed.without(*_DATES):
        return False
    then_s, now_s = (_moment_s(fields, b"date", born_s) for fields in (stored, confirmed))
    if then_s is None or now_s is None or not then_s < born_s <= now_s:
        return False
    if (b"expires" in stored) is not (b"expires" in confirmed):
        return False
    if b"expires" not in stored:
        return True
    ends = [_moment_s(fields, b"expires", born_s) for fields in (stored, confirmed)]
    return ends[0] is not None and ends[1] is not None and ends[1] - ends[0] == now_s - then_s


def _moment_s(fields: Headers, name: bytes, now_s: int) -> int | None:
    value = fields.get_single(name)
    moment_s = None if value is None else parse_date_s(value, now_s)
    return moment_s if moment_s is not None and format_date(moment_s) == value else None
