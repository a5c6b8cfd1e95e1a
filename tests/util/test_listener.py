"""The listener's handling of idle and expensive handshakes, and the file descriptor budgets."""

from __future__ import annotations

import asyncio
import contextlib
import gc
import random
import resource
import socket
import ssl
import subprocess
import sys
import threading
import weakref
from functools import partial
from typing import TYPE_CHECKING

import pytest

import neuro.util.listener
from neuro.util import handshake_queue
from neuro.util.handshake_queue import BURST_S, LOOP_SHARE, HandshakeQueue, OpenHandshakes
from neuro.util.listener import Listener, bind_listener
from neuro.util.tls_server import HANDSHAKE_BYTES_MAX, ServerTls
from tests.support.certificates import make_certificate
from tests.support.waiting import wait_for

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


@pytest.fixture
def server(tmp_path: Path) -> ssl.SSLContext:
    file = tmp_path / "own.pem"
    own = make_certificate("own.test")
    file.write_bytes(own.chain_pem + own.key_pem)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(file)
    return context


@pytest.fixture
def client() -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    return context


def connect_from(host: str, listener: Listener) -> socket.socket:
    return socket.create_connection(listener.address, 60, (host, 0))


async def test_stalled_handshakes_are_evicted_for_new_clients(
    server: ssl.SSLContext, client: ssl.SSLContext, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(neuro.util.listener, "HANDSHAKES_MAX", 4)
    monkeypatch.setattr(handshake_queue, "HANDSHAKE_GRACE_S", 0)
    async with opened(server) as listener:
        with contextlib.ExitStack() as silent:
            for _ in range(20):
                silent.enter_context(connect_from("127.0.0.1", listener))
            assert await echo(listener.address, client) == b"hello"


@pytest.mark.parametrize("host_count", [1, 20])
async def test_flood_does_not_take_the_slot_of_another_host(
    server: ssl.SSLContext, client: ssl.SSLContext, monkeypatch: pytest.MonkeyPatch, host_count: int
) -> None:
    """Against many hosts, only one that has authenticated before is protected."""
    monkeypatch.setattr(neuro.util.listener, "HANDSHAKES_MAX", 4)
    async with opened(server) as listener:
        if host_count > 1:
            await echo(listener.address, client)
            await wait_for(lambda: listener.queue.is_known("127.0.0.1"))
        reader, writer = await asyncio.open_connection(*listener.address)
        with contextlib.ExitStack() as silent:
            for number in range(40):
                silent.enter_context(connect_from(f"127.0.9.{1 + number % host_count}", listener))
            await writer.start_tls(client)
            writer.write(b"hello")
            assert await reader.readexactly(5) == b"hello"
            assert len(listener._handshakes) <= 4
        writer.close()


@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
async def test_endless_handshake_stops_neither_the_loop_nor_a_known_host(
    server: ssl.SSLContext, client: ssl.SSLContext, version: ssl.TLSVersion
) -> None:
    is_computing, may_end = threading.Event(), threading.Event()

    def compute(_tls: object, name: str | None, _context: object) -> None:
        if name == "slow.test":
            is_computing.set()
            assert may_end.wait(60)

    server.sni_callback = compute
    client.maximum_version = version
    async with opened(server) as listener:
        await echo(listener.address, client)
        slow = asyncio.create_task(
            asyncio.open_connection(
                sock=connect_from("127.0.9.9", listener), ssl=client, server_hostname="slow.test"
            )
        )
        await wait_for(is_computing.is_set)
        assert await echo(listener.address, client) == b"hello"
        assert not slow.done()
        may_end.set()
        (await slow)[1].close()


async def test_long_handshake_is_rejected(server: ssl.SSLContext, client: ssl.SSLContext) -> None:
    client.set_alpn_protocols([f"{number:200}" for number in range(HANDSHAKE_BYTES_MAX // 200)])
    async with opened(server) as listener:
        with pytest.raises(ConnectionError):
            await echo(listener.address, client)


async def test_failed_handshake_is_freed_without_the_garbage_collector(
    server: ssl.SSLContext, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Collecting the handshakes of a flood at once would stop the event loop."""
    alive: weakref.WeakSet[ServerTls] = weakref.WeakSet()

    def track(context: ssl.SSLContext) -> ServerTls:
        tls = ServerTls(context)
        alive.add(tls)
        return tls

    monkeypatch.setattr("neuro.util.listener.ServerTls", track)
    gc.disable()
    try:
        async with opened(server) as listener:
            reader, writer = await asyncio.open_connection(*listener.address)
            writer.write(b"\x16\x03\x01\x00\x04\xff\x00\x00\x00")
            await reader.read()
            writer.close()
            await wait_for(lambda: not alive)
    finally:
        gc.enable()


async def test_tls_connection_has_flow_control_and_ends_cleanly(
    server: ssl.SSLContext, client: ssl.SSLContext
) -> None:
    data = random.Random(1).randbytes(8 << 20)

    async def send(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(data)
        await writer.drain()
        assert writer.transport.get_write_buffer_size() < 1 << 20
        writer.close()

    def make_protocol() -> asyncio.Protocol:
        return asyncio.StreamReaderProtocol(asyncio.StreamReader(), send)

    listener = Listener(bind_listener("127.0.0.1", 0), make_protocol, backlog=8, tls=server)
    with contextlib.closing(listener):
        listener.open()
        reader, writer = await asyncio.open_connection(*listener.address, ssl=client)
        assert await reader.read() == data
        writer.close()


async def test_hosts_take_turns_and_start_with_their_newest_step() -> None:
    queue, order = HandshakeQueue(), []

    async def run(name: str) -> None:
        await queue.wait_for_turn(name[0])
        order.append(name)

    await asyncio.gather(*map(run, ("a1", "a2", "a3", "b1", "c1")))
    assert order == ["a3", "b1", "c1", "a2", "a1"]


@pytest.mark.parametrize(
    ("pattern", "turn_count"),
    [("2001:db8:1::{:x}", 1), ("2001:db8:1:{:x}::1", 4), ("2001:db8:1:{:x}00::1", 16)],
)
async def test_ipv6_network_takes_the_turns_of_a_few_hosts(pattern: str, turn_count: int) -> None:
    queue, order = HandshakeQueue(), []
    handshakes: OpenHandshakes[str] = OpenHandshakes(queue)
    flood = [pattern.format(number) for number in range(1, 256)]

    async def run(host: str) -> None:
        await queue.wait_for_turn(host)
        order.append(host)

    await asyncio.gather(*map(run, (*flood, "2001:db8:2::1")))
    assert order.index("2001:db8:2::1") == turn_count
    for host in ("2001:db8:2::1", *flood):
        handshakes.add(host, host)
        assert handshakes.pop_excess(32) != "2001:db8:2::1"


async def test_known_host_keeps_its_own_turn_within_a_network() -> None:
    queue = HandshakeQueue()
    queue.add_known("2001:db8::1")
    assert queue.identify("2001:db8::1") != queue.identify("2001:db8::2")
    assert not queue.is_known(queue.identify("2001:db8::2"))


async def test_reply_does_not_wait_for_the_new_handshakes_of_its_host() -> None:
    order: list[str] = []
    with contextlib.closing(HandshakeQueue()) as queue:
        await asyncio.gather(
            *(
                queue.run_in_thread("a", partial(order.append, name), is_reply=name == "reply")
                for name in ("new", "reply", "new", "new")
            )
        )
    assert order == ["new", "reply", "new", "new"]


async def test_steps_on_the_loop_are_limited_by_their_cpu_time(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Each step takes 10 ms of a fake clock."""
    queue, loop = HandshakeQueue(), asyncio.get_running_loop()
    times_s: list[float] = []
    monkeypatch.setattr(handshake_queue, "thread_time", lambda: 0.01 * len(times_s))

    async def run(host: str) -> None:
        await queue.wait_for_turn(host)
        times_s.append(loop.time())

    await asyncio.gather(*map(run, "abcdefgh"))
    assert (times_s[-1] - times_s[0] + 0.002) * LOOP_SHARE + BURST_S >= 0.07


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
        "(cap_clients(16384, cap_tunnels(4096)), cap_tunnels(4096), "
        "cap_connections(8192, ORIGIN_DIVISOR), "
        "cap_connections(4096, 32), cap_connections(1024, 32), cap_connections(256, 32), "
        "3 * cap_connections(1024, 64))",
    )
    assert min(kinds) > 0
    assert limit - sum(kinds) >= min(limit // 16, 256)
