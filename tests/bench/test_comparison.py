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
from bench.comparison.servers import CACHES, NeuroCacheWithFormulas, Nginx
from bench.cpu_time import cpu_time_us

NGINX = measure.Run(
    server="nginx-tuned", rate=0, date="2026-01-01", seconds=180, requests=100_000,
    views=10_000, prefetched_views=0, waited_s=1_000, lock_wait_s=0, round_trips=1, outdated=100,
    errors=0, sent_bytes=10**10, connections=100, http3_connections=50, resumed=50, p50_ms=1,
    p99_ms=10, cpu_us=180_000_000, native_us=162_000_000, load_us=1, origin_requests=10_000,
    origin_ms=1_000, speculative_requests=0, training_us=0, training_bytes=0, purges=30,
    failed_purges=0, log_bytes=1, cache_bytes=100 << 20, memory_bytes=300 << 20,
)  # fmt: skip
OURS = replace(NGINX, server="neurocache", waited_s=700, origin_requests=12_000, p99_ms=12.5)
PLAIN = replace(NGINX, server="neurocache-plain", requests=101_000)


@pytest.mark.parametrize(
    ("changed", "change", "missed"),
    [
        (replace(OURS, rate=1_000), {"waited_s": 760}, "waiting time is 0.76 times"),
        (replace(OURS, rate=1_000), {"origin_ms": 1_310}, "origin time is 1.31 times"),
        (replace(OURS, rate=1_000), {"cpu_us": 260_000_000}, "learning takes 1.46"),
        (OURS, {"waited_s": 1_010}, "At saturation, the waiting time is 1.01 times"),
        (OURS, {"origin_requests": 12_100}, "origin requests are 1.21 times"),
        (OURS, {"outdated": 101}, "0.101% of the responses"),
        (OURS, {"p99_ms": 12.6}, "p99 is 1.26 times"),
        (OURS, {"cache_bytes": 200 << 20}, "cache size is 2.00 times"),
        (OURS, {"seconds": 360}, "only 50% of its core"),
        (OURS, {"seconds": 11}, "fewer than 3 runs"),
        (PLAIN, {"requests": 100_000}, "without learning is 1.00 times"),
        (PLAIN, {"native_us": 159_000_000}, "Python uses 11.7%"),
    ],
)
def test_each_missed_target_is_listed(
    changed: measure.Run, change: dict[str, Any], missed: str
) -> None:
    good = [replace(each, rate=rate) for each in (OURS, PLAIN, NGINX) for rate in (0, 1_000)]
    assert not list(report.list_missed_targets(good * 3))
    bad = [replace(each, **change) if each == changed else each for each in good]
    (text,) = report.list_missed_targets(good + bad * 2)
    assert missed in text


@pytest.mark.parametrize(
    ("change", "missed"),
    [({"memory_bytes": 301 << 20}, "201 MiB beyond"), ({"requests": 99_000}, "1.01 times nginx's")],
)
def test_each_missed_aim_is_listed(change: dict[str, Any], missed: str) -> None:
    assert not list(report.list_missed_aims([OURS, NGINX]))
    (text,) = report.list_missed_aims([replace(OURS, **change), NGINX])
    assert missed in text


def test_nodes_without_one_model_appear_only_in_the_table_of_their_differences() -> None:
    runs = [replace(OURS, waited_s=waited_s) for waited_s in (680, 700, 710)]
    runs.append(replace(OURS, server="neurocache-hand-rule", waited_s=750))
    runs.append(replace(OURS, server="neurocache-formulas", waited_s=690))
    others, _, models = report.render_tables(runs).partition("## What each model adds")
    assert "| Hand rule instead of GPT-2 | Formulas instead of PPO |" in models
    assert "| Waiting time per page view (ms) | 70 | 68 to 71 | 75 (+5) | 69 (-1) |" in models
    assert "instead of" not in others + report.render_chart(runs)
    assert "each model" not in report.render_tables([OURS, NGINX])


def test_another_purge_rate_cannot_replace_the_results(tmp_path: Path) -> None:
    (file := tmp_path / "runs").write_text("saved")
    arguments = [
        *["--purges-per-s", "5", "--servers", "neurocache", "--runs", "0", "--results"],
        str(file),
    ]
    assert run.main(arguments) == 0
    assert file.read_text() == "saved"
    with pytest.raises(SystemExit):
        run.parse([*arguments, "--write"])


@pytest.mark.slow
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


class NginxThatDoesNotStart(Nginx):
    name = "broken"

    def sites(self) -> str:
        return "invalid;"


class NginxWithOldVersions(Nginx):
    name = "outdated"

    def sites(self) -> str:
        return f"proxy_hide_header X-Version; {super().sites()}"


class NodeThatStillRunsPpo(NeuroCacheWithFormulas):
    name = "mislabeled"
    sections = ""


@pytest.mark.release
@pytest.mark.needs("cc", "taskset", "du", "apt-get", "dpkg-deb")
def test_all_servers_respond_correctly_and_faulty_ones_are_detected(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(measure, "_FILL_REQUESTS_PER_MIB", 4)
    monkeypatch.setattr(measure, "pick_page", lambda _: 0)
    for kind in (
        NginxThatDoesNotStart,
        NginxWithoutLogins,
        NginxWithOldVersions,
        NodeThatStillRunsPpo,
    ):
        monkeypatch.setitem(CACHES, kind.name, kind)
    file = tmp_path / "runs"
    arguments = "--runs 1 --rates 1000 --seconds 2 --visits 1000"
    assert run.main([*arguments.split(), "--results", str(file)]) == 1
    runs = {each["server"]: each for each in map(json.loads, file.read_text().splitlines())}
    assert runs.keys() == CACHES.keys() - {"broken", "mislabeled"}
    assert runs["outdated"]["outdated"] > runs["nginx"]["outdated"]
    speculating = ("neurocache", "neurocache-hand-rule", "neurocache-formulas", "nginx-tuned")
    for name, each in runs.items():
        assert (each["errors"] > 0) == (name == "faulty"), name
        assert (each["http3_connections"] > 0) == (name != "varnish"), name
        assert (each["speculative_requests"] > 0) == (name in speculating), name
