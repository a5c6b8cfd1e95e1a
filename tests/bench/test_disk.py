"""The larger-than-memory benchmark: its targets on known results, and tiny real runs."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from bench import disk
from bench.hits.servers import Nginx
from tests.engine.disk.cgroup import cgroup_skip_reason
from tests.support.repository import ROOT

pytestmark = pytest.mark.slow


def make_run(server: str, mib_per_s: float, wait_ms: float, hit_share: float = 1) -> disk.DiskRun:
    waits = disk.ProbeLatency(wait_ms, wait_ms)
    return disk.DiskRun(server, mib_per_s, 0, waits, waits, hit_share, 0, None)


@pytest.mark.parametrize(
    ("ours", "passed"),
    [
        (make_run("neurocache", 1_000, 9), [True, True]),
        (make_run("neurocache", 999, 9), [False, True]),
        (make_run("neurocache", 1_000, 10), [True, False]),
        (make_run("neurocache", 2_000, 1, hit_share=0.9), [False]),
    ],
)
def test_target_is_nginx_throughput_and_latency(ours: disk.DiskRun, passed: list[bool]) -> None:
    assert [
        one.passed for one in disk.check_targets([ours, make_run("nginx", 1_300, 10)])
    ] == passed


class Forgetful(Nginx):
    def command(self) -> list[str]:
        command, file = super().command(), self.folder / "nginx.conf"
        file.write_text(file.read_text().replace("proxy_cache main;", ""))
        return command


@pytest.mark.needs("wrk", "taskset", "nginx")
def test_a_server_that_misses_does_not_count(tmp_path: Path) -> None:
    origin = disk.FileOrigin(tmp_path / "origin", 0, (disk.PICTURE_BYTES, disk.SMALL_BYTES), 0)
    server = Forgetful(tmp_path / "cache", origin.port, (), 0)
    try:
        origin.start()
        server.start()
        run = disk.measure(server, origin.port, disk.Workload(disk.PICTURE_BYTES, 4), 1)
    finally:
        server.stop()
        origin.stop()
    assert run.hit_share == 0
    assert "invalid run" in disk.to_row(run)


@pytest.mark.needs("wrk", "taskset", "nginx", "varnishd", "traffic_server")
def test_tiny_comparison_serves_only_hits() -> None:
    if why := cgroup_skip_reason():
        pytest.skip(why)
    done = subprocess.run(
        [sys.executable, "-m", "bench.disk", "--tiny", "--require-all"],
        cwd=ROOT,
        capture_output=True,
        text=True,
        timeout=250,
        check=False,
    )
    assert done.returncode == 0, done.stderr + done.stdout
    for name in ("neurocache", "nginx", "varnish", "trafficserver", "disk"):
        assert f"| {name} |" in done.stdout
