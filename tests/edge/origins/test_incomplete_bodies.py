"""A truncated or partial origin response never reaches a client, or the cache, as a complete one."""

from __future__ import annotations

import contextlib
import gzip
import http.client
import random
import re
import socket
import socketserver
import ssl
import struct
import subprocess
import threading
from collections import Counter, defaultdict
from typing import TYPE_CHECKING

import pytest

from tests.support.certificate_files import issue, write
from tests.support.node_process import DEADLINE_S, ServedNode, request, served, wait_until
from tests.support.tcp_sockets import TcpSocket, list_tcp_sockets

if TYPE_CHECKING:
    from collections.abc import Iterator

TEXT = random.Random(1).randbytes(40_000).hex().encode()
VIDEO = random.Random(2).randbytes(3 << 20)
CONFIG = """
[[site]]
hosts = ["tls.test"]
origins = ["https://127.0.0.1:{tls}"]
tls_ca_file = "ca.pem"

[[site]]
hosts = ["*"]
origins = ["http://127.0.0.1:{plain}"]
"""
REQUESTS = Counter[str]()
GATES = defaultdict[str, threading.Event](threading.Event)


class Handler(socketserver.StreamRequestHandler):
    """The words in the path select the behavior."""

    def handle(self) -> None:
        with contextlib.suppress(OSError, IndexError):
            path = self.rfile.readline().split()[1].decode()
            headers = http.client.parse_headers(self.rfile)
            REQUESTS[path] += 1
            if path.endswith(".mp4"):
                self.send_video(path, headers["Range"] or "")
            else:
                self.send_text(path)

    def send(self, status: int, headers: str, body: bytes) -> None:
        head = f"HTTP/1.1 {status} X\r\nConnection: close\r\n{headers}\r\n"
        self.connection.sendall(head.encode() + body)

    def send_text(self, path: str) -> None:
        headers = f"Cache-Control: {'no-store' if 'pass' in path else 'max-age=600'}\r\n"
        headers += "Content-Type: text/html\r\n"
        body = TEXT
        if "length" in path:
            headers += f"Content-Length: {len(body)}\r\n"
        elif "chunked" in path:
            headers += "Transfer-Encoding: chunked\r\n"
            body = b"%x\r\n%b\r\n0\r\n\r\n" % (len(body), body)
        self.send(200, headers, body)
        if "gated" in path:
            GATES[path].wait(DEADLINE_S)
        if "notify" in path:
            self.connection.unwrap()
        elif "reset" in path:
            self.connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            self.rfile.close()
            self.connection.close()

    def send_video(self, path: str, wanted: str) -> None:
        wanted = wanted or ("bytes=0-99" if "unasked" in path else "")
        headers = 'Cache-Control: max-age=600\r\nETag: "1"\r\nAccept-Ranges: bytes\r\n'
        status, body = 200, VIDEO
        if match := re.fullmatch(r"bytes=(\d+)-(\d*)", wanted):
            first = int(match[1])
            body = VIDEO[first : int(match[2] or len(VIDEO)) + 1]
            headers += f"Content-Range: bytes {first}-{first + len(body) - 1}/{len(VIDEO)}\r\n"
            status = 206 if "206" in path or ("later" in path and first == 0) else 200
            if "whole" in path:
                body = VIDEO
            elif "short" in path and len(body) > 100:
                body = body[:-1]
        self.send(status, f"{headers}Content-Length: {len(body)}\r\n", body)


@contextlib.contextmanager
def running(context: ssl.SSLContext | None) -> Iterator[int]:
    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Handler) as server:
        server.daemon_threads = True
        if context is not None:
            server.socket = context.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()
        yield server.server_address[1]
        server.shutdown()


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ServedNode]:
    directory = tmp_path_factory.mktemp("incomplete")
    ca = issue("CA", is_authority=True)
    leaf = issue("origin", ca, names=("127.0.0.1",))
    write(directory / "ca.pem", ca.pem)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(write(directory / "origin.pem", leaf.pem, leaf.key_pem()))
    with running(context) as tls, running(None) as plain:
        config = write(directory / "n.toml", CONFIG.format(tls=tls, plain=plain).encode())
        words = ("--no-cluster", "--config", str(config), "--cache-size", "128MiB")
        with served(directory, *words, "--tls", "auto") as started:
            yield started


def is_complete(node: ServedNode, path: str, headers: dict[str, str]) -> bool:
    try:
        status, received, body = request(node.edge, "GET", path, headers=headers)
    except OSError, http.client.HTTPException:
        return False
    if status == 200:
        assert (gzip.decompress(body) if "content-encoding" in received else body) == TEXT
    return status == 200


@pytest.mark.slow
@pytest.mark.parametrize("encoding", ["identity", "gzip"])
@pytest.mark.parametrize("caching", ["store", "pass"])
@pytest.mark.parametrize(
    ("host", "ending"), [("tls.test", "close"), ("tls.test", "reset"), ("a.test", "reset")]
)
def test_truncated_body_fails_and_is_not_stored(
    node: ServedNode, host: str, ending: str, caching: str, encoding: str
) -> None:
    path = f"/{host}-{ending}-{caching}-{encoding}"
    for _ in range(3):  # Later requests take the fast path.
        assert not is_complete(node, path, {"Host": host, "Accept-Encoding": encoding})
    assert REQUESTS[path] >= 3


@pytest.mark.parametrize("path", ["/length", "/chunked", "/notify"])
def test_tls_body_with_framing_or_close_notify_is_stored(node: ServedNode, path: str) -> None:
    for _ in range(2):
        assert is_complete(node, path, {"Host": "tls.test"})
    assert REQUESTS[path] == 1


@pytest.mark.parametrize("is_tls", [False, True])
@pytest.mark.parametrize("caching", ["store", "pass"])
def test_http10_readers_of_a_truncated_body_get_no_orderly_close(
    node: ServedNode, caching: str, is_tls: bool
) -> None:
    path = f"/gated-reset-{caching}-{is_tls}"
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    with contextlib.ExitStack() as stack:
        clients = []
        for _ in range(2):  # The second one joins the cache fill of the first.
            client = socket.create_connection(node.edge, DEADLINE_S)
            if is_tls:
                client = context.wrap_socket(client, suppress_ragged_eofs=False)
            clients.append(stack.enter_context(client))
            client.sendall(f"GET {path} HTTP/1.0\r\nHost: a.test\r\n\r\n".encode())
            assert client.recv(12).endswith(b" 200")
        GATES[path].set()
        for client in clients:
            with client.makefile("rb") as stream, pytest.raises((ConnectionError, ssl.SSLError)):
                stream.read()


def test_slow_http10_reader_of_a_truncated_body_gets_no_orderly_close(node: ServedNode) -> None:
    path = "/gated-reset-pass-slow"
    with socket.socket() as client:
        client.settimeout(DEADLINE_S)
        client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4_096)
        client.connect(node.edge)
        client.sendall(f"GET {path} HTTP/1.0\r\nHost: a.test\r\n\r\n".encode())

        def find_sockets() -> list[TcpSocket]:
            ports = node.edge.port, client.getsockname()[1]
            return [each for each in list_tcp_sockets() if each[:2] == ports]

        wait_until(lambda: any(s.unsent_bytes > 60_000 for s in find_sockets()), "a long queue")
        GATES[path].set()
        wait_until(lambda: not any(s.is_established for s in find_sockets()), "the close")
        with client.makefile("rb") as stream, pytest.raises(ConnectionError):
            stream.read()


@pytest.mark.needs("curl")
@pytest.mark.parametrize(("ending", "succeeds"), [("close", False), ("notify", True)])
def test_http2_client_can_tell_a_truncated_body(
    node: ServedNode, ending: str, succeeds: bool
) -> None:
    url = f"https://{node.edge}/h2-{ending}"
    command = ["curl", "-ksf", "--http2", "--noproxy", "*", "-H", "Host: tls.test", url]
    done = subprocess.run(command, capture_output=True, timeout=DEADLINE_S, check=False)
    assert (done.returncode == 0) is succeeds


@pytest.mark.parametrize("path", ["/a.mp4", "/later.mp4", "/whole.mp4", "/short.mp4", "/a.b.mp4"])
def test_part_with_status_200_is_not_served_as_the_whole(node: ServedNode, path: str) -> None:
    firsts = (2_500_000, 0) if path == "/a.b.mp4" else (0, 2_500_000)
    for first in firsts:
        wanted = {"Range": f"bytes={first}-{first + 99}"}
        status, _, body = request(node.edge, "GET", path, headers=wanted)
        is_right = (status, body) in ((206, VIDEO[first : first + 100]), (200, VIDEO))
        assert is_right, (status, len(body))
    status, _, body = node.get(path)
    assert (status, body == VIDEO) == (200, True)


@pytest.mark.parametrize("path", ["/unasked.mp4", "/unasked-206.mp4"])
def test_part_for_a_request_without_range_is_an_error(node: ServedNode, path: str) -> None:
    assert node.get(path)[0] == 502
