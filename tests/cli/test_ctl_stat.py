"""`ctl stat`: metric values and rates."""

from __future__ import annotations

from neuro.cli.ctl.metric_rates import make_rows, parse_metrics

BEFORE = """\
# HELP neurocache_http_requests_total Heads
# TYPE neurocache_http_requests_total counter
neurocache_http_requests_total 100.0
# TYPE neurocache_responses_total counter
neurocache_responses_total{outcome="hit"} 7.0
# TYPE neurocache_objects gauge
neurocache_objects 3.0
# TYPE neurocache_lag_seconds histogram
neurocache_lag_seconds_bucket{le="0.1"} 5.0
neurocache_lag_seconds_count 6.0
neurocache_lag_seconds_sum 0.25
"""
AFTER = BEFORE.replace("100.0", "150.0").replace("objects 3", "objects 2").replace(" 6.0", " 8.0")


def rows(*names: str) -> dict[str, tuple[object, object]]:
    made = make_rows(parse_metrics(BEFORE), parse_metrics(AFTER), 2.0, list(names))
    return {row["name"]: (row["value"], row.get("per_s")) for row in made}


def test_counters_have_a_rate_and_gauges_have_none() -> None:
    assert rows() == {
        "http_requests_total": (150, 25.0),
        'responses_total{outcome="hit"}': (7, 0.0),
        "objects": (2, None),
        "lag_seconds_count": (8, 1.0),
        "lag_seconds_sum": (0.25, 0.0),
    }


def test_names_choose_by_pattern() -> None:
    assert set(rows("http_*", "*hit*")) == {"http_requests_total", 'responses_total{outcome="hit"}'}
    assert rows("nothing") == {}


def test_a_counter_that_was_reset_has_no_negative_rate() -> None:
    made = make_rows(parse_metrics(AFTER), parse_metrics(BEFORE), 1.0, ["http_*"])
    assert made[0]["per_s"] == 0.0
