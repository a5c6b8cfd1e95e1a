"""Smoke tests of the benchmarks that have no statistics to test."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

import pytest

from bench import many_sites
from bench.hits import protocols
from bench.prediction import learned_policy, report, run
from tests.engine.engine_driver import HOST, EngineDriver
from tests.support.certificates import make_certificate
from tests.support.repository import ROOT

pytestmark = pytest.mark.slow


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


def test_many_sites_are_started_and_reloaded(capsys: pytest.CaptureFixture[str]) -> None:
    assert many_sites.main(["--tiny", "--only", "node"]) == 0
    assert "reload of one certificate: " in capsys.readouterr().out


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
