"""Tests of the in-memory history of request rates, which covers an hour and survives restarts."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

from neuro.server.reports.recent_rates import (
    RateCounters,
    RateHistory,
    estimate_quantile,
    read_counters,
)
from neuro.telemetry.request_history_store import RATE_COLUMNS, HistoryStore
from neuro.telemetry.schemas.counters import OUTCOMES
from tests.telemetry.samples import engine_stats

WALL_S = 1_800_000_000.0


def counters(requests: int, durations: tuple[int, ...] = (0,) * 24) -> RateCounters:
    return RateCounters((requests, *[0] * 7), durations)


def fill(history: RateHistory, seconds: int, start: int = 0) -> None:
    for second in range(start, start + seconds + 1):
        history.add(float(second), WALL_S + second, counters(10 * second))


def list_rates(history: RateHistory) -> list[tuple[float, float]]:
    return [(point[0] - WALL_S, point[1]) for point in history.list_points(0)]


def test_the_charts_have_a_point_every_5_s_of_the_last_hour() -> None:
    history = RateHistory()
    fill(history, 5_000)
    assert list_rates(history) == [(second, 10) for second in range(1_405, 5_001, 5)]
    assert len(history.list_points(WALL_S + 4_990)) == 2
    assert [point["requests"] for point in history.minutes()] == [10] * 3


def test_a_start_within_an_interval_changes_neither_its_time_nor_its_rate() -> None:
    history = RateHistory()
    fill(history, 9, start=3)
    assert list_rates(history) == [(5, 10), (10, 10)]


def test_a_stall_leaves_no_gap() -> None:
    history = RateHistory()
    history.add(0.0, WALL_S, counters(0))
    history.add(16.0, WALL_S + 16, counters(160))
    assert list_rates(history) == [(5, 10), (10, 10), (15, 10)]


def test_a_step_of_the_clock_invents_no_points() -> None:
    history = RateHistory()
    history.add(0.0, WALL_S, counters(0))
    history.add(1.0, WALL_S + 600, counters(10))
    assert list_rates(history) == [(600, 10)]


def test_a_counter_that_falls_makes_no_negative_rate() -> None:
    history = RateHistory()
    history.add(0.0, WALL_S, counters(100))
    history.add(5.0, WALL_S + 5, counters(40))
    assert list_rates(history) == [(5, 0)]


def test_stored_points_are_restored_unless_they_have_expired(tmp_path: Path) -> None:
    history, later = RateHistory(), RateHistory()
    fill(history, 600)
    with closing(HistoryStore(tmp_path, 1 << 20, None)) as store:
        for _ in range(2):
            store.save_rates(history.list_rows())
        later.restore(store.load_rates(), WALL_S + 3_600 + 120)
    assert later.list_points(0) == history.list_points(WALL_S + 119)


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
    found = read_counters(engine, {"requests": 5, "background_requests": 3})
    assert dict(zip(RATE_COLUMNS[1:9], found.rates, strict=True)) == {
        "requests": 162, "lookups": 12, "hits": 8, "errors": 4, "sent_bytes": 7,
        "origin_requests": 5, "background_requests": 3, "origin_bytes": 0,
    }  # fmt: skip
    assert len(found.durations) == 24
