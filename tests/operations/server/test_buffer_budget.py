"""The buffer budget: clients that stall cannot make a node hold more than `edge.buffer_bytes_max`."""

from __future__ import annotations

import contextlib
import socket
import ssl
import struct
from collections.abc import Callable, Iterator
from itertools import count
from random import Random

import pytest

from neuro.config.cache_sizing import choose_buffer_bytes
from tests.engine.engine_driver import HOST
from tests.engine.protocols.http2_client import Http2Client
from tests.engine.protocols.quic_client import QuicClient
from tests.support.node_process import DEADLINE_S, ServedNode, request, served, wait_until
from tests.support.recording_origin import RecordedRequest, RecordingOrigin
from tests.support.tcp_sockets import list_tcp_sockets

MIB = 1 << 20
BUDGET_BYTES = 8 * MIB
LARGE = Random(1).randbytes(6 * MIB)
"""More than the kernel accepts for one connection, and incompressible."""
CACHED = LARGE[:300_000]
"""The kernel accepts all of it at once."""
CONNECTIONS_MAX = 400
SETTINGS_INITIAL_WINDOW_SIZE = 4

CONFIG = """
[edge]
buffer_bytes_max = "8MiB"
threads = 2
send_timeout = "1h"
header_timeout = "1h"
body_timeout = "1h"

[[site]]
hosts = ["example.test"]
origins = ["{origin}"]

[site.compression]
encodings = ["zstd", "br"]
"""


def respond(request: RecordedRequest) -> None:
    assert request.socket is not None
    request.socket.settimeout(None)  # Only the node may end a stalled response.
    path = request.target
    body = {b"/cached": CACHED, b"/small": b"hello"}.get(path, LARGE)
    headers = (
        b"Cache-Control: " + (b"max-age=3600" if body is CACHED else b"no-store"),
        b"Content-Type: " + (b"text/plain" if path == b"/text" else b"image/png"),
    )
    status = b"200 OK"
    if path == b"/socket":
        status, lines = b"101 Switching Protocols", [b"Connection: Upgrade", b"Upgrade: websocket"]
    elif path == b"/chunked":
        lines = [*headers, b"Transfer-Encoding: chunked"]
        body = b"%x\r\n%b\r\n0\r\n\r\n" % (len(body), body)
    else:
        lines = [*headers, b"Content-Length: %d" % len(body)]
    request.send(b"\r\n".join((b"HTTP/1.1 " + status, *lines, b"", b"")))
    request.send(body)  # Sent separately, so that the connections share one copy.


@pytest.fixture(scope="module")
def origin() -> Iterator[RecordingOrigin]:
    with RecordingOrigin() as origin:
        origin.default = respond
        origin.early_responses[b"/up"] = lambda _: origin.hold()  # Never reads the upload.
        yield origin


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory, origin: RecordingOrigin) -> Iterator[ServedNode]:
    directory = tmp_path_factory.mktemp("buffer-budget")
    config = directory / "config.toml"
    config.write_text(CONFIG.format(origin=origin.url))
    with served(directory, "--config", str(config)) as node:
        yield node


def read_kernel_queue_bytes(node: ServedNode) -> int:
    """Sum the queues of the node's client sockets, including sockets that it has closed."""
    sockets = (each for each in list_tcp_sockets() if each.local_port == node.edge.port)
    return sum(each.unsent_bytes + each.unread_bytes for each in sockets)


def assert_served(node: ServedNode) -> None:
    for path, body in (("/cached", CACHED), ("/small", b"hello")):
        status, _, received = request(node.edge, "GET", path, headers={"Host": HOST})
        assert (status, received) == (200, body)


def head(path: str, *headers: str, method: str = "GET") -> bytes:
    return "\r\n".join((f"{method} {path} HTTP/1.1", f"Host: {HOST}", *headers, "", "")).encode()


def connect(port: int, address: str = "127.0.0.1") -> socket.socket:
    client = socket.socket()
    client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 8192)
    client.settimeout(DEADLINE_S)
    client.bind((address, 0))
    client.connect(("127.0.0.1", port))
    return client


Attack = Callable[[int, str], contextlib.AbstractContextManager[object]]
"""Open one stalling connection to a port from a source address."""


def send_and_stall(data: bytes, *, is_tls: bool = False, half_closes: bool = False) -> Attack:
    def attack(port: int, address: str) -> socket.socket:
        client = connect(port, address)
        if is_tls:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
            client = context.wrap_socket(client, server_hostname=HOST)
        client.setblocking(False)
        with contextlib.suppress(OSError):
            client.send(data)
            if half_closes:
                client.shutdown(socket.SHUT_WR)
        return client

    return attack


def stall_http2(port: int, address: str) -> socket.socket:
    client = Http2Client(port, settings={SETTINGS_INITIAL_WINDOW_SIZE: 0}, address=address)
    for _ in range(4):
        client.send_request("/large")
    return client.socket


@contextlib.contextmanager
def stall_http3(port: int, _address: str) -> Iterator[None]:
    client = QuicClient(port)
    client.pump(lambda: client.quic._handshake_confirmed)
    for _ in range(4):
        client.begin("/large")
    with client.socket:
        yield
        client.quic.close()
        client.send()


WEBSOCKET = ("Connection: Upgrade", "Upgrade: websocket", "Sec-WebSocket-Version: 13")
ATTACKS: dict[str, Attack] = {
    "pass-through": send_and_stall(head("/large")),
    "chunked": send_and_stall(head("/chunked")),
    "brotli": send_and_stall(head("/text", "Accept-Encoding: br")),
    "zstd": send_and_stall(head("/text", "Accept-Encoding: zstd")),
    "tls": send_and_stall(head("/large"), is_tls=True),
    "http2": stall_http2,
    "http3": stall_http3,
    "hit": send_and_stall(head("/cached")),
    "hit-then-close": send_and_stall(head("/cached", "Connection: close"), half_closes=True),
    "pipelined": send_and_stall(head("/cached") * 100),
    "websocket": send_and_stall(
        head("/socket", *WEBSOCKET, "Sec-WebSocket-Key: " + "A" * 22 + "==")
    ),
    "partial-head": send_and_stall(head("/small", "X-Padding: " + "x" * 30_000)[:-2]),
    "upload": send_and_stall(head("/up", f"Content-Length: {len(LARGE)}", method="POST") + LARGE),
}


@pytest.mark.slow
@pytest.mark.parametrize("kind", ATTACKS)
def test_stalled_clients_are_closed_while_others_are_served(node: ServedNode, kind: str) -> None:
    assert_served(node)
    drops_before = node.read_metric("buffer_drops_total")
    with contextlib.ExitStack() as clients:
        numbers = count()

        def attack_until_dropped() -> bool:
            for number in (next(numbers) for _ in range(8)):
                if number < CONNECTIONS_MAX:
                    address = f"127.1.{number % 200}.{1 + number // 200}"
                    clients.enter_context(ATTACKS[kind](node.edge.port, address))
            return node.read_metric("buffer_drops_total") > drops_before

        wait_until(attack_until_dropped, "the node closes stalled connections")
        wait_until(
            lambda: (
                max(node.read_metric("buffer_bytes"), read_kernel_queue_bytes(node)) <= BUDGET_BYTES
            ),
            "buffers are within the budget",
        )
        assert_served(node)
    wait_until(lambda: node.read_metric("buffer_pressure") == 0, "the pressure ends")
    wait_until(lambda: node.find("buffer budget exceeded, slowest connections closed"), "a warning")


def test_paused_download_survives_within_the_budget(node: ServedNode) -> None:
    """The node is done with this response long before the client reads it."""
    assert_served(node)
    wait_until(lambda: node.read_metric("buffer_bytes") < len(CACHED) // 2, "buffers are freed")
    drops_before = node.read_metric("buffer_drops_total")
    with connect(node.edge.port) as client:
        client.sendall(head("/cached", "Connection: close"))
        wait_until(lambda: node.read_metric("buffer_bytes") > len(CACHED) // 2, "it is counted")
        assert b"".join(iter(lambda: client.recv(65536), b"")).endswith(CACHED)
        wait_until(lambda: node.read_metric("connections_open") == 0, "the socket is released")
    assert node.read_metric("buffer_drops_total") == drops_before


@pytest.mark.parametrize(
    ("cache_mib", "limit_mib", "budget_mib"),
    [(64, 512, 160), (4096, 512, 64), (1024, 8192, 3520), (64, 128, 16)],
)
def test_default_budget_follows_the_memory_limit(
    cache_mib: int, limit_mib: int, budget_mib: int
) -> None:
    assert choose_buffer_bytes(cache_mib * MIB, None, limit_mib * MIB) == budget_mib * MIB


def test_abandoned_upload_leaves_nothing_in_the_kernel(
    node: ServedNode, origin: RecordingOrigin
) -> None:
    ports: list[tuple[int, int]] = []

    def hold_upload(request: RecordedRequest) -> None:
        assert request.socket is not None
        ports.append((request.socket.getpeername()[1], origin.port))
        origin.hold()

    def count_unsent_bytes() -> int:
        return sum(each.unsent_bytes for each in list_tcp_sockets() if each[:2] in ports)

    origin.early_responses[b"/abandoned"] = hold_upload
    with socket.create_connection(node.edge, DEADLINE_S) as client:
        client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        client.sendall(head("/abandoned", f"Content-Length: {len(LARGE)}", method="POST"))
        client.sendall(LARGE[:400_000])
        wait_until(lambda: count_unsent_bytes() > 100_000, "a long queue to the origin")
    wait_until(lambda: count_unsent_bytes() == 0, "an empty queue")
