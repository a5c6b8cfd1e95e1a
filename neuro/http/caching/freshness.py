"""Age and freshness lifetime (TTL) of a response, and its windows for being served stale.

All times are wall-clock seconds, passed in by the caller.

Source: RFC 9111 section 4.2, and RFC 5861.
"""

from __future__ import annotations

from dataclasses import replace
from functools import lru_cache
from math import sqrt
from typing import Final

from neuro.http.caching.cache_control import (
    DEFAULT_TARGETS,
    DELTA_SECONDS_MAX,
    REMEMBERED_MAX,
    Directives,
    parse_delta_seconds,
    response_directives,
    spoken_fields,
)
from neuro.http.dates import format_date, parse_date_s
from neuro.http.headers import Headers
from neuro.http.methods_and_statuses import HEURISTIC_STATUSES
from neuro.record_decorator import record

EXPIRES: Final = "expires"
HEURISTIC: Final = "heuristic"
BY_REQUESTS: Final = "heuristic by requests"
CLOCKS_APART_S: Final = 10
"""Clocks that differ by more are not synchronized; as Varnish has it (`clock_skew`)."""
WINDOWS: Final = (b"stale-while-revalidate", b"stale-if-error")
# Any of these makes a stale answer a protocol error (RFC 9111 section 4.2.4).
_NO_STALE: Final = (b"must-revalidate", b"proxy-revalidate")


@record(frozen=True, slots=True)
class HeuristicRule:
    """How to guess a lifetime: `percent` of the time since Last-Modified, up to a bound."""

    percent: int = 10
    lifetime_s_max: int = 3_600  # a wrong guess is over within the hour


DEFAULT_HEURISTIC: Final = HeuristicRule()


@record(frozen=True, slots=True)
class Freshness:
    """What the freshness rules say of one response, measured at the moment it was received.

    `source` names the rule: a field or directive, "default", "heuristic", "no-cache"
    or "none". `may_serve_stale` is False where the origin forbids stale reuse.
    """

    born_s: int
    lifetime_s: int
    source: str
    is_explicit: bool
    may_serve_stale: bool
    stale_while_revalidate_s: int
    stale_if_error_s: int
    field: bytes = b""  # whose directives were read: Cache-Control, or a field that replaces it

    @property
    def provenance(self) -> str:
        """The rule that gave the lifetime, and the field where it stands."""
        stands_in_field = self.source in ("s-maxage", "max-age", "no-cache")
        return f"{self.source} in {self.field.decode()}" if stands_in_field else self.source

    @property
    def expires_s(self) -> int:
        """Wall seconds from which the response is stale."""
        return self.born_s + self.lifetime_s

    def age_s(self, now_s: int) -> int:
        """The current age. Source: RFC 9111 section 4.2.3."""
        return max(0, now_s - self.born_s)


@record(frozen=True, slots=True)
class Terms:
    """What holds for all responses that speak alike, whatever their dates are.

    `source` is as in Freshness. `lifetime_s` is the lifetime; of a guess its bound, and `percent`
    its share of the time since Last-Modified; by Expires it is nothing.
    """

    source: str
    lifetime_s: int
    is_explicit: bool
    may_serve_stale: bool
    stale_while_revalidate_s: int
    stale_if_error_s: int
    percent: int = 0
    field: bytes = b""


@record(frozen=True, slots=True)
class Moments:
    """All that is not alike between them; None where a field is absent or invalid."""

    request_time_s: int
    response_time_s: int
    date_s: int  # without a valid one the time of reception stands in (RFC 9110 section 6.6.1)
    expires_s: int | None
    modified_s: int | None
    age_s: int

    @property
    def initial_age_s(self) -> int:
        """The age at the moment of reception: Age plus the delay of the exchange.

        Date counts where it is a little older. Where it is much older, the origin's clock is wrong
        and the response is not: an age that no cache has told would make everything stale at once.
        Source: RFC 9111 section 4.2.3, which leaves Date to clocks that are synchronized.
        """
        apparent_s = max(0, self.response_time_s - self.date_s)
        told_s = self.age_s + max(0, self.response_time_s - self.request_time_s)
        is_trusted = apparent_s <= told_s + CLOCKS_APART_S
        return min(max(apparent_s * is_trusted, told_s), DELTA_SECONDS_MAX)

    @property
    def until_expiry_s(self) -> int:
        """From Date to Expires; 0 where that is invalid."""
        if self.expires_s is None:
            return 0
        return min(max(0, self.expires_s - self.date_s), DELTA_SECONDS_MAX)

    @property
    def unchanged_s(self) -> int:
        """From Last-Modified to Date; 0 where there is none."""
        return 0 if self.modified_s is None else max(0, self.date_s - self.modified_s)


def read_moments(fields: Headers, request_time_s: int, response_time_s: int) -> Moments:
    """Those of a response just received."""
    date_s = single_date_s(fields, b"date", response_time_s)
    return Moments(
        request_time_s,
        response_time_s,
        response_time_s if date_s is None else date_s,
        single_date_s(fields, b"expires", response_time_s),
        single_date_s(fields, b"last-modified", response_time_s),
        parse_age_s(fields),
    )


def parse_age_s(fields: Headers) -> int:
    """The Age of a response in seconds: the first member, whatever follows; 0 when it is absent or
    invalid.

    Source: RFC 9111 section 5.1.
    """
    members = fields.list_members(b"age")
    return (parse_delta_seconds(members[0]) or 0) if members else 0


def single_date_s(fields: Headers, name: bytes, now_s: int) -> int | None:
    """The HTTP-date of a field that must stand alone; None when absent, repeated or invalid."""
    value = fields.get_single(name)
    return None if value is None else parse_date_s(value, now_s)


def with_date(fields: Headers, response_time_s: int) -> Headers:
    """The fields with a valid Date: the time of reception where it is missing or invalid.

    Source: RFC 9110 section 6.6.1.
    """
    if single_date_s(fields, b"date", response_time_s) is not None:
        return fields
    return fields.replace(b"Date", format_date(response_time_s))


def explicit_lifetime_s(
    fields: Headers, directives: Directives, response_time_s: int
) -> tuple[int, str] | None:
    """The lifetime that the origin states, with the rule that gave it; None when it states none.

    First match wins: s-maxage, max-age, Expires minus Date. Malformed, repeated and negative
    values give 0. Expires is ignored under a targeted field.
    Source: RFC 9111 section 4.2.1; RFC 9213 section 2.2.
    """
    stated = _stated_lifetime_s(directives)
    if stated is not None or not _reads_expires(fields, directives):
        return stated
    return read_moments(fields, response_time_s, response_time_s).until_expiry_s, EXPIRES


def _reads_expires(fields: Headers, directives: Directives) -> bool:
    return b"expires" in fields and directives.source in (b"", b"cache-control")


def _stated_lifetime_s(directives: Directives) -> tuple[int, str] | None:
    for name in (b"s-maxage", b"max-age"):
        seconds = directives.seconds(name)
        if seconds is not None:
            return seconds, name.decode("ascii")
    return None


def guess_by_requests(
    guessed: Freshness,
    fields: Headers,
    response_time_s: int,
    rule: HeuristicRule,
    requests_per_s: float,
) -> Freshness:
    """A better guess for what is asked for so often: the lifetime with the least harm.

    Validations cost one wait for each lifetime T. What has not changed for a time A changes at a
    rate of about 1 / A, and then T / 2 of requests get the old response, each as bad as two waits.
    1 / T + requests * T / A is least at T = sqrt(A / requests). Never longer than half of A, or
    than the rule allows; and never 0 where the first guess was more, or a flood of requests would
    reach the origin.
    Source: RFC 9111 section 4.2.2 leaves the choice; docs/development/decisions/0291 has figures.
    """
    since_s = read_moments(fields, response_time_s, response_time_s).unchanged_s
    if not since_s or requests_per_s <= 0:
        return guessed
    lifetime_s = min(int(sqrt(since_s / requests_per_s)), since_s // 2, rule.lifetime_s_max)
    lifetime_s = max(lifetime_s, min(guessed.lifetime_s, 1))
    return replace(guessed, lifetime_s=lifetime_s, source=BY_REQUESTS)


def describe_terms(
    status: int,
    fields: Headers,
    now_s: int,
    *,
    default_ttl_s: int = 0,
    heuristic: HeuristicRule | None = None,
    targets: tuple[bytes, ...] = DEFAULT_TARGETS,
    s_maxage_forbids_stale: bool = True,
) -> Terms:
    """Which rule gives a response its lifetime, and its stale windows.

    First match wins: unqualified no-cache (0), the explicit lifetime, the heuristic
    if a rule is given, the default TTL where the status may be cached by default.
    Source: RFC 9111 sections 4.2 and 5.2.2; RFC 5861 sections 3 and 4.
    """
    said = _read_directives(spoken_fields(fields, targets), targets, s_maxage_forbids_stale)
    directives, percent = said.directives, 0
    explicit = said.stated or ((0, EXPIRES) if _reads_expires(fields, directives) else None)
    if said.must_validate:
        lifetime_s, source = 0, "no-cache"
    elif explicit is not None:
        lifetime_s, source = explicit
    elif heuristic is not None and _may_guess(status, fields, directives, now_s):
        lifetime_s, source, percent = heuristic.lifetime_s_max, HEURISTIC, heuristic.percent
    elif default_ttl_s > 0 and status in HEURISTIC_STATUSES:
        lifetime_s, source = default_ttl_s, "default"
    else:
        lifetime_s, source = 0, "none"
    return Terms(
        source,
        lifetime_s,
        explicit is not None,
        said.may_serve_stale,
        said.stale_while_revalidate_s,
        said.stale_if_error_s,
        percent,
        directives.source,
    )


def apply_terms(terms: Terms, moments: Moments) -> Freshness:
    """Lifetime and birth of one response.

    Arithmetic alone, which the engine has too (zig/src/fastpath/response_template.zig).
    Source: RFC 9111 sections 4.2.1 to 4.2.3.
    """
    lifetime_s = terms.lifetime_s
    if terms.source == EXPIRES:
        lifetime_s = moments.until_expiry_s
    elif terms.source == HEURISTIC:
        lifetime_s = min(moments.unchanged_s * terms.percent // 100, lifetime_s)
    return Freshness(
        born_s=moments.response_time_s - moments.initial_age_s,
        lifetime_s=lifetime_s,
        source=terms.source,
        is_explicit=terms.is_explicit,
        may_serve_stale=terms.may_serve_stale,
        stale_while_revalidate_s=terms.stale_while_revalidate_s,
        stale_if_error_s=terms.stale_if_error_s,
        field=terms.field,
    )


def _may_guess(status: int, fields: Headers, directives: Directives, now_s: int) -> bool:
    """Whether guessing is allowed, and has a ground.

    An old origin that says `Pragma: no-cache` in a response meant something, although no standard
    says what (RFC 9111 section 5.4): nothing is guessed then.
    Source: RFC 9111 section 4.2.2.
    """
    if b"no-cache" in [member.lower() for member in fields.list_members(b"pragma")]:
        return False
    if status not in HEURISTIC_STATUSES and b"public" not in directives:
        return False
    return single_date_s(fields, b"last-modified", now_s) is not None


@record(frozen=True, slots=True)
class _Said:
    """What the directives say by themselves, whatever the times are."""

    directives: Directives
    stated: tuple[int, str] | None
    must_validate: bool
    may_serve_stale: bool
    stale_while_revalidate_s: int
    stale_if_error_s: int


@lru_cache(maxsize=REMEMBERED_MAX)
def _read_directives(
    spoken: Headers, targets: tuple[bytes, ...], s_maxage_forbids_stale: bool
) -> _Said:
    directives = response_directives(spoken, targets)
    must_validate = directives.is_unqualified(b"no-cache")
    may_serve_stale = not (
        must_validate
        or any(name in directives for name in _NO_STALE)
        or (s_maxage_forbids_stale and b"s-maxage" in directives)
    )
    return _Said(
        directives,
        _stated_lifetime_s(directives),
        must_validate,
        may_serve_stale,
        _window(directives, b"stale-while-revalidate", may_serve_stale),
        _window(directives, b"stale-if-error", may_serve_stale),
    )


def _window(directives: Directives, name: bytes, may_serve_stale: bool) -> int:
    return (directives.seconds(name) or 0) if may_serve_stale else 0
