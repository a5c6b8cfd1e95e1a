"""Tests that only the user who runs the node can use its local token to purge and write."""

from __future__ import annotations

import os
import socket
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import SimpleNamespace

import pytest

from neuro.cli.admin_token_lookup import read_own_token
from neuro.config import load_config
from neuro.server.auth_token_loader import load_tokens
from neuro.util.local_node_discovery import discovery_address
from neuro.util.units import Address
from tests.support.node_process import (
    DEADLINE_S,
    ServedNode,
    clean_environment,
    request,
    running_origin,
    served,
    wait_until,
)

NOBODY = 65_534


def run_ctl(node: ServedNode, *words: str, token_file: str = "") -> tuple[int, str]:
    environment = clean_environment() | {"NEUROCACHE_TOKEN_FILE": token_file}
    done = subprocess.run(
        [sys.executable, "-m", "neuro.cli.main", "ctl", "--admin", str(node.admin), "--timeout=60s", *words],
        env=environment, capture_output=True, text=True, check=False,
    )  # fmt: skip
    return done.returncode, done.stdout + done.stderr


def test_who_runs_a_node_purges_without_setting_anything_up(tmp_path: Path) -> None:
    objects = ("--set", "objects.hosts=127.0.0.1")
    with running_origin() as origin, served(tmp_path, "--origin", origin.url, *objects) as node:
        url = f"http://{node.edge}/fresh"
        wait_until(lambda: "; hit" in request(node.edge, "GET", "/fresh")[1]["cache-status"], "hit")
        assert run_ctl(node, "purge", url) == (0, "purge 1: 1 object purged\n")
        file = tmp_path / "data" / "token"
        assert file.stat().st_mode & 0o777 == 0o600
        # The same token works for every endpoint that needs one.
        fields = {"Authorization": f"Bearer {file.read_text().strip()}"}
        far = {**fields, "X-Forwarded-For": "192.0.2.1"}
        assert request(node.edge, "PUT", "/cache/a", b"x", far)[0] == 201
        assert request(node.edge, "PURGE", "/fresh", headers=fields)[0] == 200
        assert run_ctl(node, "purge", url, token_file=str(file))[0] == 0
        # A client without the token is not even given the token's path.
        status, _, body = request(node.admin, "POST", "/api/v1/purge", b'{"all": true}')
        assert status == 403
        assert b"token_file" not in body
        wrong = tmp_path / "wrong"
        wrong.write_text("x" * 20)
        code, said = run_ctl(node, "purge", url, "--token-file", str(wrong))
        assert code == 1
        assert "--token-file FILE" in said


def test_doctor_knows_how_the_running_node_was_started(tmp_path: Path) -> None:
    with served(tmp_path, "--no-cluster", "--origin", "http://127.0.0.1:9") as node:
        report = subprocess.run(
            [sys.executable, "-m", "neuro.cli.main", "doctor", "--admin", str(node.admin)],
            env=clean_environment(),
            cwd=tmp_path,
            capture_output=True,
            text=True,
            check=False,
        ).stdout
    assert (
        "fix: start the origin or check the firewall, then test with: curl -I http://127.0.0.1:9\n"
        in report
    )
    assert f"{tmp_path / 'data' / 'token'}\n" in report


def test_a_token_of_the_operator_takes_the_place_of_the_nodes_own(tmp_path: Path) -> None:
    file = tmp_path / "mine"
    file.write_text("a-token-of-the-operator")
    file.chmod(0o600)
    with served(tmp_path, "--no-cluster", "--token-file", str(file)) as node:
        assert not (tmp_path / "data" / "token").exists()
        assert run_ctl(node, "purge", "--all")[0] == 0


def test_restart_with_the_old_token_follows_a_rotation(tmp_path: Path) -> None:
    with served(tmp_path, "--no-cluster") as node:
        (old := tmp_path / "old").write_text(node.token)
        (tmp_path / "data" / "token").write_text("the-token-after-the-rotation")
        assert run_ctl(node, "restart", token_file=str(old))[0] == 0
        assert run_ctl(node, "status", token_file=str(old))[0] == 1
        assert run_ctl(node, "status")[0] == 0


@pytest.mark.root
@pytest.mark.parametrize(
    ("file_mode", "directory_mode", "token"),
    [(0o640, 0o755, "secret"), (0o604, 0o755, None), (0o640, 0o700, None)],
)
def test_a_file_of_root_is_sent_only_if_the_node_can_read_it(
    monkeypatch: pytest.MonkeyPatch, file_mode: int, directory_mode: int, token: str | None
) -> None:
    with tempfile.TemporaryDirectory(dir="/tmp") as directory:
        file = Path(directory, "token")
        file.write_text("secret")
        os.chown(file, 0, NOBODY)
        file.chmod(file_mode)
        file.parent.chmod(directory_mode)
        node = SimpleNamespace(token_file=str(file), uid=NOBODY, gid=NOBODY)
        monkeypatch.setattr("neuro.cli.admin_token_lookup.find_local_node", lambda _: node)
        assert read_own_token(Address("127.0.0.1", 1)) == token


def test_a_file_of_another_user_is_not_shown_to_who_listens(tmp_path: Path) -> None:
    file = "/etc/passwd"
    if os.geteuid() == 0:
        file = str(tmp_path / "secret")
        (tmp_path / "secret").write_text("secret")

    def read_from_impostor(address: Address) -> str | None:
        with ThreadPoolExecutor(1) as pool:
            token = pool.submit(read_own_token, address)
            with discovery.accept()[0] as connection:
                connection.sendall(file.encode())
            return token.result()

    with (
        socket.create_server(("127.0.0.1", 0)) as listener,
        socket.socket(socket.AF_UNIX) as discovery,
    ):
        address = Address(*listener.getsockname())
        assert read_own_token(address) is None, "a tunnel has no discovery socket"
        discovery.bind(discovery_address(os.fstat(listener.fileno()).st_ino))
        discovery.listen()
        discovery.settimeout(DEADLINE_S)
        if os.geteuid() == 0:
            assert read_from_impostor(address) == "secret"
            assert read_from_impostor(Address("localhost", address.port)) == "secret"
            for host in ("192.0.2.1", "127.0.0.2"):
                assert read_own_token(Address(host, address.port)) is None
            os.chown(file, NOBODY, os.getegid())
            assert read_from_impostor(address) is None, "the file of another member of the group"
            (tmp_path / "secret").chmod(0o644)
            os.chown(file, NOBODY, NOBODY)
        assert read_from_impostor(address) is None
    assert read_own_token(address) is None, "the port has no listener"


def test_empty_generated_token_is_replaced(tmp_path: Path) -> None:
    config = load_config({"node.data_dir": str(tmp_path)}, {}, directory=tmp_path).config
    (file := config.node.data_dir / "token").parent.mkdir(exist_ok=True)
    file.touch()
    assert load_tokens(config).own == file.read_text().strip() != ""
