"""Helpers that inspect the command line interface without running a command."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Any

from typer.core import TyperGroup
from typer.main import get_command

from neuro.cli.main import app

if TYPE_CHECKING:
    from collections.abc import Sequence


def parse_context(args: Sequence[str]) -> Any:
    """Parse the arguments of `neurocache` and return the context of the selected command."""
    ctx: Any = get_command(app).make_context("neurocache", list(args))
    while isinstance(ctx.command, TyperGroup) and ctx._protected_args:
        name, command, rest = ctx.command.resolve_command(ctx, [*ctx._protected_args, *ctx.args])
        assert command is not None
        ctx = command.make_context(name, rest, parent=ctx)
    return ctx


def parse(args: Sequence[str]) -> dict[str, Any]:
    """Return the parameter values that the selected command would receive."""
    return dict(parse_context(args).params)


def unwrap(help_page: str) -> str:
    """Remove the colors, boxes and line breaks from a help page."""
    return " ".join(re.sub("\x1b\\[[0-9;]*m|[\u2500-\u257f]", " ", help_page).split())
