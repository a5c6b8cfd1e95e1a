"""Whatever responds on an admin port, such as the far end of a tunnel, controls nothing locally."""

from __future__ import annotations

import json
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import TYPE_CHECKING

import pytest

from neuro.cli.main import main
from neuro.config import load_config

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path


@pytest.fixture
def server(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[tuple[str, list[str]]]:
    """The address of a hostile server, and the request headers that it has received."""
    monkeypatch.chdir(tmp_path)
    secret = tmp_path / "token"
    secret.write_text("a-secret-that-looks-like-a-token")
    secret.chmod(0o600)
    config = load_config({"--data": str(tmp_path / "chosen")}, {}, directory=tmp_path).describe()
    rejection = {
        "code": "no_token",
        "error": "\x1b]0;title\x07\x9b2J\rx",
        "token_file": str(secret),
    }
    received = list[str]()

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            received.append(str(self.headers))
            self.rfile.read(int(self.headers["Content-Length"] or 0))
            is_config = self.path == "/api/v1/config"
            self.send_response(200 if is_config else 403)
            self.end_headers()
            self.wfile.write(json.dumps(config if is_config else rejection).encode())

        do_POST = do_GET  # noqa: N815

        def log_message(self, *_: object) -> None:
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as listener:
        threading.Thread(target=listener.serve_forever, args=(0.02,), daemon=True).start()
        yield f"127.0.0.1:{listener.server_port}", received
        listener.shutdown()


def test_ctl_does_not_send_a_file_that_the_server_names(server: tuple[str, list[str]]) -> None:
    address, received = server
    assert main(["ctl", "purge", "--all", "--admin", address]) == 1
    assert received
    assert "Authorization" not in "".join(received)


def test_ctl_escapes_control_characters_from_the_server(
    server: tuple[str, list[str]], capsys: pytest.CaptureFixture[str]
) -> None:
    main(["ctl", "purge", "--all", "--admin", server[0]])
    assert r"error: \x1b]0;title\x07\x9b2J\x0dx" in capsys.readouterr().err


def test_doctor_does_not_use_paths_from_the_server(
    server: tuple[str, list[str]], capsys: pytest.CaptureFixture[str]
) -> None:
    main(["doctor", "--admin", server[0]])
    report = capsys.readouterr().out
    assert "data directory" in report
    assert "chosen" not in report


def test_a_response_of_another_version_is_an_error_without_a_traceback(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr("neuro.cli.admin_client.fetch", lambda *_, **__: (200, b"{}"))
    assert main(["ctl", "health", "--admin", "127.0.0.1:1"]) == 1
    assert "no field `ready`" in capsys.readouterr().err
