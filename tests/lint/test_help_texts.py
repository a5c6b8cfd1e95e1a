"""No command is hidden from the help, and every module has a docstring."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from typer.core import TyperGroup
from typer.main import get_command

from neuro.cli.main import app
from tests.support.repository import ROOT, name_of, sources

INTERNAL_COMMANDS = {"neurocache train-job", "neurocache test role"}
"""Entry points of the program's own child processes."""


def list_leaves(command: Any, path: str) -> Iterator[tuple[str, bool]]:
    """Yield each command that has no subcommands, and whether the help omits it."""
    if not isinstance(command, TyperGroup):
        yield path, command.hidden
        return
    ctx = command.context_class(command)
    for name in command.list_commands(ctx):
        for leaf, is_hidden in list_leaves(command.get_command(ctx, name), f"{path} {name}"):
            yield leaf, is_hidden or command.hidden


def test_only_internal_commands_are_hidden() -> None:
    leaves = dict(list_leaves(get_command(app), "neurocache"))
    assert {leaf for leaf, is_hidden in leaves.items() if is_hidden} == INTERNAL_COMMANDS


def test_every_python_file_has_a_module_docstring() -> None:
    silent = [
        name_of(file)
        for file in sources(".py")
        if file.is_relative_to(ROOT / "neuro") and not file.read_text().startswith(('"""', 'r"""'))
    ]
    assert not silent
