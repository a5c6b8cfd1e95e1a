"""Tests of detecting clock skew from an origin's responses."""

from __future__ import annotations

import pytest

from neuro.edge.origins.clock_skew import SKEWED_SAMPLES_MIN, ClockSkewMonitor
from neuro.engine.http.dates import format_date
from neuro.engine.http.headers import Headers

NOW_S = 1_800_000_000


def dated(behind_s: int, age_s: int = 0) -> Headers:
    return Headers(((b"Date", format_date(NOW_S - behind_s)), (b"Age", b"%d" % age_s)))


def test_a_clock_is_called_wrong_once_and_by_many_messages_in_a_row(
    caplog: pytest.LogCaptureFixture,
) -> None:
    clock = ClockSkewMonitor("http://origin.test")
    for _ in range(3 * SKEWED_SAMPLES_MIN):
        clock.record_response(dated(3_600), NOW_S)  # a page that some cache keeps without its age
        clock.record_response(dated(0), NOW_S)
        clock.record_response(dated(3_600, age_s=3_600), NOW_S)
    assert not caplog.messages
    for _ in range(3 * SKEWED_SAMPLES_MIN):
        for _ in range(SKEWED_SAMPLES_MIN):
            clock.record_response(dated(-3_600), NOW_S)
        clock.record_response(dated(0), NOW_S)
    assert caplog.messages == ["clock skew detected"]
    logged = vars(caplog.records[0])
    assert logged["remote"] == "http://origin.test"
    assert (logged["skew_s"], logged["remote_clock"]) == (3_600, "ahead")
