"""Long-lived connections, with nginx both in front of the node and as its origin."""

from __future__ import annotations

import asyncio
import contextlib
import socket
import subprocess
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest
import pytest_asyncio
from websockets.asyncio.client import connect
from websockets.exceptions import ConnectionClosed

from neuro.config.sites.access import LimitsConfig
from tests.engine.proxy.websocket_chat import WAIT_S, run_chat, say
from tests.engine.proxy_driver import UPGRADE_HEADERS, read_exactly, run_proxy
from tests.support.edge import Client, Edge, StartEdge, site_rules
from tests.support.ports import reserve_port
from tests.support.programs import find_program
from tests.support.scripted_origin import OriginRequest, ScriptedOrigin
from tests.support.waiting import DEADLINE_S

pytestmark = pytest.mark.needs("nginx")

CONFIGURATION = """
daemon off; master_process off; worker_processes 1; pid {folder}/pid; error_log {folder}/error.log;
events {{ worker_connections 256; }}
http {{
  access_log off; client_body_temp_path {folder}/body; proxy_temp_path {folder}/p;
  fastcgi_temp_path {folder}/f; uwsgi_temp_path {folder}/u; scgi_temp_path {folder}/s;
  map $http_upgrade $connection_upgrade {{ default upgrade; '' ''; }}
  proxy_http_version 1.1; proxy_set_header Host site.test;
  proxy_set_header Upgrade $http_upgrade; proxy_set_header Connection $connection_upgrade;
  server {{ listen 127.0.0.1:{front}; location / {{ proxy_pass http://127.0.0.1:{node}; }} }}
  server {{
    listen 127.0.0.1:{back};
    location / {{ proxy_pass http://127.0.0.1:{origin}; proxy_buffering off; }}
    location /chat {{ proxy_pass http://127.0.0.1:{chat}; }}
  }}
}}
"""


class Chain:
    """The chain nginx, node, nginx, application server."""

    def __init__(self, edge: Edge, front: int) -> None:
        self.edge = edge
        self.front = front

    async def open(self, path: bytes, *lines: bytes) -> Client:
        client = Client(*await asyncio.open_connection("127.0.0.1", self.front))
        client.send(b"GET", path, lines)
        return client


@contextlib.contextmanager
def run_nginx(folder: Path, configuration: str) -> Iterator[None]:
    program = find_program("nginx")
    assert program is not None
    (folder / "conf").write_text(configuration)
    command = [program, "-e", f"{folder}/error.log", "-c", f"{folder}/conf", "-p", str(folder)]
    process = subprocess.Popen(command, stderr=subprocess.DEVNULL)
    try:
        yield
    finally:
        process.terminate()
        process.wait(DEADLINE_S)


async def wait_for(port: int) -> None:
    async with asyncio.timeout(WAIT_S):
        while True:
            with contextlib.suppress(OSError):
                _, writer = await asyncio.open_connection("127.0.0.1", port)
                writer.close()
                return
            await asyncio.sleep(0.02)


@pytest_asyncio.fixture
async def chain(
    tmp_path: Path,
    origin: ScriptedOrigin,
    start_edge: StartEdge,
) -> AsyncIterator[Chain]:
    front, back = reserve_port(), reserve_port()
    async with run_chat() as chat, start_edge(f"http://127.0.0.1:{back}") as edge:
        ports = {"front": front, "back": back, "node": edge.service.port}
        text = CONFIGURATION.format(folder=tmp_path, origin=origin.port, chat=chat.port, **ports)
        with run_nginx(tmp_path, text):
            await wait_for(back)
            yield Chain(edge, front)


async def test_websocket_passes_nginx_on_both_sides(chain: Chain) -> None:
    url = f"ws://127.0.0.1:{chain.front}/chat"
    async with connect(url, max_size=1 << 21, proxy=None, compression=None) as client:
        await say(client, "text")
        await say(client, b"x" * (1 << 20))
        await (await client.ping())
        await client.send("bye")
        with pytest.raises(ConnectionClosed):
            await client.recv()
        assert client.close_code == 4_321


@pytest.mark.parametrize("lines", [(), (b"Accept-Encoding: gzip",)])
async def test_events_arrive_one_by_one_for_as_long_as_they_come(
    chain: Chain, origin: ScriptedOrigin, lines: tuple[bytes, ...]
) -> None:
    seen = asyncio.Event()

    @origin.on(b"/events")
    async def send(request: OriginRequest) -> None:
        head = b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\nX-Accel-Buffering: no\r\n"
        await request.send(head + b"Cache-Control: no-cache\r\nTransfer-Encoding: chunked\r\n\r\n")
        for number in range(5):
            event = b"data: %d\n\n" % number
            await request.send(b"%x\r\n%b\r\n" % (len(event), event))
            async with asyncio.timeout(WAIT_S):
                await seen.wait()
            seen.clear()
        await request.send(b"0\r\n\r\n")

    client = await chain.open(b"/events", *lines)
    async with asyncio.timeout(WAIT_S):
        assert (await client.read_head()).status == 200
        for number in range(5):
            assert b"data: %d" % number in await client.reader.readuntil(b"\n\n")
            seen.set()
    client.close()


async def test_a_long_poll_gets_its_response_when_there_is_one(
    chain: Chain, origin: ScriptedOrigin
) -> None:
    events: asyncio.Queue[bytes] = asyncio.Queue()

    @origin.on(b"/poll")
    async def wait(request: OriginRequest) -> None:
        await request.respond(await events.get(), b"Cache-Control: no-store")

    clients = [await chain.open(b"/poll") for _ in range(8)]
    async with asyncio.timeout(WAIT_S):
        for number in range(len(clients)):
            while origin.counts[b"/poll"] <= number:
                await asyncio.sleep(0.01)
            events.put_nowait(b"%d" % number)
        bodies = {(await client.read()).body for client in clients}
    assert bodies == {b"%d" % number for number in range(len(clients))}
    for client in clients:
        client.close()


def test_open_websockets_do_not_count_toward_the_client_limit() -> None:
    with run_proxy(rules=site_rules(limits=LimitsConfig(client_in_flight_max=1))) as proxy:
        for _ in range(3):
            client = proxy.client()
            client.send(
                "\r\n".join(("GET /chat HTTP/1.1", "Host: a", *UPGRADE_HEADERS, "\r\n")).encode()
            )
            proxy.accept_upgrade()
            assert read_exactly(client.socket, 12) == b"HTTP/1.1 101"


def test_quiet_event_stream_ends_when_its_client_closes() -> None:
    with run_proxy(send_timeout_ms=3_600_000) as proxy:
        client = proxy.client()
        client.send(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n")
        far, _ = proxy.accept()
        far.sendall(b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n\r\n")
        assert read_exactly(client.socket, 12) == b"HTTP/1.1 200"
        client.socket.shutdown(socket.SHUT_WR)
        assert far.recv(1) == b""
