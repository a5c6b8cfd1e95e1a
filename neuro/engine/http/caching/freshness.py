"""Age and freshness lifetime, in seconds. Wraps zig/src/http/caching/freshness.zig."""

from __future__ import annotations

from typing import Final, NamedTuple, cast

from neuro.engine.http.caching.cache_control import Directives
from neuro.engine.http.dates import parse_date_s
from neuro.engine.http.headers import Headers
from neuro.native import call_caching_rule

BY_REQUESTS: Final = "heuristic by requests"
CLOCKS_APART_S: Final[int] = call_caching_rule("clock_skew_s_max")
"""Clocks that differ by more than this are considered unsynchronized."""


class HeuristicRule(NamedTuple):
    """A heuristic lifetime: `percent` of the time since Last-Modified, up to a limit."""

    percent: int = 10
    lifetime_s_max: int = 3_600


DEFAULT_HEURISTIC: Final = HeuristicRule()


def parse_age_s(fields: Headers) -> int:
    """Return the Age of a response, or 0 if it is absent or invalid."""
    return cast("int", call_caching_rule("parse_age", fields))


def single_date_s(fields: Headers, name: bytes, now_s: int) -> int | None:
    """Return a date header in Unix seconds, or None if it is absent, repeated or invalid."""
    value = fields.get_single(name)
    return None if value is None else parse_date_s(value, now_s)


def explicit_lifetime_s(fields: Headers, directives: Directives, now_s: int) -> int | None:
    """Return the lifetime that a response states, if any. `directives` must be its own."""
    targets = () if directives.source in (b"", b"cache-control") else (directives.source,)
    return cast("int | None", call_caching_rule("explicit_lifetime", fields, targets, now_s))
