"""Tests of atomic configuration reloads and log rotation on a running node."""

from __future__ import annotations

import json
import signal
import subprocess
import sys
import threading
from collections.abc import Iterator
from http import HTTPStatus
from pathlib import Path

import pytest

from neuro.config import load_config
from neuro.server.reload import merge_reloadable
from tests.support.node_process import (
    ServedNode,
    clean_environment,
    request,
    running_origin,
    served,
    wait_until,
)
from tests.support.recording_origin import RecordingOrigin

SITE = """
[log]
access = true
access_format = "json"
access_file = "access.log"

[[site]]
hosts = ["*"]
origins = ["{url}"]
x_cache = true
"""
REDIRECT = """
[[site.redirect]]
path = "/fresh"
to = "/elsewhere"
"""


@pytest.fixture
def origin() -> Iterator[RecordingOrigin]:
    with running_origin() as running:
        yield running


@pytest.fixture
def file(tmp_path: Path, origin: RecordingOrigin) -> Path:
    path = tmp_path / "neurocache.toml"
    path.write_text(SITE.format(url=origin.url))
    return path


@pytest.fixture
def node(tmp_path: Path, file: Path) -> Iterator[ServedNode]:
    words = ("--config", str(file), "--no-cluster", "--threads", "1")  # lines of one are in order
    with served(tmp_path, *words) as running:
        yield running


def ctl(node: ServedNode, *words: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "neuro.cli.main", "ctl", "config", *words]
    if words[0] != "validate":
        command += ["--admin", str(node.admin), "--timeout=60s"]
    return subprocess.run(
        command, capture_output=True, text=True, env=clean_environment(), check=False
    )


def list_alerts(node: ServedNode) -> str:
    command = [sys.executable, "-m", "neuro.cli.main", "ctl", "status", "--admin", str(node.admin)]
    command += ["--timeout=60s", "--json"]
    done = subprocess.run(command, capture_output=True, env=clean_environment(), check=False)
    return "\n".join(alert["text"] for alert in json.loads(done.stdout)["alerts"])


def count_reloads(node: ServedNode, event: str) -> int:
    return sum(line["event"] == event for line in node.log())


@pytest.mark.slow
def test_a_reload_changes_what_is_stored_already_and_a_dry_run_nothing(
    node: ServedNode, file: Path
) -> None:
    for word in ("MISS", "HIT"):
        status, fields, _ = node.get("/fresh")
        assert (status, fields["x-cache"]) == (200, word)
    file.write_text(file.read_text() + REDIRECT)
    shown = ctl(node, "reload", "--dry-run")
    assert shown.returncode == 0
    assert "site.default.redirect[1].to: (not set) -> /elsewhere" in shown.stdout
    assert node.get("/fresh")[0] == HTTPStatus.OK
    done = ctl(node, "reload")
    assert (done.returncode, done.stdout.splitlines()[-1]) == (0, "reloaded")
    status, fields, _ = node.get("/fresh")
    assert (status, fields["location"]) == (308, "/elsewhere")
    assert "site.default.redirect[1].path\t(hidden)" in ctl(node, "show", "-o", "plain").stdout
    assert ctl(node, "reload").stdout == "nothing has changed\n"
    wait_until(lambda: node.find("configuration reloaded"), "a line in the log")
    line = node.find("configuration reloaded")
    assert line is not None
    assert line["by"] == "admin 127.0.0.1"


@pytest.mark.slow
def test_a_file_with_faults_changes_nothing(node: ServedNode, file: Path) -> None:
    good = file.read_text()
    file.write_text(good + REDIRECT + '[site.limits]\nclient_rate = "fast"\n')
    refused = ctl(node, "reload")
    assert refused.returncode == 2
    assert "neurocache.toml:16: site[1].limits.client_rate: invalid rate `fast`" in refused.stderr
    assert node.get("/fresh")[0] == HTTPStatus.OK
    node.signal(signal.SIGHUP)
    event = "configuration reload failed"
    wait_until(lambda: count_reloads(node, event) == 2, "the rejected reload")
    assert node.get("/fresh")[0] == HTTPStatus.OK
    file.write_text(good + REDIRECT)
    node.signal(signal.SIGHUP)
    wait_until(lambda: node.get("/fresh")[0] == HTTPStatus.PERMANENT_REDIRECT, "the new rule")


@pytest.mark.slow
@pytest.mark.usefixtures("crashes_expected")
def test_what_needs_a_restart_is_named_and_stays_named(node: ServedNode, file: Path) -> None:
    file.write_text("[node]\nmemory = '32MiB'\n" + file.read_text())
    for _ in range(2):
        done = ctl(node, "reload", "-o", "json")
        # The flag of the test wins over the file, so nothing differs there.
        assert json.loads(done.stdout)["needs_restart"] == []
    file.write_text(file.read_text().replace("[log]", "[edge]\nidle_timeout = '9s'\n\n[log]"))
    for _ in range(2):
        document = json.loads(ctl(node, "reload", "-o", "json").stdout)
        assert document["needs_restart"] == ["edge.idle_timeout"]
        assert document["applied"] is True
    assert "wait for a restart: `edge.idle_timeout`" in list_alerts(node)
    node.replace_worker(signal.SIGKILL)
    assert "wait for a restart: `edge.idle_timeout`" in list_alerts(node)
    file.write_text(file.read_text().replace("idle_timeout = '9s'", ""))
    ctl(node, "reload")
    assert "restart" not in list_alerts(node)


@pytest.mark.parametrize(
    ("bind", "is_applied"), [("127.0.0.1:8080", True), ("127.0.0.1:8443", False)]
)
def test_https_waits_for_the_restart_that_opens_its_port(bind: str, is_applied: bool) -> None:
    active = load_config({"edge.bind": "127.0.0.1:8080"}, {})
    loaded = load_config({"edge.bind": bind, "https.redirect": "true"}, {})
    merged = merge_reloadable(active, loaded)
    assert merged.config.https == (loaded if is_applied else active).config.https
    assert (merged.format_values() == loaded.format_values()) == is_applied


@pytest.mark.slow
def test_requests_in_flight_finish_by_the_old_rules(
    node: ServedNode, origin: RecordingOrigin, file: Path
) -> None:
    responses: list[tuple[int, dict[str, str], bytes]] = []
    slow = threading.Thread(target=lambda: responses.append(request(node.edge, "GET", "/slow")))
    slow.start()
    try:
        wait_until(origin.held.is_set, "the slow response")
        with running_origin() as other:
            file.write_text(SITE.format(url=other.url) + '[site.access]\ndeny = ["0.0.0.0/0"]\n')
            assert ctl(node, "reload").returncode == 0
            assert node.get("/fresh")[0] == HTTPStatus.FORBIDDEN
            origin.gate.set()
            slow.join()
    finally:
        origin.gate.set()
        slow.join()
    assert responses[0][0] == HTTPStatus.OK
    assert responses[0][2] == b"first halfother half"


@pytest.mark.slow
def test_access_log_is_reopened_after_rotation(node: ServedNode, tmp_path: Path) -> None:
    log = tmp_path / "access.log"

    def lines(file: Path) -> list[dict[str, object]]:
        return [json.loads(line) for line in file.read_text().split("\n")[:-1]]

    for _ in range(2):
        node.get("/fresh?1")
    wait_until(lambda: len(lines(log)) == 2, "two lines")
    assert [(line["cache"], line["reason"]) for line in lines(log)] == [
        ("MISS", "uri-miss"),
        ("HIT", "fresh"),
    ]
    assert {line["client"] for line in lines(log)} == {"127.0.0.1"}
    moved = tmp_path / "access.log.1"
    log.rename(moved)
    node.signal(signal.SIGUSR1)

    def send_again() -> bool:
        node.get("/fresh?2")
        return log.exists() and len(lines(log)) > 0

    wait_until(send_again, "a line in the new file")
    assert lines(log)[-1]["target"] == "/fresh?2"


@pytest.mark.slow
def test_a_reload_changes_the_eviction_policy(node: ServedNode, file: Path) -> None:
    def read_policy() -> tuple[str, str]:
        eviction = node.get_json("/api/v1/status")[1]["slab"]["eviction"]
        return eviction["goal"], eviction["policy"]

    assert read_policy() == ("latency", "PPO, pretrained")
    settings = '[policy]\ngoal = "bytes"\norigin_cost = 0.5\nonline_learning = false\n'
    file.write_text(settings + file.read_text())
    assert ctl(node, "reload").stdout.endswith("reloaded\n")
    assert node.get_json("/api/v1/policy")[1]["origin_cost"] == "0.5"
    assert node.get_json("/api/v1/prediction")[1]["threshold"] == 0.5
    assert read_policy() == ("bytes", "formula")
