"""Tests of the output of `neurocache ctl policy`."""

from __future__ import annotations

from neuro.cli.ctl.tuning_policy import describe
from neuro.tuning.core.controller import PolicySettings, TuningController


def test_output_shows_who_set_each_knob_and_why() -> None:
    policy = TuningController(PolicySettings("hits", "high", {"eviction_goal": 40}), 0)
    policy.knobs.change({"refresh_threshold": "off"}, [], 60)
    lines = list(describe(policy.describe()))
    assert lines[:2] == ["goal: hits", "origin cost: high (configured 0.5, current 0.5)"]
    assert "  eviction_goal: 40 %, set by operator: set in the configuration" in lines
    assert "  extra_requests: 5 %, set by baseline: policy.origin_cost is high" in lines
    assert "  prefetch_bytes: 1 GiB/min, set by baseline: initial value" in lines
    told = "1970-01-01T00:01:00Z refresh_threshold: 1 -> off, set by operator: set with"
    assert any(told in line for line in lines)
