"""Tests of a real node with origins that are reached by IP address or Unix socket."""

from __future__ import annotations

import socketserver
import ssl
import tempfile
from http.server import BaseHTTPRequestHandler
from pathlib import Path

import pytest

from neuro.cli.local.doctor_checks import check_origins
from neuro.config import load_config
from neuro.errors import ConfigError
from tests.edge.origins.threaded_server import running
from tests.support.certificate_files import issue, write
from tests.support.node_process import request, served, wait_until


class SaysHost(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.wfile.write(
            b"HTTP/1.1 200 OK\r\nContent-Location: http://localhost/b\r\nConnection: close\r\n"
            b"Content-Length: %d\r\n\r\n%b" % (len(host := self.headers["Host"].encode()), host)
        )


def sites(folder: Path, origin: str, lines: dict[str, str]) -> tuple[str, ...]:
    site = "[[site]]\nhosts = ['{}']\norigins = ['{}']\n{}\n"
    text = "".join(site.format(host, origin, own) for host, own in lines.items())
    (folder / "sites.toml").write_text(text)
    return ("--config", str(folder / "sites.toml"), "--no-cluster")


@pytest.mark.slow
def test_an_address_is_called_by_the_name_that_its_certificate_has(tmp_path: Path) -> None:
    root = issue("root", is_authority=True)
    own, ca_file = issue("site.test", root, names=("site.test",)), write(tmp_path / "ca", root.pem)
    file = write(tmp_path / "origin.pem", own.pem, own.key_pem())
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(file)
    called: list[str | None] = []
    context.sni_callback = lambda _socket, name, _context: called.append(name)
    server = socketserver.TCPServer(("127.0.0.1", 0), SaysHost)
    server.socket = context.wrap_socket(server.socket, server_side=True)
    cases = {
        "named.test": ("tls_server_name = 'site.test'", 200, "site.test"),
        "host.test": ("origin_host = 'site.test:8443'", 200, "site.test"),
        "wrong.test": ("origin_host = 'site.test'\ntls_server_name = 'x.test'", 502, "x.test"),
        "none.test": ("", 502, None),
    }
    lines = {host: f"tls_ca_file = '{ca_file}'\n{case[0]}" for host, case in cases.items()}
    words = sites(tmp_path, f"https://127.0.0.1:{server.server_address[1]}", lines)
    with running(server), served(tmp_path, *words) as node:
        for host, (_, status, name) in cases.items():
            called.clear()
            assert request(node.edge, "GET", "/", headers={"Host": host})[0] == status
            assert set(called) == {name}
        wait_until(lambda: "Set `tls_server_name`" in node.log_file.read_text(), "the log event")


@pytest.mark.slow
def test_a_unix_socket_is_an_origin(tmp_path: Path) -> None:
    with tempfile.TemporaryDirectory() as folder:  # its path is short
        url = f"unix:{folder}/App.sock"
        words = sites(tmp_path, url, {"kept.test": "", "own.test": "pass_host = false"})
        config = load_config({"--origin": url}, {}, directory=tmp_path).config
        with served(tmp_path, *words, "--set", f"node.directories={folder}") as node:
            assert request(node.edge, "GET", "/", headers={"Host": "kept.test"})[0] == 502
            assert [each.level for each in check_origins(config)] == ["fail"]
            with running(socketserver.UnixStreamServer(f"{folder}/App.sock", SaysHost)):
                assert [each.level for each in check_origins(config)] == ["ok"]
                for host, seen in (("kept.test", b"kept.test"), ("own.test", b"localhost")):
                    status, fields, body = request(node.edge, "GET", "/", headers={"Host": host})
                    assert (status, body) == (200, seen)
                    assert fields["content-location"] == f"http://{host}/b"
            _, status_page = node.get_json("/api/v1/status")
            assert {row["url"] for row in status_page["origins"]} == {url}


@pytest.mark.parametrize(
    ("url", "said"),
    [("unix:app.sock", "`unix:/PATH`"), ("unix:/" + "x" * 107, "shorter socket path")],
)
def test_a_socket_that_cannot_be_is_rejected(tmp_path: Path, url: str, said: str) -> None:
    with pytest.raises(ConfigError) as caught:
        load_config({"--origin": url}, {}, directory=tmp_path)
    assert said in caught.value.faults[0]
