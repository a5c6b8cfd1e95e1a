"""The state of an origin in `neurocache ctl site overload`."""

from typing import Any

from neuro.cli.ctl.overload import _describe_state


def test_overloaded_origin_without_recent_responses_has_no_latency() -> None:
    origin: Any = {
        "mode": "auto",
        "baseline_latency_s": 0.2,
        "page_baseline_s": 0.3,
        "overloaded_for_s": 5,
        "latency_s": None,
    }
    assert _describe_state(origin).endswith("latency unknown, baseline 200 ms")
