"""Argument order, the size of the command line, and the suggestions after a mistake."""

from __future__ import annotations

import sys
from pathlib import Path

import pytest

from neuro.cli import exit_codes
from neuro.cli.main import main
from neuro.cli.serve import read_flags
from neuro.cli.setup.up import _has_same_settings
from neuro.util.units import Address
from tests.cli.parsing import parse, unwrap
from tests.cli.store_terminal import RunningCluster, Terminal


@pytest.mark.slow
def test_options_may_stand_anywhere(ctl: Terminal, running: RunningCluster) -> None:
    endpoints = running.endpoints
    for args in (
        ["--endpoints", endpoints, "put", "a", "b"],
        [f"--endpoints={endpoints}", "--timeout", "5s", "put", "a", "b"],
        ["put", "--endpoints", endpoints, "a", "b"],
        ["put", "a", "--endpoints", endpoints, "b"],
        ["--if-revision", "0", "put", "new", "b"],
    ):
        assert ctl.run(*args) == exit_codes.OK, args
    for args in (["-o", "json", "get", "a"], ["get", "-ojson", "a"], ["--json", "get", "a"]):
        assert ctl.run(*args) == exit_codes.OK
        assert ctl.document["value"] == "b"
    assert ctl.run("members", "-o", "json", "list") == exit_codes.OK
    assert len(ctl.document) == 3


def test_get_reads_prefixes_and_past_revisions(ctl: Terminal, running: RunningCluster) -> None:
    url = f"http://{running.cluster.endpoints[0]}"
    assert ctl.run("put", "a/1", stdin=b"one") == ctl.run("put", "a/2", "two") == exit_codes.OK
    assert ctl.run("get", "--prefix", "a/") == exit_codes.OK
    assert ctl.out == "a/1\tone\na/2\ttwo\n"
    assert ctl.run("get", "a/", "--prefix", "--keys", "--limit=1") == exit_codes.OK
    assert ctl.out == "a/1\n"
    ctl.run("put", "a/1", "uno")
    assert ctl.run("get", "a/1", "--revision=1") == exit_codes.OK
    assert ctl.raw == b"one"
    assert ctl.run("get", "a/", "--revision=1") == exit_codes.NOT_FOUND
    for args in (["members", "list", "--json"], ["-o", "json", "health"]):
        assert ctl.run(*args) == exit_codes.OK
        assert len(ctl.document) == 3
    assert ctl.run("status", "--endpoints", url, "--output=json") == exit_codes.OK
    assert len(ctl.document) == 1


def test_a_value_may_begin_with_a_dash(ctl: Terminal) -> None:
    assert ctl.run("put", "k", "-1") == ctl.run("put", "--", "k", "-x") == exit_codes.OK
    assert ctl.run("put", "k", "-2", "--if-value", "-x") == exit_codes.OK
    assert ctl.run("get", "k") == exit_codes.OK
    assert ctl.raw == b"-2"
    assert ctl.run("put", "k", "-x") == exit_codes.USAGE
    assert "`-- -x`" in ctl.error


@pytest.mark.parametrize(
    ("args", "hint"),
    [
        (["statsu"], "neurocache ctl status"),
        (["membres", "list"], "neurocache ctl members"),
        (["members", "lst"], "neurocache ctl members list"),
        (["transfer", "3"], "neurocache ctl members transfer"),
        (["config", "unset"], "neurocache ctl config --help"),
        (["get", "a", "--prefx"], "--prefix"),
        (["get", "a", "--tls-ca", "x"], "--tls-cert FILE"),
        (["purge", "--endpoints", "h:1", "http://h/"], "`--admin HOST:PORT`"),
        (["qqq"], "neurocache ctl --help"),
    ],
)
def test_unknown_subcommand_suggests_the_nearest_one(
    args: list[str], hint: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(["ctl", *args]) == exit_codes.USAGE
    error, *rest = capsys.readouterr().err.splitlines()
    assert len(error) < 80
    assert len(rest) == 1
    assert rest[0].startswith(f"  try: {hint}")


@pytest.mark.parametrize(
    "args", [["ctl", "-h"], ["ctl", "help"], ["ctl", "members", "-h"], ["help", "ctl", "get"],
              ["ctl", "help", "predict", "model"], ["serve", "-h"], ["help", "serve"], ["test", "-h"]]
)  # fmt: skip
def test_help_option_works_in_any_position(
    args: list[str], capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(args) == exit_codes.OK
    assert "usage: neurocache" in capsys.readouterr().out.lower()


@pytest.mark.parametrize("args", [["ctl"], ["ctl", "members"], ["ctl", "-o", "json"], ["test"]])
def test_missing_subcommand_lists_all_subcommands(
    args: list[str], capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(args) == exit_codes.USAGE
    shown = capsys.readouterr()
    assert shown.out == ""
    assert unwrap(shown.err).startswith(f"Usage: neurocache {args[0]}")


def test_admin_addresses_are_read_as_they_are_copied() -> None:
    for text in (":9001", "9001", "http://127.0.0.1:9001", "http://127.0.0.1:9001/"):
        assert parse(["ctl", "--admin", text, "config", "show"])["admin"] == Address(
            "127.0.0.1", 9001
        )


def test_node_selects_a_local_node_by_its_id(capsys: pytest.CaptureFixture[str]) -> None:
    for command in (["status"], ["health"], ["site", "top"], ["purge", "--all"], ["log"]):
        assert main(["ctl", *command, "--node", "987"]) == exit_codes.UNREACHABLE
        assert "`127.0.0.1:9222`" in capsys.readouterr().err


def test_serve_collects_values_switches_and_assignments() -> None:
    given = [
        "-c",
        "a.toml",
        "--origin=:9000",
        "--access-log",
        "--set",
        "node.insecure=false",
        "--memory=4G",
    ]
    flags = {
        "--origin": ":9000",
        "--access-log": "true",
        "node.insecure": "false",
        "--memory": "4G",
    }
    assert read_flags(given) == (flags, Path("a.toml"))


@pytest.mark.parametrize(
    ("args", "hint"),
    [
        (["--log-format", "json"], "--set log.format=VALUE"),
        (["--set", "log.format"], "--set log.format=VALUE"),
        (["--orign", "x"], "--origin"),
        (["http://localhost:9000"], "neurocache serve --origin http://localhost:9000"),
        (["site.toml"], "neurocache serve --config site.toml"),
        (["--origin"], "neurocache serve --help"),
    ],
)
def test_serve_names_the_option_that_was_meant(
    args: list[str], hint: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(["serve", *args]) == exit_codes.USAGE
    assert capsys.readouterr().err.splitlines()[1:] == [f"  try: {hint}"]


@pytest.mark.parametrize(
    ("command", "hint"),
    [("run", "serve"), ("get", "ctl get"), ("--origin", "serve --origin"), ("tset", "test")],
)
def test_a_command_of_another_program_leads_to_ours(
    command: str, hint: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main([command, "x"]) == exit_codes.USAGE
    assert capsys.readouterr().err.splitlines()[-1] == f"  try: neurocache {hint}"


def test_a_leading_option_may_have_a_subcommand_name_as_its_value() -> None:
    assert parse(["ctl", "--config", "config", "get", "k"])["config_file"] == "config"
    assert parse(["ctl", "--if-value", "get", "put", "k", "v"])["if_value"] == "get"


@pytest.mark.parametrize(
    "args",
    [
        ["nc1_SECRET0123456789abcdef"],
        ["join", "nc1_0123456789abcdef", "nc1_SECRET0123456789abcdef"],
        ["config", "validate", "--origin", "http://user:SECRET@example.org"],
        ["config", "validate", "--set", "etcd.password=SECRET"],
        ["config", "validate", "--site", "a.test=http://user:SECRET@example.org"],
        ["config", "validate", "--set", "\x1b[2J=1"],
        ["config", "validate", "--region", "\x1b[2J"],
        ["ctl", "health", "--admin", "a..b:1"],
        ["ctl", "get", "k", "--endpoints", "a..b:1"],
    ],
)
def test_usage_errors_are_safe_to_print(
    args: list[str], capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(args) == exit_codes.USAGE
    error = capsys.readouterr().err
    assert error.startswith("error: ")
    assert "SECRET" not in error
    assert "\x1b" not in error


@pytest.mark.parametrize("command", ["health", "status"])
def test_health_checks_ignore_an_unreadable_token_file_in_the_environment(
    command: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    args = ["ctl", command, "--admin", "127.0.0.1:1"]
    assert main([*args, "--token-file", "/nonexistent"]) == exit_codes.USAGE
    monkeypatch.setenv("NEUROCACHE_TOKEN_FILE", "/nonexistent")
    assert main(args) == exit_codes.UNREACHABLE


def test_a_closed_stdin_is_empty(monkeypatch: pytest.MonkeyPatch) -> None:
    with monkeypatch.context() as patch:
        patch.setattr("sys.stdin", None)
        assert main(["ctl", "put", "k", "--endpoints", "127.0.0.1:1"]) == exit_codes.USAGE
        sys.stdin.close()


def test_up_recognizes_its_settings_in_a_file_with_other_comments(tmp_path: Path) -> None:
    site = '[[site]]\nhosts = ["a"]\n'
    file = tmp_path / "config.toml"
    file.write_text(f'# Old header\n[policy]\norigin_cost = "high"\n{site}')
    assert _has_same_settings(file, f'[policy]\norigin_cost = "high"\n{site}')
    assert not _has_same_settings(file, f'[policy]\norigin_cost = "low"\n{site}')
    assert not _has_same_settings(file, '[policy]\norigin_cost = "high"\n')
