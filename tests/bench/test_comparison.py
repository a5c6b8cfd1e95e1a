"""The comparison with other caches: its targets on known results, and short real runs."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from bench.comparison import measure, report, run
from bench.comparison.servers import CACHES, Nginx
from bench.cpu_time import cpu_time_us

OURS = measure.Run(
    server="neurocache", rate=0, date="2026-01-01", seconds=60, requests=600_000, errors=0,
    sent_bytes=10**10, connections=100, resumed=50, p50_ms=1, p99_ms=12.5, cpu_us=60_000_000,
    native_us=54_000_000, load_us=1, origin_requests=1, purges=300, failed_purges=0, log_bytes=1,
    cache_bytes=100, memory_bytes=1,
)  # fmt: skip
NGINX = replace(OURS, server="nginx", requests=500_000, p99_ms=10)


@pytest.mark.parametrize(
    ("change", "missed"),
    [
        ({"requests": 500_000}, "CPU time is 1.00 times"),
        ({"p99_ms": 12.6}, "p99 is 1.26 times"),
        ({"native_us": 53_000_000}, "Python uses 11.7%"),
        ({"cache_bytes": 50}, "cache size is 0.50 times"),
        ({"seconds": 120}, "only 50% of its core"),
        ({"seconds": 59}, "fewer than 3 runs"),
    ],
)
def test_each_missed_target_is_listed(change: dict[str, Any], missed: str) -> None:
    others = [NGINX, replace(NGINX, rate=1_000), replace(OURS, rate=1_000)] * 3
    assert not list(report.list_missed_targets([*others, OURS, OURS, OURS]))
    (text,) = report.list_missed_targets([*others, OURS, *[replace(OURS, **change)] * 2])
    assert missed in text


def test_cpu_time_includes_running_and_exited_children() -> None:
    script = "import time\nwhile time.process_time() < 0.2: pass\nprint(flush=True)\ninput()"
    command = ["sh", "-c", '"$0" -c "$1"; echo; read line', sys.executable, script]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as shell:
        assert shell.stdin and shell.stdout
        for _ in ("running", "exited"):
            shell.stdout.readline()
            assert cpu_time_us(shell.pid) >= 180_000
            os.write(shell.stdin.fileno(), b"\n")


class NginxWithoutLogins(Nginx):
    name = "faulty"

    def sites(self) -> str:
        return (
            super().sites().replace('proxy_set_header Connection ""', 'proxy_set_header Cookie ""')
        )


@pytest.mark.release
@pytest.mark.needs("cc", "taskset", "nginx", "varnishd", "hitch", "traffic_server")
def test_all_servers_respond_correctly_and_a_faulty_one_is_detected(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(measure, "_FILL_S_PER_MIB", 0)
    monkeypatch.setattr(measure, "_FILL_REQUESTS_PER_MIB", 4)
    monkeypatch.setitem(CACHES, NginxWithoutLogins.name, NginxWithoutLogins)
    file = tmp_path / "runs"
    arguments = "--runs 1 --rates 0 --seconds 0.2 --visits 1000"
    assert run.main([*arguments.split(), "--results", str(file)]) == 1
    runs = [json.loads(line) for line in file.read_text().splitlines()]
    assert {each["server"]: each["errors"] > 0 for each in runs} == {
        name: name == "faulty" for name in CACHES
    }
