"""`neurocache ctl` finds the local node and its cluster through the configuration file."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING

import pytest

from neuro.cli import exit_codes
from neuro.cli.ctl.target_node import find_tls_files
from neuro.cluster.pki.ca import init_ca, issue_client, issue_node
from tests.cli.store_terminal import Terminal
from tests.support.node_process import served, wait_until
from tests.support.ports import reserve_ports

if TYPE_CHECKING:
    from pathlib import Path

PATIENT = ("--timeout", "60s")


@pytest.fixture
def ctl(
    tmp_path: Path, capsysbinary: pytest.CaptureFixture[bytes], monkeypatch: pytest.MonkeyPatch
) -> Terminal:
    monkeypatch.chdir(tmp_path)
    return Terminal(capsysbinary, monkeypatch)


@pytest.mark.slow
def test_ctl_uses_the_node_and_certificate_of_the_config_file(
    ctl: Terminal, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    admin, raft, client, absent = reserve_ports(4)
    init_ca(tmp_path / "ca")
    issue_node(tmp_path / "ca", 2)
    me = issue_client(tmp_path / "ca", "me")
    file = tmp_path / "neurocache.toml"
    file.write_text(
        f'[node]\nid = 2\n[admin]\nbind = "127.0.0.1:{admin}"\n'
        f'[cluster]\nclient_bind = "0.0.0.0:{client}"\ntls_ca_file = "ca/ca.pem"\n'
        'tls_certificate_file = "ca/node-2.pem"\ntls_key_file = "ca/node-2.key"\n'
    )
    with served(
        tmp_path, "--admin", f"127.0.0.1:{admin}", "--raft-bind", f"127.0.0.1:{raft}"
    ) as node:
        assert ctl.run("put", "k", "v", *PATIENT) == exit_codes.OK, ctl.error
        assert ctl.run("members", "add", "3", f"127.0.0.1:{absent}", *PATIENT) == exit_codes.OK
        wait_until(lambda: node.get_json("/api/v1/status")[1]["shared"]["nodes"], "it shares")
        assert ctl.run("status", "-o", "table", *PATIENT) == exit_codes.OK
        assert ctl.out.splitlines()[0] == "degraded: 1 of 2 members up"
        assert [line.split()[:3] for line in ctl.out.splitlines()[2:5]] == [
            ["NODE", "STATE", "ROLE"],
            ["2", "up", "leader"],
            ["3", "down", "learner"],
        ]

        # With an explicit endpoint the file is not used, and the flags of `serve` are accepted.
        named = ("get", "k", "--endpoints", f":{client}", *PATIENT)
        assert ctl.run(*named) == exit_codes.UNREACHABLE
        assert "requires TLS" in ctl.error
        flags = (f"--tls-ca={me.ca}", f"--tls-cert={me.certificate}", f"--tls-key={me.key}")
        assert (ctl.run(*named, *flags), ctl.out) == (exit_codes.OK, "v")

        # Errors elsewhere in the file are left for the node to report.
        file.write_text(file.read_text() + "[cache]\nnonsense = 1\n")
        monkeypatch.chdir(tmp_path / "ca")
        assert ctl.run("get", "k", "--config", str(file), *PATIENT) == exit_codes.OK
        assert ctl.run("config", "reload", "-c", str(file), *PATIENT) == exit_codes.USAGE
        assert "the old one stays active" in ctl.error


def test_a_named_file_that_cannot_be_read_does_not_lead_to_another_node(ctl: Terminal) -> None:
    assert ctl.run("purge", "--all", "--config", "missing.toml") == exit_codes.USAGE
    assert "missing.toml: cannot be read" in ctl.error


@pytest.mark.root
def test_file_of_another_user_is_trusted_only_if_named(ctl: Terminal, tmp_path: Path) -> None:
    file = tmp_path / "neurocache.toml"
    file.write_text('[admin]\nbind = "127.0.0.1:1"\n')
    os.chown(file, 12_345, -1)
    assert ctl.run("status") == exit_codes.USAGE
    assert "belongs to another user" in ctl.error
    assert ctl.run("status", "--config", file.name) == exit_codes.UNREACHABLE
    assert "`127.0.0.1:1`" in ctl.error


@pytest.mark.parametrize(
    ("variables", "ca_option", "expected"),
    [
        (
            "TLS_CERT TLS_KEY CLUSTER_TLS_CA CLUSTER_TLS_CERT CLUSTER_TLS_KEY",
            None,
            "CLUSTER_TLS_CA TLS_CERT TLS_KEY",
        ),
        ("TLS_CERT TLS_KEY", "option", "option TLS_CERT TLS_KEY"),
        ("TLS_CA TLS_CERT TLS_KEY CLUSTER_TLS_CA", None, "TLS_CA TLS_CERT TLS_KEY"),
        (
            "CLUSTER_TLS_CA CLUSTER_TLS_CERT CLUSTER_TLS_KEY",
            None,
            "CLUSTER_TLS_CA CLUSTER_TLS_CERT CLUSTER_TLS_KEY",
        ),
    ],
)
def test_ctl_works_in_the_environment_of_a_node(
    variables: str, ca_option: str | None, expected: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in variables.split():
        monkeypatch.setenv(f"NEUROCACHE_{name}", name)
    files = find_tls_files((ca_option, None, None), None, {})
    assert list(map(str, files)) == expected.split()


def test_client_certificate_without_a_ca_is_rejected(
    ctl: Terminal, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("NEUROCACHE_TLS_CERT", "client.pem")
    monkeypatch.setenv("NEUROCACHE_TLS_KEY", "client.key")
    assert ctl.run("get", "a", "--endpoints=127.0.0.1:1") == exit_codes.USAGE
    assert "--tls-ca FILE" in ctl.error
