"""The throughput benchmark: its validation, its page, and a short run of all kinds of cells."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections import Counter
from dataclasses import replace
from pathlib import Path

import pytest

from bench import results
from bench.throughput import report, run
from bench.throughput.cells import DEFAULT_CELLS
from bench.throughput.load import Run, compute_percentile, find_error
from bench.throughput.servers import Nginx, Varnish

OWN = Run("h2-page", "neurocache", 100_000, 10, 4, 0.99, 0.8, True, 0, 0, 0, "")
NGINX = replace(OWN, server="nginx", cpu_s=5)

needs_two_cores = pytest.mark.skipif(len(os.sched_getaffinity(0)) < 2, reason="needs 2 cores")


@pytest.mark.release
@pytest.mark.needs("ip", "nft", "taskset", "unshare", "apt-get", "dpkg-deb")
@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
@needs_two_cores
def test_benchmark_measures_each_protocol_with_valid_responses(tmp_path: Path) -> None:
    cells = ["h1-page-latency", "h2-page-loss-latency", "h3-page-loss-latency", "h2-page"]
    file = tmp_path / "results.json"
    command = [sys.executable, "-m", "bench.throughput.run", "--rounds", "1", "--seconds", "1"]
    subprocess.run([*command, "--cells", *cells, "--results", file], cwd=results.ROOT, check=True)
    runs = json.loads(file.read_text())["runs"]
    assert Counter(each["cell"] for each in runs) == dict(zip(cells, (3, 3, 2, 3), strict=True))
    assert all(each["p99_ms"] > 0 for each in runs if each["cell"].endswith("latency"))


@pytest.mark.parametrize(
    ("change", "is_valid"),
    [
        ({}, True),
        ({"body_bytes": 1_150}, True),
        ({"body_bytes": 999}, False),
        ({"body_bytes": 1_201}, False),
        ({"failed": 1}, False),
        ({"redirects": 1}, False),
        ({"done": 0}, False),
    ],
)
def test_only_complete_successful_responses_are_valid(
    change: dict[str, int], is_valid: bool
) -> None:
    totals = Counter({"started": 12, "done": 10, "body_bytes": 1_000} | change)
    assert (find_error(totals, 100) == "") == is_valid


def test_percentiles_are_nearest_ranks() -> None:
    values = range(1, 1_001)
    assert [compute_percentile(values, share) for share in (0.5, 0.99, 0.999)] == [500, 990, 999]


def test_invalid_run_is_marked_and_not_summarized() -> None:
    runs = [OWN, replace(NGINX, error="1 of 100,000 requests reached the origin")]
    assert "| nginx (invalid) |" in report.render_tables(runs)
    assert report.list_comparisons(runs, {"nginx": "1.26"}) == []


def test_default_cells_include_those_of_the_summary() -> None:
    assert {name for name, _ in report.SUMMARY} <= {cell.name for cell in DEFAULT_CELLS}


@pytest.mark.usefixtures("copied_pages")
def test_results_reach_the_page_and_the_readme(monkeypatch: pytest.MonkeyPatch) -> None:
    other_cells = results.read_section(run.PAGE, "other")
    for kind in (Nginx, Varnish):
        monkeypatch.setattr(kind, "read_version", lambda: "1.0")
    run.write_page([OWN, NGINX], "")
    assert "| 25,000 (25,000 to 25,000) | shared | yes (99%) |" in results.read_section(
        run.PAGE, "main"
    )
    assert results.read_section(run.PAGE, "other") == other_cells
    assert "throughput.md) | nginx 1.0 | 25,000 | 20,000 |" in results.README.read_text()


def test_only_whole_sections_can_be_published() -> None:
    every = {cell.name for cell in DEFAULT_CELLS}
    assert not run.list_missing_cells(every)
    assert not run.list_missing_cells(set(report.MAIN_CELLS))
    assert run.list_missing_cells({"h2-page", "h3-page"}) == ["h2-page-latency"]
    assert run.list_missing_cells(every - {"h1-2MB"}) == ["h1-2MB"]


@needs_two_cores
@pytest.mark.parametrize("selection", ["--seconds 9", "--rounds 2", "--servers neurocache"])
def test_short_or_partial_runs_cannot_be_published(selection: str) -> None:
    run.parse(["--write"])
    with pytest.raises(SystemExit):
        run.parse(["--write", *selection.split()])
