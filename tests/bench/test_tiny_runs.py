"""Smoke tests of the benchmarks that have no statistics to test."""

from __future__ import annotations

import asyncio
import json
import subprocess
import sys
from pathlib import Path

import pytest

from bench import cluster_scaling, peer_fetch
from bench.hits import monitoring_overhead, protocols
from bench.offload import Trace, compare, render
from bench.policy import misprediction_cost
from bench.policy.report import render_harm
from bench.prediction import learned_policy, report, run, traces
from bench.stampede import run_stampede
from tests.certificates import make_certificate
from tests.engine.engine_driver import HOST, EngineDriver
from tests.lint.repository import ROOT

pytestmark = pytest.mark.slow


def test_the_benchmark_of_the_metadata_runs_tiny_and_stays_within_its_memory() -> None:
    done = subprocess.run(
        [sys.executable, "-m", "bench.metadata.run", "--tiny"],
        cwd=ROOT,
        capture_output=True,
        text=True,
        check=True,
    )
    stats = json.loads(done.stdout)
    # 300 MB per million entries, including the index and the shards' spare capacity.
    assert stats["table_bytes"] / stats["entries"] < 300
    fleet = stats["fleet"]
    assert (fleet["nodes"], fleet["entries"]) == (3, 20_000 // 3 * 3)


def test_the_benchmark_of_offload_runs(tmp_path: Path) -> None:
    # The URL count is coprime to the node and connection counts, so each URL reaches every node.
    (tmp_path / "keys").write_text(" ".join(str(n % 59) for n in range(400)))
    row = compare(Trace("tiny", "keys", 400), tmp_path)
    assert (row.requests, row.distinct) == (400, 59)
    assert row.sharing.failed == row.alone.failed == 0
    # A node fetches from the origin if a peer is slow.
    assert 59 <= row.sharing.origin_requests < row.alone.origin_requests <= 3 * 59
    assert f"| tiny | 400 | 59 | {row.sharing.origin_requests} |" in render([row])


def test_the_benchmark_of_growth_runs_and_misses_leave_nothing_in_the_log() -> None:
    real = cluster_scaling.measure(3, 0.2)
    assert real.entries == 0
    large = cluster_scaling.simulate(10, 1_000_000, real.command_us, popular=500)
    assert 0 < large.entries <= 1_000_000 * cluster_scaling.large_object_share() + 10 * 500
    assert "| 10 nodes, simulated |" in cluster_scaling.render(real, large)


def test_the_benchmark_of_peers_runs() -> None:
    rows = peer_fetch.measure(((1_024, 12), (65_536, 12)))
    assert [row.hits for row in rows] == [12, 12]
    assert [row.peers for row in rows] == [24, 24]
    assert all(row.peer_ms[0] > row.hit_ms[0] for row in rows)
    assert "| 64 KiB |" in peer_fetch.render(rows)


def test_bad_predictor_costs_little() -> None:
    found = misprediction_cost.measure_harm(traces.generated(visits=120))
    costs = found["costs"]
    assert costs["rule"] < costs["off"]
    assert costs["liar"] < 1.03 * costs["off"]
    text = "\n".join(render_harm({"traces": [found], "turn_us": 20, "window_us": 400}))
    assert "| bad predictor |" in text
    assert "0.010% of a core" in text


def test_prediction_pays_within_its_budget(tmp_path: Path) -> None:
    file = tmp_path / "results.json"
    assert run.main(["--json", str(file)]) == 0
    (result,) = json.loads(file.read_text())
    experts = result["next"]["experts"]
    best = max(record["top10"] for record in experts.values())
    assert experts["mixture"]["top10"] >= best - 0.005
    assert experts["mixture"]["top1"] > experts["markov"]["top1"] > experts["popular"]["top1"]
    rows = {
        (row["lifetime_s"], row["share"], row["method"], row["budget"]): row
        for row in result["cache"]
        if row["threshold"] is None
    }
    for (lifetime_s, share, method, budget), row in rows.items():
        none = rows[lifetime_s, share, "none", None]
        assert row["hit_ratio"] >= none["hit_ratio"] - 0.003, (lifetime_s, share, method)
        if budget:
            assert row["extra_requests"] <= budget + 0.02
            assert row["wasted_bytes"] <= 0.15 + 0.02
    assert rows[300, 0.1, "ours", 0.1]["hit_ratio"] > rows[300, 0.1, "none", None]["hit_ratio"]


def test_report_keeps_results_that_were_not_measured_again() -> None:
    known = [{"name": "a", "next": 1, "cache": 1}, {"name": "b", "next": 1}]
    measured = [{"name": "a", "next": 2}, {"name": "c", "cache": 2}]
    assert report.merge(known, measured) == [
        {"name": "a", "next": 2, "cache": 1},
        {"name": "b", "next": 1},
        {"name": "c", "cache": 2},
    ]


@pytest.mark.needs("h2load", "taskset", "nginx")
def test_every_protocol_over_tcp_is_measured_alongside_nginx(
    capsys: pytest.CaptureFixture[str],
) -> None:
    assert protocols.main(["--tiny"]) == 0
    table = capsys.readouterr().out
    for protocol in ("HTTP/1.1", "HTTP/1.1 over TLS", "HTTP/2"):
        assert f"| {protocol} | 1,024 |" in table
        assert f"| {protocol} | 65,536 |" in table


@pytest.mark.needs("cc")
def test_http3_client_gets_every_response_whole(tmp_path: Path) -> None:
    program = protocols.build_http3_load(tmp_path)
    with EngineDriver(arena_bytes=64 << 20) as driver:
        driver.engine.set_certificates([make_certificate(HOST)])
        driver.put(key=b"https://localhost/a", body=bytes(100_000))
        done = subprocess.run(
            [str(program), str(driver.engine.port), "/a", "200", "4", "8"],
            capture_output=True,
            text=True,
            timeout=30,
            check=False,
        )
    assert done.stdout == "OK 200 20000000\n", done.stderr


def test_cold_burst_collapses_and_uncacheable_burst_does_not() -> None:
    cached = asyncio.run(run_stampede(50, 100_000, b"max-age=600", 0.3))
    assert (cached.whole, cached.origin_requests) == (50, 1)
    private = asyncio.run(run_stampede(50, 1_000, b"no-store", 0.3))
    assert (private.whole, private.origin_requests) == (50, 50)


@pytest.mark.needs("h2load", "taskset")
def test_a_node_is_measured_with_and_without_watchers(capsys: pytest.CaptureFixture[str]) -> None:
    monitoring_overhead.main(["--rounds", "1", "--seconds", "0.5"])
    assert "| CPU ms per second |" in capsys.readouterr().out


@pytest.mark.slow
def test_prefetch_policies_are_compared(capsys: pytest.CaptureFixture[str]) -> None:
    assert learned_policy.main(["--seeds", "1", "--check"]) == 0
    page = capsys.readouterr().out
    assert all(f"| {name} |" in page for name in ("baseline", "PPO alone", "**node's choice**"))


@pytest.mark.needs("nginx", "varnishd", "traffic_server", "wrk", "h2load")
def test_the_comparison_measures_all_four_servers() -> None:
    options = ["--recipes", "php", "--rounds", "1", "--seconds", "0.02"]
    command = [sys.executable, "-m", "bench.comparison.run", *options]
    page = subprocess.check_output(command, cwd=ROOT, text=True)
    row = next(line for line in page.splitlines() if line.startswith("| php |"))
    assert [float(cell.strip(" *")) > 0 for cell in row.split("|")[2:-1]] == [True] * 4
