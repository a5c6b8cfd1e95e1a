"""Step-by-step breakdown of a cached response's age and TTL, for display.

The totals are computed by `neuro.engine.http.caching` and
`neuro.engine.cache.http_messages`. This module only reconstructs their terms, and a test checks
that the terms add up. The Age header is not stored, so its value is derived when it affected the
result.

Source: RFC 9111 sections 4.2, 4.2.1 and 4.2.3; RFC 5861.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple

from neuro.engine.http.caching import BY_REQUESTS, RULE_FIELD, single_date_s

if TYPE_CHECKING:
    from neuro.abi.records import CachePolicy
    from neuro.engine.cache.http_messages import StoredResponse

_APPARENT: Final = "max(0, response_time - date)"
_CLOCK_SKEW: Final = "ignored as clock skew: the origin's clock is this far behind this node's"
_CORRECTED: Final = "age_value + response_delay"
_LARGER: Final = f"max(apparent_age, {_CORRECTED})"
_SLOW_ORIGIN: Final = (
    "counted from arrival, because the origin took at least half of the TTL to respond"
)


class Step(NamedTuple):
    """One step of the age or TTL calculation: seconds (None if unknown) and its formula."""

    name: str
    value_s: int | None
    how: str


def explain_age(stored: StoredResponse, now_s: int) -> list[Step]:
    """Return the steps of a cached response's age calculation, ending with the current age."""
    meta = stored.meta
    received_s = meta.response_time_s
    if stored.born_s > received_s:
        # A revalidation updates only `born_s`; the timestamps of that exchange are not stored.
        return [
            Step(
                "born", stored.born_s, "time of the last revalidation, minus the age at that time"
            ),
            Step("current_age", stored.age_s(now_s), "now - born"),
        ]
    initial_s = received_s - stored.born_s
    delay_s = max(0, received_s - meta.request_time_s)
    date_s = single_date_s(stored.fields, b"date", received_s)
    apparent_s = 0 if date_s is None else max(0, received_s - date_s)
    has_clock_skew = apparent_s > initial_s
    rule = _CORRECTED if has_clock_skew else _LARGER
    age_value: int | None
    if initial_s < delay_s or (initial_s, apparent_s) == (0, 1):
        age_value, how, rule, has_clock_skew = (
            0,
            "no Age header: the response is new",
            _SLOW_ORIGIN,
            False,
        )
    elif initial_s != apparent_s:
        age_value, how = initial_s - delay_s, "the Age header, or 0 if there was none"
    else:
        age_value, how = (
            None,
            f"the Age header; it did not affect the result (at most {initial_s - delay_s})",
        )
    return [
        Step("date", date_s, "the Date header"),
        Step("apparent_age", apparent_s, _CLOCK_SKEW if has_clock_skew else _APPARENT),
        Step("response_delay", delay_s, "response_time - request_time"),
        Step("age_value", age_value, how),
        Step("corrected_initial_age", initial_s, rule),
        Step("resident_time", now_s - received_s, "now - response_time"),
        Step("current_age", stored.age_s(now_s), "corrected_initial_age + resident_time"),
    ]


def explain_lifetime(stored: StoredResponse, now_s: int, policy: CachePolicy) -> list[Step]:
    """Return the steps that give a cached response's TTL and the ends of its stale windows."""
    meta = stored.meta
    is_ruled = RULE_FIELD in meta.freshness_source
    source = "a TTL rule of the site" if is_ruled else meta.freshness_source.decode("latin-1")
    if source == BY_REQUESTS:  # This stored value is reworded only for display.
        source = "heuristic, adapted to the request rate"
    steps = [
        Step("freshness_lifetime", stored.expires_s - stored.born_s, source),
        Step(
            "expires",
            stored.expires_s,
            "response_time - corrected_initial_age + freshness_lifetime",
        ),
        Step("ttl", stored.ttl_s(now_s), "freshness_lifetime - current_age"),
    ]
    if not meta.may_serve_stale:
        return [*steps, Step("stale_until", None, "the origin forbids serving it stale")]
    windows = (
        ("stale_while_revalidate_until", stored.stale_while_revalidate_s, "RFC 5861 section 3"),
        ("stale_if_error_until", stored.stale_if_error_s, "RFC 5861 section 4"),
        (
            "stale_when_disconnected_until",
            policy.options.cache.stale_when_disconnected_s,
            "RFC 9111 section 4.2.4",
        ),
    )
    return steps + [
        Step(name, stored.expires_s + window_s, f"expires + {window_s}, {source}")
        for name, window_s, source in windows
        if window_s
    ]
