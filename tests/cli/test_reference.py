"""Help texts, their examples, the generated reference page and shell completion."""

from __future__ import annotations

import os
import shlex
import subprocess
import sys
from pathlib import Path

import pytest
from typer.core import TyperGroup

from generators.cli import render_reference, walk
from neuro.cli.main import SUMMARIES, main, render_completion
from tests.cli.parsing import parse_context, unwrap
from tests.support.programs import find_program
from tests.support.repository import ROOT

PAGE = ROOT / "docs" / "reference" / "cli.md"
SCRIPTS = {
    "bash": """{script}
COMP_WORDS=({line}); COMP_CWORD=$((${{#COMP_WORDS[@]}} - 1))
_neurocache_completion neurocache; printf '%s\\n' "${{COMPREPLY[@]}}"
""",
    "zsh": """compdef() {{ :; }}
_arguments() {{ print -r -- "$1" | grep -oE '[( ]"[-a-z]+"' | tr -d '( "'; }}
{script}
words=({line}); CURRENT=$#words
_neurocache_completion
""",
    "fish": "{script}\ncomplete --do-complete '{line}'",
}


def test_the_reference_page_is_current() -> None:
    hint = "run: make generate"
    assert PAGE.read_text(encoding="utf-8") == render_reference(), hint


def test_the_root_help_repeats_the_summary_of_each_command() -> None:
    helps = {ctx.command_path: ctx.command.help for ctx in walk()}
    for name, summary in SUMMARIES.items():
        assert helps[f"neurocache {name}"].partition("\n\n")[0] == summary


def test_every_command_argument_and_option_has_help() -> None:
    for ctx in walk():
        assert ctx.command.help, ctx.command_path
        for parameter in ctx.command.params:
            assert parameter.hidden or parameter.help, (ctx.command_path, parameter.name)


@pytest.mark.slow
def test_every_example_is_a_valid_command_and_appears_in_the_help(
    capsys: pytest.CaptureFixture[str],
) -> None:
    for ctx in walk():
        if isinstance(ctx.command, TyperGroup):
            continue
        path = ctx.command_path.split()[1:]
        assert ctx.command.examples or path[0] != "ctl", path
        assert main([*path, "--help"]) == 0
        page = unwrap(capsys.readouterr().out)
        assert "…" not in page, f"{path}: a name was cut off"
        for example in ctx.command.examples:
            assert f"neurocache {example}" in page
            args = shlex.split(example)
            ends = [at for at, arg in enumerate(args) if arg in ("<", ">", "|", "||", "<<<")]
            parse_context(args[: min(ends, default=len(args))])


@pytest.mark.slow
@pytest.mark.parametrize(
    "shell", [pytest.param(shell, marks=pytest.mark.needs(shell)) for shell in SCRIPTS]
)
def test_a_shell_completes_commands_options_and_values(shell: str, tmp_path: Path) -> None:
    program = tmp_path / "neurocache"
    program.write_text(f'#!/bin/sh\nexec {sys.executable} -m neuro.cli.main "$@"\n')
    program.chmod(0o755)

    def complete(line: str) -> set[str]:
        script = SCRIPTS[shell].format(script=render_completion(shell), line=f"neurocache {line}")
        ended = subprocess.run(
            [str(find_program(shell))],
            input=script,
            env=os.environ | {"PATH": f"{tmp_path}:{os.environ['PATH']}"},
            capture_output=True,
            text=True,
            check=False,
        )
        assert ended.stderr == ""
        return {line.partition("\t")[0] for line in ended.stdout.splitlines()}

    assert complete("se") == {"serve"}
    assert complete("ctl sta") == {"status"}
    assert complete("ctl members ad") == {"add"}
    assert complete("ctl get --end") == {"--endpoints"}
    assert complete("ctl get k --output json") == {"json", "jsonl"}
    assert complete("serve --log-level deb") == {"debug"}
    assert complete("serve --id 2 --mem") == {"--memory"}
