"""Age and freshness lifetime, in seconds. Wraps zig/src/http/caching/freshness.zig."""

from __future__ import annotations

from typing import Final, NamedTuple, cast

from neuro.http.caching.cache_control import Directives
from neuro.http.dates import parse_date_s
from neuro.http.headers import Headers
from neuro.native import call_caching_rule

EXPIRES: Final = "expires"
HEURISTIC: Final = "heuristic"
BY_REQUESTS: Final = "heuristic by requests"
CLOCKS_APART_S: Final[int] = call_caching_rule("clock_skew_s_max")
"""Clocks that differ by more than this are considered unsynchronized."""


class HeuristicRule(NamedTuple):
    """A heuristic lifetime: `percent` of the time since Last-Modified, up to a limit."""

    percent: int = 10
    lifetime_s_max: int = 3_600


DEFAULT_HEURISTIC: Final = HeuristicRule()


class Terms(NamedTuple):
    """The part of freshness that does not depend on the dates of a response."""

    source: str
    lifetime_s: int
    percent: int = 0
    stale_while_revalidate_s: int = 0
    stale_if_error_s: int = 0
    is_explicit: bool = False
    may_serve_stale: bool = False


class Freshness(NamedTuple):
    """The freshness of one response. `source` names the rule that set its lifetime."""

    source: str
    born_s: int
    lifetime_s: int
    stale_while_revalidate_s: int
    stale_if_error_s: int
    is_explicit: bool
    may_serve_stale: bool

    @property
    def expires_s(self) -> int:
        """Unix time from which the response is stale."""
        return self.born_s + self.lifetime_s


def parse_age_s(fields: Headers) -> int:
    """Return the Age of a response, or 0 if it is absent or invalid."""
    return cast("int", call_caching_rule("parse_age", fields))


def single_date_s(fields: Headers, name: bytes, now_s: int) -> int | None:
    """Return a date header in Unix seconds, or None if it is absent, repeated or invalid."""
    value = fields.get_single(name)
    return None if value is None else parse_date_s(value, now_s)


def with_date(fields: Headers, response_time_s: int) -> Headers:
    """Replace a missing or invalid Date with the time of reception."""
    return cast("Headers", call_caching_rule("with_date", fields, response_time_s))


def explicit_lifetime_s(fields: Headers, directives: Directives, now_s: int) -> int | None:
    """Return the lifetime that a response states, if any. `directives` must be its own."""
    targets = () if directives.source in (b"", b"cache-control") else (directives.source,)
    return cast("int | None", call_caching_rule("explicit_lifetime", fields, targets, now_s))
