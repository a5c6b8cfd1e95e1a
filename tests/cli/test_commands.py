"""CLI output and exit codes without a running node."""

from __future__ import annotations

import json
import socket
import threading
from typing import TYPE_CHECKING

import pytest

import neuro
from neuro.cli import admin_client, exit_codes
from neuro.cli.local.config import render_values
from neuro.cli.main import main
from neuro.config import OPTIONS, load_config
from neuro.config.option_declaration import COMMON
from neuro.errors import AdminError
from neuro.util.units import Address
from tests.cli.parsing import parse_context, unwrap
from tests.support.ports import reserve_port

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

COMMANDS = ("serve", "up", "join", "ctl", "config", "doctor", "test", "licenses")


@pytest.fixture(autouse=True)
def _clean_environment(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("COLUMNS", "100")


class FixedResponseServer:
    """Server that sends the same bytes to every client."""

    def __init__(self, data: bytes) -> None:
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.address = Address(*self._listener.getsockname())
        self._data = data
        self._thread = threading.Thread(target=self._serve)
        self._thread.start()

    def _serve(self) -> None:
        while True:
            connection, _ = self._listener.accept()
            with connection:
                if not connection.recv(4096):
                    return
                connection.sendall(self._data)

    def close(self) -> None:
        socket.create_connection(self.address).close()
        self._thread.join()
        self._listener.close()


@pytest.fixture
def ready_node() -> Iterator[FixedResponseServer]:
    body = b'{"ready": true, "reasons": []}'
    response = FixedResponseServer(
        b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%s" % (len(body), body)
    )
    yield response
    response.close()


@pytest.fixture
def draining_node() -> Iterator[FixedResponseServer]:
    body = b'{"ready": false, "reasons": ["draining"]}'
    response = FixedResponseServer(
        b"HTTP/1.1 503 No\r\nContent-Length: %d\r\n\r\n%s" % (len(body), body)
    )
    yield response
    response.close()


@pytest.mark.slow
def test_help_lists_every_command_and_exit_code(capsys: pytest.CaptureFixture[str]) -> None:
    assert main([]) == main(["--help"]) == exit_codes.OK
    text = capsys.readouterr().out
    assert all(f"\n│ {command} " in text for command in COMMANDS)
    assert all(meaning in unwrap(text) for meaning in exit_codes.MEANINGS.values())


@pytest.mark.parametrize("args", [["--version"], ["-V"]])
def test_the_version_has_one_source(args: list[str], capsys: pytest.CaptureFixture[str]) -> None:
    assert main(args) == exit_codes.OK
    assert capsys.readouterr().out == f"neurocache {neuro.__version__}\n"


def test_an_unknown_command_names_the_nearest(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["srve"]) == exit_codes.USAGE
    shown = capsys.readouterr()
    assert shown.err == "error: unknown command `srve`\n  try: neurocache serve\n"
    assert shown.out == ""


def test_serve_has_at_most_30_flags_and_hides_none(capsys: pytest.CaptureFixture[str]) -> None:
    ctx = parse_context(["serve"])
    names = [
        name for each in ctx.command.get_params(ctx) for name in (*each.opts, *each.secondary_opts)
    ]
    flags = [name for name in names if name.startswith("--")]
    assert len(flags) <= 30
    assert main(["serve", "--help"]) == exit_codes.OK
    text = capsys.readouterr().out
    assert [flag for flag in flags if f"\n│ {flag} " not in text] == []
    common = {path for paths in COMMON.values() for path in paths}
    assert {option.path for option in OPTIONS if option.flag} == common


def test_the_help_names_each_variable_that_is_not_the_flag_in_capitals(
    capsys: pytest.CaptureFixture[str],
) -> None:
    """`NEUROCACHE_TLS` belongs to `ctl`, so a node would silently ignore it."""
    main(["serve", "--help"])
    text = capsys.readouterr().out
    for option in (each for each in OPTIONS if each.flag):
        usual = "NEUROCACHE_" + option.flag.removeprefix("--").replace("-", "_").upper()
        assert option.environment_name in (usual, *text.replace(")", " ").split())


def test_config_show_lists_values_with_their_sources(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    (tmp_path / "neurocache.toml").write_text("[edge]\nthreads = 2\n", encoding="utf-8")
    monkeypatch.setenv("NEUROCACHE_MEMORY", "64MiB")
    assert main(["config", "show", "--effective", "--id", "2", "--insecure"]) == exit_codes.OK
    lines = capsys.readouterr().out.splitlines()
    assert lines[0] == f"file: {tmp_path}/neurocache.toml"
    rows = {args[0]: args[1:] for line in lines[1:] if (args := line.split())}
    assert rows["node.id"] == ["2", "--id"]
    assert rows["node.memory"] == ["64MiB", "NEUROCACHE_MEMORY"]
    assert rows["edge.threads"] == ["2", "neurocache.toml:2"]
    assert rows["node.insecure"] == ["true", "--insecure"]
    assert rows["admin.bind"] == ["127.0.0.1:9002", "default"]
    assert len(rows) == len(OPTIONS)


def test_on_a_terminal_bold_only_repeats_what_the_source_says(tmp_path: Path) -> None:
    loaded = load_config({"--id": "2"}, {}, directory=tmp_path)
    rows = [(e.option.path, e.option.format(e.value), e.source) for e in loaded.values]
    text = render_values(None, rows, is_terminal=True)
    assert text.replace("\033[1m", "").replace("\033[0m", "") == render_values(None, rows)
    bold = [line.split() for line in text.splitlines() if line.startswith("\033[1m")]
    assert bold == [["\033[1mnode.id", "2", "--id\033[0m"]]


def test_config_show_never_shows_a_secret(
    capsys: pytest.CaptureFixture[str], tmp_path: Path
) -> None:
    token = tmp_path / "token"
    token.write_text("very-secret-token-text", encoding="ascii")
    token.chmod(0o600)
    assert main(["config", "show", "--effective", "--token-file", str(token)]) == exit_codes.OK
    shown = capsys.readouterr()
    assert "very-secret" not in shown.out + shown.err


def test_invalid_configuration_lists_all_errors(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["config", "validate", "--id", "x", "--memory", "1"]) == exit_codes.USAGE
    shown = capsys.readouterr()
    assert shown.out == ""
    assert [line.split(":")[0].strip() for line in shown.err.splitlines()] == [
        "error",
        "--id",
        "--memory",
    ]


@pytest.mark.parametrize(
    "args", [["serve", "--bogus"], ["serve", "extra"], ["ctl", "--bogus"], ["ctl", "nothing"]]
)
def test_wrong_usage_exits_with_2(args: list[str]) -> None:
    assert main(args) == exit_codes.USAGE


def test_health_sets_its_exit_code(
    ready_node: FixedResponseServer,
    draining_node: FixedResponseServer,
    capsys: pytest.CaptureFixture[str],
) -> None:
    assert main(["ctl", "health", "--admin", str(ready_node.address)]) == exit_codes.OK
    assert capsys.readouterr().out == "ready\n"
    assert main(["ctl", "health", "--admin", str(draining_node.address)]) == exit_codes.UNHEALTHY
    assert capsys.readouterr().out == "not ready: draining\n"


@pytest.mark.parametrize("output", ["plain", "table", "json"])
def test_every_output_format_works_for_health(
    ready_node: FixedResponseServer, output: str, capsys: pytest.CaptureFixture[str]
) -> None:
    args = ["ctl", "health", "--admin", str(ready_node.address), "-o", output]
    assert main(args) == exit_codes.OK
    text = capsys.readouterr().out
    if output == "json":
        assert json.loads(text) == {"ready": True, "reasons": []}
    else:
        assert "ready" in text.lower()


def test_closed_port_is_unreachable(capsys: pytest.CaptureFixture[str]) -> None:
    address = Address("127.0.0.1", reserve_port())
    assert main(["ctl", "health", "--admin", str(address)]) == exit_codes.UNREACHABLE
    shown = capsys.readouterr()
    assert shown.err.startswith(f"error: cannot connect to `{address}`")
    assert "\n  try: " in shown.err


def test_a_silent_port_times_out(capsys: pytest.CaptureFixture[str]) -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        address = str(Address(*listener.getsockname()))
        assert main(["ctl", "status", "--admin", address, "--timeout", "50ms"]) == (
            exit_codes.TIMEOUT
        )
    assert "within 50ms" in capsys.readouterr().err


@pytest.mark.parametrize(
    "data",
    [
        b"SSH-2.0-x\r\n",
        b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nabc",
        b"HTTP/1.1 200 OK\r\n\r\n" + b"x" * (admin_client.RESPONSE_BYTES_MAX + 1),
    ],
)
def test_foreign_server_is_detected(data: bytes) -> None:
    server = FixedResponseServer(data)
    try:
        with pytest.raises(AdminError):
            admin_client.fetch(server.address, "/readyz", timeout_ms=5_000)
    finally:
        server.close()


def test_a_page_that_is_not_json_is_an_error(capsys: pytest.CaptureFixture[str]) -> None:
    server = FixedResponseServer(b"HTTP/1.1 200 OK\r\n\r\n<html>")
    try:
        assert main(["ctl", "status", "--admin", str(server.address)]) == exit_codes.FAILED
    finally:
        server.close()
    assert "is not a node's admin port" in capsys.readouterr().err
