"""The words of `doctor`, `info` and `config`: a few of their own, and every option of `serve`.

Owns that frame: whoever starts a node with `--id 2 --data D` asks about it in the same words.
"""

from __future__ import annotations

import json
import os
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Final

from neuro.cli.admin_client import fetch
from neuro.cli.messages import print_warnings
from neuro.cli.serve import read_flags
from neuro.cli.serve_words import arrange
from neuro.cli.words import refuse_words
from neuro.config import OPTIONS, LoadedConfig, load_config
from neuro.config.former import FORMER
from neuro.errors import AdminError, ConfigError
from neuro.local_node import find_local_node

if TYPE_CHECKING:
    from collections.abc import Sequence


ANSWER_MS: Final = 3_000
"""For a node on this machine."""


@dataclass(frozen=True, slots=True)
class OwnOption:
    """An option that `serve` does not have; `value` names what follows it, if anything does."""

    name: str
    text: str
    value: str = ""


JSON = OwnOption("--json", "for programs")


@dataclass(frozen=True, slots=True)
class Usage:
    """What a command does and takes."""

    command: str
    text: str
    options: tuple[OwnOption, ...]
    examples: tuple[str, ...]

    def render(self) -> str:
        """The help."""
        lines = [f"usage: neurocache {self.command} [OPTIONS]", "", self.text, "", "options:"]
        lines += [f"  {f'{own.name} {own.value}':<18}{own.text}" for own in self.options]
        lines += ["  and every option of `neurocache serve`, such as --config FILE or --id N", ""]
        lines += ["examples:", *(f"  {example}" for example in self.examples)]
        return "\n".join(lines)

    def take(self, words: Sequence[str]) -> tuple[dict[str, str], list[str]]:
        """Its own options with their values, and the words that are those of `serve`.

        Raises:
            SystemExit: a value is missing, which has been said; or the help was asked for.
        """
        known = {own.name: own for own in self.options}
        given, others, rest = dict[str, str](), list[str](), list(words)
        while rest:
            name, equals, value = rest.pop(0).partition("=")
            if name in ("-h", "--help"):
                print(self.render())
                raise SystemExit(0)
            if name not in known:
                others.append(name + equals + value)
            elif not known[name].value:
                given[name] = "true"
            elif equals or rest:
                given[name] = value if equals else rest.pop(0)
            else:
                refuse_words(f"`{name}` wants a value", f"neurocache {self.command} --help")
        return given, others


def load(words: Sequence[str]) -> LoadedConfig:
    """What `neurocache serve` with these words would run with. Says what was set for nothing.

    Raises:
        ConfigError: the configuration has faults.
        SystemExit: the words have, which has been said.
    """
    flags, config_file, _ = read_flags(arrange(words))
    loaded = load_config(flags, dict(os.environ), config_file=config_file, directory=Path.cwd())
    print_warnings(loaded.warnings)
    return loaded


def load_running(words: Sequence[str]) -> tuple[LoadedConfig, str]:
    """The same, and its source. Without a file: what the node that answers there was started with.

    Who has started one with `serve --origin URL --data DIR` need not repeat that.

    Raises:
        ConfigError: and the others of `load`.
    """
    loaded = load(words)
    if loaded.file is not None:
        return loaded, str(loaded.file)
    # A remote server must not choose which local files and addresses are examined.
    if find_local_node(loaded.config.admin.bind) is None:
        return loaded, "no file, all defaults"
    try:
        _, body = fetch(loaded.config.admin.bind, "/api/v1/config", timeout_ms=ANSWER_MS)
        running = json.loads(body)
        given, _, _ = read_flags(arrange(words))
        found, flags = loaded, dict[str, str]()
        for _ in range(3):  # a default may follow from another option, and that from a third
            own = found.describe()
            differing = [one for one in OPTIONS if running[one.path] != own[one.path]]
            flags |= {option.flag: str(running[option.path]) for option in differing}
            found = load_config(flags | given, dict(os.environ), directory=Path.cwd())
    except (AdminError, ConfigError, ValueError, KeyError, TypeError):
        return loaded, "no file, all defaults"
    if running.keys() - found.describe().keys() - FORMER.keys():
        return found, "the running node has a file: name it with `--config FILE`"
    return found, "no file; what the running node was started with"
