"""Parsing of the three HTTP-date formats, and formatting as IMF-fixdate.

The parser is hand-written because `email.utils` accepts nearly anything and `datetime.strptime`
depends on the locale.
"""

from __future__ import annotations

import re
from datetime import UTC, datetime
from functools import lru_cache
from typing import Final

_DAYS: Final = ("mon", "tue", "wed", "thu", "fri", "sat", "sun")
_DAYS_LONG: Final = (
    "monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday",
)  # fmt: skip
_MONTHS: Final = (
    "jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec",
)  # fmt: skip
_CLOCK: Final = r"(?P<hour>\d\d):(?P<minute>\d\d):(?P<second>\d\d)"
_ZONE: Final = "gmt"  # Any other zone is invalid, even "UTC" (RFC 9111 section 4.2).
_IMF: Final = re.compile(
    r"(?P<name>[a-z]{3}), (?P<day>\d\d) (?P<month>[a-z]{3}) (?P<year>\d{4}) "
    rf"{_CLOCK} {_ZONE}",
    re.ASCII,
)
_RFC850: Final = re.compile(
    r"(?P<name>[a-z]{6,9}), (?P<day>\d\d)-(?P<month>[a-z]{3})-(?P<year>\d\d) "
    rf"{_CLOCK} {_ZONE}",
    re.ASCII,
)
_ASCTIME: Final = re.compile(
    rf"(?P<name>[a-z]{{3}}) (?P<month>[a-z]{{3}}) (?P<day>[ \d]\d) {_CLOCK} (?P<year>\d{{4}})",
    re.ASCII,
)
_LENGTH_MAX: Final = 40  # the longest valid form, "Wednesday, 18-Aug-50 02:01:18 GMT", has 33
_HALF_CENTURY_YEARS: Final = 50


def parse_date_s(value: bytes, now_s: int) -> int | None:
    """Parse an HTTP-date to Unix seconds, or return None if it is invalid.

    Day, month and zone are case-insensitive. A two-digit year more than 50 years after `now_s`
    belongs to the previous century. A leap second is treated as second 59. The day name is checked
    for spelling, not against the calendar.

    Source: RFC 9110 section 5.6.7; RFC 9111 section 4.2.
    """
    if len(value) > _LENGTH_MAX:
        return None
    # Only a two-digit year depends on the current time.
    return _parse(value, now_s if b"-" in value else 0)


@lru_cache(maxsize=1_024)  # Origins repeat the same date for a full second.
def _parse(value: bytes, now_s: int) -> int | None:
    try:
        text = value.decode("ascii").lower()
    except UnicodeDecodeError:
        return None
    match = _IMF.fullmatch(text) or _ASCTIME.fullmatch(text)
    if match is not None:
        names, year = _DAYS, int(match["year"])
    else:
        match = _RFC850.fullmatch(text)
        if match is None:
            return None
        names, year = _DAYS_LONG, int(match["year"])
    if match["name"] not in names or match["month"] not in _MONTHS:
        return None
    if names is _DAYS_LONG:
        return _resolve_two_digit_year(match, year, now_s)
    return _seconds(match, year)


def _resolve_two_digit_year(match: re.Match[str], year: int, now_s: int) -> int | None:
    now = datetime.fromtimestamp(now_s, UTC)
    century = now.year - now.year % 100
    # Near the end of a century, "01" may be in the next one, so start there and go backward.
    candidate = century + 100 + year
    while candidate >= 1:
        timestamp = _seconds(match, candidate)
        if timestamp is None or timestamp <= _add_years_s(now, _HALF_CENTURY_YEARS):
            return timestamp if timestamp is not None else _seconds(match, candidate - 100)
        candidate -= 100
    return None


def _add_years_s(timestamp: datetime, years: int) -> int:
    day = 28 if (timestamp.month, timestamp.day) == (2, 29) else timestamp.day
    return int(timestamp.replace(year=timestamp.year + years, day=day).timestamp())


def _seconds(match: re.Match[str], year: int) -> int | None:
    second = int(match["second"])
    try:
        timestamp = datetime(
            year,
            _MONTHS.index(match["month"]) + 1,
            int(match["day"]),
            int(match["hour"]),
            int(match["minute"]),
            min(second, 59) if second == 60 else second,
            tzinfo=UTC,
        )
    except ValueError:
        return None
    return int(timestamp.timestamp())


def format_date(time_s: int) -> bytes:
    """Format Unix seconds as an HTTP-date (IMF-fixdate), up to year 9999.

    Source: RFC 9110 section 5.6.7.
    """
    timestamp = datetime.fromtimestamp(time_s, UTC)
    return (
        f"{_DAYS[timestamp.weekday()].title()}, {timestamp.day:02} "
        f"{_MONTHS[timestamp.month - 1].title()} "
        f"{timestamp.year:04} {timestamp.hour:02}:{timestamp.minute:02}:{timestamp.second:02} GMT"
    ).encode("ascii")
