"""Building blocks of explain: the age and lifetime breakdown, and the catalog of reasons."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from generators.cache_status import ORIGIN_ERRORS, OTHER_DETAILS
from neuro.abi.records import Reason
from neuro.engine.http.caching import CLOCKS_APART_S
from neuro.engine.http.dates import format_date
from neuro.features.explain.freshness_breakdown import explain_age, explain_lifetime
from neuro.features.explain.reason_codes import REASONS, get_rule
from tests.engine.cache.decisions import NOW_S, POLICY, store


@given(
    date_lag_s=st.integers(-100, 100),
    age_s=st.none() | st.integers(0, 200),
    delay_s=st.integers(0, 30),
    max_age_s=st.integers(1, 1_000),
    window_s=st.integers(0, 500),
    passed_s=st.integers(0, 2_000),
)
def test_breakdown_agrees_with_the_rfc_modules(
    date_lag_s: int, age_s: int | None, delay_s: int, max_age_s: int, window_s: int, passed_s: int
) -> None:
    lines = [
        (b"Date", format_date(NOW_S - date_lag_s)),
        (b"Cache-Control", b"max-age=%d, stale-while-revalidate=%d" % (max_age_s, window_s)),
        (b"ETag", b'"1"'),
    ]
    if age_s is not None:
        lines.append((b"Age", b"%d" % age_s))
    stored, now_s = store(*lines, delay_s=delay_s), NOW_S + passed_s
    age = {line.name: line.value_s for line in explain_age(stored, now_s)}
    initial = age["corrected_initial_age"] or 0
    assert age["current_age"] == stored.age_s(now_s) == initial + (age["resident_time"] or 0)
    assert age["response_delay"] == delay_s
    assert age["apparent_age"] == max(0, date_lag_s)
    is_apart = date_lag_s > (age_s or 0) + delay_s + CLOCKS_APART_S
    making_s = max(delay_s, 0 if is_apart else date_lag_s)
    is_exempt = not age_s and max_age_s <= 2 * making_s <= 2 * (delay_s + 1)
    if (age["apparent_age"] or 0) > initial and not is_exempt:
        assert date_lag_s > CLOCKS_APART_S
    if is_exempt:
        assert (initial, age["age_value"]) == (0, 0)
    elif age["age_value"] is not None:
        assert age["age_value"] == (age_s or 0)
        assert initial == age["age_value"] + delay_s
    else:
        assert initial == age["apparent_age"]
    life = {line.name: line for line in explain_lifetime(stored, now_s, POLICY)}
    assert life["freshness_lifetime"].value_s == max_age_s
    assert life["freshness_lifetime"].how == "max-age in cache-control"
    assert life["ttl"].value_s == max_age_s - (age["current_age"] or 0)
    until = life.get("stale_while_revalidate_until")
    assert (0 if until is None else until.value_s) == (
        stored.expires_s + window_s if window_s else 0
    )


# -- Every reason that an RFC module returns is in the catalog and cites its source.


def test_every_reason_of_the_engine_is_in_the_catalog() -> None:
    documented = {code.replace("_", "-") for code in (*REASONS, *OTHER_DETAILS, *ORIGIN_ERRORS)}
    # The first is sent as `peer-N`. Only background fetches, which have no client, have the others.
    never_sent = {"peer", "origin-error", "background-fetch-rejected"}
    assert {reason.replace("_", "-") for reason in Reason} - documented == never_sent
    assert get_rule("no-store").source == "RFC 9111 section 5.2.2.5"


def test_every_rule_names_its_source_and_says_something() -> None:
    for word, rule in REASONS.items():
        assert rule.word == word
        assert rule.source
        assert rule.text


def test_unknown_reason_is_returned_verbatim() -> None:
    assert get_rule("upstream_closed").text == "upstream closed"
