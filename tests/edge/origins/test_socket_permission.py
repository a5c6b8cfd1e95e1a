"""A Unix socket is an origin only if the node's own settings permit it."""

from __future__ import annotations

import json
import socketserver
import tempfile
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

from neuro.config.load import load_config
from neuro.errors import ConfigError
from tests.edge.origins.threaded_server import running
from tests.support.node_process import request, served, wait_until

if TYPE_CHECKING:
    from collections.abc import Iterator

SITE = '[[site]]\nhosts = ["*"]\norigins = ["%s"]\n'
TCP_SITE = SITE % "http://127.0.0.1:9"


class NoContentHandler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.send_response_only(204)
        self.end_headers()


@pytest.fixture
def url() -> Iterator[str]:
    with tempfile.TemporaryDirectory() as directory:  # Its path is short enough for a socket.
        path = f"{directory}/app.sock"
        with running(socketserver.UnixStreamServer(path, NoContentHandler)):
            yield f"unix:{path}"


@pytest.mark.parametrize(
    "text",
    [
        SITE % "unix:/run/docker.sock",
        SITE % "unix:@/../docker.sock",
        SITE % "unix:@/link",
        SITE % "unix:@-other/app.sock",
        TCP_SITE + 'shield = ["unix:/run/docker.sock"]',
        TCP_SITE + 'route = [{ path = ["/a"], origins = ["unix:/run/docker.sock"] }]',
        'origin.url = "unix:/run/docker.sock"',
    ],
)
def test_socket_outside_the_permitted_paths_is_rejected(tmp_path: Path, text: str) -> None:
    (tmp_path / "link").symlink_to("/run/docker.sock")
    file = tmp_path / "node.toml"
    file.write_text(f'node.directories = ["@"]\n{text}'.replace("@", str(tmp_path)))
    with pytest.raises(ConfigError) as raised:
        load_config({}, {}, config_file=file)
    assert "is not permitted" in str(raised.value.faults)


def test_socket_on_the_command_line_permits_only_itself(tmp_path: Path) -> None:
    config = load_config({"--origin": "unix:/run/app.sock"}, {}, directory=tmp_path).config
    assert config.node.directories == (Path("/run/app.sock"),)


def test_revision_uses_a_socket_only_while_the_node_permits_it(tmp_path: Path, url: str) -> None:
    def post(path: str, **body: object) -> str:
        data, headers = json.dumps(body).encode(), node.read_operator_headers()
        return request(node.admin, "POST", f"/api/v1/{path}", data, headers)[2].decode()

    (file := tmp_path / "node.toml").touch()
    with served(tmp_path, "--config", str(file)) as node:
        assert "is not permitted" in post("advice/site-test", origin=url)
        assert "is not permitted" in post("config/push", text=SITE % url, canary_s=0)
        file.write_text(f'node.directories = ["{url.removeprefix("unix:")}"]')
        post("config/reload")
        assert "with status 204" in post("advice/site-test", origin=url)
        pushed = post("config/push", text=SITE % url, canary_s=0)
        wait_until(lambda: node.get("/")[0] == 204, pushed)
        file.write_text("")
        post("config/reload")
        assert node.get("/")[0] == 503
