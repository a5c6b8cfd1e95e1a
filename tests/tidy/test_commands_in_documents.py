"""Every `neurocache ...` in the documents is a command that the program takes, values included."""

from __future__ import annotations

import contextlib
import re
import shlex
from typing import TYPE_CHECKING

import pytest

from neuro.cli.ctl import command as ctl
from neuro.cli.local import config, doctor, info
from neuro.cli.machine import up
from neuro.cli.main import COMMANDS
from neuro.cli.serve import read_flags
from neuro.cli.serve_words import arrange as arrange_serve
from neuro.cli.test import command as test
from neuro.cli.words import Habits, arrange
from neuro.config import OPTIONS
from tests.tidy.repository import ROOT, name_of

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
USAGES = {"doctor": doctor.USAGE, "info": info.USAGE, "up": up.USAGE}


def find_commands(document: Path) -> Iterator[tuple[list[str], bool]]:
    """The words of each call without what belongs to the shell, and whether it stands in a sentence.

    Those with `...` are no calls.
    """
    text = document.read_text()
    for block in BLOCK.findall(text):
        pending = ""
        for line in block.replace("\\\n", "").splitlines():
            pending += f"{line}\n"
            with contextlib.suppress(ValueError):  # a quotation goes on in the next line
                yield from ((words, False) for words in _split(pending))
                pending = ""
        assert not pending, pending
    for call in INLINE.findall(text):
        yield from ((words, True) for words in _split(call))


def _split(line: str) -> list[list[str]]:
    reader = shlex.shlex(re.sub(r"\$\w+", "1", line), posix=True, punctuation_chars=True)
    reader.whitespace_split = True
    calls, words = list[list[str]](), list[str]()
    for word in [*reader, ";"]:
        if word not in SHELL:
            words.append(word)
            continue
        while words and BEFORE.fullmatch(words[0]):
            del words[0]
        is_ours = len(words) > 1 and PROGRAM.fullmatch(words[0]) is not None
        if is_ours and not any("..." in known for known in words):
            calls.append(words[1:])
        words = []
    return calls


def check(words: list[str]) -> None:
    """Reads a command as the program does, and runs nothing.

    Raises:
        SystemExit: it has said what is wrong.
        UnitError: a value is.
    """
    command, *rest = words
    if command.startswith("-"):
        return
    assert command in COMMANDS, f"there is no `{command}`"
    if command == "ctl" and rest:
        ctl._parse(rest)
    elif command == "test" and rest:
        parser = test.make_parser()
        parser.parse_args(arrange(parser, rest, Habits()))
    elif command == "config" and rest:
        assert rest[0] in config.VERBS
    elif command in ("serve", "doctor", "info", "up"):
        if command != "serve":
            _, rest = USAGES[command].take(rest)
        flags, _, _ = read_flags(arrange_serve(rest))
        for option in OPTIONS:
            text = flags.get(option.flag)
            if text is not None and not re.fullmatch(r"[A-Z_,]+", text):
                option.kind.parse(text)


@pytest.mark.slow
@pytest.mark.parametrize("document", DOCUMENTS, ids=name_of)
def test_the_program_takes_every_command(
    document: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    wrong = []
    for words, is_named_only in find_commands(document):
        try:
            check(words)
        except SystemExit:
            said = capsys.readouterr().err
            lacks = is_named_only and "arguments are required" in said
            if said.startswith("error:") and not lacks:
                wrong.append(f"{' '.join(words)}: {said.splitlines()[0]}")
        except (AssertionError, ValueError) as error:
            wrong.append(f"{' '.join(words)}: {error}")
    assert not wrong
