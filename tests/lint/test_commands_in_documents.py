"""Every `neurocache ...` command in the documentation parses, including its values."""

from __future__ import annotations

import contextlib
import re
import shlex
from typing import TYPE_CHECKING

import pytest
import typer

from neuro.cli.serve import read_flags
from neuro.config import OPTIONS
from tests.cli.parsing import parse_context
from tests.lint.repository import ROOT, name_of

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

DOCUMENTS = [
    ROOT / "README.md",
    *sorted((ROOT / "docs/getting-started").glob("*.md")),
    *sorted((ROOT / "docs/guides").rglob("*.md")),
    *sorted((ROOT / "docs/concepts").glob("*.md")),
    *sorted((ROOT / "docs/recipes").glob("*.md")),
    *sorted((ROOT / "docs/reference").glob("*.md")),
]
BLOCK = re.compile(r"^```(?:sh|console)\n(.*?)^```", re.MULTILINE | re.DOTALL)
INLINE = re.compile(r"`((?:\./dist/)?neurocache [^`\n]+)`")
PROGRAM = re.compile(r"(?:\./dist/)?neurocache")
BEFORE = re.compile(r"sudo|do|then|[A-Z_]+=.*")
SHELL = {"&", "&&", "|", "||", ";", "<", ">", "(", ")", "2>", "<<<"}


def find_commands(document: Path) -> Iterator[tuple[list[str], bool]]:
    """Yield each command's arguments without shell syntax, and whether it is inline in a sentence.

    Commands that contain `...` are skipped.
    """
    text = document.read_text()
    for block in BLOCK.findall(text):
        pending = ""
        for line in block.replace("\\\n", "").splitlines():
            pending += f"{line}\n"
            with contextlib.suppress(ValueError):  # A quoted string continues on the next line.
                yield from ((args, False) for args in _split(pending))
                pending = ""
        assert not pending, pending
    for call in INLINE.findall(text):
        yield from ((args, True) for args in _split(call))


def _split(line: str) -> list[list[str]]:
    reader = shlex.shlex(re.sub(r"\$\w+", "1", line), posix=True, punctuation_chars=True)
    reader.whitespace_split = True
    calls, args = list[list[str]](), list[str]()
    for word in [*reader, ";"]:
        if word not in SHELL:
            args.append(word)
            continue
        while args and BEFORE.fullmatch(args[0]):
            del args[0]
        is_ours = len(args) > 1 and PROGRAM.fullmatch(args[0]) is not None
        if is_ours and not any("..." in known for known in args):
            calls.append(args[1:])
        args = []
    return calls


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
        flags, _, _ = read_flags(args[1:] if args[0] == "serve" else ctx.args)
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
