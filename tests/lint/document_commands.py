"""Finds the `neurocache` commands in the documentation."""

from __future__ import annotations

import contextlib
import re
import shlex
from collections.abc import Iterator
from pathlib import Path

from tests.support.repository import ROOT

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
