"""Runs the commands that still use argparse."""

from __future__ import annotations

import sys
from typing import Any

import typer

from neuro.cli.app import Command
from neuro.cli.ctl.finding import find_node
from neuro.cli.ctl.habits import HABITS
from neuro.cli.ctl.words import Verbs
from neuro.cli.words import Parser, arrange


def _run_ctl(module: Any, name: str, args: list[str]) -> int:
    from neuro.cli.ctl import cluster, offline  # noqa: PLC0415

    parser = Parser(prog="neurocache ctl", allow_abbrev=False)
    verbs = Verbs(parser, "verb")
    if module in (cluster, offline):
        offline.add_verbs(verbs, cluster.add_verbs(verbs))
    else:
        module.add_verbs(verbs)
    name = "line" if name == "overload" and name not in parser.verbs else name
    options = parser.parse_args(arrange(parser, [name, *args], HABITS))
    of_members = name in ("status", "health") and module._asks_members(args)
    if of_members:
        options.run = getattr(cluster, f"run_{name}")
    if "config" in options:
        find_node(options, asks_members=of_members or "admin" not in options)
    options.output = options.output or ("table" if sys.stdout.isatty() else "plain")
    return int(options.run(options))


def wrap(module: Any, name: str) -> Command:
    """Return a command that passes its arguments to the module's own parser."""
    arguments: list[str] = []

    class PassThrough(Command):
        def parse_args(self, ctx: Any, args: list[str]) -> list[str]:  # noqa: ARG002
            arguments.extend(args)
            return []

    def run() -> None:
        is_ctl = ".ctl." in module.__name__
        raise typer.Exit(_run_ctl(module, name, arguments) if is_ctl else module.main(arguments))

    return PassThrough(name, callback=run)
