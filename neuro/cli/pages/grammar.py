"""Every command with its options as plain records, read from the parsers that take them.

Owns the records and the walk. Never the form of a page or of a shell's script.
"""

from __future__ import annotations

import argparse
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from neuro.cli.ctl import command as ctl
from neuro.cli.local import config, doctor, info
from neuro.cli.machine import join, up
from neuro.cli.serve import EXAMPLES, OWN_OPTIONS, describe_default
from neuro.cli.test import command as test
from neuro.config import OPTIONS
from neuro.config.kinds import BOOLEAN

if TYPE_CHECKING:
    from collections.abc import Iterator

    from neuro.cli.local.words import Usage
    from neuro.cli.words import Parser

SHELLS: Final = ("bash", "zsh", "fish")


@dataclass(frozen=True, slots=True)
class OptionText:
    """One option. `value` is what follows it, empty for a switch."""

    names: tuple[str, ...]
    value: str
    text: str
    choices: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class CommandText:
    """One command, or a word that is followed by one of its `verbs`."""

    path: tuple[str, ...]
    text: str
    options: tuple[OptionText, ...] = ()
    verbs: tuple[str, ...] = ()
    arguments: str = ""
    notes: str = ""


def read_grammar() -> list[CommandText]:
    """All of it: the program itself first, then each command before those below it."""
    commands = [
        CommandText(("serve",), "run a node", (*_serve_options(),), notes=EXAMPLES),
        _local(("up",), up.USAGE),
        _local(("join",), join.USAGE),
        *_walk(ctl.make_parser(), ("ctl",)),
        *_walk(test.make_parser(), ("test",)),
        _local(("doctor",), doctor.USAGE),
        _local(("info",), info.USAGE),
        CommandText(("config",), "write, show and check a configuration", verbs=(*config.VERBS,)),
        *(_local(("config", verb), usage) for verb, usage in config.VERBS.items()),
        CommandText(("completion",), "print completions for a shell", verbs=SHELLS),
        CommandText(("manpage",), "write the manual pages into a directory", arguments="DIR"),
        CommandText(("licenses",), "print the licenses of bundled third-party software"),
        CommandText(("version",), "print the version"),
    ]
    tops = tuple(command.path[0] for command in commands if len(command.path) == 1)
    return [CommandText((), "a caching edge for any HTTP origin", verbs=tops), *commands]


def _serve_options() -> Iterator[OptionText]:
    for names, text in OWN_OPTIONS:
        words = names.replace(",", "").split()
        value = words.pop() if not words[-1].startswith("-") else ""
        yield OptionText((*words,), value, text)
    for option in OPTIONS:
        text = f"{option.help} (default: {describe_default(option)})"
        if option.kind is BOOLEAN:
            negated = f"--no-{option.flag.removeprefix('--')}"
            yield OptionText((option.flag, negated), "", text)
        else:
            yield OptionText((option.flag,), option.kind.metavar, text, option.kind.choices)


def _local(path: tuple[str, ...], usage: Usage) -> CommandText:
    own = [OptionText((option.name,), option.value, option.text) for option in usage.options]
    arguments = usage.command.partition("[")[2].rstrip("]")
    notes = "examples:\n" + "\n".join(f"  {example}" for example in usage.examples)
    text = usage.text[:1].lower() + usage.text[1:]
    return CommandText(path, text, (*own,), arguments=arguments, notes=notes)


def _walk(parser: Parser, path: tuple[str, ...]) -> Iterator[CommandText]:
    options, arguments = [], []
    for action in parser.actions():
        if isinstance(action, argparse._SubParsersAction):
            continue
        value = parser.describe_value(action)
        if action.option_strings:
            names = tuple(action.option_strings)
            choices = tuple(map(str, action.choices or ()))
            options.append(OptionText(names, value, parser.describe_help(action), choices))
        else:
            arguments.append(f"[{value}]" if action.nargs in ("?", "*") else value)
    text = (parser.description or "").strip()
    yield CommandText(
        path,
        text[:1].lower() + text[1:],
        tuple(options),
        tuple(parser.verbs),
        " ".join(arguments),
        parser.epilog or "",
    )
    for name, verb in parser.verbs.items():
        yield from _walk(verb, (*path, name))
