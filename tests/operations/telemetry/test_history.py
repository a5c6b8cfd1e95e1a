"""Tests of the in-memory history of request rates, which covers a day and survives restarts."""

from __future__ import annotations

from neuro.telemetry.metrics import OUTCOMES
from neuro.telemetry.request_stats_history import (
    COLUMNS,
    TIERS,
    Counters,
    History,
    estimate_quantile,
    read_counters,
)
from tests.operations.telemetry.samples import engine_stats, upstream_stats

WALL_S = 1_800_000_000.0


def counters(requests: int, durations: tuple[int, ...] = (0,) * 24) -> Counters:
    return Counters((requests, *[0] * 6), durations)


def fill(history: History, seconds: int, start: int = 0) -> None:
    for second in range(start, start + seconds + 1):
        history.add(float(second), WALL_S + second, counters(10 * second))


def test_each_resolution_has_its_points_and_no_more() -> None:
    history = History()
    fill(history, 5_000)
    tiers = history.describe()["tiers"]
    assert [len(tier["points"]) for tier in tiers] == [300, 360, 83]
    for tier in tiers:
        first, second = tier["points"][:2]
        assert second[0] - first[0] == tier["interval_s"]
        assert second[1] == 10.0  # a rate, whatever the interval
    assert history.newest()[0] == tiers[0]["points"][-1]


def test_a_late_reading_does_not_change_the_rate() -> None:
    history = History()
    history.add(0.0, WALL_S, counters(0))
    history.add(1.25, WALL_S + 1.25, counters(100))
    assert history.newest()[0] == (WALL_S + 1.2, 80.0, *[0.0] * 9)


def test_an_origin_that_is_gone_makes_no_rate_below_nothing() -> None:
    history = History()
    history.add(0.0, WALL_S, counters(100))
    history.add(1.0, WALL_S + 1, counters(40))
    point = history.newest()[0]
    assert point is not None
    assert point[1] == 0.0


def test_points_are_taken_over_unless_they_are_too_old_or_corrupt() -> None:
    history = History()
    fill(history, 600)
    packed = history.pack()
    later = History()
    assert later.restore(packed, WALL_S + 600 + 120)
    first, second, third = (len(tier["points"]) for tier in later.describe()["tiers"])
    assert (first, second, third) == (181, 60, 10)
    for damaged in (
        b"",
        b"x",
        packed[:-9],
        packed.replace(b"p99_s", b"p98_s"),
        b"\x93\x01\x90\x91\x91\x01",
    ):
        empty = History()
        assert not empty.restore(damaged, WALL_S)
        assert empty.newest() == [None] * len(TIERS)


def test_quantiles_lie_in_the_bucket_that_holds_them() -> None:
    durations = [0] * 24
    durations[7], durations[10] = 90, 10  # below 128 us, below 1,024 us
    half, most = estimate_quantile(durations, 0.5), estimate_quantile(durations, 0.99)
    assert half is not None
    assert most is not None
    assert 64e-6 < half < 128e-6
    assert 512e-6 < most < 1_024e-6
    assert estimate_quantile([0] * 24, 0.5) is None


def test_readings_count_hits_and_errors_as_the_status_document_does() -> None:
    outcomes = dict(zip(OUTCOMES, [6, 2, 1, 1, 1, 50, 50, 50, 1], strict=True))
    engine = engine_stats(
        requests=99, outcomes=outcomes, status_class=[0, 0, 0, 0, 0, 4], bytes_sent=7
    )
    found = read_counters(
        engine, {"a": upstream_stats(requests=2), "b": upstream_stats(requests=3)}
    )
    assert dict(zip(COLUMNS[1:8], found.rates, strict=True)) == {
        "requests": 99, "lookups": 12, "hits": 8, "errors": 4, "sent_bytes": 7,
        "origin_requests": 5, "origin_bytes": 0,
    }  # fmt: skip
    assert len(found.durations) == 24
