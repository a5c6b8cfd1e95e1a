"""WebSocket on a complete node: rules, reload, shutdown and logging."""

from __future__ import annotations

import contextlib
import json
import signal
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest
from websockets.exceptions import ConnectionClosed, InvalidStatus
from websockets.sync.client import ClientConnection, connect
from websockets.sync.server import ServerConnection, serve

from tests.support.node_process import DEADLINE_S, ServedNode, served, wait_until

SITE = """
[log]
access = true
access_format = "json"
access_file = "access.log"

[[site]]
hosts = ["*"]
origins = ["http://127.0.0.1:{port}"]

[site.limits]
client_in_flight_max = {in_flight_max}

[site.signed]
paths = ["/clip/*"]

[[site.signed.key]]
id = "one"
file = "key"
"""


def echo(connection: ServerConnection) -> None:
    with contextlib.suppress(ConnectionClosed):
        while True:
            connection.send(connection.recv())


@pytest.fixture
def origin_port() -> Iterator[int]:
    with serve(echo, "127.0.0.1", 0, compression=None) as server:
        thread = threading.Thread(target=server.serve_forever)
        thread.start()
        yield server.socket.getsockname()[1]
        server.shutdown()
        thread.join()


def enter(node: ServedNode, path: str = "/chat") -> ClientConnection:
    url = f"ws://{node.edge}{path}"
    return connect(url, compression=None, proxy=None, open_timeout=DEADLINE_S)


def assert_echoes(client: ClientConnection) -> None:
    client.send("0123456789")
    assert client.recv(DEADLINE_S) == "0123456789"


def rejection_status(node: ServedNode, path: str) -> int:
    with pytest.raises(InvalidStatus) as caught, enter(node, path):
        pass
    return caught.value.response.status_code


@pytest.mark.slow
def test_rules_hold_and_a_reload_keeps_what_a_stop_ends(tmp_path: Path, origin_port: int) -> None:
    (tmp_path / "key").touch(0o600)
    (tmp_path / "key").write_text("a-secret-of-more-than-thirty-two-characters\n")
    file = tmp_path / "neurocache.toml"
    file.write_text(SITE.format(port=origin_port, in_flight_max=1))
    args = ("--config", str(file), "--no-cluster", "--set", "node.shutdown_timeout=100ms")
    with served(tmp_path, *args) as node, enter(node) as first:
        with enter(node) as second:  # Open WebSockets do not count toward the limit.
            assert_echoes(second)
        wait_until(lambda: node.get_json("/api/v1/status")[1]["edge"]["tunnels_open"] == 1, "one")
        assert rejection_status(node, "/clip/chat") == 403
        file.write_text(SITE.format(port=origin_port, in_flight_max=9))
        node.signal(signal.SIGHUP)
        wait_until(lambda: node.find("configuration reloaded"), "the reload")
        assert_echoes(first)
        node.signal(signal.SIGTERM)
        with pytest.raises(ConnectionClosed):
            first.recv(DEADLINE_S)
        assert first.close_code == 1_001
        assert node.wait() == 0
    lines = [json.loads(line) for line in (tmp_path / "access.log").read_text().splitlines()]
    joined = [line for line in lines if line["status"] == 101]
    assert [(line["cache"], line["reason"]) for line in joined] == [("BYPASS", "upgrade")] * 2
    assert joined[-1]["bytes"] == 12 + 4  # The echo and the Close frame.
    assert joined[-1]["duration_s"] > joined[0]["duration_s"] > 0
