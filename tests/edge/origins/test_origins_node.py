"""Tests of a real node with several origins: weights, failover, health checks and metrics."""

from __future__ import annotations

import socket
import subprocess
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.support.node_process import ServedNode, request, served, wait_until
from tests.support.ports import reserve_port
from tests.support.programs import find_program
from tests.support.recording_origin import RecordedRequest, RecordingOrigin, build_response
from tests.support.waiting import DEADLINE_S

STORED = b"Cache-Control: max-age=600"


def config(folder: Path, text: str, hosts: str = "'*'") -> tuple[str, ...]:
    path = folder / "neurocache.toml"
    path.write_text(f"[[site]]\nhosts = [{hosts}]\n{text}")
    return ("--config", str(path), "--no-cluster")


def metrics(node: ServedNode) -> dict[str, float]:
    _, _, text = node.get("/metrics", admin=True)
    lines = [line for line in text.decode().splitlines() if line.startswith("neurocache_origin_")]
    return {line.rpartition(" ")[0]: float(line.rpartition(" ")[2]) for line in lines}


@pytest.mark.slow
def test_weights_share_misses_and_a_dead_origin_is_never_seen(tmp_path: Path) -> None:
    dead = f"http://127.0.0.1:{reserve_port()}"
    with ExitStack() as stack:
        heavy = stack.enter_context(RecordingOrigin())
        light = stack.enter_context(RecordingOrigin())
        text = f"""
origins = [{{ url = "{heavy.url}", weight = 3 }}, "{light.url}", "{dead}"]
[site.breaker]
failures = 2
open = "1m"
"""
        node = stack.enter_context(served(tmp_path, *config(tmp_path, text)))
        for number in range(40):
            status, _, body = node.get(f"/{number}")
            assert (status, body) == (200, b"origin: /%d" % number)
        counts = len(heavy.requests), len(light.requests)
        assert sum(counts) == 40
        assert 27 <= counts[0] <= 32
        seen = metrics(node)
        assert seen[f'neurocache_origin_breaker_opens_total{{origin="{dead}"}}'] == 1
        assert seen[f'neurocache_origin_up{{origin="{dead}"}}'] == 0
        assert seen[f'neurocache_origin_up{{origin="{light.url}"}}'] == 1
        _, status_page = node.get_json("/api/v1/status")
        states = {row["url"]: row["state"] for row in status_page["origins"]}
        assert states == {heavy.url: "up", light.url: "up", dead: "open"}


@pytest.mark.slow
def test_probes_move_traffic_to_the_backup_and_back(tmp_path: Path) -> None:
    is_sick = True

    def health(request: RecordedRequest) -> None:
        is_ok = not is_sick and request.get(b"host") == b"shop.test"  # As Django checks it.
        request.send(build_response(b"", status=b"200 OK" if is_ok else b"500 Sick"))

    with ExitStack() as stack:
        first = stack.enter_context(RecordingOrigin())
        backup = stack.enter_context(RecordingOrigin())
        first.responses[b"/healthz"] = health
        text = f"""
origins = ["{first.url}", {{ url = "{backup.url}", backup = true }}]
[site.health]
path = "/healthz"
interval = "100ms"
"""
        node = stack.enter_context(served(tmp_path, *config(tmp_path, text, "'*', 'shop.test'")))
        up = f'neurocache_origin_up{{origin="{first.url}"}}'
        wait_until(lambda: metrics(node)[up] == 0, "the first origin to be taken out")
        node.get("/a")
        assert (first.count(b"/a"), backup.count(b"/a")) == (0, 1)
        is_sick = False
        wait_until(lambda: metrics(node)[up] == 1, "the first origin to come back")
        node.get("/b")
        assert (first.count(b"/b"), backup.count(b"/b")) == (1, 0)


@pytest.mark.slow
def test_mutually_shielding_nodes_fetch_from_the_origin_once(tmp_path: Path) -> None:
    with ExitStack() as stack:
        origin = stack.enter_context(RecordingOrigin())
        origin.responses[b"/a"] = build_response(b"shielded", STORED)
        folders = [tmp_path / "1", tmp_path / "2"]
        ports = [reserve_port(), reserve_port()]
        nodes = []
        for number, folder in enumerate(folders):
            folder.mkdir()
            other = ports[1 - number]
            text = f'origins = ["{origin.url}"]\nshield = ["http://127.0.0.1:{other}"]\n'
            words = (*config(folder, text), "--id", str(number + 1))
            words += ("--edge", f"127.0.0.1:{ports[number]}")
            nodes.append(stack.enter_context(served(folder, *words)))
        for node in (nodes[0], nodes[1], nodes[0]):
            status, _, body = request(node.edge, "GET", "/a", headers={"Host": "shop.test"})
            assert (status, body) == (200, b"shielded")
        assert origin.count(b"/a") == 1
        origin.responses[b"/a"] = build_response(b"edited", STORED)
        request(nodes[0].edge, "POST", "/a", body=b"edit", headers={"Host": "shop.test"})
        assert origin.count(b"/a") == 2
        for node in nodes:
            assert request(node.edge, "GET", "/a", headers={"Host": "shop.test"})[2] == b"edited"


NGINX = """
daemon off; master_process off; worker_processes 1; pid {folder}/pid; error_log {folder}/error.log;
events {{ worker_connections 256; }}
http {{
  access_log off; client_body_temp_path {folder}/body; proxy_temp_path {folder}/p;
  fastcgi_temp_path {folder}/f; uwsgi_temp_path {folder}/u; scgi_temp_path {folder}/s;
  server {{ listen 127.0.0.1:{port}; location / {{ return 200 "nginx $request_uri"; }} }}
}}
"""


def listens(port: int) -> bool:
    """Whether a server on loopback takes connections."""
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


@pytest.mark.needs("nginx")
def test_responses_that_count_as_failures_are_fetched_from_nginx_instead(tmp_path: Path) -> None:
    port = reserve_port()
    (tmp_path / "conf").write_text(NGINX.format(folder=tmp_path, port=port))
    command = [str(find_program("nginx")), "-e", str(tmp_path / "error.log")]
    nginx = subprocess.Popen([*command, "-c", str(tmp_path / "conf"), "-p", str(tmp_path)])
    try:
        wait_until(lambda: listens(port), "nginx takes connections")
        with RecordingOrigin() as faulty:
            faulty.default = lambda request: request.send(
                build_response(b"overloaded", status=b"503 Service Unavailable")
            )
            text = f"""
origins = ["{faulty.url}", "http://127.0.0.1:{port}"]
[site.balance]
method = "consistent-hash"
[site.retry]
statuses = ["503"]
"""
            with served(tmp_path, *config(tmp_path, text)) as node:
                for number in range(20):
                    status, _, body = node.get(f"/{number}")
                    assert (status, body) == (200, b"nginx /%d" % number)
            assert 1 <= len(faulty.requests) <= 5  # then its breaker was open
    finally:
        nginx.terminate()
        nginx.wait(DEADLINE_S)
