"""Tests of the in-memory history of request rates, which covers a day and survives restarts."""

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
    return RateCounters((requests, *[0] * 6), durations)


def fill(history: RateHistory, seconds: int, start: int = 0) -> None:
    for second in range(start, start + seconds + 1):
        history.add(float(second), WALL_S + second, counters(10 * second))


def test_each_resolution_has_its_points_and_no_more() -> None:
    history = RateHistory()
    fill(history, 5_000)
    tiers = history.describe()["tiers"]
    assert [len(tier["points"]) for tier in tiers] == [300, 360, 83]
    for tier in tiers:
        first, second = tier["points"][:2]
        assert second[0] - first[0] == tier["interval_s"]
        assert second[1] == 10.0  # a rate, whatever the interval
    assert history.newest()[0] == tiers[0]["points"][-1]


def test_a_late_reading_does_not_change_the_rate() -> None:
    history = RateHistory()
    history.add(0.0, WALL_S, counters(0))
    history.add(1.25, WALL_S + 1.25, counters(100))
    assert history.newest()[0] == (WALL_S + 1.2, 80.0, *[0.0] * 9)


def test_an_origin_that_is_gone_makes_no_rate_below_nothing() -> None:
    history = RateHistory()
    history.add(0.0, WALL_S, counters(100))
    history.add(1.0, WALL_S + 1, counters(40))
    point = history.newest()[0]
    assert point is not None
    assert point[1] == 0.0


def test_stored_points_are_restored_unless_they_have_expired(tmp_path: Path) -> None:
    history, later = RateHistory(), RateHistory()
    fill(history, 600)
    with closing(HistoryStore(tmp_path, 1 << 20, None)) as store:
        for _ in range(2):
            store.save_rates(history.list_rows())
        later.restore(store.load_rates(), WALL_S + 600 + 120)
    assert [len(tier["points"]) for tier in later.describe()["tiers"]] == [181, 60, 10]
    assert later.newest() == history.newest()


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
    found = read_counters(engine, {"requests": 5})
    assert dict(zip(RATE_COLUMNS[1:8], found.rates, strict=True)) == {
        "requests": 162, "lookups": 12, "hits": 8, "errors": 4, "sent_bytes": 7,
        "origin_requests": 5, "origin_bytes": 0,
    }  # fmt: skip
    assert len(found.durations) == 24
