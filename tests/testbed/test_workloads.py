"""Tests of workloads, latency histograms, trace parsing and measurement targets."""

from __future__ import annotations

import gzip
from collections import Counter
from pathlib import Path
from random import Random
from typing import Any

import pytest

from neuro.errors import UnitError
from neuro.testbed.bench import parse_target
from neuro.testbed.demo.origin import default_body_size, make_body, make_response
from neuro.testbed.errors import LocalClusterError, Unsupported
from neuro.testbed.load.stats import (
    BUCKET_COUNT,
    Histogram,
    bucket_index,
    bucket_upper_bound_ns,
)
from neuro.testbed.load.workload import (
    HOT_COUNT,
    TAIL_COUNT,
    TraceRequest,
    make_trace,
    make_workload,
    read_trace,
)

COMMON = (
    '1.2.3.4 - - [10/Oct/2000:13:55:36 -0700] "GET /a.gif HTTP/1.0" 200 2326\n'
    '1.2.3.4 - frank [10/Oct/2000:13:55:37 -0700] "POST /form HTTP/1.0" 200 5\n'
    '1.2.3.4 - - [10/Oct/2000:13:55:38 -0700] "GET /gone HTTP/1.1" 404 9\n'
    '1.2.3.4 - - [10/Oct/2000:13:55:39 -0700] "GET /b?x=1 HTTP/1.1" 304 - "ref" "agent"\n'
    '1.2.3.4 - - [10/Oct/2000:13:55:40 -0700] "GET /\\xC3\\xA4\\x0A HTTP/1.1" 200 1\n'
    "not a line of a log\n"
)
TOTAL: dict[str, Any] = {
    "requests": 1_000,
    "rate": 5_000.0,
    "errors": 0,
    "hit_ratio": 0.95,
    "latency_ms": {"p50": 0.5, "p90": 1, "p99": 4.0, "p99.9": 9, "p99.99": 9, "max": 20.0, "mean": 1},
}  # fmt: skip


@pytest.mark.slow
@pytest.mark.parametrize("name", ["hits", "mixed", "kv", "zipf"])
def test_a_seed_repeats_a_workload(name: str) -> None:
    one, again = (make_workload(name, seed=3, has_demo_origin=True) for _ in range(2))
    assert (one.requests, one.order) == (again.requests, again.order)
    assert max(one.order) < len(one.requests)
    if name in ("mixed", "zipf"):
        assert one.order != make_workload(name, seed=4, has_demo_origin=True).order


@pytest.mark.slow
def test_zipf_has_a_popular_head_and_a_long_tail() -> None:
    counts = Counter(make_workload("zipf", seed=1, has_demo_origin=True).order)
    assert counts.most_common(1)[0][0] == 0
    assert len(counts) > TAIL_COUNT / 3


@pytest.mark.slow
def test_mixed_workload_has_its_documented_shares() -> None:
    workload = make_workload("mixed", seed=1, has_demo_origin=True)
    hot = sum(index < HOT_COUNT for index in workload.order) / len(workload.order)
    passed = sum(index == len(workload.requests) - 1 for index in workload.order)
    assert hot == pytest.approx(0.80, abs=0.01)
    assert passed / len(workload.order) == pytest.approx(0.05, abs=0.01)


def test_a_trace_keeps_its_order_and_sizes() -> None:
    requested = [
        TraceRequest("/a", 10),
        TraceRequest("/b?x=1", 0),
        TraceRequest("/a", 30),
        TraceRequest("/c", 99 << 20),
    ]
    demo = make_trace(requested, "log", has_demo_origin=True)
    assert list(demo.order) == [0, 1, 0, 2]
    assert [request.split()[1] for request in demo.requests] == [
        b"/a?bytes=30",
        b"/b?n=1",
        b"/c?bytes=4194304",
    ]
    assert "1 bodies truncated" in demo.description
    assert not demo.is_looping
    own = make_trace(requested, "log", has_demo_origin=False)
    assert [request.split()[1] for request in own.requests] == [b"/a", b"/b?x=1", b"/c"]


def test_demo_only_workload_is_rejected_for_other_origins() -> None:
    with pytest.raises(Unsupported):
        make_workload("hits", seed=1, has_demo_origin=False)
    assert make_workload("kv", seed=1, has_demo_origin=False).is_kv


def test_the_demo_origin_does_what_the_query_says() -> None:
    head, body, delay_ms = make_response("/x/y?bytes=1000&ttl=0&tag=t&delay=20")
    assert body == make_body("/x/y", 1_000)
    assert delay_ms == 20
    assert b"no-store" in head
    assert b"Surrogate-Key: x t\r\n" in head
    assert len(make_response("/z?bytes=nonsense")[1]) == default_body_size("/z")
    assert make_body("/a", 100) != make_body("/b", 100)


# -- The histogram is exact below 256 ns, and within one part in 128 above.


def test_a_bucket_ends_within_one_part_in_128_of_its_values() -> None:
    chance = Random(2)
    for _ in range(20_000):
        ns = chance.getrandbits(chance.randint(1, 43))
        highest = bucket_upper_bound_ns(bucket_index(ns))
        assert ns <= highest <= ns + ns / 128, ns


def test_buckets_follow_each_other_without_a_gap() -> None:
    for bucket in range(BUCKET_COUNT - 1):
        assert bucket_index(bucket_upper_bound_ns(bucket)) == bucket
        assert bucket_index(bucket_upper_bound_ns(bucket) + 1) == bucket + 1


def test_percentiles_are_those_of_the_sorted_values() -> None:
    chance = Random(3)
    values = sorted(int(chance.lognormvariate(12, 1.5)) for _ in range(5_000))
    histogram = Histogram()
    for ns in values:
        histogram.record(ns)
    for percent in (0.1, 50, 90, 99, 99.9, 100):
        exact = values[max(0, -(-len(values) * percent // 100).__int__() - 1)]
        assert histogram.percentile_ns(percent) == pytest.approx(exact, rel=1 / 128)
    assert histogram.describe_ms()["max"] == round(values[-1] / 1e6, 4)
    assert histogram.mean_ns == sum(values) / len(values)


def test_merging_is_counting_together() -> None:
    one, other, both = Histogram(), Histogram(), Histogram()
    for ns in range(0, 100_000, 7):
        (one if ns % 2 else other).record(ns)
        both.record(ns)
    one.merge(other)
    assert (one.counts, one.count, one.sum_ns) == (both.counts, both.count, both.sum_ns)
    assert one.longest_ns == both.longest_ns


def test_nothing_recorded_is_all_zeros() -> None:
    assert set(Histogram().describe_ms().values()) == {0.0}


# -- Access logs in several formats are parsed into request lists.


@pytest.mark.parametrize("compress", [bytes, gzip.compress])
def test_trace_has_the_successful_gets_of_a_log(tmp_path: Path, compress: Any) -> None:
    file = tmp_path / "log"
    file.write_bytes(compress(COMMON.encode()))
    assert read_trace(file) == [
        TraceRequest("/a.gif", 2326),
        TraceRequest("/b?x=1", 0),
        TraceRequest("/%C3%A4%0A", 1),
    ]


@pytest.mark.parametrize("data", [b"", b"\n\n", b"\x1f\x8bbroken", b"\xfd7zXZ\0broken"])
def test_invalid_trace_is_reported(tmp_path: Path, data: bytes) -> None:
    file = tmp_path / "log"
    file.write_bytes(data)
    with pytest.raises(LocalClusterError):
        read_trace(file)
    with pytest.raises(LocalClusterError, match="No such file"):
        read_trace(tmp_path / "nowhere")


# -- Targets of a measurement: what may be written, and what passes.


@pytest.mark.parametrize(
    ("text", "passes"),
    [
        ("p99<5ms", True),
        ("p99 <= 4ms", True),
        ("p99<4000us", False),
        ("max<0.02s", False),
        ("rate>=5000", True),
        ("rate>5000", False),
        ("errors=0", True),
        ("hit_ratio>90%", True),
        ("hit_ratio>0.96", False),
    ],
)
def test_a_target_is_met_or_missed(text: str, passes: bool) -> None:
    assert parse_target(text).evaluate(TOTAL).passed is passes


@pytest.mark.parametrize(
    "text", ["", "p99", "p98<5ms", "p99<5", "rate>5ms", "errors=0%", "p99!5ms", "p99<-1ms"]
)
def test_invalid_target_is_rejected(text: str) -> None:
    with pytest.raises(UnitError):
        parse_target(text)


def test_targets_fail_without_any_response() -> None:
    nothing = {**TOTAL, "requests": 0, "hit_ratio": None}
    assert not parse_target("p99<5ms").evaluate(nothing).passed
    assert not parse_target("hit_ratio>=0").evaluate(nothing).passed
