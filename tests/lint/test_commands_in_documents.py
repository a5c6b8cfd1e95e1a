"""Every `neurocache ...` command in the documentation parses, including its values."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING

import pytest
import typer

from neuro.cli.serve import read_flags
from neuro.config import OPTIONS
from tests.cli.parsing import parse_context
from tests.lint.document_commands import (
    DOCUMENTS,
    find_commands,
)
from tests.support.repository import name_of

if TYPE_CHECKING:
    from pathlib import Path


def check(args: list[str]) -> None:
    """Parse a command as the program does, without running it.

    Raises:
        typer.TyperException: The arguments are invalid.
        typer.Exit: The parser has printed the help or an error.
        UnitError: A value is invalid.
    """
    if args[0].startswith("-"):
        return
    ctx = parse_context(args)
    if args[0] == "serve" or ctx.ignore_unknown_options:
        flags, _ = read_flags(args[1:] if args[0] == "serve" else ctx.args)
        for option in OPTIONS:
            text = flags.get(option.path, flags.get(option.flag))
            if text is not None and not re.fullmatch(r"[A-Z_,]+", text):
                option.kind.parse(text)


@pytest.mark.slow
@pytest.mark.parametrize("document", DOCUMENTS, ids=name_of)
def test_every_documented_command_parses(
    document: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    wrong = []
    for args, is_named_only in find_commands(document):
        try:
            check(args)
        except typer.Exit:
            if (said := capsys.readouterr().err).startswith("error:"):
                wrong.append(f"{' '.join(args)}: {said.splitlines()[0]}")
        except typer.TyperException as error:
            if not (is_named_only and error.format_message().startswith("Missing")):
                wrong.append(f"{' '.join(args)}: {error.format_message()}")
        except (AssertionError, ValueError) as error:
            wrong.append(f"{' '.join(args)}: {error}")
    assert not wrong
