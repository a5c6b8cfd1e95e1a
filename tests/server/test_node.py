"""Tests of a running node: serving, metrics, status and logs."""

from __future__ import annotations

import functools
import json
import subprocess
import sys
from contextlib import closing
from pathlib import Path
from typing import TYPE_CHECKING

import pytest
from prometheus_client.parser import text_string_to_metric_families

import neuro
from neuro.cli import admin_client
from neuro.cli.main import main
from neuro.util.units import format_size_rounded
from tests.engine.engine_driver import Client
from tests.support.node_process import (
    ServedNode,
    clean_environment,
    request,
    running_origin,
    served,
    wait_until,
)

if TYPE_CHECKING:
    from collections.abc import Iterator

    from tests.support.recording_origin import RecordingOrigin


@pytest.fixture(scope="module")
def origin() -> Iterator[RecordingOrigin]:
    with running_origin() as origin:
        yield origin


@pytest.fixture(scope="module")
def node(origin: RecordingOrigin, tmp_path_factory: pytest.TempPathFactory) -> Iterator[ServedNode]:
    directory = tmp_path_factory.mktemp("node")
    words = (
        "--origin",
        origin.url,
        "--access-log",
        "--threads",
        "1",
        "--local-writes",
    )  # lines of one are in order
    with served(directory, *words) as node:
        yield node


def ctl(node: ServedNode, *words: str) -> subprocess.CompletedProcess[str]:
    command = [
        sys.executable,
        "-m",
        "neuro.cli.main",
        "ctl",
        *words,
        "--admin",
        str(node.admin),
        "--timeout=60s",
    ]
    return subprocess.run(
        command, capture_output=True, text=True, env=clean_environment(), check=False
    )


def metric(node: ServedNode, name: str, **labels: str) -> float:
    status, fields, body = node.get("/metrics", admin=True)
    assert status == 200
    assert fields["content-type"].startswith("text/plain; version=0.0.4")
    return sum(
        sample.value
        for family in text_string_to_metric_families(body.decode())
        for sample in family.samples
        if sample.name == name and labels.items() <= sample.labels.items()
    )


def test_the_second_request_is_a_hit_that_the_metrics_count(
    node: ServedNode, origin: RecordingOrigin
) -> None:
    before = metric(node, "neurocache_requests_total", cache="hit")
    requested = len(origin.requests)
    status, fields, body = node.get("/fresh?metrics")
    assert (status, body) == (200, b"hello from the origin")
    assert "cache-status" in fields
    status, fields, body = node.get("/fresh?metrics")
    assert (status, body) == (200, b"hello from the origin")
    assert "hit" in fields["cache-status"]
    assert int(fields["age"]) >= 0
    assert len(origin.requests) == requested + 1
    wait_until(
        lambda: metric(node, "neurocache_requests_total", cache="hit") == before + 1, "a hit"
    )
    assert metric(node, "neurocache_cache_objects", state="live") >= 1
    assert metric(node, "neurocache_origin_requests_total", origin=origin.url) >= 1
    assert metric(node, "neurocache_build_info", version=neuro.__version__) == 1


@pytest.mark.slow
def test_readiness_and_health_are_good(node: ServedNode) -> None:
    assert node.get("/healthz", admin=True)[0] == 200
    assert node.get_json("/readyz") == (200, {"ready": True, "reasons": []})
    result = ctl(node, "health")
    assert (result.returncode, result.stdout, result.stderr) == (0, "ready\n", "")


def test_the_object_api_stores_and_the_status_counts_it(node: ServedNode) -> None:
    before = node.get_json("/api/v1/status")[1]["cache"]["objects"]
    assert request(node.edge, "PUT", "/cache/status.txt", b"kept")[0] in (200, 201, 204)
    assert node.get("/cache/status.txt")[2] == b"kept"
    document = node.get_json("/api/v1/status")[1]
    assert document["cache"]["objects"] == before + 1
    assert document["id"] == "1"
    assert document["edge"]["address"] == str(node.edge)
    assert any(row["slots_live"] for row in document["slab"]["size_classes"])


@pytest.mark.slow
@pytest.mark.parametrize("flags", [(), ("--no-cluster",)], ids=["member", "no-cluster"])
def test_requests_of_scanners_do_not_reach_python(tmp_path: Path, flags: tuple[str, ...]) -> None:
    def count_dispatched(method: str, target: str, status: int, text: bytes) -> float:
        before = metric(siteless, "neurocache_slow_path_requests_total")
        with closing(Client(siteless.edge.port)) as client:
            client.get(target, method=method)
            response = client.read_response()
        assert response.status == status and text in response.body
        return metric(siteless, "neurocache_slow_path_requests_total") - before

    with served(tmp_path, *flags) as siteless:
        assert count_dispatched("GET", "/.env", 404, b"No site is configured") == 0
        assert count_dispatched("POST", "/xmlrpc.php", 404, b"No site is configured") == 0
        assert count_dispatched("GET", "/.well-known/acme-challenge/a", 404, b"No site") == 0
        assert count_dispatched("GET", "/caf\xe9", 308, b"") == 0
        # A write waits until the node has read its object table.
        assert request(siteless.edge, "PUT", "/cache/present", b"kept")[0] == 201
        assert count_dispatched("GET", "/cache/missing", 404, b"No object is stored") == 0
        assert count_dispatched("OPTIONS", "/cache/missing", 204, b"") == 1


def test_status_has_the_same_values_in_every_format(
    node: ServedNode, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    def show(output: str) -> str:
        main(["ctl", "status", "-o", output, "--admin", str(node.admin), "--timeout=60s"])
        return capsys.readouterr().out

    # All formats get the same response, because one slow fsync raises an alert.
    monkeypatch.setattr(admin_client, "fetch", functools.cache(admin_client.fetch))
    document = json.loads(show("json"))
    plain = show("plain")
    assert plain.splitlines()[0].startswith("degraded" if document["problems"] else "healthy")
    assert len(plain.splitlines()) < 12
    assert document["version"] == neuro.__version__
    assert f"1 at {node.admin}, version {neuro.__version__}," in plain
    assert f" of {format_size_rounded(document['slab']['arena_bytes'])};" in plain
    assert show("table") == plain


def test_the_status_page_is_served(node: ServedNode) -> None:
    status, fields, body = node.get("/", admin=True)
    assert status == 200
    assert fields["content-type"].startswith("text/html")
    assert b"assets/index-" in body


def test_the_access_log_has_a_line_for_a_request(node: ServedNode) -> None:
    node.get("/fresh?access")
    node.get("/fresh?access")

    def lines() -> list[str]:
        text = node.output_file.read_text(encoding="utf-8")
        return [
            line for line in text.split("\n")[:-1] if '"GET /fresh?access HTTP/1.1" 200 ' in line
        ]

    wait_until(lambda: len(lines()) == 2, "access lines")
    assert " MISS uri-miss " in lines()[0]
    assert " HIT fresh " in lines()[1]


def test_a_file_gets_no_text_for_people(node: ServedNode) -> None:
    assert "ready" not in node.output_file.read_text(encoding="utf-8")
    assert node.log_file.read_text(encoding="utf-8").startswith("{")
