"""Tests that the client address and scheme from HAProxy's PROXY header are used throughout."""

from __future__ import annotations

import http.client
import json
import ssl
import subprocess
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

from neuro.util.units import Address
from tests.support.certificate_files import certificate
from tests.support.node_process import DEADLINE_S, request, served, wait_until
from tests.support.ports import reserve_port
from tests.support.programs import find_program

pytestmark = [pytest.mark.needs("haproxy"), pytest.mark.needs("openssl")]
__all__ = ["certificate"]  # A fixture.
CLIENT = "127.0.0.5"

NODE = """
[edge]
proxy_protocol = true
trusted_proxies = ["127.0.0.1"]

[log]
access = true
access_format = "json"
access_file = "access.log"

[[site]]
hosts = ["*"]
origins = ["http://127.0.0.1:{port}"]
"""
HAPROXY = """
defaults
    mode tcp
    timeout connect 30s
    timeout client 30s
    timeout server 30s
listen text
    bind 127.0.0.1:{text}
    server node {node} send-proxy
listen binary
    bind 127.0.0.1:{binary}
    server node {node} send-proxy-v2 check inter 100ms
listen secure
    bind 127.0.0.1:{secure} ssl crt {pem}
    server node {node} send-proxy-v2-ssl-cn proxy-v2-options unique-id,crc32c
"""


class EchoClientHandler(BaseHTTPRequestHandler):
    """Origin handler that echoes the forwarded client information."""

    protocol_version = "HTTP/1.1"

    def do_GET(self) -> None:
        names = ("X-Forwarded-For", "X-Forwarded-Proto")
        body = " ".join(self.headers[name] for name in names).encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_: object) -> None:
        """Silent."""


@pytest.fixture
def origin_port() -> Iterator[int]:
    server = ThreadingHTTPServer(("127.0.0.1", 0), EchoClientHandler)
    server.daemon_threads = True
    thread = threading.Thread(target=server.serve_forever, args=(0.02,))
    thread.start()
    yield server.server_address[1]
    server.shutdown()
    server.server_close()
    thread.join()


def is_open(port: int) -> bool:
    try:
        request(Address("127.0.0.1", port), "GET", "/first")
    except OSError, http.client.HTTPException:
        return False
    return True


def test_clients_behind_haproxy_keep_their_address_and_scheme(
    tmp_path: Path, origin_port: int, certificate: tuple[Path, Path]
) -> None:
    program = find_program("haproxy")
    assert program is not None
    file, balancer, pem = (tmp_path / name for name in ("node.toml", "haproxy.cfg", "both.pem"))
    file.write_text(NODE.format(port=origin_port))
    pem.write_bytes(b"".join(part.read_bytes() for part in certificate))
    ports = {name: reserve_port() for name in ("text", "binary", "secure")}
    with served(tmp_path, "--config", str(file), "--no-cluster") as node:
        balancer.write_text(HAPROXY.format(node=node.edge, pem=pem, **ports))
        process = subprocess.Popen([program, "-db", "-q", "-f", str(balancer)])
        try:
            wait_until(lambda: is_open(ports["binary"]), "HAProxy")
            for name in ("text", "binary"):
                address = Address("127.0.0.1", ports[name])
                status, _, body = request(address, "GET", f"/{name}", client=CLIENT)
                assert (status, body) == (200, f"{CLIENT} http".encode())
            client = http.client.HTTPSConnection(
                "127.0.0.1",
                ports["secure"],
                timeout=DEADLINE_S,
                source_address=(CLIENT, 0),
                context=ssl.create_default_context(cafile=str(certificate[0])),
            )
            client.request("GET", "/secure")
            assert client.getresponse().read() == f"{CLIENT} https".encode()
            client.close()
        finally:
            process.terminate()
            process.wait(DEADLINE_S)
        assert request(node.edge, "GET", "/direct")[0] == 400
        assert request(node.edge, "GET", "/direct", client="127.0.0.9")[0] == 200
        log = tmp_path / "access.log"
        wait_until(lambda: "/direct" in log.read_text(), "the last line")
    lines = [json.loads(line) for line in log.read_text().splitlines()]
    clients = {line["target"]: line["client"] for line in lines}
    assert [clients[f"/{name}"] for name in ports] == [CLIENT] * 3
