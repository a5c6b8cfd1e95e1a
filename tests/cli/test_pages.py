"""Completions and manual pages: made from the parsers, and what real shells make of them."""

from __future__ import annotations

import subprocess

import pytest

from neuro.cli.main import COMMANDS
from neuro.cli.pages.completion import render
from neuro.cli.pages.grammar import SHELLS, read_grammar
from neuro.cli.pages.manual import render_pages
from neuro.config import OPTIONS
from tests.programs import find_program

BASH = """
{script}
COMP_WORDS=({words} '{last}'); COMP_CWORD=$((${{#COMP_WORDS[@]}} - 1))
_neurocache; printf '%s\\n' "${{COMPREPLY[@]}}"
"""
ZSH = """
compdef() {{ :; }}
{script}
_describe() {{ shift 2; print -l -- "${{found[@]%%:*}}"; }}
_files() {{ :; }}
compadd() {{ shift; print -l -- "$@"; }}
words=({words} '{last}'); CURRENT=$#words
_neurocache
"""
FISH = "{script}\ncomplete --do-complete '{words} {last}'"


def complete(shell: str, words: str, last: str) -> set[str]:
    """What the shell offers, without the descriptions of fish."""
    program = find_program(shell)
    assert program is not None
    text = {"bash": BASH, "zsh": ZSH, "fish": FISH}[shell]
    script = text.format(script=render(shell), words=words, last=last)
    ended = subprocess.run([program], input=script, capture_output=True, text=True, check=False)
    assert ended.stderr == ""
    offered = {line.partition("\t")[0] for line in ended.stdout.splitlines()}
    return {word for word in offered if word.startswith(last)}


@pytest.mark.slow
@pytest.mark.parametrize(
    "shell", [pytest.param(shell, marks=pytest.mark.needs(shell)) for shell in SHELLS]
)
def test_a_shell_completes_commands_verbs_options_and_values(shell: str) -> None:
    assert complete(shell, "neurocache", "") == set(COMMANDS)
    assert complete(shell, "neurocache ctl", "sta") == {"stat", "status"}
    assert complete(shell, "neurocache ctl members", "ad") == {"add"}
    assert complete(shell, "neurocache ctl get", "--end") == {"--endpoints"}
    assert complete(shell, "neurocache ctl get k --output", "json") == {"json", "jsonl"}
    assert complete(shell, "neurocache serve --log-format", "con") == {"console"}
    assert complete(shell, "neurocache serve --id 2", "--mem") == {"--memory"}


def test_every_command_and_option_has_its_line_in_a_manual_page() -> None:
    pages = render_pages()
    plain = {name: text.replace("\\-", "-") for name, text in pages.items()}
    assert all(f"\\fB{option.flag}\\fR" in plain["neurocache-serve.1"] for option in OPTIONS)
    for command in read_grammar()[1:]:
        own = f"neurocache-{command.path[0]}.1"
        text = plain.get(own, plain["neurocache.1"])
        assert command.verbs or command.path[-1] in text
    for name, text in pages.items():
        requests = {line.split()[0] for line in text.splitlines() if line.startswith(".")}
        assert requests <= {".TH", ".SH", ".SS", ".TP", ".PP", ".nf", ".fi"}, name
