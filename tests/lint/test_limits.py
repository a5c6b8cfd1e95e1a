"""Files and functions stay small enough to be read in one go, and commands and settings few.

Source: CONTRIBUTING.md, section "Code".
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from typer.core import TyperGroup
from typer.main import get_command

from neuro.cli.main import app
from neuro.config import OPTIONS
from neuro.config.reference_docs import render_reference
from tests.support.repository import ROOT, functions, name_of, sources

FILE_LINES_MAX = 1000
"""Generous, because splitting a cohesive file only for length makes it harder to read."""

FUNCTION_LINES_MAX = 70
COMMANDS_MAX = 67
SETTINGS_MAX = 283
INTERNAL_COMMANDS = {"neurocache train-job", "neurocache test role"}
"""Entry points of the program's own child processes."""

SOURCES = sources(".py", ".pyx", ".pxi", ".zig")


def test_files_are_short() -> None:
    long = {
        name_of(file): count
        for file in SOURCES
        if (count := len(file.read_text().splitlines())) > FILE_LINES_MAX
    }
    assert not long


@pytest.mark.slow
def test_functions_are_short() -> None:
    long = {
        f"{name_of(file)}:{function.line} {function.name}": function.line_count
        for file in SOURCES
        for function in functions(file)
        if function.line_count > FUNCTION_LINES_MAX
    }
    assert not long


@pytest.mark.parametrize(
    ("suffix", "text", "expected"),
    [
        (".py", "def a():\n    x = 1\n\n    return x\n\nb = 2\n", [("a", 4)]),
        (".pyx", "cdef int a(\n    int b,\n) noexcept nogil:\n    return b\n\nc = 1\n", [("a", 4)]),
        (".pyx", "class A:\n    def b(self):\n        pass\n    def c(self):\n        pass\n", [("b", 2), ("c", 2)]),
        (".zig", "pub fn a(b: u8) u8 {\n    return b;\n}\n\nfn c() void {\n}\n", [("a", 3), ("c", 2)]),
        (".zig", "extern fn a() void;\nfn b(\n    c: u8,\n) void {\n    _ = c;\n}\n", [("b", 5)]),
    ],
)  # fmt: skip
def test_function_lengths_are_measured(
    tmp_path: Path, suffix: str, text: str, expected: list[tuple[str, int]]
) -> None:
    file = tmp_path / f"sample{suffix}"
    file.write_text(text)
    assert [(item.name, item.line_count) for item in functions(file)] == expected


def list_leaves(command: Any, path: str) -> Iterator[tuple[str, bool]]:
    """Yield each command that has no subcommands, and whether the help omits it."""
    if not isinstance(command, TyperGroup):
        yield path, command.hidden
        return
    ctx = command.context_class(command)
    for name in command.list_commands(ctx):
        for leaf, is_hidden in list_leaves(command.get_command(ctx, name), f"{path} {name}"):
            yield leaf, is_hidden or command.hidden


def test_commands_are_few_however_they_are_nested_and_none_is_hidden() -> None:
    leaves = dict(list_leaves(get_command(app), "neurocache"))
    assert {leaf for leaf, is_hidden in leaves.items() if is_hidden} == INTERNAL_COMMANDS
    assert len(leaves.keys() - INTERNAL_COMMANDS) <= COMMANDS_MAX


def test_settings_are_few() -> None:
    """Counts the keys of the node's sections and of the site tables, as the reference lists them."""
    _, tables = render_reference().split("\n## Options\n")
    assert len(OPTIONS) < len(re.findall(r"^\| `\w+` \|", tables, re.MULTILINE)) <= SETTINGS_MAX


def test_every_python_file_has_a_module_docstring() -> None:
    silent = [
        name_of(file)
        for file in sources(".py")
        if file.is_relative_to(ROOT / "neuro") and not file.read_text().startswith(('"""', 'r"""'))
    ]
    assert not silent
