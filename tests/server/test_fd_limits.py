"""Tests that idle clients cannot exhaust a low file descriptor limit, as in many containers."""

from __future__ import annotations

import contextlib
import signal
import socket
import subprocess
import sys
from typing import TYPE_CHECKING

import pytest

from neuro.util.units import Address, parse_address
from tests.support.node_process import DEADLINE_S, clean_environment, running_origin, served

if TYPE_CHECKING:
    from pathlib import Path

OPEN_FILES = 256


def connect_idly(stack: contextlib.ExitStack, address: Address) -> None:
    """As many clients as there are files, who say nothing."""
    for _ in range(OPEN_FILES):
        client = socket.socket()
        stack.callback(client.close)
        client.settimeout(DEADLINE_S)
        client.connect((address.host, address.port))


@pytest.mark.slow
def test_idle_clients_of_every_port_leave_files_for_all_others(tmp_path: Path) -> None:
    with (
        running_origin() as origin,
        served(tmp_path, "--origin", origin.url, open_files=OPEN_FILES) as node,
        contextlib.ExitStack() as stack,
    ):
        assert node.get("/fresh")[0] == 200
        warning = node.find("open file limit too low, connection limits reduced")
        assert warning is not None
        assert (warning["open_files"], warning["connections_max"]) == (256, 128)
        assert warning["origin_connections_max"] == 42
        ready = node.find("ready")
        assert ready is not None
        store = parse_address(ready["client"])
        for address in (node.edge, node.admin, store):
            connect_idly(stack, address)
            assert node.get("/fresh")[0] == 200
            assert node.get(f"/new{address.port}")[0] == 200
            assert node.get("/readyz", admin=True)[0] == 200
        command = [sys.executable, "-m", "neuro.cli.main", "ctl", "put", "k", "v"]
        command += ["--endpoints", str(store), "--timeout=60s"]
        result = subprocess.run(
            command, capture_output=True, text=True, env=clean_environment(), check=False
        )
        assert result.returncode == 0, result.stderr


@pytest.mark.slow
def test_the_last_admin_connection_of_a_burst_is_not_closed_as_idle(tmp_path: Path) -> None:
    with served(tmp_path, open_files=OPEN_FILES) as node:
        for _ in range(30):
            with contextlib.ExitStack() as stack:
                # While the node is stopped, the connections queue up to be accepted together.
                node.process.send_signal(signal.SIGSTOP)
                stack.callback(node.process.send_signal, signal.SIGCONT)
                *_, last = [
                    stack.enter_context(socket.create_connection(node.admin, DEADLINE_S))
                    for _ in range(16)  # Twice the connection limit, and within the backlog.
                ]
                last.sendall(b"GET /healthz HTTP/1.1\r\nHost: localhost\r\n\r\n")
                node.process.send_signal(signal.SIGCONT)
                assert last.recv(100).startswith(b"HTTP/1.1 200")
