"""The etcd comparison benchmark: wire format, statistics and one tiny real run."""

from __future__ import annotations

import os
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import pytest

from bench.kv_store import run as benchmark
from bench.kv_store.measure import KEY_COUNT, Run
from bench.kv_store.run import check_targets, count_quiet, keep_quiet, summarize, to_markdown
from bench.kv_store.stores import VALUE, Etcd, make_call, make_frame
from neuro.framing import FrameDecoder
from tests.support.repository import ROOT

pytestmark = pytest.mark.release


def make_run(store: str, op: str, rate: float, *, clients: int = 64, errors: int = 0) -> Run:
    return Run(
        store=store,
        op=op,
        clients=clients,
        requests=1000,
        errors=errors,
        requests_per_s=rate,
        p50_us=500.0,
        p99_us=900.0,
        cpu_us_per_request=2e6 / rate,
        leader_cpu_share=0.5,
        sync_us_p50=100.0,
        date="2026-01-02",
        load_average=0.5,
    )


def test_target_is_to_be_ahead_of_etcd() -> None:
    runs = [make_run("etcd", "put", 1_000), make_run("neurocache", "put", 1_001)]
    runs += [make_run("etcd", "get", 1_000), make_run("neurocache", "get", 1_000)]
    assert [result.passed for result in check_targets(summarize(runs))] == [True, False]


def test_single_client_is_rated_by_latency_above_the_disk() -> None:
    runs = [make_run(store, "put", 900, clients=1) for store in ("etcd", "neurocache")]
    assert [result.passed for result in check_targets(summarize(runs))] == [True]
    slow = [make_run(store, "put", 900, clients=1) for store in ("etcd", "neurocache")]
    late = [Run(**{**vars(run), "p50_us": 1_101.0}) for run in slow]
    assert [result.passed for result in check_targets(summarize(late))] == [False]


def test_wrong_response_invalidates_the_result() -> None:
    stats = summarize([make_run("etcd", "put", 1_000, errors=1)])
    assert [result.passed for result in check_targets(stats)] == [False]
    assert "| put | 64 | etcd | 1,000 |" in to_markdown(stats)


def test_summary_pairs_the_rounds_of_both_stores() -> None:
    runs = [make_run("etcd", "put", rate) for rate in (1_000, 2_000)]
    runs += [make_run("neurocache", "put", rate) for rate in (3_000, 3_000)]
    runs.append(make_run("neurocache", "put", 1, clients=1))
    (writes,) = benchmark.list_comparisons(runs, "etcd 3.5")
    assert list(writes.render()[2:]) == ["3,000", "1,500", "2.00", "1.50 to 3.00", "NeuroCache"]


def test_noisy_rounds_are_excluded_unless_they_have_errors() -> None:
    quiet, busy, worse = (
        [replace(make_run(store, "put", 1_000), stolen_share=share) for store in ("etcd", "other")]
        for share in (0.05, 0.06, 0.3)
    )
    wrong = [replace(make_run("etcd", "put", 1), stolen_share=0.5, errors=1)]
    assert count_quiet([busy, quiet, worse]) == 1
    assert keep_quiet([worse, quiet, busy], 2) == [quiet, busy]
    assert keep_quiet([worse, quiet, busy, wrong], 2) == [wrong, quiet]


def test_frames_are_requests_of_the_client_api() -> None:
    decoder = FrameDecoder()
    decoder.feed(make_frame("put").parts[0])
    message, _ = next(decoder)
    assert message == {"id": 1, "op": "put", "key": "00000000", "value": VALUE}


@pytest.mark.parametrize("op", ["put", "get"])
def test_calls_are_complete_http2_frames(op: str) -> None:
    request = make_call(op, 2379)
    opening = request.parts[0].removeprefix(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")
    kinds = []
    for part in (opening, *request.parts[1:]):
        at = 0
        while at < len(part):
            kinds.append(part[at + 3])
            at += 9 + int.from_bytes(part[at : at + 3], "big")
        assert at == len(part)
    assert kinds == [4, 8, 1, 1, 0]
    assert request.parts[3][request.key_offset :].startswith(b"00000000")


def test_slow_store_has_every_key_before_it_is_read(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    key_count = 0

    def measure(_store: object, _load: Path, op: str, _count: int, **times: float) -> Run:
        nonlocal key_count
        requests = int(100 * times["seconds"])
        if op == "put":
            key_count = max(key_count, requests)
        errors = int(op == "get" and key_count < KEY_COUNT)
        return replace(make_run("etcd", op, 100, errors=errors), requests=requests)

    monkeypatch.setattr(benchmark, "measure", measure)
    runs = benchmark.run_all(benchmark.parse(["--tiny"]), tmp_path, [Etcd(tmp_path)])
    assert [(run.op, run.errors) for run in runs] == [("put", 0), ("get", 0)]


@pytest.mark.parametrize("selection", ["--seconds 24", "--clients 1", "--ops put", "--tiny"])
def test_short_or_incomplete_runs_cannot_be_published(selection: str) -> None:
    benchmark.parse(["--write", "--clients", "64"])
    with pytest.raises(SystemExit):
        benchmark.parse(["--write", *selection.split()])


@pytest.mark.needs("apt-get", "dpkg-deb")
def test_tiny_comparison_gets_only_right_responses_and_leaves_nothing_behind(
    tmp_path: Path,
) -> None:
    stores = ["etcd", "neurocache"]
    done = subprocess.run(
        [
            sys.executable,
            "-m",
            "bench.kv_store.run",
            "--tiny",
            "--require-all",
            "--stores",
            *stores,
        ],
        cwd=ROOT,
        capture_output=True,
        text=True,
        timeout=250,
        check=False,
        env={**os.environ, "TMPDIR": str(tmp_path)},
    )
    assert done.returncode == 0, done.stderr + done.stdout
    for line in ("put | 8 | etcd", "put | 8 | neurocache", "get | 8 | neurocache"):
        assert f"| {line} |" in done.stdout
    assert not list(tmp_path.glob("neurocache-control-*"))
