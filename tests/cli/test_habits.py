"""The command line takes the order and the spellings that people bring from other programs."""

from __future__ import annotations

import pytest

from neuro.cli import exit_codes
from neuro.cli.ctl.command import _parse
from neuro.cli.ctl.habits import HABITS
from neuro.cli.main import main
from neuro.cli.serve_words import arrange
from neuro.units import Address
from tests.cli.store_terminal import Running, Terminal


@pytest.mark.slow
def test_options_may_stand_anywhere(ctl: Terminal, running: Running) -> None:
    endpoints = running.endpoints
    for words in (
        ["--endpoints", endpoints, "put", "a", "b"],
        [f"--endpoints={endpoints}", "--timeout", "5s", "put", "a", "b"],
        ["put", "--endpoints", endpoints, "a", "b"],
        ["put", "a", "--endpoints", endpoints, "b"],
        ["-endpoints", endpoints, "put", "a", "b"],
        ["--lease", "0", "put", "a", "b"],
    ):
        assert ctl.run(*words) == exit_codes.OK, words
    for words in (["-o", "json", "get", "a"], ["get", "-ojson", "a"], ["get", "a", "-o=json"]):
        assert ctl.run(*words) == exit_codes.OK
        assert ctl.document["value"] == "b"
    assert ctl.run("members", "-o", "json", "list") == exit_codes.OK
    assert len(ctl.document) == 3


def test_the_words_of_etcdctl_work(ctl: Terminal, running: Running) -> None:
    url = f"http://{running.cluster.endpoints[0]}"
    assert ctl.run("put", "a/1", stdin=b"one") == ctl.run("put", "a/2", "two") == exit_codes.OK
    assert ctl.run("get", "--prefix", "a/") == exit_codes.OK
    assert ctl.out == "a/1\tone\na/2\ttwo\n"
    assert ctl.run("get", "a/", "--prefix", "--keys-only", "--limit=1") == exit_codes.OK
    assert ctl.out == "a/1\n"
    ctl.run("put", "a/1", "uno")
    assert ctl.run("get", "a/1", "--rev=1") == exit_codes.OK
    assert ctl.raw == b"one"
    assert ctl.run("get", "a/", "--rev=1") == exit_codes.NOT_FOUND
    for words in (["member", "list", "-w", "json"], ["-w", "json", "endpoint", "health"]):
        assert ctl.run(*words) == exit_codes.OK
        assert len(ctl.document) == 3
    assert ctl.run("endpoint", "status", "--endpoints", url, "--write-out=json") == exit_codes.OK
    assert len(ctl.document) == 1
    assert ctl.run("alarm", "list", "-w", "simple") == exit_codes.OK


@pytest.mark.slow
@pytest.mark.parametrize("name", sorted(HABITS.verbs))
def test_each_word_of_another_program_leads_to_a_verb(
    name: str, capsys: pytest.CaptureFixture[str]
) -> None:
    with pytest.raises(SystemExit) as ended:
        _parse([*name.split(), "--help"])
    assert ended.value.code == 0
    assert "usage: neurocache ctl " in capsys.readouterr().out


def test_a_value_may_begin_with_a_dash(ctl: Terminal) -> None:
    assert ctl.run("put", "k", "-1") == ctl.run("put", "--", "k", "-x") == exit_codes.OK
    assert ctl.run("cas", "k", "-2", "--expect", "-x") == exit_codes.OK
    assert ctl.run("get", "k") == exit_codes.OK
    assert ctl.raw == b"-2"
    assert ctl.run("put", "k", "-x") == exit_codes.USAGE
    assert "`-- -x`" in ctl.error


@pytest.mark.parametrize(
    ("words", "hint"),
    [
        (["statsu"], "neurocache ctl status"),
        (["membres", "list"], "neurocache ctl members"),
        (["members", "lst"], "neurocache ctl members list"),
        (["promote", "3"], "neurocache ctl members promote"),
        (["config", "unset"], "neurocache ctl config --help"),
        (["get", "a", "--prefx"], "--prefix"),
        (["get", "a", "--cacert", "x"], "--tls-cert FILE"),
        (["purge", "--endpoints", "h:1", "http://h/"], "`--admin HOST:PORT`"),
        (["qqq"], "neurocache ctl --help"),
    ],
)
def test_an_unknown_word_is_answered_with_the_nearest_one(
    words: list[str], hint: str, capsys: pytest.CaptureFixture[str]
) -> None:
    with pytest.raises(SystemExit) as ended:
        main(["ctl", *words])
    assert ended.value.code == exit_codes.USAGE
    error, *rest = capsys.readouterr().err.splitlines()
    assert len(error) < 80
    assert len(rest) == 1
    assert rest[0].startswith(f"  try: {hint}")


@pytest.mark.parametrize(
    "words", [["ctl", "-h"], ["ctl", "help"], ["ctl", "members", "-h"], ["help", "ctl", "get"],
              ["ctl", "help", "lease"], ["serve", "-h"], ["help", "serve"], ["test", "-h"]]
)  # fmt: skip
def test_help_is_given_wherever_it_is_asked_for(
    words: list[str], capsys: pytest.CaptureFixture[str]
) -> None:
    try:
        code: object = main(words)
    except SystemExit as end:
        code = end.code
    assert code == exit_codes.OK
    assert "usage: neurocache" in capsys.readouterr().out.lower()


@pytest.mark.parametrize("words", [["ctl"], ["ctl", "members"], ["ctl", "-o", "json"], ["test"]])
def test_a_missing_verb_is_answered_with_all_of_them(
    words: list[str], capsys: pytest.CaptureFixture[str]
) -> None:
    with pytest.raises(SystemExit) as ended:
        main(words)
    assert ended.value.code == exit_codes.USAGE
    shown = capsys.readouterr()
    assert shown.out == ""
    assert shown.err.startswith(f"usage: neurocache {words[0]}")


def test_admin_addresses_are_read_as_they_are_copied() -> None:
    for text in (":9001", "9001", "http://127.0.0.1:9001", "http://127.0.0.1:9001/"):
        assert _parse(["--admin", text, "config", "show"]).admin == Address("127.0.0.1", 9001)


def test_a_node_of_this_machine_is_named_by_its_number() -> None:
    for verb in ("status", "health", "stat", "purge", "log"):
        assert _parse([verb, "--node", "2"]).admin == Address("127.0.0.1", 9002)


def test_serve_takes_options_as_other_servers_do() -> None:
    given = ["-c", "a.toml", "-origin=:9000", "--access_log", "--insecure=false", "--memory=4G"]
    assert arrange(given) == [
        *("--config", "a.toml", "--origin", ":9000", "--access-log", "--no-insecure"),
        *("--memory", "4G"),
    ]


@pytest.mark.parametrize(
    ("words", "hint"),
    [
        (["--orign", "x"], "--origin"),
        (["--port", "80"], "--edge"),
        (["http://localhost:9000"], "neurocache serve --origin http://localhost:9000"),
        (["site.toml"], "neurocache serve --config site.toml"),
        (["--origin"], "neurocache serve --help"),
    ],
)
def test_serve_names_the_option_that_was_meant(
    words: list[str], hint: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(["serve", *words]) == exit_codes.USAGE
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
