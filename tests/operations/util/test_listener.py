"""The listener's handling of idle connections, and the file descriptor budgets."""

from __future__ import annotations

import asyncio
import contextlib
import resource
import socket
import ssl
import subprocess
import sys
from typing import TYPE_CHECKING

import pytest

import neuro.util.listener
from neuro.util.listener import Listener, bind_listener
from tests.support.certificates import make_certificate

if TYPE_CHECKING:
    from collections.abc import AsyncIterator
    from pathlib import Path


class Echo(asyncio.Protocol):
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        self.transport = transport

    def data_received(self, data: bytes) -> None:
        self.transport.write(data)


@contextlib.asynccontextmanager
async def opened(tls: ssl.SSLContext | None = None) -> AsyncIterator[Listener]:
    listener = Listener(bind_listener("127.0.0.1", 0), Echo, backlog=64, tls=tls)
    listener.open()
    try:
        yield listener
    finally:
        listener.close()


async def echo(address: tuple[str, int], tls: ssl.SSLContext | None = None) -> bytes:
    reader, writer = await asyncio.open_connection(*address, ssl=tls)
    writer.write(b"hello")
    data = await reader.readexactly(5)
    writer.close()
    return data


async def test_listener_accepts_clients_until_closed() -> None:
    async with opened() as listener:
        address = listener.address
        assert await asyncio.gather(*(echo(address) for _ in range(40))) == [b"hello"] * 40
    with pytest.raises(ConnectionRefusedError):
        await echo(address)
    listener.close()


async def test_stalled_handshakes_are_evicted_for_new_clients(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(neuro.util.listener, "HANDSHAKES_MAX", 4)
    monkeypatch.setattr(neuro.util.listener, "HANDSHAKE_GRACE_S", 0.05)
    file = tmp_path / "own.pem"
    own = make_certificate("own.test")
    file.write_bytes(own.chain_pem + own.key_pem)
    server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    server.load_cert_chain(file)
    client = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    client.check_hostname, client.verify_mode = False, ssl.CERT_NONE
    async with opened(server) as listener:
        silent = [socket.create_connection(listener.address) for _ in range(20)]
        async with asyncio.timeout(neuro.util.listener.HANDSHAKE_TIMEOUT_S / 2):
            assert await echo(listener.address, client) == b"hello"
        for one in silent:
            one.close()


# -- File descriptor budget of each connection type.


def evaluate(soft: int, hard: int, expression: str) -> list[int]:
    """Evaluate `expression` in a process with these open file limits."""
    program = (
        "import resource as r\n"
        f"r.setrlimit(r.RLIMIT_NOFILE, ({soft}, {hard}))\n"
        "from neuro.util.fd_limits import *\n"
        f"print(*{expression})\n"
    )
    command = [sys.executable, "-c", program]
    result = subprocess.run(command, capture_output=True, text=True, check=True)
    return [int(word) for word in result.stdout.split()]


async def test_connection_accepted_just_before_close_is_closed() -> None:
    listener = Listener(bind_listener("127.0.0.1", 0), asyncio.Protocol, backlog=8, tls=None)
    listener.open()
    with socket.create_connection(listener.address, 60) as client:
        while not (handshakes := list(listener._handshakes)):
            listener._accept()
        listener.close()
        await asyncio.wait(handshakes)
        assert client.recv(1) == b""


def test_soft_limit_is_raised_up_to_the_hard_limit() -> None:
    found = evaluate(256, 1000, "(raise_limit(612), raise_limit(9000), raise_limit(100))")
    assert found == [612, 1000, 1000]


@pytest.mark.parametrize("limit", [256, 1024, 4096, 16_384])
def test_budgets_leave_descriptors_for_the_node_itself(limit: int) -> None:
    limit = min(limit, resource.getrlimit(resource.RLIMIT_NOFILE)[1])  # Only root can raise it.
    kinds = evaluate(
        limit,
        limit,
        "(cap_clients(16384, cap_tunnels(4096)), cap_tunnels(4096), cap_connections(256, 8), "
        "cap_connections(4096, 32), cap_connections(1024, 32), cap_connections(256, 32), "
        "3 * cap_connections(1024, 64))",
    )
    assert min(kinds) > 0
    assert limit - sum(kinds) >= min(limit // 16, 256)
